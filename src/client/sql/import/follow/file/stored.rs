//! Stores the read position of `import --follow FILE` in the cluster, so that it commits atomically
//! with the imported rows.
//!
//! The position is a row in the table of idempotency keys, with the key `follow TABLE SOURCE`. The
//! *source* identifies the file. It is the value of `--source`, or else is made of the host's name
//! and the path. The column `answer` holds the position as JSON, and `request` holds its version.
//!
//! A request stores its rows only if the version is still the one from which the rows were read. A
//! second importer, a late request from a killed importer and a restore therefore all have the same
//! effect: the importer fetches the position again, and reads from there.
//!
//! A file without a position may begin with lines that were stored under another source. The import
//! then stops and asks for `--source`, because it would otherwise store those lines twice.
//!
//! The position outlives its table, and SQLite gives a table no identity. A table therefore counts
//! as dropped if it is missing, or if it is empty and the schema has changed since the latest rows.

use std::io;
use std::ops::RangeInclusive;
use std::path::Path;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use sha2::{Digest as _, Sha256};

use super::directory::{self, DirectoryFile, RotationRole};
use super::plan::open_if_matching;
use super::position::FollowPosition;
use crate::client::failure::Failure;
use crate::client::session::Session;
use crate::client::sql::import::follow::requests::{
    self, add_record, change_record, require_record,
};
use crate::client::sql::import::follow::sender::{Delivery, ProgressRecord};
use crate::client::sql::import::options::ImportCommand;
use crate::client::sql::import::wire::RowPlace;
use crate::client::terminal;
use crate::common::os::fs;
use crate::common::os::parent_dir;
use crate::common::util::hex;
use crate::engine::export::dump::literal::literal_of;
use crate::engine::keys::PLAIN;
use crate::engine::sql::schema_sql::quote_name;

/// The length of a version. A node recognises a position by this length of `request`, and does not
/// let the row expire.
const VERSION_BYTES: usize = 8;

/// The characters that are percent-encoded in a key. The result needs no quoting in SQL or a shell.
/// `%` is exempt, so that an encoded source is not encoded a second time.
const ESCAPED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'/').remove(b'.').remove(b'-').remove(b'_').remove(b':').remove(b'%');

/// Access to the row that holds the position of one followed file.
pub(super) struct StoredPosition<'i> {
    import: &'i ImportCommand,
    /// The common prefix of the keys of all files that are imported into this table.
    prefix: String,
    source: String,
    /// The last known version, in hexadecimal. Empty until the position has been fetched.
    version: String,
    /// The last line that is stored under that version. `None` if the table need not have rows.
    line: Option<u64>,
    /// The schema version that is stored with it.
    schema: Option<String>,
}

/// The progress record for the requests of one chunk of lines. `position_at` returns the position
/// after a given line of the chunk.
pub(super) struct PositionChange<'c, 'i> {
    stored: &'c mut StoredPosition<'i>,
    position_at: &'c dyn Fn(&[RowPlace], u64) -> FollowPosition,
    /// The version that the latest request sets. It becomes current once that request is stored.
    sent_version: String,
    sent_schema: Option<String>,
}

impl<'i> StoredPosition<'i> {
    pub(super) fn new(import: &'i ImportCommand) -> io::Result<Self> {
        let source =
            import.source.clone().map_or_else(|| default_source(Path::new(&import.file)), Ok)?;
        let prefix = key_prefix(&import.table);
        let source = utf8_percent_encode(&source, ESCAPED).to_string();
        Ok(Self { import, prefix, source, version: String::new(), line: None, schema: None })
    }

    /// Fetches the position, and creates it first if there is none. A stale result is harmless,
    /// because the next request then fails its version check.
    pub(super) fn fetch(&mut self, session: &mut Session) -> Result<FollowPosition, Failure> {
        let (name, prefix) = (&self.import.file, &self.prefix);
        let sql = format!(
            "SELECT substr(key, {}), hex(request), answer FROM {PLAIN} \
             WHERE user = '' AND key BETWEEN '{prefix}' AND '{prefix}~'",
            prefix.len() + 1
        );
        loop {
            let rows = requests::query::<3>(session, &sql)?;
            if let Some([_, version, json]) =
                rows.iter().find(|[source, ..]| *source == self.source)
            {
                let position: FollowPosition = serde_json::from_str(json).map_err(|error| {
                    Failure::refused(format!(
                        "the stored position in {name} is damaged ({error}): a new name with \
                         --source begins at line 1"
                    ))
                })?;
                (self.version, self.schema) = (version.to_lowercase(), position.schema.clone());
                let line = position.marks.last().map(|mark| mark.end().line);
                self.line = line.filter(|_| self.resume_line().is_none());
                self.check_table(session)?;
                return Ok(position);
            }
            let family = directory::family(Path::new(name))
                .map_err(|error| Failure::unreadable(name, &error))?;
            match self.earlier_source(&rows, &family)? {
                Some(source) => self.source = source,
                None => self.add(session, &family)?,
            }
        }
    }

