//! Turns JSON objects into rows. Each object is a line of JSON Lines or an element of an array, and
//! its keys are column names.
//!
//! A key without a column becomes one with `--create`, and is otherwise an error. A log may gain a
//! key at any time, so `--follow` then stores the other values, and fills the column once it exists.

use std::borrow::Cow;
use std::collections::{BTreeSet, HashMap};
use std::fmt;

use serde::de::{Deserializer as _, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::array::ArraySplitter;
use super::context::{Context, Halt, bad_line};
use super::form::InsertForm;
use super::options::ImportCommand;
use super::text::{Lines, MALFORMED};
use super::values::{self, Converter, Dialect};
use super::wire::Rows;
use crate::client::failure::Status;
use crate::client::sql::record_limit::COLUMNS_MAX;
use crate::client::terminal;
use crate::common::util::holes::{self, DamagedLine};

/// The maximum number of lists of keys to remember, and of keys to warn about. A log may have a new
/// key in every line.
const REMEMBERED_MAX: usize = 100;

pub(super) struct JsonRows {
    /// `None` for JSON Lines.
    array: Option<ArraySplitter>,
    pub(super) converter: Converter,
    /// The index in `converter` of each column that has had a value.
    indices: HashMap<String, usize>,
    /// The recent lists of keys, with the latest first.
    shapes: Vec<Shape>,
    /// The keys without a column that the user has been warned about.
    reported: BTreeSet<String>,
}

/// How the objects with one list of keys are stored.
struct Shape {
    keys: Vec<String>,
    /// The index in the converter for each key. `None` if it has no column.
    indices: Vec<Option<usize>>,
    form: InsertForm,
}

impl JsonRows {
    pub(super) fn new(import: &ImportCommand, is_array: bool) -> Self {
        let converter = Converter::new(&import.values, Dialect::Json, false);
        let (indices, shapes, reported) = Default::default();
        Self { array: is_array.then(ArraySplitter::default), converter, indices, shapes, reported }
    }

    pub(super) fn is_array(&self) -> bool {
        self.array.is_some()
    }

    /// Reads the next element of the array, or the punctuation before it.
    pub(super) fn read_element(
        &mut self,
        context: &mut Context,
        lines: &mut Lines<'_>,
        rows: &mut Rows,
    ) -> Result<(), Halt> {
        let array = self.array.as_mut().expect("the input is an array");
        let element = array.next(&context.import, lines)?;
        element.map_or(Ok(()), |(text, line)| self.read_object(context, text, line, rows))
    }

    /// Adds the row for the object `text`, which begins on `line`.
    pub(super) fn read_object(
        &mut self,
        context: &mut Context,
        text: &[u8],
        line: u64,
        rows: &mut Rows,
    ) -> Result<(), Halt> {
        let text =
            str::from_utf8(text).map_err(|_| bad_line(line, format!("the line is {MALFORMED}")))?;
        let replaced;
        let mut nans = 0;
        let capacity = self.shapes.first().map_or(0, |shape| shape.keys.len());
        let members = match parse(text, capacity) {
            Ok(members) => members,
            Err(_) if holes::has_hole(text.as_bytes()) => return Err(bad_line(line, DamagedLine)),
            Err(_) => {
                (replaced, nans) = values::replace_words(text.trim_end());
                parse(&replaced, capacity).map_err(|error| self.syntax_error(&error, line))?
            }
        };
        self.choose_shape(context, &members, line, rows)?;
        let shape = &self.shapes[0];
        rows.begin(&shape.form);
        for ((_, raw), index) in members.iter().zip(&shape.indices) {
            let Some(index) = index else { continue };
            let value = self.converter.convert_json(*index, raw.get(), line);
            rows.push(&value.map_err(|misfit| match misfit.needs_option() {
                true => context.stop(Status::BadFile, line, misfit),
                false => bad_line(line, misfit),
            })?);
        }
        context.finish_row(rows, &shape.form, line, line)?;
        self.converter.count_nulls(nans);
        if let Some(pipe) = context.followed.as_ref()
            && shape.indices.contains(&None)
        {
            pipe.state().counts.incomplete += 1;
        }
        Ok(())
    }

    fn syntax_error(&self, error: &serde_json::Error, line: u64) -> Halt {
        let what = error.to_string();
        let what = what.rsplit_once(" at line ").map_or(&*what, |(what, _)| what);
        let reason = if self.is_array() {
            format!("{what}: each element of the array must be one whole object")
        } else {
            let at = error.column();
            format!("{what} at byte {at}: each line of JSON Lines must be one whole object")
        };
        bad_line(line + error.line().saturating_sub(1) as u64, reason)
    }

    /// Makes the shape for the keys of `members` the first of `shapes`.
    fn choose_shape(
        &mut self,
        context: &mut Context,
        members: &[Member<'_>],
        line: u64,
        rows: &mut Rows,
    ) -> Result<(), Halt> {
        let keys = || members.iter().map(|(Key(key), _)| &**key);
        match self.shapes.iter().position(|shape| shape.keys.iter().eq(keys())) {
            Some(at) if context.is_table_stale && self.shapes[at].indices.contains(&None) => {
                self.shapes.retain(|shape| !shape.indices.contains(&None));
                return Err(Halt::NeedsTable);
            }
            Some(at) => self.shapes[..=at].rotate_right(1),
            None => {
                let shape = self.shape(context, keys().map(str::to_owned).collect(), line, rows)?;
                self.shapes.truncate(REMEMBERED_MAX);
                self.shapes.insert(0, shape);
            }
        }
        Ok(())
    }

    /// Finds or creates the columns for `keys`.
    fn shape(
        &mut self,
        context: &mut Context,
        keys: Vec<String>,
        line: u64,
        rows: &mut Rows,
    ) -> Result<Shape, Halt> {
        context.check_names(&keys).map_err(|reason| bad_line(line, reason))?;
        let Context { import, table, is_table_stale, .. } = context;
        if !table.exists() && !keys.is_empty() {
            rows.setup.push(table.create(import, &keys, ""));
        } else if import.follow && !table.exists() {
            return Err(bad_line(line, "--create needs an object with keys"));
        }
        let missing: Vec<&String> = keys.iter().filter(|key| !table.has(key)).collect();
        if let Some(first) = missing.first() {
            if *is_table_stale {
                return Err(Halt::NeedsTable);
            } else if table.can_grow(import) && table.columns.len() + missing.len() > COLUMNS_MAX {
                let limit = format!("a table has at most {COLUMNS_MAX} columns");
                return Err(bad_line(line, format!("the key {first:?} is one too many: {limit}")));
            } else if table.can_grow(import) {
                rows.setup.extend(missing.iter().map(|key| table.add_column(import, key)));
            } else if !import.follow {
                return Err(context.stop(Status::Refused, line, context.no_column(first)));
            } else if missing.len() == keys.len() {
                return Err(bad_line(line, context.no_column(first)));
            } else {
                self.report_missing(context, &missing, line);
            }
        }
        let columns: Vec<_> = keys.iter().map(|key| context.table.find(key)).collect();
        let mut indices = Vec::new();
        for column in &columns {
            let next = self.indices.len();
            indices.push(column.as_ref().map(|column| {
                *self.indices.entry(column.name.clone()).or_insert_with(|| {
                    self.converter.push_column(&column.name, &column.declared);
                    next
                })
            }));
        }
        let columns: Vec<_> = columns.into_iter().flatten().collect();
        let form = InsertForm::new(&context.import, &context.table, &columns)
            .map_err(|reason| bad_line(line, reason))?;
        Ok(Shape { keys, indices, form })
    }

    fn report_missing(&mut self, context: &Context, keys: &[&String], line: u64) {
        for key in keys {
            if self.reported.len() < REMEMBERED_MAX && self.reported.insert((*key).clone()) {
                terminal::print_error(format_args!(
                    "{}:{line}: {}, so rows are stored without this value: add the column with \
                     ALTER TABLE, and the running import fills it from then on",
                    context.name,
                    context.no_column(key)
                ));
            }
        }
    }
}

/// A key that borrows from the input unless it has escapes.
#[derive(serde::Deserialize)]
struct Key<'t>(#[serde(borrow)] Cow<'t, str>);

type Member<'t> = (Key<'t>, &'t RawValue);

/// Returns the members of an object, in their order and with any duplicates.
fn parse(text: &str, capacity: usize) -> serde_json::Result<Vec<Member<'_>>> {
    let mut source = serde_json::Deserializer::from_str(text);
    let members = source.deserialize_map(Members(Vec::with_capacity(capacity)))?;
    source.end().map(|()| members)
}

struct Members<'t>(Vec<Member<'t>>);

impl<'t> Visitor<'t> for Members<'t> {
    type Value = Vec<Member<'t>>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<M: MapAccess<'t>>(mut self, mut members: M) -> Result<Self::Value, M::Error> {
        while let Some(member) = members.next_entry()? {
            self.0.push(member);
        }
        Ok(self.0)
    }
}
