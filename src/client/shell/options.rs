//! The shell's settings and the dot-commands that change them.

use std::io::{self, BufWriter, Write};
use std::path::PathBuf;

use clap::ValueEnum as _;

use super::{Shell, ShellResult, usage};
use crate::client::command_line::values::name_of;
use crate::client::failure::Failure;
use crate::client::output::{RowFormat, RowStyle};
use crate::client::sql::LevelOption;
use crate::common::os::fs::File;

/// The settings that `.show` prints.
#[derive(Default)]
pub(super) struct ShellOptions {
    /// Whether BLOBs are shown as arrays of numbers.
    pub(super) blobarray: bool,
    /// Whether the last insert id is printed after every write.
    pub(super) changes: bool,
    pub(super) consistency: LevelOption,
    /// Whether statements outside a session go to `/db/execute`, even if they only read.
    pub(super) forcewrites: bool,
    pub(super) mode: RowFormat,
    /// The file that gets the rows instead of standard output.
    output: Option<(PathBuf, BufWriter<File>)>,
    pub(super) timer: bool,
}

/// The names that `.mode` accepts. The first four are rqlite's. If a format has several names, the
/// first is displayed.
pub(super) const MODES: [(&str, RowFormat); 9] = [
    ("column", RowFormat::Table),
    ("csv", RowFormat::Csv),
    ("json", RowFormat::Json),
    ("line", RowFormat::Line),
    ("insert", RowFormat::Insert),
    ("jsonl", RowFormat::Jsonl),
    ("list", RowFormat::List),
    ("tsv", RowFormat::Tsv),
    ("table", RowFormat::Table),
];

/// The table name in the output of mode `insert`, as in sqlite3.
const INSERT_TABLE: &str = "table";

impl ShellOptions {
    /// Returns the output style. The arguments describe standard output.
    pub(super) fn style(&self, is_terminal: bool, has_colours: bool) -> RowStyle {
        let is_standard = self.output.is_none();
        RowStyle {
            format: self.mode,
            table: INSERT_TABLE.to_owned(),
            has_blob_arrays: self.blobarray,
            is_rqlite: true,
            is_terminal: is_terminal && is_standard,
            has_colours: has_colours && is_standard,
            ..RowStyle::default()
        }
    }

    /// Calls `write` with the destination set by `.output`.
    pub(super) fn write_rows(
        &mut self,
        standard: &mut dyn Write,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> Result<(), Failure> {
        let Some((path, file)) = &mut self.output else { return Ok(write(standard)?) };
        let written = write(file).and_then(|()| file.flush());
        written.map_err(|error| Failure::local(path.display(), &error))
    }

    fn mode_name(&self) -> &'static str {
        MODES.iter().find(|(_, mode)| *mode == self.mode).map_or("", |(name, _)| name)
    }
}

fn on_off(is_on: bool) -> &'static str {
    if is_on { "on" } else { "off" }
}

/// Shows or sets an on/off option.
fn toggle(
    shell: &mut Shell<'_>,
    argument: &str,
    field: fn(&mut ShellOptions) -> &mut bool,
) -> ShellResult {
    let option = field(&mut shell.front.options);
    match argument {
        "" => writeln!(shell.session.output, "{}", on_off(*option))?,
        "on" | "off" => *option = argument == "on",
        _ => {
            return Err(usage(format!("invalid option '{argument}'. Use 'on' or 'off' (default)")));
        }
    }
    Ok(())
}

pub(super) fn blobarray(shell: &mut Shell<'_>, argument: &str) -> ShellResult {
    toggle(shell, argument, |options| &mut options.blobarray)
}

pub(super) fn changes(shell: &mut Shell<'_>, argument: &str) -> ShellResult {
    toggle(shell, argument, |options| &mut options.changes)
}

pub(super) fn forcewrites(shell: &mut Shell<'_>, argument: &str) -> ShellResult {
    toggle(shell, argument, |options| &mut options.forcewrites)
}

pub(super) fn timer(shell: &mut Shell<'_>, argument: &str) -> ShellResult {
    toggle(shell, argument, |options| &mut options.timer)
}

pub(super) fn consistency(shell: &mut Shell<'_>, argument: &str) -> ShellResult {
    if argument.is_empty() {
        return shell.print_line(&name_of(&shell.front.options.consistency));
    }
    shell.front.options.consistency = LevelOption::from_str(argument, false).map_err(|_| {
        usage(format!(
            "invalid consistency '{argument}'. Use 'none', 'weak', 'linearizable', or 'strong'"
        ))
    })?;
    Ok(())
}

pub(super) fn mode(shell: &mut Shell<'_>, argument: &str) -> ShellResult {
    if argument.is_empty() {
        return shell.print_line(shell.front.options.mode_name());
    }
    (_, shell.front.options.mode) =
        *MODES.iter().find(|(name, _)| *name == argument).ok_or_else(|| {
            usage(format!("invalid mode '{argument}'. Use 'column', 'csv', 'json', or 'line'"))
        })?;
    Ok(())
}

pub(super) fn output(shell: &mut Shell<'_>, argument: &str) -> ShellResult {
    if argument.is_empty() || argument == "stdout" {
        shell.front.options.output = None;
        return Ok(());
    }
    let path = PathBuf::from(argument);
    let file = File::create(&path).map_err(|error| Failure::local(path.display(), &error))?;
    shell.front.options.output = Some((path, BufWriter::new(file)));
    Ok(())
}

pub(super) fn show(shell: &mut Shell<'_>, _: &str) -> ShellResult {
    let options = &shell.front.options;
    let output = options.output.as_ref().map(|(path, _)| path.to_string_lossy());
    for (name, value) in [
        ("blobarray", on_off(options.blobarray)),
        ("changes", on_off(options.changes)),
        ("consistency", &name_of(&options.consistency)),
        ("forcewrites", on_off(options.forcewrites)),
        ("mode", options.mode_name()),
        ("output", output.as_deref().unwrap_or("stdout")),
        ("timer", on_off(options.timer)),
    ] {
        writeln!(shell.session.output, "  {name}: {value}")?;
    }
    Ok(())
}