    /// Returns the option that makes the import continue at `line`.
    pub(super) fn resume_option(&self, line: u64) -> String {
        format!("--resume-at {line}@{}", self.short_version())
    }

    /// Returns the line of `--resume-at`, if that option refers to the current position.
    pub(super) fn resume_line(&self) -> Option<u64> {
        let point = self.import.resume_at.as_ref()?;
        (point.version == self.short_version()).then_some(point.line)
    }

    fn short_version(&self) -> &str {
        self.version.get(..VERSION_BYTES).unwrap_or_default()
    }

    /// Whether a restore or another import has changed the position since it was last known.
    pub(super) fn has_moved(&self, session: &mut Session) -> Result<bool, Failure> {
        let sql = format!(
            "SELECT '' FROM {PLAIN} WHERE user = '' AND key = '{}' AND request = x'{}'",
            self.key(),
            self.version
        );
        Ok(requests::query::<1>(session, &sql)?.is_empty())
    }

    /// Returns the schema version, which is empty if the table is missing. Fails if the table that
    /// has received the earlier rows was dropped.
    fn check_table(&self, session: &mut Session) -> Result<String, Failure> {
        let table = &self.import.table;
        let sql = format!(
            "SELECT '' || schema_version, '' || (EXISTS(SELECT 1 FROM {}) OR EXISTS(SELECT 1 FROM \
             pragma_table_list({}) WHERE type = 'view')) FROM pragma_schema_version",
            quote_name(table),
            literal_of(table.as_str())
        );
        let [schema, has_rows] = requests::query::<2>(session, &sql)?.pop().unwrap_or_default();
        let has_changed = self.schema.as_ref().is_some_and(|earlier| *earlier != schema);
        let is_dropped = schema.is_empty() || (has_rows == "0" && has_changed);
        let Some(line) = self.line.filter(|_| is_dropped) else { return Ok(schema) };
        // A restore sets the position back together with the table.
        if self.has_moved(session)? {
            return Ok(schema);
        }
        Err(Failure::usage(format!(
            "{} is stored up to line {line}, but table {table} has been dropped or emptied since. \
             To import the file from its start, add {}. To import only the later lines, add {}",
            self.import.file,
            self.resume_option(1),
            self.resume_option(line + 1)
        )))
    }

    /// Returns the progress record for one chunk of lines. Nothing is sent yet.
    pub(super) fn change<'c>(
        &'c mut self,
        position_at: &'c dyn Fn(&[RowPlace], u64) -> FollowPosition,
    ) -> PositionChange<'c, 'i> {
        PositionChange { stored: self, position_at, sent_version: String::new(), sent_schema: None }
    }

    /// Looks for this file's position under an earlier name of this host, because a container gets
    /// a new host name at each start. Returns the source if path, inode and content all match.
    /// Fails if only the content matches.
    fn earlier_source(
        &self,
        rows: &[[String; 3]],
        family: &[DirectoryFile],
    ) -> Result<Option<String>, Failure> {
        if self.import.source.is_some() {
            return Ok(None);
        }
        let mut same_content = None;
        for [source, _, json] in rows {
            let position: FollowPosition = serde_json::from_str(json).unwrap_or_default();
            let Some(mark) = position.marks.last() else { continue };
            let has_path = source.split(':').skip(1).eq(self.source.split(':').skip(1));
            for file in family
                .iter()
                .filter(|file| matches!(open_if_matching(file, &mark.points), Ok(Some(_))))
            {
                if has_path && file.inode == mark.inode && mark.inode.1 > 0 {
                    return Ok(Some(source.clone()));
                }
                same_content = Some((source, file.path.display(), mark.end().line));
            }
        }
        let Some((source, path, line)) = same_content else { return Ok(None) };
        Err(Failure::usage(format!(
            "{path} begins with {line} lines that are stored from another machine or path. If it \
             is the same file, continue with --source {source}. If not, store it whole with \
             --source {}",
            self.source
        )))
    }

    /// Creates a position at line 1 that excludes the existing rotated files, and tells the user.
    fn add(&self, session: &mut Session, family: &[DirectoryFile]) -> Result<(), Failure> {
        let rotated = family.iter().filter(|file| file.role != RotationRole::Live);
        let since = rotated.map(|file| file.modified).max();
        let json =
            to_json(&FollowPosition { since: since.unwrap_or(0), ..FollowPosition::default() });
        let any_row = format!("SELECT '' FROM {} LIMIT 1", quote_name(&self.import.table));
        let has_rows = requests::query::<1>(session, &any_row).is_ok_and(|rows| !rows.is_empty());
        add_record(session, &self.key(), &format!("zeroblob({VERSION_BYTES}), '{json}'"))?;
        let older = if since.is_some() { ", and its rotated files are not read" } else { "" };
        let twice = ". The table has rows already: those that came from this file are stored twice";
        let twice = if has_rows { twice } else { "" };
        let text = format!(
            "{} has no stored position, so it is read from line 1{older}{twice}",
            self.import.file
        );
        if self.version.is_empty() && since.is_none() && !has_rows {
            session.terminal.remark(text);
        } else {
            terminal::print_error(text);
        }
        Ok(())
    }

    fn key(&self) -> String {
        format!("{}{}", self.prefix, self.source)
    }
}

