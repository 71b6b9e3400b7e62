//! The backend of type `exec`, which stores backups by running the operator's commands, such as
//! `age`, `rclone` or `ssh`.
//!
//! Up to four commands are configured. The first three get the file name in the environment
//! variable `QUORLITE_BACKUP_NAME`.
//!
//! * `command` stores a file. It succeeds if it reads all of its stdin and exits with status 0.
//! * `fetch` prints a file, or nothing if the file does not exist.
//! * `remove` deletes a file.
//! * `list` prints the names of all files, one per line.
//!
//! | file | purpose |
//! |---|---|
//! | `program` | starting a command, choosing its shell, and reporting its errors |
//! | `pipes` | feeding its stdin and reading its stdout, with timeouts |

mod pipes;
mod program;

use std::collections::BTreeSet;
use std::io::{self, BufRead as _, BufReader, Read};
use std::time::Duration;

use serde_json::Value;

use self::program::{CommandFailure, Variables};
use super::backend::{
    BackendError, BackendKind, BackendPurpose, BoxedReader, FileMetadata, FileRole, GuardedReader,
    LOG, ListedFile, PutRequest, StorageBackend, VERSIONS, optional,
};
use crate::common::fields::{ConfigError, Fields, forbid};
use crate::common::util::stop::Stop;
use crate::common::util::streams;
use crate::recovery::backends::Link;

pub(crate) use self::program::CommandError;
pub(super) use self::program::{ExternalCommand, exit_status};

/// The default name of backups.
const NAME_DEFAULT: &str = "quorlite.sqlite";

/// The suffixes that form subdirectories when appended to the name of backups. The commands see the
/// files in these subdirectories under flat names.
const SUBDIRS: [&str; 2] = [LOG, VERSIONS];

/// Default time that a command may stall. A hung command must not block all later backups.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(3600);

/// Bounds the output of a `list` command that never ends. It is enough for a million long paths.
const LIST_BYTES_MAX: u64 = 256 << 20;

const NO_COMMAND: &str = "command is missing in sub";

const NO_FETCH: &str = "there must be a way to read files: give sub a \"fetch\" command that prints \
                        the file $QUORLITE_BACKUP_NAME, or nothing if there is none";

pub(super) struct CommandBackend {
    name: String,
    purpose: BackendPurpose,
    /// Stores a file. In a restore without `fetch`, it prints the backup instead.
    command: Option<ExternalCommand>,
    fetch: Option<ExternalCommand>,
    remove: Option<ExternalCommand>,
    list: Option<ExternalCommand>,
    link: Link,
    stop: Stop,
}

impl CommandBackend {
    pub(super) fn new(
        mut sub: Fields,
        purpose: BackendPurpose,
        stop: &Stop,
    ) -> Result<Self, ConfigError> {
        let command = parse("command", sub.take("command"))?;
        let fetch = parse("fetch", sub.take("fetch"))?;
        let list = parse("list", sub.take("list"))?;
        let (mut remove, mut name, mut timeout) = (None, None, TIMEOUT_DEFAULT);
        let mut prints_backup = false;
        match purpose {
            BackendPurpose::Archive if fetch.is_none() => return Err(ConfigError::rule(NO_FETCH)),
            BackendPurpose::Restore(idle) => (timeout, prints_backup) = (idle, fetch.is_none()),
            BackendPurpose::Archive | BackendPurpose::Backup(_) => {}
        }
        if !prints_backup {
            remove = parse("remove", sub.take("remove"))?;
            timeout = sub.duration("timeout")?.unwrap_or(timeout);
            name = sub.non_empty_text("name")?;
        }
        sub.finish()?;
        let needs_command = prints_backup || matches!(purpose, BackendPurpose::Backup(_));
        forbid(needs_command && command.is_none(), NO_COMMAND)?;
        let [command, fetch, remove, list] = [command, fetch, remove, list]
            .map(|words| words.map(|words| ExternalCommand { words, timeout, stop: stop.clone() }));
        let name = name.unwrap_or_else(|| NAME_DEFAULT.to_owned());
        Ok(Self {
            name,
            purpose,
            command,
            fetch,
            remove,
            list,
            link: Link::default(),
            stop: stop.clone(),
        })
    }

