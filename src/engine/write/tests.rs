//! Tests of the write path: what scripts, session calls and legacy SQL entries leave behind in the
//! database, in log entries and on the connection.

use std::time::Duration;

use rusqlite::{Connection, ffi};
use tempfile::TempDir;

use super::apply::{Applier, DraftRequest, Task};
use super::base::{BaseDatabase, StepChanges};
use super::calls::{CallEnd, SessionCall};
use super::changes::{ChainChecksum, ChangeEncoder, PAGE_COUNT, without_counters};
use super::draft::{ChainStep, SpillCounter};
use super::drafting::{DraftPart, Drafter};
use crate::engine::check::rehearse;
use crate::engine::export::snapshot::Limits;
use crate::engine::legacy::SqlReplayer;
use crate::engine::run::connection::WriterSettings;
use crate::engine::run::instruction_limit::Interrupter;
use crate::engine::run::outcome::StatementResult;
use crate::engine::run::session_step::ResultBudget;
use crate::engine::run::vfs;
use crate::engine::session::{self, SessionContext, SessionStepResult, StepError};
use crate::engine::state_machine::{Options, StateMachine};
use crate::engine::undo_log::recorder::UndoRecorder;
use crate::replication::command::{Batch, Stamp, Statement, Value};
use crate::replication::raft::EntryId;

struct Database {
    reader: Connection,
    machine: StateMachine,
    drafter: Drafter,
    replayer: SqlReplayer,
    dir: TempDir,
}

impl Database {
    fn with(script: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let backup_limits =
            Limits { wal_bytes_max: u64::MAX, age_max: Duration::MAX, free_bytes_min: 0 };
        let options = Options { directory: dir.path().join("db"), readers_max: 0, backup_limits };
        let machine = StateMachine::open(&options).unwrap();
        let reader = Connection::open(machine.stored().marked().database()).unwrap();
        let mut database = Self {
            reader,
            machine,
            drafter: Drafter::default(),
            replayer: SqlReplayer::default(),
            dir,
        };
        database.load(script).unwrap();
        database
    }

    /// Runs a script in the draft and applies its pages, as a leader does.
    fn load(&mut self, script: &str) -> Result<(), String> {
        self.replayer = SqlReplayer::default();
        let base = self.machine.draft_base();
        let open = self.drafter.open(base).unwrap();
        let outcome =
            open.applier().apply_script(Stamp::default(), &mut script.as_bytes()).unwrap();
        let (changes, step, _) =
            base.take_changes(open.draft(), &SpillCounter::default(), DraftPart::All).unwrap();
        let changed = StepChanges { changes: &mut changes.reader(), step, change: None };
        self.machine.write_steps(&mut [changed]).unwrap();
        self.drafter.note_applied(step);
        match outcome.result {
            StatementResult::Failed(message) => Err(message),
            _ => Ok(()),
        }
    }

    /// Runs a script as a legacy log entry, which holds SQL instead of pages.
    fn replay(&mut self, script: &str) -> Result<(), String> {
        let path = self.dir.path().join("script");
        std::fs::write(&path, script).unwrap();
        let id = EntryId { term: 1, index: self.machine.applied().index + 1 };
        self.drafter.discard();
        match self
            .replayer
            .run_script(&mut self.machine, id, Stamp::default(), &path)
            .unwrap()
            .result
        {
            StatementResult::Failed(message) => Err(message),
            _ => Ok(()),
        }
    }

    fn count(&self, table: &str) -> i64 {
        let sql = format!("SELECT count(*) FROM {table}");
        self.reader.query_row(&sql, [], |row| row.get(0)).unwrap()
    }
}

fn schema_row(name: &str, rest: &str) -> String {
    let sql = format!("CREATE VIRTUAL TABLE {rest}");
    format!("INSERT INTO sqlite_schema VALUES('table','{name}','{name}',0,'{sql}');")
}

#[test]
fn a_bad_schema_row_fails_the_script_and_changes_nothing() {
    let mut db = Database::with("CREATE TABLE t(a);");
    for (name, rest) in [
        ("x", "x("),
        ("x", "y USING fts5(a)"),
        ("x", "X USING fts5(a)"),
        ("x", "t USING fts5(a)"),
        ("T", "T USING fts5(a)"),
        ("x", "temp.x USING fts5(a)"),
        ("x", "x USING fts5(a); DROP TABLE t"),
        ("sqlite_stat1", "sqlite_stat1 USING fts5(a)"),
    ] {
        let loaded = db.load(&format!("INSERT INTO t VALUES(1);{}", schema_row(name, rest)));
        assert!(loaded.is_err_and(|message| message.ends_with("(statement 2)")), "{rest}");
        assert_eq!((db.count("sqlite_schema"), db.count("t")), (1, 0), "{rest}");
    }
}