impl ProgressRecord for PositionChange<'_, '_> {
    fn guards(
        &mut self,
        session: &mut Session,
        lines: RangeInclusive<u64>,
        places: &[RowPlace],
    ) -> Result<Vec<String>, Failure> {
        self.sent_schema = Some(self.stored.check_table(session)?);
        let (key, old) = (self.stored.key(), &self.stored.version);
        let position = (self.position_at)(places, *lines.end());
        let json = to_json(&FollowPosition { schema: self.sent_schema.clone(), ..position });
        self.sent_version = hex::encode(&Sha256::digest(format!("{old}{json}"))[..VERSION_BYTES]);
        let new = &self.sent_version;
        let mut guards = vec![require_record(&key, &format!("request IN (x'{old}', x'{new}')"))];
        guards.extend(change_record(
            &key,
            &format!("request = nullif(x'{new}', request), answer = '{json}'"),
        ));
        Ok(guards)
    }

    fn explain(&mut self, guard: usize, _: bool) -> Option<Delivery> {
        // Guard 0 fails if the version is neither the old nor the new one. The next guard fails if
        // it is already the new one, so an earlier attempt was stored.
        Some(if guard == 0 { Delivery::Moved } else { Delivery::Stored })
    }

    fn advance(&mut self, line: u64) {
        (self.stored.line, self.stored.schema) = (Some(line), self.sent_schema.clone());
        self.stored.version.clone_from(&self.sent_version);
    }
}

/// Returns those of `tables` for which `import --follow` has stored a position. The result is used
/// only for warnings, so it is simply empty if the query fails.
pub(in crate::client) fn followed_tables<'t>(
    session: &mut Session,
    tables: &'t [String],
) -> Vec<&'t String> {
    let sql =
        format!("SELECT key FROM {PLAIN} WHERE user = '' AND key BETWEEN 'follow ' AND 'follow ~'");
    let keys = requests::query::<1>(session, &sql).unwrap_or_default();
    let is_followed =
        |table: &&String| keys.iter().any(|[key]| key.starts_with(&key_prefix(table)));
    tables.iter().filter(is_followed).collect()
}

fn key_prefix(table: &str) -> String {
    format!("follow {} ", utf8_percent_encode(&table.to_ascii_lowercase(), ESCAPED))
}

/// Serialises the position for use in a SQL string literal. Single quotes are escaped, and so are
/// semicolons, so that `history` sees one statement.
fn to_json(position: &FollowPosition) -> String {
    let json = serde_json::to_string(position).expect("it has only numbers and text");
    json.replace('\'', "\\u0027").replace(';', "\\u003b")
}

/// Returns the default source, `HOST-DIGEST:PATH`. The digest of the machine id is included because
/// hosts often keep the host name of their disk image.
fn default_source(path: &Path) -> io::Result<String> {
    let path = fs::canonicalize(parent_dir(path))?.join(path.file_name().unwrap_or_default());
    let machine = crc32c::crc32c(&fs::read("/etc/machine-id").unwrap_or_default());
    let system = rustix::system::uname();
    Ok(format!("{}-{machine:08x}:{}", system.nodename().to_string_lossy(), path.display()))
}