    /// Makes the backend use the upload rate limit of `link`.
    pub(super) fn with_link(self, link: Link) -> Self {
        Self { link, ..self }
    }

    /// In a restore without `fetch`, returns `command`, which then prints the only backup. Returns
    /// `None` otherwise.
    fn restore_command(&self) -> Option<&ExternalCommand> {
        let prints_backup =
            matches!(self.purpose, BackendPurpose::Restore(_)) && self.fetch.is_none();
        if prints_backup { self.command.as_ref() } else { None }
    }

    /// The environment variable that passes a file name to a command. Subdirectories are flattened
    /// (`db.log/1` becomes `db.log.1`), so that the commands need not create any.
    fn name_variable(&self, name: &str) -> (&'static str, String) {
        let flat = name.strip_prefix(&self.name).map(|rest| rest.replace('/', "."));
        ("QUORLITE_BACKUP_NAME", flat.map_or(name.to_owned(), |rest| self.name.clone() + &rest))
    }

    /// Returns the output of the command `list`, if there is one.
    fn run_list(&self) -> Result<Option<String>, BackendError> {
        // A restore without `fetch` can read only one file.
        if self.restore_command().is_some() {
            return Ok(None);
        }
        let Some(list) = &self.list else { return Ok(None) };
        let mut output = Vec::new();
        let read = list.output(&[])?.take(LIST_BYTES_MAX).read_to_end(&mut output);
        read.map_err(|error| BackendError::Temporary(format!("cannot list the files: {error}")))?;
        if output.len() as u64 == LIST_BYTES_MAX {
            let text = format!("{} prints too much: let it list only one directory", list.name());
            return Err(BackendError::Permanent(text));
        }
        Ok(Some(String::from_utf8_lossy_owned(output)))
    }

    /// Converts a line of `list` output to a file name, reversing the flattening of
    /// `name_variable`.
    fn parse_listed_name(&self, line: &str) -> Option<String> {
        let last = line.rsplit('/').next().filter(|last| !last.is_empty())?;
        // The configured name may itself contain directories.
        let base = self.name.rsplit('/').next()?;
        let Some(rest) = last.strip_prefix(base) else { return Some(last.to_owned()) };
        let nested = SUBDIRS
            .iter()
            .find_map(|dir| Some(format!("{dir}/{}", rest.strip_prefix(dir)?.strip_prefix('.')?)));
        Some(format!("{}{}", self.name, nested.as_deref().unwrap_or(rest)))
    }
}

impl StorageBackend for CommandBackend {
    fn kind(&self) -> BackendKind {
        BackendKind::Command
    }

    fn name(&self) -> &str {
        &self.name
    }

    fn locate(&self, name: &str) -> String {
        match self.restore_command() {
            Some(program) => format!("the output of {}", program.name()),
            None => format!("the output of fetch for {name}"),
        }
    }

    fn describe(&self) -> String {
        format!(
            "exec:{}, name:{}",
            self.command.as_ref().map_or("", ExternalCommand::name),
            self.name
        )
    }

    fn can_remove(&self) -> bool {
        self.remove.is_some()
    }

    /// Detects only whether the file is missing, and only if `fetch` is configured. Finding the
    /// size would require a download.
    fn stat(&self, name: &str) -> Result<FileMetadata, BackendError> {
        if self.fetch.is_some() {
            self.get(name)?;
        }
        Ok(FileMetadata::default())
    }

    fn version(&self, _name: &str) -> Result<Option<String>, BackendError> {
        Ok(None)
    }

