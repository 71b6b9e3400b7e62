//! Tests of what scripts and SQL entries leave behind in the database and on the connection.

use std::time::Duration;

use rusqlite::Connection;
use tempfile::TempDir;

use super::apply::Task;
use crate::command::{Batch, Stamp, Statement};
use crate::db::check::rehearse;
use crate::db::copies::snapshot::Limits;
use crate::db::run::outcome::StatementResult;
use crate::db::state_machine::{Options, StateMachine};
use crate::raft::EntryId;

struct Database {
    reader: Connection,
    machine: StateMachine,
    folder: TempDir,
}

impl Database {
    fn with(script: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let backup_limits =
            Limits { wal_bytes_max: u64::MAX, age_max: Duration::MAX, free_bytes_min: 0 };
        let options =
            Options { directory: folder.path().join("db"), readers_max: 0, backup_limits };
        let machine = StateMachine::open(&options).unwrap();
        let reader = Connection::open(machine.marked.database()).unwrap();
        let mut database = Self { reader, machine, folder };
        database.load(script).unwrap();
        database
    }

    /// Runs a script as a leader does that replicates pages.
    fn load(&mut self, script: &str) -> Result<(), String> {
        let applier = self.machine.drafting().unwrap().applier();
        let outcome = applier.apply_script(Stamp::default(), &mut script.as_bytes()).unwrap();
        self.machine.write_draft().unwrap();
        match outcome.result {
            StatementResult::Failed(why) => Err(why),
            _ => Ok(()),
        }
    }

    /// Runs a script that is an entry of the log.
    fn replay(&mut self, script: &str) -> Result<(), String> {
        let path = self.folder.path().join("script");
        std::fs::write(&path, script).unwrap();
        let id = EntryId { term: 1, index: self.machine.applied().index + 1 };
        match self.machine.run_script(id, Stamp::default(), &path).unwrap().result {
            StatementResult::Failed(why) => Err(why),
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
        assert!(loaded.is_err_and(|why| why.ends_with("(statement 2)")), "{rest}");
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
    let folder = tempfile::tempdir().unwrap();
    let script = "CREATE TEMP TABLE u(a); CREATE TABLE t(a);";
    rehearse::rehearse(&mut script.as_bytes(), &folder.path().join("db")).unwrap();
    assert_eq!(folder.path().read_dir().unwrap().count(), 1);
}

#[test]
fn nothing_is_stored_of_a_later_entry_that_faults_midway() {
    let mut db = Database::with("CREATE TABLE broken(a); CREATE TABLE t(a);");
    db.machine.drop_draft();
    let damage = "UPDATE sqlite_dbpage SET data=zeroblob(4096) WHERE pgno=2";
    db.machine.on_base(|base| base.execute(damage, [])).unwrap();
    // The pragma makes the request run alone.
    let sql = ["INSERT INTO t VALUES(1)", "PRAGMA user_version", "INSERT INTO broken VALUES(1)"];
    let statements = sql.map(Statement::plain);
    let batches =
        [1, 3].map(|end| Batch { statements: statements[..end].to_vec(), ..Batch::default() });
    let task =
        |(index, batch)| Task { id: EntryId { term: 1, index }, stamp: Stamp::default(), batch };
    let tasks: Vec<_> = (1..).zip(&batches).map(task).collect();
    assert_eq!(db.machine.apply(&tasks).unwrap().len(), 1);
    db.machine.apply(&tasks[1..]).unwrap_err();
    assert_eq!((db.machine.applied().index, db.count("t")), (1, 1));
}

#[test]
fn sql_that_the_release_refused_fails_in_the_log_and_works_as_pages() {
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
        let path = db.folder.path().join("script");
        let drafted = db.machine.draft_script(Stamp::default(), &path).unwrap();
        let result = &drafted.applied[0].outcomes[0].result;
        assert!(matches!(result, StatementResult::Written { rows_affected: 1, .. }), "{refused}");
    }
}

#[test]
fn scripts_that_the_release_took_keep_their_effect_in_the_log() {
    let mut db = Database::with("CREATE TABLE p(a PRIMARY KEY); CREATE TABLE t(a REFERENCES p);");
    db.replay("INSERT INTO t VALUES(1); PRAGMA foreign_keys=ON; INSERT INTO t VALUES(2);").unwrap();
    db.replay("-- a comment\rand more\nINSERT INTO t VALUES(3);").unwrap();
    assert_eq!(db.count("t"), 3);
}
