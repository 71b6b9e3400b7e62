//! Binds a request's values to the parameters of its statements.
//!
//! There are two sets of rules. `bind` follows rqlite, where the statements of one text consume
//! positional values in order and extra values are ignored. `bind_exactly` follows libSQL, where
//! values and parameters must match one to one.

use rusqlite::types::ValueRef;
use rusqlite::{Error, Statement};

use crate::replication::command::{Parameters, Value};

/// Bound values up to this total size stay in a cached statement, because the statement itself is
/// larger.
const KEPT_BYTES_MAX: usize = 1024;

/// The parameters of one SQL text. Its statements consume positional values in order. Named values
/// are available to all of them.
pub(crate) struct Bindings<'a> {
    parameters: &'a Parameters,
    /// The positions of the named values, sorted by name, because a statement may have 250,000.
    by_name: Vec<usize>,
    /// The number of positional values that earlier statements have consumed.
    consumed: usize,
}

/// Why values could not be bound.
pub(crate) enum BindError {
    /// The values do not fit the parameters.
    Mismatch(String),
    /// SQLite rejected a value, for example as too long.
    Refused(Error),
}

impl<'a> Bindings<'a> {
    pub(crate) fn new(parameters: &'a Parameters) -> Self {
        let (names, _) = parameters.parts();
        let mut by_name: Vec<usize> = (0..names.len()).collect();
        by_name.sort_by_key(|index| &names[*index].0);
        Self { parameters, by_name, consumed: 0 }
    }

    /// Returns the first value with this name, and its position among the named values.
    fn find(&self, name: &str) -> Option<(&'a Value, usize)> {
        let (names, _) = self.parameters.parts();
        let first = self.by_name.partition_point(|index| names[*index].0.as_str() < name);
        let index = *self.by_name.get(first)?;
        (names[index].0 == name).then(|| (&names[index].1, index))
    }

    /// Binds as libSQL does: each parameter needs a value, and each value a parameter. A name may
    /// have its prefix.
    pub(super) fn bind_exactly(&self, compiled: &mut Statement<'_>) -> Result<(), BindError> {
        let wanted = compiled.parameter_count();
        let given = match self.parameters {
            Parameters::Positional(values) => values.len(),
            Parameters::Named(names) | Parameters::Mixed { names, .. } => names.len(),
        };
        if given == 0 && compiled.is_explain() != 0 {
            return Ok(());
        }
        let mut is_used = vec![false; given];
        for position in 1..=wanted {
            let name = compiled.parameter_name(position);
            let value = match self.parameters {
                Parameters::Positional(values) => values.get(position - 1).zip(Some(position - 1)),
                Parameters::Named(_) | Parameters::Mixed { .. } => {
                    name.and_then(|name| self.find(name).or_else(|| self.find(&name[1..])))
                }
            };
            let Some((value, index)) = value else {
                let name = name.map_or_else(|| format!("?{position}"), str::to_owned);
                return Err(BindError::Mismatch(format!("the parameter {name} has no value")));
            };
            is_used[index] = true;
            bind_one(compiled, position, value)?;
        }
        if is_used.contains(&false) {
            let message = format!("{given} values were given, and not all have a parameter");
            return Err(BindError::Mismatch(message));
        }
        Ok(())
    }

    /// Binds as rqlite does.
    pub(crate) fn bind(&mut self, compiled: &mut Statement<'_>) -> Result<(), BindError> {
        let wanted = compiled.parameter_count();
        match self.parameters {
            Parameters::Positional(values) => {
                let given = values.len() - self.consumed;
                if given < wanted {
                    return Err(BindError::Mismatch(too_few(wanted, given)));
                }
                let values = &values[self.consumed..self.consumed + wanted];
                self.consumed += wanted;
                bind_in_order(compiled, values)?;
            }
            Parameters::Named(names) => self.bind_by_name(compiled, names, &[])?,
            Parameters::Mixed { names, values } => self.bind_by_name(compiled, names, values)?,
        }
        Ok(())
    }

    /// Frees SQLite's copies of large values in a statement that stays cached.
    pub(in crate::engine) fn release(&self, compiled: &mut Statement<'_>) {
        let (names, values) = self.parameters.parts();
        let all = names.iter().map(|(_, value)| value).chain(values);
        if all.map(Value::payload_bytes).sum::<usize>() > KEPT_BYTES_MAX {
            compiled.clear_bindings();
        }
    }

    /// Binds named values, and fills the remaining parameters with positional values in order.
    fn bind_by_name(
        &mut self,
        compiled: &mut Statement<'_>,
        names: &[(String, Value)],
        values: &[Value],
    ) -> Result<(), BindError> {
        let wanted = compiled.parameter_count();
        let given = names.len() + values.len() - self.consumed;
        let mut matched = 0;
        for position in 1..=wanted {
            let by_name = compiled.parameter_name(position).and_then(|name| self.find(&name[1..]));
            let value = by_name.map(|(value, _)| value).or_else(|| {
                let next = values.get(self.consumed)?;
                self.consumed += 1;
                Some(next)
            });
            bind_one(compiled, position, value.unwrap_or(&Value::Null))?;
            matched += usize::from(value.is_some());
        }
        // If enough values were given, unmatched parameters stay NULL.
        if matched < wanted && given < wanted {
            return Err(BindError::Mismatch(too_few(wanted, given)));
        }
        Ok(())
    }
}

impl Parameters {
    /// Returns the named values and the positional values.
    pub(in crate::engine) fn parts(&self) -> (&[(String, Value)], &[Value]) {
        match self {
            Self::Positional(values) => (&[], values),
            Self::Named(names) => (names, &[]),
            Self::Mixed { names, values } => (names, values),
        }
    }
}

impl Value {
    /// The length of a text or a blob, and 0 for other types.
    pub(super) fn payload_bytes(&self) -> usize {
        match self {
            Self::Text(text) => text.len(),
            Self::Blob(bytes) => bytes.len(),
            Self::Null | Self::Integer(_) | Self::Real(_) => 0,
        }
    }
}

fn too_few(wanted: usize, given: usize) -> String {
    format!("not enough args to execute query: want {wanted} got {given}")
}

pub(in crate::engine) fn check_names(parameters: &Parameters) -> Result<(), BindError> {
    for (name, _) in parameters.parts().0 {
        if name.chars().next().is_some_and(|first| !first.is_alphabetic()) {
            return Err(BindError::Mismatch(format!("name {name:?} does not begin with a letter")));
        }
    }
    Ok(())
}

pub(super) fn bind_in_order(
    compiled: &mut Statement<'_>,
    values: &[Value],
) -> Result<(), BindError> {
    (1..).zip(values).try_for_each(|(position, value)| bind_one(compiled, position, value))
}

fn bind_one(compiled: &mut Statement<'_>, position: usize, value: &Value) -> Result<(), BindError> {
    let value = match value {
        Value::Null => ValueRef::Null,
        Value::Integer(integer) => ValueRef::Integer(*integer),
        Value::Real(real) => ValueRef::Real(*real),
        Value::Text(text) => ValueRef::Text(text.as_bytes()),
        Value::Blob(bytes) => ValueRef::Blob(bytes),
    };
    compiled.raw_bind_parameter(position, value).map_err(BindError::Refused)
}