    fn get(&self, name: &str) -> Result<BoxedReader, BackendError> {
        if let Some(program) = self.restore_command() {
            return program.output(&[]);
        }
        let fetch =
            self.fetch.as_ref().ok_or_else(|| BackendError::Permanent(NO_FETCH.to_owned()))?;
        let mut output = BufReader::new(fetch.output(&[self.name_variable(name)])?);
        match output.fill_buf() {
            Ok([]) => Err(BackendError::Missing(format!("fetch prints nothing for {name}"))),
            Ok(_) => Ok(Box::new(output)),
            Err(error) => Err(BackendError::Temporary(format!(
                "cannot fetch {name}: {error} (for a file that does not exist, the command must \
                 print nothing and succeed)"
            ))),
        }
    }

    fn list(&self, prefix: &str) -> Result<Option<Vec<ListedFile>>, BackendError> {
        let Some(output) = self.run_list()? else { return Ok(None) };
        let names: BTreeSet<_> =
            output.lines().filter_map(|line| self.parse_listed_name(line)).collect();
        let is_wanted =
            |name: &String| name.strip_prefix(prefix).is_some_and(|rest| !rest.contains('/'));
        Ok(Some(names.into_iter().filter(is_wanted).map(ListedFile::named).collect()))
    }

    /// The list is flat, so its subdirectories are those that the names of its files imply, for
    /// any name of backups.
    fn list_with_dirs(&self, _dir: &str) -> Result<Option<Vec<ListedFile>>, BackendError> {
        let Some(output) = self.run_list()? else { return Ok(None) };
        let mut names = BTreeSet::new();
        for name in output.lines().filter_map(|line| line.rsplit('/').next()) {
            let subdir = |dir| Some(format!("{}{dir}/", name.rsplit_once(&format!("{dir}."))?.0));
            names.extend(SUBDIRS.into_iter().filter_map(subdir).chain([name.to_owned()]));
        }
        Ok(Some(names.into_iter().map(ListedFile::named).collect()))
    }

    fn put(&self, put: PutRequest<'_>) -> Result<(), BackendError> {
        let PutRequest { name, content, source, may_replace } = put;
        let store =
            self.command.as_ref().ok_or_else(|| BackendError::Permanent(NO_COMMAND.to_owned()))?;
        let mut variables = vec![self.name_variable(name)];
        if let FileRole::Backup(copy, _) = content {
            variables.push(("QUORLITE_BACKUP_INDEX", copy.index.to_string()));
            variables.push(("QUORLITE_BACKUP_TAG", copy.tag.clone()));
            variables.extend(copy.bytes.map(|bytes| ("QUORLITE_BACKUP_BYTES", bytes.to_string())));
            variables.extend(copy.sha256.clone().map(|sha256| ("QUORLITE_BACKUP_SHA256", sha256)));
        }
        let source = &mut self.link.pace(source, &self.stop);
        store.run_on(&variables, &mut GuardedReader { source, may_replace })
    }

    /// Fetches the file and stores it again as `kept_as`. Fails if `kept_as` already seems to
    /// exist, because commands that ignore the name would overwrite the file while it is being
    /// read.
    fn set_aside(&self, name: &str, kept_as: &str) -> Result<(), BackendError> {
        match (&self.command, optional(self.get(kept_as))?) {
            (Some(store), None) => store.run_on(
                &[self.name_variable(kept_as)],
                &mut self.link.pace(self.get(name)?, &self.stop),
            ),
            _ => {
                Err(BackendError::Permanent("the commands ignore $QUORLITE_BACKUP_NAME".to_owned()))
            }
        }
    }

    /// Removing a missing file must succeed, but a plain `rm` fails for it. For the archive, the
    /// file's existence is therefore checked first. A backup is expensive to fetch, so it is
    /// checked only after the command has failed.
    fn remove(&self, name: &str) -> Result<(), BackendError> {
        let Some(remove) = &self.remove else { return Ok(()) };
        let run = || remove.run_on(&[self.name_variable(name)], &mut io::empty());
        if self.purpose == BackendPurpose::Archive {
            let exists = optional(self.stat(name))?.is_some();
            return if exists { run() } else { Ok(()) };
        }
        run().or_else(|error| match self.stat(name) {
            Err(BackendError::Missing(_)) => Ok(()),
            _ => Err(error),
        })
    }
}

