//! The index of a timeline: its copies, its runs of log files, and its breaks.
//!
//! The index does not list each file, so it stays small and is rarely written. The last run may
//! have more files than the index says.

use std::ops::Range;

use serde_json::{Value, json};

use crate::db::start::Start;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Index {
    pub(super) timeline: String,
    /// Sorted by entry.
    pub(super) bases: Vec<Base>,
    pub(super) runs: Vec<Run>,
    pub(super) breaks: Vec<Break>,
    /// Retention has given up the entries up to this one.
    pub(super) expired: u64,
}

/// A copy that entries can be applied to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::backup) struct Base {
    pub(super) name: String,
    /// When the database reached this state, in milliseconds since 1970.
    pub(super) time: i64,
    /// SHA-256 of the stored file.
    pub(super) sha256: Option<String>,
    pub(super) start: Start,
    /// Whether the copy before it and the log gave the same pages; `None` if not tried.
    pub(super) proof: Option<Result<(), String>>,
}

/// The log files of one leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Run {
    pub(super) name: String,
    pub(super) files: Range<u32>,
}

/// Entries that cannot be replayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Break {
    pub(super) first: u64,
    pub(super) last: u64,
    /// Otherwise the node dropped the entries before they were archived.
    pub(super) is_load: bool,
}

impl Base {
    pub(super) fn entry(&self) -> u64 {
        self.start.standing.applied.index
    }

    fn to_json(&self) -> Value {
        json!({
            "name": self.name,
            "unix_ms": self.time,
            "sha256": self.sha256,
            "start": self.start.to_json(),
            "proven": self.proof.as_ref().map(Result::is_ok),
            "error": self.proof.clone().and_then(Result::err),
        })
    }

    fn from_json(value: &Value) -> Option<Self> {
        let text = |key: &str| value[key].as_str().map(str::to_owned);
        Some(Self {
            name: text("name")?,
            time: value["unix_ms"].as_i64()?,
            sha256: text("sha256"),
            start: Start::from_json(&value["start"])?,
            proof: value["proven"].as_bool().map(|_| text("error").map_or(Ok(()), Err)),
        })
    }
}

impl Run {
    pub(super) fn file(&self, number: u32) -> String {
        format!("{}-{number:08}", self.name)
    }
}

impl Index {
    /// The number of log files in all runs.
    pub(super) fn file_count(&self) -> usize {
        self.runs.iter().map(|run| run.files.len()).sum()
    }

    /// The name of a log file, by its position among all of them.
    pub(super) fn file(&self, mut position: usize) -> Option<String> {
        for run in &self.runs {
            match run.files.clone().nth(position) {
                Some(number) => return Some(run.file(number)),
                None => position -= run.files.len(),
            }
        }
        None
    }

    /// Forgets the oldest log file. The last run stays, because its leader may still write.
    pub(super) fn forget_first_file(&mut self) {
        self.runs.iter_mut().find_map(|run| run.files.next());
        while self.runs.len() > 1 && self.runs[0].files.is_empty() {
            self.runs.remove(0);
        }
    }

    /// Forgets a removed copy. If retention has `retired` it, the log before the next copy expires
    /// too. If it was lost, that log must stand in for it.
    pub(super) fn forget_base(&mut self, name: &str, retired: u64) {
        let Some(place) = self.bases.iter().position(|base| base.name == name) else { return };
        if self.bases.remove(place).entry() > retired {
            return;
        }
        self.expired = self.expired.max(self.bases.get(place).map_or(0, Base::entry));
        self.breaks.retain(|found| found.last > self.expired);
    }

    /// The first break behind entry `from`, up to entry `to`.
    pub(super) fn break_between(&self, from: u64, to: u64) -> Option<&Break> {
        self.breaks.iter().find(|found| from < to && found.last > from && found.first <= to)
    }

    /// The newest copy that waits for its proof, and the copy before it.
    pub(super) fn unproven(&self, archived: u64) -> Option<&[Base; 2]> {
        self.bases.array_windows().rfind(|[old, new]| {
            new.proof.is_none()
                && old.entry() >= self.expired
                && new.entry() <= archived
                && self.break_between(old.entry(), new.entry()).is_none()
        })
    }

    pub(super) fn to_json(&self) -> Value {
        let run = |run: &Run| json!({"name": run.name, "files": [run.files.start, run.files.end]});
        let broken = |it: &Break| json!({"first": it.first, "last": it.last, "load": it.is_load});
        json!({
            "copies": self.bases.iter().map(Base::to_json).collect::<Value>(),
            "runs": self.runs.iter().map(run).collect::<Value>(),
            "breaks": self.breaks.iter().map(broken).collect::<Value>(),
            "expired": self.expired,
        })
    }

    pub(super) fn parse(timeline: &str, bytes: &[u8]) -> Option<Self> {
        let value: Value = serde_json::from_slice(bytes).ok()?;
        let run = |run: &Value| {
            let number = |at: usize| u32::try_from(run["files"][at].as_u64()?).ok();
            let name = run["name"].as_str().filter(|name| is_name(name))?.to_owned();
            Some(Run { name, files: number(0)?..number(1)? })
        };
        let broken = |it: &Value| {
            let (first, last) = (it["first"].as_u64()?, it["last"].as_u64()?);
            Some(Break { first, last, is_load: it["load"].as_bool()? })
        };
        Some(Self {
            timeline: timeline.to_owned(),
            bases: value["copies"]
                .as_array()?
                .iter()
                .map(Base::from_json)
                .collect::<Option<_>>()?,
            runs: value["runs"].as_array()?.iter().map(run).collect::<Option<_>>()?,
            breaks: value["breaks"].as_array()?.iter().map(broken).collect::<Option<_>>()?,
            expired: value["expired"].as_u64()?,
        })
    }
}

/// Whether text from the target may become part of a file name.
pub(super) fn is_name(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
}