#[test]
fn a_schema_row_is_visible_only_if_committed() {
    let mut db = Database::with("CREATE VIRTUAL TABLE f USING fts5(a); INSERT INTO f VALUES('b');");
    assert_eq!(db.count("f"), 1);
    let row = schema_row("v", "v USING fts5vocab(f, row)");
    assert!(db.load(&row.repeat(2)).unwrap_err().contains("already exists"));
    assert!(db.load("SELECT * FROM v;").unwrap_err().contains("no such table"));
    db.load(&row).unwrap();
    assert_eq!(db.count("v"), 1);
    for module in ["fts3", "fts4", "fts5", "rtree", "geopoly", "unknown"] {
        db.load(&schema_row(module, &format!("{module} USING {module}(a, b, c)"))).unwrap();
    }
}

#[test]
fn temporary_tables_and_settings_end_with_the_script() {
    for end in ["", "wrong;"] {
        let mut db = Database::with("CREATE TABLE u(a CHECK(a > 0));");
        let script = format!("CREATE TEMP TABLE u(a); PRAGMA ignore_check_constraints=on; {end}");
        assert_eq!(db.load(&script).is_ok(), end.is_empty());
        assert!(db.load("INSERT INTO main.u VALUES(0);").unwrap_err().contains("CHECK"));
        db.load("INSERT INTO u VALUES(1);").unwrap();
        assert_eq!(db.count("u"), 1);
    }
}

#[test]
fn a_dry_run_with_a_temporary_table_leaves_one_file() {
    let dir = tempfile::tempdir().unwrap();
    let script = "CREATE TEMP TABLE u(a); CREATE TABLE t(a);";
    rehearse::rehearse(&mut script.as_bytes(), &dir.path().join("db"), None, Default::default())
        .unwrap();
    assert_eq!(dir.path().read_dir().unwrap().count(), 1);
}

#[test]
fn a_later_entry_that_faults_midway_stores_nothing() {
    let mut db = Database::with("CREATE TABLE broken(a); CREATE TABLE t(a);");
    db.drafter.discard();
    let damage = "UPDATE sqlite_dbpage SET data=zeroblob(4096) WHERE pgno=2";
    db.machine.on_base(|base| base.execute(damage, [])).unwrap();
    db.machine.stored_mut().base_mut().publish_commit(3, 0, None).unwrap();
    // The pragma makes the request run alone.
    let sql = ["INSERT INTO t VALUES(1)", "PRAGMA user_version", "INSERT INTO broken VALUES(1)"];
    let statements = sql.map(Statement::plain);
    let batches =
        [1, 3].map(|end| Batch { statements: statements[..end].to_vec(), ..Batch::default() });
    let task =
        |(index, batch)| Task { id: EntryId { term: 1, index }, stamp: Stamp::default(), batch };
    let tasks: Vec<_> = (1..).zip(&batches).map(task).collect();
    assert_eq!(db.replayer.apply(&mut db.machine, &tasks).unwrap().len(), 1);
    db.replayer.apply(&mut db.machine, &tasks[1..]).unwrap_err();
    assert_eq!((db.machine.applied().index, db.count("t")), (1, 1));
}

#[test]
fn sql_refused_by_old_releases_fails_in_legacy_entries_but_works_in_a_draft() {
    for refused in [
        "PRAGMA cache_size=100;",
        "PRAGMA journal_mode=WAL;",
        "PRAGMA recursive_triggers=OFF;",
        "CREATE TEMP TABLE u(a);",
        "CREATE TABLE u AS SELECT total_changes();",
        "CREATE TABLE u AS SELECT * FROM pragma_page_count;",
        "CREATE TABLE u AS SELECT name FROM dbstat;",
        ".bail on\n",
        &schema_row("v", "v USING fts3tokenize(simple)"),
    ] {
        let script = format!("{refused}INSERT INTO t VALUES(1);");
        let mut db = Database::with("CREATE TABLE t(a);");
        assert!(db.replay(&script).is_err(), "{refused}");
        assert_eq!(db.count("t"), 0, "{refused}");
        let path = db.dir.path().join("script");
        let drafted =
            db.drafter.draft_script(db.machine.draft_base(), Stamp::default(), &path).unwrap();
        let result = &drafted.applied[0].outcomes[0].result;
        assert!(matches!(result, StatementResult::Written { rows_affected: 1, .. }), "{refused}");
    }
}

