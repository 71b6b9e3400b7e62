//! Parses the arguments of `quorlite sqlite3`, which follow the syntax of SQLite's shell. Options
//! have one dash or two, and may appear anywhere.

use super::modes::OutputMode;
use super::placeholder;
use super::words::unsupported;
use crate::client::failure::Failure;

const WITH_VALUE: [&str; 5] = ["cmd", "init", "newline", "nullvalue", "separator"];

const VERSION: &str = "SELECT sqlite_version() || ' ' || sqlite_source_id()";

#[derive(Default)]
pub(in crate::client::sql) struct CommandLine<'w> {
    /// The path of the database. `None` with `-version`.
    pub(super) file: Option<String>,
    /// Whether `-bail` was given, which stops the script at the first error.
    pub(in crate::client::sql) bails: bool,
    pub(in crate::client::sql) is_read_only: bool,
    /// The file of `-init`, which runs first.
    pub(in crate::client::sql) init: Option<&'w str>,
    /// `-cmd` and the output options, each with its value. They take effect in this order.
    pub(in crate::client::sql) options: Vec<(&'w str, Option<&'w str>)>,
    /// SQL and dot-commands, which replace standard input.
    pub(in crate::client::sql) arguments: Vec<&'w str>,
}

impl<'w> CommandLine<'w> {
    pub(in crate::client::sql) fn parse(words: &'w [String]) -> Result<Self, Failure> {
        let (mut line, mut words) = (Self::default(), words.iter().map(String::as_str));
        while let Some(word) = words.next() {
            let Some(name) = word.strip_prefix("--").or_else(|| word.strip_prefix('-')) else {
                line.arguments.push(word);
                continue;
            };
            let missing = || Failure::usage(format!("{word} needs a value"));
            let value = WITH_VALUE.contains(&name).then(|| words.next().ok_or_else(missing));
            let value = value.transpose()?;
            match name {
                _ if word == "--" => line.arguments.extend(&mut words),
                "bail" => line.bails = true,
                // Nothing to do, because this command never shows a prompt.
                "batch" => {}
                "init" => line.init = value,
                "readonly" => line.is_read_only = true,
                "version" => return Ok(Self { arguments: vec![VERSION], ..Self::default() }),
                _ if name == "cmd" || OutputMode::default().set_option(name, value) => {
                    line.options.push((name, value));
                }
                _ => return Err(unsupported(&format!("the option {word}"))),
            }
        }
        let file = if line.arguments.is_empty() { "" } else { line.arguments.remove(0) };
        line.read_file_name(file)?;
        Ok(line)
    }

    /// Records the database name, which only stands in for the cluster. If it is a URI that
    /// requests read-only access, that is honoured (SQLite: uri.html). In-memory databases are
    /// refused.
    fn read_file_name(&mut self, file: &str) -> Result<(), Failure> {
        let (path, query) = placeholder::path_and_query(file);
        let has = |pair: &str| query.split('&').any(|parameter| parameter == pair);
        if matches!(&*path, "" | ":memory:") || has("mode=memory") || has("vfs=memdb") {
            return Err(Failure::usage(
                "without a file's name, or with :memory:, a script expects an empty database of \
                 its own: run it with the real sqlite3, or name a placeholder to work on the cluster",
            ));
        }
        self.is_read_only |= has("mode=ro") || has("immutable=1");
        self.file = Some(path.into_owned());
        Ok(())
    }
}
