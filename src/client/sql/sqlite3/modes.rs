//! The output modes of `sqlite3` (`list`, `csv`, `json` and so on), and the options and
//! dot-commands that configure them.
//!
//! Existing scripts parse this output, so it reproduces the behaviour of SQLite's shell, including
//! its quirks.

use std::io::{self, Write};

use serde_json::value::RawValue;

use super::aligned::AlignedTable;
use super::context::DotContext;
use super::values::{ShownValue, sql_name, with_columns};
use super::words::{boolean, expected, integer, unsupported};
use crate::client::failure::Failure;
use crate::client::sender::results::Rows;

/// `sqlite3` truncates separators and the text for NULL to this length.
const SETTING_BYTES_MAX: usize = 19;

/// The width at which `.mode column` wraps values. The option `-column` does not wrap.
const DEFAULT_WRAP: i32 = 60;

/// The mode `line` pads names to at least this length.
const NAME_BYTES_MIN: usize = 5;

/// Each mode, with the column and row separators that `.mode` sets for it. An empty separator
/// leaves the current one unchanged. An abbreviation selects the first mode that matches.
const MODES: [(&str, ModeKind, [&str; 2]); 9] = [
    ("line", ModeKind::Line, ["", "\n"]),
    ("column", ModeKind::Column, ["", "\n"]),
    ("list", ModeKind::List, ["|", "\n"]),
    ("csv", ModeKind::Csv, [",", "\r\n"]),
    ("tabs", ModeKind::List, ["\t", ""]),
    ("insert", ModeKind::Insert, ["", ""]),
    ("quote", ModeKind::Quote, [",", "\n"]),
    ("ascii", ModeKind::Ascii, ["\x1f", "\x1e"]),
    ("json", ModeKind::Json, ["", ""]),
];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ModeKind {
    Ascii,
    Column,
    Csv,
    Insert,
    Json,
    Line,
    List,
    Quote,
}

/// The current output mode and its settings.
pub(in crate::client::sql) struct OutputMode {
    pub(super) kind: ModeKind,
    /// The column separator and the row separator.
    pub(super) separators: [Vec<u8>; 2],
    null: Vec<u8>,
    /// Whether to print headers. `None` until an option or a dot-command has set it.
    headers: Option<bool>,
    /// The table name for the mode `insert`, quoted for SQL if necessary.
    table: String,
    aligned: AlignedTable,
    /// Whether a row of the current result was written.
    has_rows: bool,
}

impl Default for OutputMode {
    fn default() -> Self {
        Self {
            kind: ModeKind::List,
            separators: [setting("|"), setting("\n")],
            null: Vec::new(),
            headers: None,
            table: String::new(),
            aligned: AlignedTable::default(),
            has_rows: false,
        }
    }
}

impl OutputMode {
    /// Applies a command-line option, given without its dash. Returns false if it is not an output
    /// option.
    pub(in crate::client::sql) fn set_option(&mut self, name: &str, value: Option<&str>) -> bool {
        match (name, value) {
            ("separator", Some(text)) => self.separators[0] = setting(text),
            ("newline", Some(text)) => self.separators[1] = setting(text),
            ("nullvalue", Some(text)) => self.null = setting(text),
            ("header" | "noheader", _) => self.headers = Some(name == "header"),
            // These two options set different separators from the corresponding `.mode` commands.
            ("csv", _) => self.set(ModeKind::Csv, [",", ""]),
            ("tabs", _) => self.set(ModeKind::List, ["\t", "\n"]),
            _ => match MODES.iter().find(|mode| mode.0 == name) {
                None | Some(("insert", ..)) => return false,
                Some(("quote" | "ascii", kind, separators)) => self.set(*kind, *separators),
                Some((_, kind, _)) => self.kind = *kind,
            },
        }
        true
    }

    fn set(&mut self, kind: ModeKind, separators: [&str; 2]) {
        self.kind = kind;
        for (old, new) in self.separators.iter_mut().zip(separators) {
            if !new.is_empty() {
                *old = setting(new);
            }
        }
    }

    /// Writes a result, or a part of one. A result without rows has no header either.
    pub(in crate::client::sql) fn write(
        &mut self,
        out: &mut dyn Write,
        rows: &Rows<'_>,
    ) -> io::Result<()> {
        if !rows.is_continued {
            self.has_rows = false;
            self.aligned.cells.clear();
        }
        let mut text = Vec::new();
        for row in rows.values.iter() {
            text.clear();
            self.push_row(&mut text, &rows.columns, row);
            out.write_all(&text)?;
            self.has_rows = true;
        }
        if rows.has_more {
            return Ok(());
        }
        if self.kind == ModeKind::Json && self.has_rows {
            out.write_all(b"]\n")?;
        }
        self.aligned.finish(out, &rows.columns, self.headers == Some(true))
    }