#[test]
fn scripts_accepted_by_old_releases_keep_their_effect_in_legacy_entries() {
    let mut db = Database::with("CREATE TABLE p(a PRIMARY KEY); CREATE TABLE t(a REFERENCES p);");
    db.replay("INSERT INTO t VALUES(1); PRAGMA foreign_keys=ON; INSERT INTO t VALUES(2);").unwrap();
    db.replay("-- a comment\rand more\nINSERT INTO t VALUES(3);").unwrap();
    assert_eq!(db.count("t"), 3);
}

fn plain(statements: &[&str]) -> Batch {
    let statement = |sql: &&str| Statement::plain((*sql).to_owned());
    let statements = statements.iter().map(statement).collect();
    Batch { statements, ..Batch::default() }
}

/// Injects a failure at each write in turn, as SQLite's own tests do.
#[test]
fn no_entry_is_lost_or_doubled_by_a_failing_write() {
    let batches = [
        plain(&["INSERT INTO t VALUES(1, zeroblob(9000))", "INSERT INTO t VALUES(1, 0)"]),
        plain(&["PRAGMA user_version=7"]),
        plain(&["INSERT INTO t SELECT a + 1, b FROM t"]),
    ];
    let create = plain(&["CREATE TABLE t(a UNIQUE, b)"]);
    let task = |(index, batch)| {
        let id = EntryId { term: 1, index };
        Task { id, stamp: Stamp::default(), batch }
    };
    let tasks: Vec<_> = (1..).zip(&batches).map(task).collect();
    for code in [ffi::SQLITE_FULL, ffi::SQLITE_IOERR_WRITE] {
        for writes in 0.. {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("db");
            let settings = WriterSettings::default();
            let mut applier = Applier::open(&path, settings, Interrupter::default()).unwrap();
            applier.apply(&[task((0, &create))]).unwrap();

            vfs::fail_after(writes, code);
            let first = applier.apply(&tasks);
            vfs::fail_after(u64::MAX, code);
            assert!(!first.as_ref().is_err_and(|fault| fault.needs_restart), "{first:?}");
            let failed = first.as_ref().map_or(0, Vec::len) < tasks.len();
            let mut applied = first.unwrap_or_default();
            while applied.len() < tasks.len() {
                let before = applied.len();
                applied.extend(applier.apply(&tasks[before..]).unwrap());
                assert!(applied.len() > before, "a call that succeeds applies something");
            }
            assert_eq!(applied.len(), 3);
            let failure = "UNIQUE constraint failed: t.a".to_owned();
            assert_eq!(applied[0].outcomes[1].result, StatementResult::Failed(failure));
            let sql = "SELECT count(*) || ' ' || sum(a) || ' ' || user_version
                       FROM t, pragma_user_version";
            let summary = applier.as_trusted(|c| c.query_row(sql, [], |row| row.get(0)));
            assert_eq!(summary, Ok("2 3 7".to_owned()), "{writes} writes");
            if !failed {
                assert!(writes > 5, "some writes have failed");
                break;
            }
        }
    }
}

#[test]
fn sql_in_the_log_runs_with_the_settings_of_its_release() {
    let schema = "CREATE TABLE o(id INTEGER PRIMARY KEY); CREATE TABLE t(a);
        CREATE TRIGGER g AFTER DELETE ON o BEGIN INSERT INTO t VALUES(1); END;
        CREATE VIRTUAL TABLE f USING fts5(a); INSERT INTO f VALUES('b'); INSERT INTO o VALUES(1);
        CREATE VIEW v AS SELECT a FROM f WHERE f MATCH 'b';";
    let many = format!("INSERT INTO t VALUES(max({}1));", "1, ".repeat(127));
    for (script, in_log, as_pages) in [
        ("REPLACE INTO o VALUES(1);", 1, 0),
        ("INSERT INTO t SELECT * FROM v;", 0, 1),
        (&many, 0, 1),
        ("INSERT INTO t SELECT 1 WHERE typeof(replace(1, '', '')) = 'text';", 0, 1),
        ("INSERT INTO t SELECT value FROM generate_series(1, 1);", 0, 1),
        ("INSERT INTO t VALUES('a' REGEXP 'a');", 0, 1),
        ("PRAGMA analysis_limit; INSERT INTO t VALUES(1);", 0, 1),
        ("PRAGMA no_such_pragma; INSERT INTO t VALUES(1);", 0, 1),
        ("CREATE VIRTUAL TABLE s USING dbstat; INSERT INTO t VALUES(1);", 0, 1),
    ] {
        let mut db = Database::with(schema);
        db.replay(script).ok();
        assert_eq!(db.count("t"), in_log, "{script}");
        db.drafter.discard();
        db.load(script).unwrap();
        assert_eq!(db.count("t") - in_log, as_pages, "{script}");
    }
}

