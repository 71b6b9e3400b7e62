//! Fuzz targets for the engine's parsers: the checkpoint record (`Mark`), SQL text and uploaded
//! files. Each target accepts arbitrary bytes and panics if an invariant is violated.

use std::fs;
use std::io::{self, Read, Write as _};
use std::path::Path;

use flate2::Compression;
use flate2::write::GzEncoder;
use rusqlite::{Connection, Error, ErrorCode};

use super::check::inventory;
use super::check::load::{self, LoadError};
use super::check::upload::{Kind, Room, Upload, may_be_file};
use super::files::header::MAGIC_PREFIX;
use super::files::mark::{AppliedState, Mark};
use super::run::connection::WriterSettings;
use super::run::fault::FaultKind;
use super::run::instruction_limit::Interrupter;
use super::sql::lexer::Tokens;
use super::sql::part::ScriptStatement;
use super::sql::scan;
use super::sql::splitter::{Splitter, Statements};
use super::write::apply::{Applier, Task};
use crate::common::text::Utf8;
use crate::replication::command::{Batch, Stamp, Statement};
use crate::replication::raft::EntryId;
use crate::replication::storage::fuzz::FuzzDir;

/// Checks that the `AppliedState` and the checkpoint record survive a round trip.
pub(crate) fn mark(data: &[u8]) {
    if let Some(state) = AppliedState::decode(data) {
        let sent = AppliedState { begins_log: false, ..state };
        assert_eq!(AppliedState::decode(&sent.encode()), Some(sent), "as another node takes it");
    }
    Mark::from_text(data).ok();
    let text = [data, format!("\ncrc32c {:08x}\n", crc32c::crc32c(data)).as_bytes()].concat();
    if let Ok((mark, checksum)) = Mark::from_text(&text) {
        let read = Mark::from_text(mark.to_text(checksum).as_bytes());
        assert_eq!(read.ok(), Some((mark, checksum)), "as it is written");
    }
}

/// A reader that returns one byte at a time.
struct OneByteReader<'d>(&'d [u8]);

impl Read for OneByteReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let end = buffer.len().min(1);
        self.0.read(&mut buffer[..end])
    }
}

/// Checks that the lexer, the statement splitter and the streaming script reader agree with each
/// other and with SQLite.
pub(crate) fn sql(data: &[u8]) {
    let mut text = Vec::new();
    let is_decoded = Utf8::new(data).read_to_end(&mut text).is_ok();
    let (true, Ok(text)) = (is_decoded, str::from_utf8(&text)) else {
        // Invalid text must be rejected or read to its end, not truncated.
        let mut source = data;
        let mut statements = Statements::new(&mut source);
        let read: io::Result<Vec<_>> =
            std::iter::from_fn(|| statements.next().transpose()).collect();
        assert!(read.is_err() || is_decoded && source.is_empty(), "a part of a script was taken");
        return;
    };
    let tokens: String = Tokens::of(text).map(|token| token.text).collect();
    assert_eq!(tokens, text, "tokens are the text");
    let pieces = Splitter::pieces(text);
    // Only the streaming reader handles shell commands, NULs and carriage returns specially.
    let is_other = text.contains(['\0', '\r'])
        || pieces.iter().any(|piece| {
            scan::first_word(piece).is_some_and(|begin| piece[begin..].starts_with('.'))
        });
    for slow in if is_other { vec![] } else { vec![false, true] } {
        let (mut all, mut slowly) = (data, OneByteReader(data));
        let source: &mut dyn Read = if slow { &mut slowly } else { &mut all };
        let mut statements = Statements::new(source);
        match std::iter::from_fn(|| statements.next().transpose()).collect::<io::Result<Vec<_>>>() {
            Ok(read) => assert_eq!(read, pieces, "a stream is cut like a text"),
            // Only the streaming reader refuses a definition that ends in an unclosed comment.
            Err(error) => {
                let last = Tokens::of(text).last().map_or("", |token| token.text);
                assert!(last.starts_with("/*") && !last.ends_with("*/"), "{error}");
            }
        }
    }
    let connection = Connection::open_in_memory().expect("there is memory");
    for piece in pieces {
        assert!(!scan::is_blank(piece), "{piece:?}");
        ScriptStatement::classify(piece);
        // Compile without running. SQLite must see only one statement in each piece.
        let compiled = connection.prepare(piece);
        let is_single = !matches!(compiled, Err(Error::MultipleStatement));
        assert!(is_single, "SQLite sees several statements in {piece:?}");
    }
}

/// Reads a whole upload and returns its kind and bytes.
fn unpack(source: impl Read, space: &Room) -> Result<(Kind, Vec<u8>), LoadError> {
    let mut upload = Upload::new(source, space.clone())?;
    let mut staged = Vec::new();
    upload.read_to_end(&mut staged).map_err(LoadError::from)?;
    Ok((upload.kind(), staged))
}

