//! The commands of an `rclone` target. No shell is involved.

use serde::Deserialize;

use super::{Operation, RemoteProgram};
use crate::common::fields::{ConfigError, forbid};
use crate::common::util::advice::{Advice, advice};
use crate::recovery::backends::ListedFile;

/// Our own retries follow, and nobody could answer a prompt.
const OPTIONS: [&str; 4] =
    ["--quiet", "--retries=1", "--low-level-retries=3", "--ask-password=false"];

/// Without these, a listing of a bucket costs a request for each file.
const LISTING: [&str; 3] = ["lsjson", "--no-mimetype", "--use-server-modtime"];

/// The escape character of the names in the arguments and listings of `rclone`, and its escaped form.
/// See "Restricted filenames" in its manual.
const ESCAPE: &str = "\u{201b}";
const ESCAPED: &str = "\u{201b}\u{201b}";

pub(super) struct Rclone {
    /// `REMOTE:PATH`
    root: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Entry {
    name: String,
    /// It is -1 if it is unknown.
    size: i64,
    #[serde(default)]
    mod_time: String,
    is_dir: bool,
}

impl Rclone {
    pub(super) fn new(remote: &str, dir: &str) -> Result<Self, ConfigError> {
        // A connection string could hold a password.
        let is_plain = |letter: char| letter.is_alphanumeric() || "-._+@ ".contains(letter);
        let rule = "the remote must be a name from `rclone listremotes`";
        forbid(!remote.chars().all(is_plain), rule)?;
        Ok(Self { root: format!("{remote}:{dir}") })
    }

    fn path(&self, path: &str) -> String {
        let has_separator = path.is_empty() || self.root.ends_with([':', '/']);
        format!("{}{}{path}", self.root, if has_separator { "" } else { "/" })
            .replace(ESCAPE, ESCAPED)
    }
}

impl RemoteProgram for Rclone {
    fn url(&self) -> String {
        format!("rclone:{}", self.root)
    }

    fn command(&self, operation: Operation<'_>) -> Vec<String> {
        let (verb, paths) = match operation {
            Operation::Stat(path) => ([&LISTING[..], &["--stat"]].concat(), vec![path]),
            Operation::List(dir) => (LISTING.into(), vec![dir]),
            Operation::Read(path) => (vec!["cat"], vec![path]),
            Operation::Write(path) => (vec!["rcat"], vec![path]),
            // Two files of the same size and time would otherwise count as equal.
            Operation::Rename(from, to) => (vec!["moveto", "--ignore-times"], vec![from, to]),
            Operation::Remove(path) => (vec!["deletefile"], vec![path]),
            Operation::CreateRoot => (vec!["mkdir"], vec![""]),
        };
        let words = [&["rclone"], &verb[..], &OPTIONS, &["--"]].concat().into_iter();
        words.map(str::to_owned).chain(paths.into_iter().map(|path| self.path(path))).collect()
    }

    fn reports_missing_root(&self) -> bool {
        false
    }

    fn parse_listing(&self, output: &str) -> Option<Vec<ListedFile>> {
        let one = || serde_json::from_str(output).map(|entry| vec![entry]);
        let entries: Vec<Entry> = serde_json::from_str(output).or_else(|_| one()).ok()?;
        let listed = |Entry { name, size, mod_time, is_dir }| {
            let name = str::replace(&name, ESCAPED, ESCAPE);
            if is_dir {
                return ListedFile::named(name + "/");
            }
            let stored_at = mod_time.parse().ok().map(jiff::Timestamp::as_millisecond);
            ListedFile { stored_at, bytes: size.try_into().ok(), ..ListedFile::named(name) }
        };
        Some(entries.into_iter().map(listed).collect())
    }

    fn create_advice(&self) -> Advice {
        advice!("rclone mkdir {}", self.path(""))
    }
}
