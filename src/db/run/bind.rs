//! Binds a request's values to the parameters of its statements.

use rusqlite::Error;
use rusqlite::types::{ToSql, ToSqlOutput, ValueRef};

use crate::command::{Parameters, Value};

/// Values up to this size stay in a kept statement. The statement itself is larger.
const KEPT_BYTES_MAX: usize = 1024;

/// The parameters of one SQL text. Its statements consume positional values in order. Named values
/// are available to all of them.
pub(super) struct Values<'a> {
    parameters: &'a Parameters,
    taken: usize,
}

/// Why values could not be bound.
pub(super) enum Unbound {
    /// The values do not fit the parameters.
    Mismatch(String),
    /// SQLite rejected a value, for example as too long.
    Refused(Error),
}

impl From<Error> for Unbound {
    fn from(error: Error) -> Self {
        Self::Refused(error)
    }
}

impl<'a> Values<'a> {
    pub(super) fn of(parameters: &'a Parameters) -> Self {
        Self { parameters, taken: 0 }
    }

    /// Binds as libSQL does: each parameter needs a value, and each value a parameter. A name may
    /// have its prefix.
    pub(super) fn bind_exactly(
        &self,
        compiled: &mut rusqlite::Statement<'_>,
    ) -> Result<(), Unbound> {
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
            let found = match self.parameters {
                Parameters::Positional(values) => values.get(position - 1).zip(Some(position - 1)),
                Parameters::Named(names) | Parameters::Mixed { names, .. } => {
                    let place = |key: &str| names.iter().position(|(own, _)| own == key);
                    let place = name.and_then(|name| place(name).or_else(|| place(&name[1..])));
                    place.map(|place| (&names[place].1, place))
                }
            };
            let Some((value, place)) = found else {
                let name = name.map_or_else(|| format!("?{position}"), str::to_owned);
                return Err(Unbound::Mismatch(format!("the parameter {name} has no value")));
            };
            is_used[place] = true;
            compiled.raw_bind_parameter(position, Bound(value))?;
        }
        if is_used.contains(&false) {
            let message = format!("{given} values were given, and not all have a parameter");
            return Err(Unbound::Mismatch(message));
        }
        Ok(())
    }

    /// Binds as rqlite does.
    pub(super) fn bind(&mut self, compiled: &mut rusqlite::Statement<'_>) -> Result<(), Unbound> {
        let wanted = compiled.parameter_count();
        match self.parameters {
            Parameters::Positional(values) => {
                let given = values.len() - self.taken;
                if given < wanted {
                    return Err(Unbound::Mismatch(too_few(wanted, given)));
                }
                let values = &values[self.taken..self.taken + wanted];
                self.taken += wanted;
                for (position, value) in values.iter().enumerate() {
                    compiled.raw_bind_parameter(position + 1, Bound(value))?;
                }
            }
            Parameters::Named(names) => self.bind_by_name(compiled, names, &[])?,
            Parameters::Mixed { names, values } => self.bind_by_name(compiled, names, values)?,
        }
        Ok(())
    }

    /// Frees SQLite's copies of large values in a statement that is kept.
    pub(super) fn release(&self, compiled: &mut rusqlite::Statement<'_>) {
        let (names, values): (&[_], &[_]) = match self.parameters {
            Parameters::Positional(values) => (&[], values),
            Parameters::Named(names) => (names, &[]),
            Parameters::Mixed { names, values } => (names, values),
        };
        let bytes = |value: &Value| match value {
            Value::Text(text) => text.len(),
            Value::Blob(bytes) => bytes.len(),
            Value::Null | Value::Integer(_) | Value::Real(_) => 0,
        };
        let all = names.iter().map(|(_, value)| value).chain(values);
        if all.map(bytes).sum::<usize>() > KEPT_BYTES_MAX {
            compiled.clear_bindings();
        }
    }

    /// Binds named values, and fills the remaining parameters with positional values in order.
    fn bind_by_name(
        &mut self,
        compiled: &mut rusqlite::Statement<'_>,
        names: &[(String, Value)],
        values: &[Value],
    ) -> Result<(), Unbound> {
        let wanted = compiled.parameter_count();
        let given = names.len() + values.len() - self.taken;
        let mut found = 0;
        for position in 1..=wanted {
            let named = compiled
                .parameter_name(position)
                .and_then(|name| names.iter().find(|(key, _)| name[1..] == **key));
            let value = named.map(|(_, value)| value).or_else(|| {
                let next = values.get(self.taken)?;
                self.taken += 1;
                Some(next)
            });
            if let Some(value) = value {
                compiled.raw_bind_parameter(position, Bound(value))?;
                found += 1;
            } else {
                compiled.raw_bind_parameter(position, Bound(&Value::Null))?;
            }
        }
        // If enough values were given, unmatched parameters stay NULL.
        if found < wanted && given < wanted {
            return Err(Unbound::Mismatch(too_few(wanted, given)));
        }
        Ok(())
    }
}

fn too_few(wanted: usize, given: usize) -> String {
    format!("not enough args to execute query: want {wanted} got {given}")
}

pub(super) fn check_names(parameters: &Parameters) -> Result<(), Unbound> {
    let (Parameters::Named(names) | Parameters::Mixed { names, .. }) = parameters else {
        return Ok(());
    };
    for (name, _) in names {
        if name.chars().next().is_some_and(|first| !first.is_alphabetic()) {
            return Err(Unbound::Mismatch(format!("name {name:?} does not begin with a letter")));
        }
    }
    Ok(())
}

struct Bound<'a>(&'a Value);

impl ToSql for Bound<'_> {
    fn to_sql(&self) -> rusqlite::Result<ToSqlOutput<'_>> {
        Ok(ToSqlOutput::Borrowed(match self.0 {
            Value::Null => ValueRef::Null,
            Value::Integer(integer) => ValueRef::Integer(*integer),
            Value::Real(real) => ValueRef::Real(*real),
            Value::Text(text) => ValueRef::Text(text.as_bytes()),
            Value::Blob(bytes) => ValueRef::Blob(bytes),
        }))
    }
}