/// Checks that an upload's result does not depend on read sizes or compression, and that an
/// accepted database is usable.
pub(crate) fn upload(data: &[u8]) {
    let dir = FuzzDir::new();
    let space = Room::new(dir.path().to_owned(), 0);
    let is_compressed = may_be_file(data) && !data.starts_with(MAGIC_PREFIX);
    // With several defects in a compressed file, read sizes decide which is found first.
    let explain = |error: LoadError| match error {
        LoadError::NoSpace { .. } => "no space".to_owned(),
        _ if is_compressed => "packed".to_owned(),
        error => error.to_string(),
    };
    let whole = unpack(data, &space).map_err(explain);
    let bytewise = unpack(OneByteReader(data), &space).map_err(explain);
    assert!(whole == bytewise, "it depends on how the file comes: {whole:?}, {bytewise:?}");
    let Ok((kind, staged)) = whole else { return };
    if !is_compressed {
        let mut compressed = GzEncoder::new(Vec::new(), Compression::fast());
        compressed.write_all(data).expect("memory takes everything");
        let compressed = compressed.finish().expect("memory takes everything");
        let unpacked =
            unpack(compressed.as_slice(), &space).expect("what is taken is taken packed");
        assert!((unpacked.0, &unpacked.1) == (kind, &staged), "packed or not is the same");
    }
    if kind == Kind::Database {
        let path = dir.path().join("database-1.sqlite");
        fs::write(&path, &staged).expect("there is room for a file");
        let is_accepted = load::check(&path, || true).is_ok() && load::check_opens(&path).is_ok();
        if is_accepted {
            assert_usable(&path, DROPS);
            let copy = dir.path().join("database-2.sqlite");
            fs::write(&copy, &staged).expect("there is room for a file");
            assert_usable(&copy, CHANGES);
        }
    }
}

/// Pairs of a schema object type and the statements to run on each such object. `?` stands for the
/// object's name.
type StatementTemplates = &'static [(&'static str, &'static [&'static str])];

/// Reads, empties and drops each table, together with its indexes and triggers.
const DROPS: StatementTemplates =
    &[("table", &["SELECT * FROM \"?\"", "DELETE FROM \"?\" WHERE true", "DROP TABLE \"?\""])];

/// Changes the tables, and drops the other schema objects one by one.
const CHANGES: StatementTemplates = &[
    ("table", &["INSERT INTO \"?\" DEFAULT VALUES", "ALTER TABLE \"?\" ADD \"added here\""]),
    ("trigger", &["DROP TRIGGER \"?\""]),
    ("view", &["DROP VIEW \"?\""]),
    ("table", &["ALTER TABLE \"?\" RENAME TO \"? renamed\""]),
    ("index", &["DROP INDEX \"?\""]),
];

/// Checks that using an accepted file never reports corruption, which would stop every node.
fn assert_usable(path: &Path, uses: StatementTemplates) {
    let mut elements = inventory::elements(path).unwrap_or_default();
    // `rusqlite` panics on a type that is not UTF-8. The server catches that, but the fuzzer
    // cannot.
    if elements.iter().any(|element| element.sql.contains(char::REPLACEMENT_CHARACTER)) {
        elements.clear();
    }
    let settings = WriterSettings { foreign_keys: false };
    let opened = Applier::open(path, settings, Interrupter::default());
    let mut applier = opened.expect("an accepted file opens");
    let requests = uses.iter().flat_map(|(kind, texts)| {
        elements.iter().filter(move |element| element.kind == *kind).map(move |element| {
            let name = element.name.replace('"', "\"\"");
            texts.iter().map(|sql| sql.replace('?', &name)).collect()
        })
    });
    // First create a table, to exercise the free list.
    let fill = vec!["CREATE TABLE \"made here\" AS SELECT hex(zeroblob(8192))".to_owned()];
    for (index, texts) in (1..).zip(std::iter::once(fill).chain(requests)) {
        let statements = texts.iter().map(|sql| Statement::plain(sql.clone()));
        let batch =
            Batch { statements: statements.collect(), returns_rows: true, ..Batch::default() };
        let id = EntryId { term: 1, index };
        let applied = applier.apply(&[Task { id, stamp: Stamp::default(), batch: &batch }]);
        if let Err(fault) = applied {
            assert_ne!(fault.kind, FaultKind::Damaged, "{texts:?}: {fault}");
        }
    }
    drop(applier);
    let read =
        Connection::open(path).and_then(|file| file.prepare(inventory::SCHEMA_SQL).map(drop));
    let code = read.as_ref().err().and_then(Error::sqlite_error_code);
    assert_ne!(code, Some(ErrorCode::DatabaseCorrupt), "the schema after {uses:?}: {read:?}");
}