    fn push_row(&mut self, out: &mut Vec<u8>, names: &[String], row: &[&RawValue]) {
        let has_headers = self.headers == Some(true);
        let mut values = row.iter().map(|raw| ShownValue::from_json(raw));
        match self.kind {
            ModeKind::Ascii | ModeKind::Csv | ModeKind::List | ModeKind::Quote => {
                if has_headers && !self.has_rows {
                    self.push_separated(
                        out,
                        &mut names.iter().map(|name| ShownValue::from_text(name)),
                    );
                }
                self.push_separated(out, &mut values);
            }
            ModeKind::Column => {
                for value in values {
                    self.aligned.cells.extend_from_slice(&value.text(&self.null));
                    self.aligned.cells.push(0);
                }
            }
            ModeKind::Insert if has_headers => {
                push_insert(out, &with_columns(&self.table, names), row);
            }
            ModeKind::Insert => push_insert(out, &self.table, row),
            ModeKind::Json => {
                out.extend_from_slice(if self.has_rows { b",\n" } else { b"[" });
                for (index, (name, value)) in names.iter().zip(values).enumerate() {
                    out.push(if index == 0 { b'{' } else { b',' });
                    ShownValue::from_text(name).push_json(out);
                    out.push(b':');
                    value.push_json(out);
                }
                out.push(b'}');
            }
            ModeKind::Line => {
                let width = names.iter().map(String::len).fold(NAME_BYTES_MIN, usize::max);
                if self.has_rows {
                    out.extend_from_slice(&self.separators[1]);
                }
                for (name, value) in names.iter().zip(values) {
                    out.resize(out.len() + width - name.len(), b' ');
                    for part in
                        [name.as_bytes(), b" = ", &value.text(&self.null), &self.separators[1]]
                    {
                        out.extend_from_slice(part);
                    }
                }
            }
        }
    }

    fn push_separated(&self, out: &mut Vec<u8>, values: &mut dyn Iterator<Item = ShownValue<'_>>) {
        let [between, after] = &self.separators;
        for (index, value) in values.enumerate() {
            if index > 0 {
                out.extend_from_slice(between);
            }
            if self.kind == ModeKind::Csv {
                value.push_csv(out, &self.null, between);
            } else if self.kind == ModeKind::Quote {
                value.push_quoted(out);
            } else {
                out.extend_from_slice(&value.text(&self.null));
            }
        }
        out.extend_from_slice(after);
    }
}

pub(super) fn push_insert(out: &mut Vec<u8>, target: &str, row: &[&RawValue]) {
    out.extend_from_slice(b"INSERT INTO ");
    out.extend_from_slice(target.as_bytes());
    for (index, raw) in row.iter().enumerate() {
        out.extend_from_slice(if index == 0 { b" VALUES(" } else { b"," });
        ShownValue::from_json(raw).push_sql(out);
    }
    out.extend_from_slice(b");\n");
}

/// Truncates a separator or the text for NULL as `sqlite3` does.
fn setting(text: &str) -> Vec<u8> {
    text.bytes().take_while(|byte| *byte != 0).take(SETTING_BYTES_MAX).collect()
}

pub(in crate::client::sql) fn mode(
    context: &mut DotContext<'_>,
    words: &[String],
) -> Result<(), Failure> {
    let (mut words, mut plain) = (words.iter().map(String::as_str), Vec::new());
    let mut wrap = DEFAULT_WRAP;
    while let Some(word) = words.next() {
        match word {
            "-wrap" | "--wrap" => wrap = integer(words.next().ok_or_else(|| expected("--wrap N"))?),
            _ if word.starts_with('-') => return Err(unsupported(&format!(".mode {word}"))),
            _ => plain.push(word),
        }
    }
    let (name, table) = match plain[..] {
        // As in `sqlite3`, printing the mode also sets it again, with its default settings.
        [] => (print_mode(context)?, "table"),
        [name] => (name, "table"),
        [name, table] => (name, table),
        _ => return Err(expected(".mode MODE or .mode insert TABLE")),
    };
    let prefix = if matches!(name, "lines" | "columns") { &name[..name.len() - 1] } else { name };
    // In `sqlite3`, `t` abbreviates the unsupported mode `tcl`, and not `tabs`.
    let entry = MODES.iter().find(|mode| mode.0.starts_with(prefix) && name != "t");
    let &(_, kind, separators) = entry.ok_or_else(|| unsupported(&format!(".mode {name}")))?;
    context.mode.set(kind, separators);
    context.mode.table = sql_name(table);
    if kind == ModeKind::Column {
        context.mode.headers.get_or_insert(true);
        context.mode.aligned.wrap = wrap;
    }
    Ok(())
}

/// Prints the current mode, and returns its name.
fn print_mode(context: &mut DotContext<'_>) -> io::Result<&'static str> {
    let (kind, wrap) = (context.mode.kind, context.mode.aligned.wrap);
    let name = MODES.iter().find(|mode| mode.1 == kind).expect("every kind is listed").0;
    write!(context.out(), "current output mode: {name}")?;
    if kind == ModeKind::Column {
        write!(context.out(), " --wrap {wrap} --wordwrap off --noquote")?;
    }
    writeln!(context.out())?;
    Ok(name)
}

pub(in crate::client::sql) fn headers(
    context: &mut DotContext<'_>,
    words: &[String],
) -> Result<(), Failure> {
    let [word] = words else { return Err(expected(".headers on or .headers off")) };
    context.mode.headers = Some(boolean(word));
    Ok(())
}

pub(in crate::client::sql) fn separator(
    context: &mut DotContext<'_>,
    words: &[String],
) -> Result<(), Failure> {
    for (old, new) in context.mode.separators.iter_mut().zip(words) {
        *old = setting(new);
    }
    if matches!(words.len(), 1 | 2) { Ok(()) } else { Err(expected(".separator COLUMN [ROW]")) }
}

pub(in crate::client::sql) fn nullvalue(
    context: &mut DotContext<'_>,
    words: &[String],
) -> Result<(), Failure> {
    let [word] = words else { return Err(expected(".nullvalue TEXT")) };
    context.mode.null = setting(word);
    Ok(())
}

pub(in crate::client::sql) fn width(
    context: &mut DotContext<'_>,
    words: &[String],
) -> Result<(), Failure> {
    context.mode.aligned.widths = words.iter().map(|word| integer(word)).collect();
    Ok(())
}
