//! Describes what kind of backup is requested (`BackupSpec`) and from which node (`SourceNode`).
//!
//! The specification is used both to build the HTTP request and to check that the first and last
//! bytes of the response fit the requested format.

use std::path::Path;
use std::str::FromStr;
use std::time::Duration;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::client::command_line::values::name_of;
use crate::client::connection::{
    BadAddress, Client, ConnectionSettings, Scheme, read_url, with_query,
};
use crate::client::failure::Failure;
use crate::client::file_ending::{FileEnding, NamedCompression};
use crate::engine::check::load::LoadError;
use crate::engine::check::upload;
use crate::engine::export::dump::UnknownTable;

/// The format of a backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(in crate::client) enum BackupFileFormat {
    /// The database file as it is, in WAL mode
    #[default]
    Binary,
    /// The database file in rollback-journal mode, which can be read in a read-only directory
    Delete,
    /// SQL text
    Sql,
}

/// The start and end of a dump, ignoring whitespace. They are the same in rqlite.
const TEXT_START: &[u8] = b"PRAGMA foreign_keys=OFF;";
const TEXT_END: &[u8] = b"COMMIT;";

/// Starts the extra first line in the dump of a UTF-16 database.
const TEXT_ENCODING: &[u8] = b"PRAGMA encoding=";

/// The node that takes a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum SourceNode {
    /// The leader, which the client reaches directly by following a redirect.
    Leader,
    /// The node that the client is connected to, whether or not it is the leader.
    Any,
    /// A specific node, whether or not it is the leader: an optional scheme and `host:port`.
    Node(Option<Scheme>, String),
}

/// The requested format and contents of a backup.
#[derive(Clone, Debug, Default)]
pub(super) struct BackupSpec {
    pub(super) format: BackupFileFormat,
    pub(super) vacuum: bool,
    /// Whether the source compresses the backup with gzip.
    pub(super) compress: bool,
    /// Whether the client compresses it with zstd, which no server offers.
    pub(super) zstd: bool,
    /// The tables to dump. Empty means all.
    pub(super) tables: Vec<String>,
}

/// An invalid value of `--from`. In the command `backups`, that option specifies a target.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0}. Here --from specifies the node that takes the backup. To list the backups at a target, \
     use `quorlite backups --from URL`"
)]
pub(super) struct BadSourceNode(#[from] BadAddress);

impl FromStr for SourceNode {
    type Err = BadSourceNode;

    fn from_str(text: &str) -> Result<SourceNode, BadSourceNode> {
        match text {
            "leader" => Ok(SourceNode::Leader),
            "any" => Ok(SourceNode::Any),
            _ => Ok(read_url(text).map(|(scheme, node)| SourceNode::Node(scheme, node))?),
        }
    }
}

impl SourceNode {
    /// Returns a client for a specific node, or `None` if the session's client should be used.
    pub(super) fn client(&self, settings: &ConnectionSettings) -> Result<Option<Client>, Failure> {
        let SourceNode::Node(scheme, node) = self else { return Ok(None) };
        let scheme = scheme.unwrap_or(settings.scheme);
        let nodes = vec![node.clone()];
        Client::new(ConnectionSettings { scheme, nodes, ..settings.clone() }).map(Some)
    }
}

impl BackupSpec {
    /// Adds the compression that the name of the `output` shows. Fails if the name contradicts the
    /// options. A name without such an extension leaves the choice to `--compress`.
    pub(super) fn named(&self, output: &Path, is_encrypted: bool) -> Result<Self, Failure> {
        let refuse = |text| Err(Failure::usage(format!("{} {text}", output.display())));
        let ending = FileEnding::from_path(output);
        match ending.compression {
            _ if ending.is_encrypted && !is_encrypted => {
                refuse("is named as an encrypted file: use --recipient KEY, or another name")
            }
            Some(NamedCompression::Other) => {
                refuse("is named as a format that Quorlite cannot write: end it in .gz or .zst")
            }
            Some(NamedCompression::Zstd) if self.compress => {
                refuse("is named as a zstd file, but --compress means gzip: leave that option out")
            }
            Some(NamedCompression::Zstd) => Ok(Self { zstd: true, ..self.clone() }),
            Some(NamedCompression::Gzip) => Ok(Self { compress: true, ..self.clone() }),
            None => Ok(self.clone()),
        }
    }

    /// Whether the result is compressed.
    pub(super) fn is_packed(&self) -> bool {
        self.compress || self.zstd
    }

    /// Returns an error message if the options are invalid or conflict.
    pub(super) fn usage_error(&self) -> Option<&'static str> {
        let is_text = self.format == BackupFileFormat::Sql;
        let is_unnamed = self.tables.iter().any(String::is_empty);
        let has_comma = self.tables.iter().any(|name| name.contains(','));
        if self.vacuum && self.format != BackupFileFormat::Binary {
            Some("--vacuum requires --fmt binary")
        } else if !self.tables.is_empty() && !is_text {
            Some("--tables requires --fmt sql: a file holds all tables")
        } else if is_unnamed {
            Some("the name of a table is empty")
        } else if has_comma {
            Some("a table with a comma in its name cannot be asked for")
        } else {
            None
        }
    }

    /// Path and query of the request.
    pub(super) fn request(&self, from: Option<&SourceNode>, age_max: Option<Duration>) -> String {
        let mut params = Vec::new();
        if self.format != BackupFileFormat::Binary {
            params.push(format!("fmt={}", name_of(&self.format)));
        }
        params.extend(self.vacuum.then(|| "vacuum".to_owned()));
        params.extend(self.compress.then(|| "compress".to_owned()));
        if !self.tables.is_empty() {
            let names = self.tables.iter().map(|name| utf8_percent_encode(name, NON_ALPHANUMERIC));
            let names: Vec<String> = names.map(|name| name.to_string()).collect();
            params.push(format!("tables={}", names.join(",")));
        }
        match from {
            Some(SourceNode::Leader) => params.push("redirect".to_owned()),
            Some(SourceNode::Any | SourceNode::Node(..)) => params.push("noleader".to_owned()),
            None => {}
        }
        if let Some(age_max) = age_max {
            params.push(format!("freshness={}ns&freshness_strict", age_max.as_nanos()));
        }
        with_query("db/backup", &params)
    }

    /// Returns a description of the expected file type, for error messages.
    pub(super) fn noun(&self) -> &'static str {
        if self.compress {
            return "a gzip file";
        }
        match self.format {
            BackupFileFormat::Sql => "SQL text",
            BackupFileFormat::Binary | BackupFileFormat::Delete => "a SQLite database",
        }
    }

    /// Whether `start`, the first 100 bytes or all of a shorter file, fits this format.
    pub(super) fn may_begin_with(&self, start: &[u8]) -> bool {
        let is_file = upload::may_be_file(start);
        let is_gzip = start.starts_with(&upload::GZIP);
        if self.compress {
            return is_gzip;
        }
        match self.format {
            BackupFileFormat::Sql => is_dump(start),
            BackupFileFormat::Binary | BackupFileFormat::Delete => is_file && !is_gzip,
        }
    }

    /// Whether a complete backup of this format may end with these bytes.
    pub(super) fn may_end_with(&self, end: &[u8]) -> bool {
        let is_text = !self.compress && self.format == BackupFileFormat::Sql;
        !is_text || end.trim_ascii_end().ends_with(TEXT_END)
    }

    /// Returns an error if `bytes` contradicts the database header in `start`.
    pub(super) fn length_error(&self, start: &[u8], bytes: u64) -> Option<LoadError> {
        let is_database = !self.compress && self.format != BackupFileFormat::Sql;
        if is_database { upload::judge_length(start, bytes) } else { None }
    }
}