impl ExternalCommand {
    /// Starts the command and returns its stdout.
    pub(super) fn output(&self, variables: Variables<'_>) -> Result<BoxedReader, BackendError> {
        let started = pipes::start(self, variables);
        Ok(Box::new(
            started.map_err(|error| self.failed(&CommandFailure::NotStarted(error).into()))?,
        ))
    }

    /// Runs the command to its end, with `source` as its stdin.
    pub(super) fn run_on(
        &self,
        variables: Variables<'_>,
        source: &mut dyn Read,
    ) -> Result<(), BackendError> {
        pipes::feed(self, variables, source).map_err(|error| self.failed(&error))
    }

    fn failed(&self, error: &CommandError) -> BackendError {
        BackendError::Temporary(format!("{} {error}", self.name()))
    }
}

/// Parses a command into its argv. The value is an array, or a string for the shell.
pub(crate) fn parse(name: &str, value: Option<Value>) -> Result<Option<Vec<String>>, ConfigError> {
    let wrong = || ConfigError::wrong(name, "in sub", "a non-empty string or array of strings");
    let words: Vec<String> = match value {
        None => return Ok(None),
        Some(Value::String(text)) if !text.trim().is_empty() => program::shell_words(&text),
        Some(words) => serde_json::from_value(words).map_err(|_| wrong())?,
    };
    if words.first().is_none_or(String::is_empty) { Err(wrong()) } else { Ok(Some(words)) }
}

/// Runs a command on `input`. It must read all of it and exit with status 0.
pub(crate) fn feed(
    words: &[String],
    input: &mut dyn Read,
    timeout: Duration,
    stop: &Stop,
) -> Result<(), CommandError> {
    pipes::feed(&ExternalCommand { words: words.to_vec(), timeout, stop: stop.clone() }, &[], input)
}

/// Runs `text` in a shell, and returns up to `bytes_max` of its output. It must exit with status 0.
pub(super) fn shell_output(text: &str, timeout: Duration, bytes_max: u64) -> io::Result<Vec<u8>> {
    let words = ["sh", "-c", text].map(str::to_owned).into();
    let command = ExternalCommand { words, timeout, stop: Stop::default() };
    streams::read_prefix(pipes::start(&command, &[])?, bytes_max)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn listing_restores_flattened_subdirectories() {
        let list = |command: Option<&str>, prefix| {
            let mut sub = json!({"name": "db", "fetch": "true"});
            command.into_iter().for_each(|command| sub["list"] = json!(command));
            let sub = Fields::new("in sub", sub).unwrap();
            let files = CommandBackend::new(sub, BackendPurpose::Archive, &Stop::default())
                .unwrap()
                .list(prefix);
            files.map(|listing| {
                listing.map(|files| files.into_iter().map(|file| file.name).collect::<Vec<_>>())
            })
        };
        let all = Some(r"printf 'db.log.1.gz\r\n/a/db.lists.c.2\n\nfolder/\n1_db\ndb.logs\ndb'");
        for (prefix, expected) in [
            ("", &["1_db", "db", "db.logs"][..]),
            ("db.log/", &["db.log/1.gz"]),
            ("db.lists/c.", &["db.lists/c.2"]),
            ("db.lists/i.", &[]),
        ] {
            assert_eq!(list(all, prefix).unwrap().unwrap(), expected);
        }
        assert_eq!(list(None, ""), Ok(None));
        assert!(matches!(list(Some("echo db; false"), ""), Err(BackendError::Temporary(_))));
    }

    #[test]
    fn a_command_is_an_argv_array_or_a_shell_string() {
        let words = |value| parse("command", Some(value));
        assert_eq!(words(json!("a | b")).unwrap().unwrap().last().unwrap(), "a | b");
        assert_eq!(words(json!(["a", "b c"])).unwrap().unwrap(), ["a", "b c"]);
        for value in [json!(""), json!(" "), json!([]), json!([""]), json!([1]), json!(1)] {
            assert!(words(value.clone()).is_err(), "{value}");
        }
    }
}