/// Release 0.2.0 committed such an entry, and then no node could apply it.
#[test]
fn an_entry_that_was_made_from_a_stale_header_is_applied() {
    for (stale, is_restarted) in [(0_u32, false), (0, true), (255, false)] {
        let dir = tempfile::tempdir().unwrap();
        let (old, new) = (dir.path().join("old"), dir.path().join("new"));
        let run = |path, sql| Connection::open(path).unwrap().execute_batch(sql).unwrap();
        run(&old, "PRAGMA journal_mode=WAL; CREATE TABLE t(a)");
        let mut before = std::fs::read(&old).unwrap();
        before[PAGE_COUNT].copy_from_slice(&stale.to_be_bytes());
        before[92..100].fill(0);
        [&old, &new].iter().for_each(|path| std::fs::write(path, &before).unwrap());
        run(&new, "INSERT INTO t VALUES(zeroblob(5000))");
        let mut after = std::fs::read(&new).unwrap();
        before.resize(after.len(), 0);
        let mut encoder = ChangeEncoder::new(Vec::new(), ChainChecksum(1), (4096, 3), 0).unwrap();
        for (number, pages) in (1..).zip(before.chunks_mut(4096).zip(after.chunks_mut(4096))) {
            without_counters(number, pages.0);
            without_counters(number, pages.1);
            encoder.page(number, pages.0, pages.1).unwrap();
        }
        let (changes, to, _) = encoder.finish().unwrap();

        let sums = crate::engine::files::page_sums::PageSums::from_file(&old);
        let mut base = BaseDatabase::open(&sums).unwrap();
        // An entry without changes comes first. SQLite corrects the header then.
        base.write(&mut [], &|_| Ok(()), &mut UndoRecorder::default()).unwrap();
        if is_restarted {
            drop(base);
            base = BaseDatabase::open(&sums).unwrap();
        }
        let step = ChainStep { from: ChainChecksum(1), to };
        base.write(
            &mut [StepChanges { changes: &mut &changes[..], step, change: None }],
            &|_| Ok(()),
            &mut UndoRecorder::default(),
        )
        .unwrap();
        let sql = "SELECT length(a) || (SELECT * FROM pragma_integrity_check) FROM t";
        let summary = base.with_connection(|base| base.query_row(sql, [], |row| row.get(0)));
        assert_eq!(summary, Ok("5000ok".to_owned()), "{stale}");
    }
}

#[test]
fn a_dump_from_a_newer_shell_may_create_sqlite_sequence() {
    for schema in ["CREATE TABLE t(a);", "CREATE TABLE t(a INTEGER PRIMARY KEY AUTOINCREMENT);"] {
        let mut db = Database::with(schema);
        let script =
            "PRAGMA writable_schema=ON; CREATE TABLE IF NOT EXISTS sqlite_sequence(name,seq);
            DELETE FROM sqlite_sequence; INSERT INTO sqlite_sequence VALUES('t',3);";
        db.load(script).unwrap();
        assert_eq!(db.count("sqlite_sequence"), 1);
        assert!(db.load("DELETE FROM sqlite_schema;").is_err());
    }
}

fn call(statements: &[&str]) -> SessionCall {
    SessionCall {
        steps: statements
            .iter()
            .map(|sql| session::SessionStep::new(Statement::plain(*sql)))
            .collect(),
        succeeded: Vec::new(),
        context: SessionContext::default(),
        opening: Vec::new(),
        continues: false,
        is_series: false,
        instructions_max: 0,
        results: ResultBudget::default(),
        is_gone: std::sync::Arc::new(|| false),
    }
}

