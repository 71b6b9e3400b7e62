//! Runs random SQL in a draft (the leader's copy-on-write overlay) that is several batches ahead,
//! and checks that applying its changes gives the database the same content.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use rusqlite::Connection;

use super::*;
use crate::chance::Random;
use crate::engine::run::connection::{self, WriteConnection, WriterSettings};
use crate::engine::run::instruction_limit::Interrupter;
use crate::engine::undo_log::recorder::UndoRecorder;
use crate::engine::write::base::{BaseDatabase, StepChanges};

/// Statement templates. `?` is replaced by a random number.
const STATEMENTS: &[&str] = &[
    "INSERT INTO t(a, b) VALUES(?, randomblob(?))",
    "INSERT INTO t(a, b) SELECT ?, randomblob(100) FROM t LIMIT ?",
    "UPDATE t SET a=a+? WHERE id%7=?%7",
    "UPDATE t SET b=zeroblob(?*40) WHERE id=(SELECT max(id) FROM t)",
    "DELETE FROM t WHERE id%5=?%5",
    "DELETE FROM t WHERE id>?",
    "CREATE INDEX IF NOT EXISTS i? ON t(a)",
    "DROP INDEX IF EXISTS i?",
    "CREATE TABLE IF NOT EXISTS t?(a UNIQUE, b)",
    "DROP TABLE IF EXISTS t?",
    "INSERT INTO f VALUES('word' || ? || ' and more')",
    "DELETE FROM f WHERE rowid%3=?%3",
    "INSERT INTO r VALUES(NULL, ?, ?+10)",
    "DELETE FROM r WHERE id IN (SELECT id FROM r WHERE x0>? LIMIT 20)",
    "ANALYZE",
    "VACUUM",
    "PRAGMA incremental_vacuum(?)",
    "BEGIN; INSERT INTO t(a, b) VALUES(?, randomblob(90000)); ROLLBACK",
    "INSERT OR ROLLBACK INTO t(id) SELECT id FROM t LIMIT ?",
];

const SCHEMA: &str = "
    CREATE TABLE t(id INTEGER PRIMARY KEY, a, b); CREATE INDEX ta ON t(a);
    CREATE VIRTUAL TABLE f USING fts5(x); CREATE VIRTUAL TABLE r USING rtree(id, x0, x1);
    CREATE TABLE log(x); CREATE TRIGGER tr AFTER INSERT ON t BEGIN INSERT INTO log VALUES(new.a); END";

fn begin(
    base: &BaseDatabase,
    dir: &Path,
    chain: ChainChecksum,
) -> (WriteConnection, Arc<Mutex<Draft>>) {
    let draft = Draft::new(base.cache.clone(), dir, chain);
    let draft = Arc::new(Mutex::new(draft));
    let files = PagedFiles::new(&draft, dir);
    let settings = WriterSettings::default();
    let writer = connection::open_draft(files, settings, Interrupter::default()).unwrap();
    writer.authorizer.trusted.set(true);
    writer.connection.execute_batch("PRAGMA cache_size=20").unwrap();
    (writer, draft)
}

/// Checks the database's integrity and summarises its content.
fn dump(path: &Path) -> Vec<String> {
    let reader = Connection::open(path).unwrap();
    let integrity: String =
        reader.query_row("PRAGMA integrity_check", [], |row| row.get(0)).unwrap();
    assert_eq!(integrity, "ok");
    let sql = "SELECT count(*) || ' ' || ifnull(sum(a + length(b) + id), 0) FROM t
        UNION ALL SELECT count(*) || '' FROM f UNION ALL SELECT count(*) || '' FROM r
        UNION ALL SELECT count(*) || '' FROM log UNION ALL SELECT group_concat(sql) FROM sqlite_schema";
    let mut statement = reader.prepare(sql).unwrap();
    let rows = statement.query_map([], |row| row.get(0)).unwrap();
    rows.collect::<Result<_, _>>().unwrap()
}

fn run(seed: u64) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("database");
    if seed % 2 == 1 {
        let setup = Connection::open(&path).unwrap();
        setup.execute_batch("PRAGMA auto_vacuum=INCREMENTAL; VACUUM").unwrap();
    }
    let sums = crate::engine::files::page_sums::PageSums::from_file(&path);
    let mut base = BaseDatabase::open(&sums).unwrap();
    let mut random = Random::new(seed);
    let mut chain = ChainChecksum::default();
    let (mut writer, mut draft) = begin(&base, dir.path(), chain);
    writer.connection.execute_batch(SCHEMA).unwrap();
    let mut ahead: VecDeque<(Vec<u8>, ChainStep)> = VecDeque::new();
    for batch in 0..120 {
        let cache_slots = (!random.chance(300)).then(|| Arc::downgrade(&base.slots));
        draft.lock().unwrap().begin_requests(cache_slots.unwrap_or_default());
        for _ in 0..random.between(1, 4) {
            let at = usize::try_from(random.below(STATEMENTS.len() as u64)).unwrap();
            let size = random.between(1, 40);
            let number = random.between(1, 9 * size);
            let sql = STATEMENTS[at].replace('?', &number.to_string());
            // A failed statement may leave its transaction open.
            if writer.connection.execute_batch(&sql).is_err() && !writer.connection.is_autocommit()
            {
                writer.connection.execute_batch("ROLLBACK").unwrap();
            }
            if random.chance(200) {
                let mut changes = Vec::new();
                let (step, _) =
                    draft.lock().unwrap().take_kept(&mut changes, Default::default()).unwrap();
                ahead.push_back((changes, step));
            }
            draft.lock().unwrap().keep();
        }
        let mut changes = Vec::new();
        let (step, _) = draft.lock().unwrap().take(&mut changes, Default::default()).unwrap();
        ahead.push_back((changes, step));
        if random.chance(30) {
            // Simulate losing leadership and all uncommitted batches.
            drop(writer);
            ahead.clear();
            (writer, draft) = begin(&base, dir.path(), chain);
            if chain == ChainChecksum::default() {
                writer.connection.execute_batch(SCHEMA).unwrap();
            }
            continue;
        }
        let unapplied = usize::try_from(random.below(4)).unwrap();
        while ahead.len() > unapplied {
            let mut sources: Vec<_> =
                ahead.iter().map(|(changes, step)| (changes.as_slice(), *step)).collect();
            sources.truncate(ahead.len() - unapplied);
            let changed = |(changes, step)| StepChanges { changes, step, change: None };
            let mut steps: Vec<StepChanges<'_>> =
                sources.iter_mut().map(|(changes, step)| changed((changes, *step))).collect();
            let written = base.write(&mut steps, &|_| Ok(()), &mut UndoRecorder::default());
            let written = written.unwrap_or_else(|error| panic!("{seed}, {batch}: {error:?}"));
            for (_, step) in ahead.drain(..written.count) {
                assert_eq!(step.from, chain, "seed {seed} batch {batch}");
                assert!(draft.lock().unwrap().note_applied(step));
                chain = step.to;
            }
        }
        if ahead.is_empty() {
            let summary = dump(&path);
            let sql = "SELECT count(*) || ' ' || ifnull(sum(a + length(b) + id), 0) FROM t";
            let in_draft: String = writer.connection.query_row(sql, [], |row| row.get(0)).unwrap();
            assert_eq!(summary[0], in_draft, "seed {seed} batch {batch}");
        }
    }
}

#[test]
fn the_database_matches_the_draft_after_applying_its_changes() {
    for seed in 1..=12 {
        run(seed);
    }
}