/// Whether `start` is the beginning of a dump that a server has written.
pub(super) fn is_dump(start: &[u8]) -> bool {
    let mut lines = start.splitn(2, |byte| *byte == b'\n');
    let first = lines.next().filter(|line| line.starts_with(TEXT_ENCODING));
    first.and(lines.next()).unwrap_or(start).starts_with(TEXT_START)
}

pub(super) fn no_such_table(name: &str) -> Failure {
    Failure::refused(UnknownTable(name.to_owned()).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn source_nodes_are_parsed() {
        assert_eq!("leader".parse(), Ok(SourceNode::Leader));
        assert_eq!("any".parse(), Ok(SourceNode::Any));
        let https = Some(Scheme::Https);
        assert_eq!("https://[::1]:2/".parse(), Ok(SourceNode::Node(https, "[::1]:2".to_owned())));
        assert_eq!("//a".parse(), Ok(SourceNode::Node(None, "a:4001".to_owned())));
        for text in ["", "follower", "a:1", "ftp://a:1", "http://", "http://u:p@a:1", "//a:b"] {
            assert!(text.parse::<SourceNode>().is_err(), "{text}");
        }
    }

    #[test]
    fn dumps_are_recognised_by_their_first_lines() {
        assert!(is_dump(b"PRAGMA foreign_keys=OFF;\nBEGIN"));
        assert!(is_dump(b"PRAGMA encoding='UTF-16le';\nPRAGMA foreign_keys=OFF;\nBEGIN"));
        for other in ["", "PRAGMA encoding='UTF-16le';", "PRAGMA x;\nPRAGMA foreign_keys=OFF;"] {
            assert!(!is_dump(other.as_bytes()), "{other}");
        }
    }

    #[test]
    fn the_name_chooses_the_compression() {
        for (name, compress, is_encrypted, expected) in [
            ("a.db", false, false, Some((false, false))),
            ("a.db", true, false, Some((true, false))),
            ("gz.d/a.gz.db", false, false, Some((false, false))),
            ("a-%Y.db.GZ", false, false, Some((true, false))),
            ("a.sql.gz.age", false, true, Some((true, false))),
            ("a.db.zst", false, true, Some((false, true))),
            ("a.db.zst", true, false, None),
            ("a.db.xz", false, false, None),
            ("a.db.age", false, false, None),
        ] {
            let named = BackupSpec { compress, ..BackupSpec::default() }
                .named(Path::new(name), is_encrypted);
            assert_eq!(named.ok().map(|spec| (spec.compress, spec.zstd)), expected, "{name}");
        }
    }

    #[test]
    fn the_query_contains_all_options() {
        let mut spec = BackupSpec::default();
        assert_eq!(spec.request(None, None), "db/backup");
        spec.format = BackupFileFormat::Sql;
        spec.compress = true;
        spec.tables = vec!["a b".to_owned(), "c".to_owned()];
        let request = spec.request(Some(&SourceNode::Any), Some(Duration::from_secs(2)));
        let expected = "db/backup?fmt=sql&compress&tables=a%20b,c&noleader";
        assert_eq!(request, format!("{expected}&freshness=2000000000ns&freshness_strict"));
        assert_eq!(spec.usage_error(), None);
        spec.vacuum = true;
        assert!(spec.usage_error().is_some());
    }
}