/// A session with temporary tables runs such a transaction in the draft.
#[test]
fn a_read_only_transaction_in_the_draft_changes_nothing() {
    // A write that is recognised by its keywords is refused before it runs, so the COMMIT runs too.
    for (sql, steps, end) in [
        ("WITH a AS (SELECT 1) DELETE FROM t", 4, CallEnd::Committed),
        ("PRAGMA user_version=7", 3, CallEnd::Aborted),
    ] {
        let mut db = Database::with("CREATE TABLE t AS SELECT 1 AS a");
        let call = call(&["BEGIN READONLY", "SELECT * FROM t", sql, "COMMIT"]);
        let (parts, all) = db
            .drafter
            .draft_entries(
                db.machine.draft_base(),
                &[DraftRequest::Call(Stamp::default(), &call, &None)],
                true,
                &mut || (),
            )
            .unwrap();
        let SessionStepResult::Failed(failure) = &all[0].done[2] else { panic!("{sql}") };
        assert_eq!(*failure, StepError::read_only(), "{sql}");
        assert_eq!(all[0].done.len(), steps, "{sql}");
        assert_eq!((all[0].end, parts[0].has_changes), (end, false), "{sql}");
    }
}

/// SQLite does not journal free pages, so a rollback leaves in them the data that it had spilled.
#[test]
fn a_rollback_within_one_call_leaves_nothing_in_its_entry() {
    let mut db = Database::with("CREATE TABLE t AS SELECT zeroblob(9e6) AS a; DELETE FROM t;");
    let large = "INSERT INTO t VALUES(printf('%.*c', 12e6, 'Q'))";
    let calls = [
        call(&["INSERT INTO t VALUES('before')"]),
        call(&["BEGIN", large, "ROLLBACK"]),
        call(&["INSERT INTO t SELECT * FROM t", "SELECT * FROM pragma_integrity_check, t"]),
    ];
    let calls: Vec<_> =
        calls.iter().map(|call| DraftRequest::Call(Stamp::default(), call, &None)).collect();
    let (mut all, mut bytes) = (Vec::new(), 0);
    while all.len() < calls.len() {
        let (parts, called) = db
            .drafter
            .draft_entries(db.machine.draft_base(), &calls[all.len()..], true, &mut || ())
            .unwrap();
        bytes += parts.iter().map(|part| part.bytes().unwrap()).sum::<u64>();
        all.extend(called);
    }
    assert!(bytes < 1_000, "the entries have {bytes} bytes");
    let SessionStepResult::Ran(read) = &all[2].done[1] else { panic!("{:?}", all[2].done) };
    let expected = ["ok", "before", "ok", "before"].map(|text| Value::Text(text.to_owned()));
    assert_eq!(read.rows.values, expected);
}

/// A group of requests has a small page cache, so it spills pages long before a request that runs
/// alone would.
#[test]
fn a_rolled_back_group_leaves_nothing_in_its_entries() {
    let mut db = Database::with("CREATE TABLE t AS SELECT zeroblob(9e6) AS a; DELETE FROM t;");
    let small = plain(&["INSERT INTO t VALUES('kept')"]);
    let large = "INSERT INTO t VALUES(printf('%.*c', 3e6, 'Q'))";
    let failing = Batch { transaction: true, ..plain(&[large, "INSERT INTO missing VALUES(1)"]) };
    let tasks = [&small, &failing, &small].map(|batch| Task {
        id: EntryId::default(),
        stamp: Stamp::default(),
        batch,
    });
    let (mut done, mut bytes) = (0, 0);
    while done < tasks.len() {
        let drafted = db.drafter.draft(db.machine.draft_base(), &tasks[done..]).unwrap();
        done += drafted.applied.len();
        bytes += drafted.bytes().unwrap();
    }
    assert!(bytes < 1_000, "the entries have {bytes} bytes");
}

#[test]
fn a_script_does_not_see_the_changes_of_the_one_before() {
    let mut database = Database::with("CREATE TABLE t(a); INSERT INTO t VALUES(0), (0);");
    database.load("INSERT INTO t VALUES(changes());").unwrap();
    assert_eq!(database.reader.query_row("SELECT sum(a) FROM t", [], |row| row.get(0)), Ok(0));
}

#[test]
fn the_rows_that_alter_column_copies_do_not_show_in_changes() {
    let mut database = Database::with("CREATE TABLE t(a); INSERT INTO t VALUES(0), (0);");
    let script = "INSERT INTO t VALUES(0); ALTER TABLE t ALTER COLUMN a TO a INTEGER;
        INSERT INTO t VALUES(changes());";
    database.load(script).unwrap();
    assert_eq!(database.reader.query_row("SELECT sum(a) FROM t", [], |row| row.get(0)), Ok(1));
}
