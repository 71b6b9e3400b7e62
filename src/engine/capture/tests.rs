//! Tests that change data capture events describe exactly the committed changes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tempfile::TempDir;

use super::Wanted;
use crate::chance::Random;
use crate::common::os::SpaceSource;
use crate::engine::export::snapshot::Limits;
use crate::engine::run::outcome::StatementResult;
use crate::engine::state_machine::{Options, StateMachine};
use crate::engine::write::apply::Task;
use crate::engine::write::drafting::{Drafted, Drafter};
use crate::replication::command::{self, Batch, Stamp, Statement};
use crate::replication::raft::EntryId;

struct Leader {
    machine: StateMachine,
    drafter: Drafter,
    dir: TempDir,
}

impl Leader {
    fn with(schema: &str, row_ids_only: bool) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let backup_limits =
            Limits { wal_bytes_max: u64::MAX, age_max: Duration::MAX, free_bytes_min: 0 };
        let options = Options { directory: dir.path().join("db"), readers_max: 0, backup_limits };
        let (machine, mut drafter) = (StateMachine::open(&options).unwrap(), Drafter::default());
        drafter.capture(Some(Wanted {
            table: Arc::new(|name| name != "secret"),
            row_ids_only,
            bytes_max: 8 << 20,
            space: SpaceSource::default(),
        }));
        let mut leader = Self { machine, drafter, dir };
        assert_eq!(leader.run(schema), json!([]));
        leader
    }

    fn draft(&mut self, batches: &[Batch]) -> Drafted {
        let task = |batch| Task { id: EntryId::default(), stamp: Stamp::default(), batch };
        self.drafter
            .draft(self.machine.draft_base(), &batches.iter().map(task).collect::<Vec<_>>())
            .unwrap()
    }

    fn run(&mut self, sql: &str) -> Value {
        let drafted = self.draft(&[batch([sql.to_owned()], false)]);
        let result = &drafted.applied[0].outcomes[0].result;
        assert!(!matches!(result, StatementResult::Failed(_)), "{sql}: {result:?}");
        events(&drafted).into()
    }

    fn json(&mut self, sql: &str) -> Value {
        let drafted = self.draft(&[batch([sql.to_owned()], false)]);
        let result = &drafted.applied[0].outcomes[0].result;
        let StatementResult::Rows(rows) = result else { panic!("{result:?}") };
        let command::Value::Text(text) = &rows.values[0] else { panic!("{rows:?}") };
        serde_json::from_str(text).unwrap()
    }
}

fn batch(statements: impl IntoIterator<Item = String>, transaction: bool) -> Batch {
    let statements = statements.into_iter().map(Statement::plain).collect();
    Batch { statements, transaction, returns_rows: true, ..Batch::default() }
}

fn events(drafted: &Drafted) -> Vec<Value> {
    let all = drafted.all_changes().unwrap();
    let lines = &all[all.len() - usize::try_from(drafted.event_bytes.unwrap()).unwrap()..];
    str::from_utf8(lines).unwrap().lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[test]
fn events_have_all_stored_values() {
    let schema =
        "CREATE TABLE t(g AS (1), id INTEGER PRIMARY KEY, r REAL, \"a\"\"\", s AS (2) STORED)";
    let mut leader = Leader::with(schema, false);
    let old = json!({"id": 0, "r": 1.0, "a\"": "AP8=", "s": 2});
    assert_eq!(
        leader.run("INSERT INTO t VALUES(0, 1, x'00ff')"),
        json!([{"op": "INSERT", "table": "t", "new_row_id": 0, "after": old}])
    );
    let mut new = json!({"id": i64::MAX, "r": "Infinity", "a\"": "\n", "s": 2});
    assert_eq!(
        leader.run("UPDATE t SET id = 9223372036854775807, r = 9e999, \"a\"\"\" = char(10)"),
        json!([{"op": "UPDATE", "table": "t", "old_row_id": 0, "new_row_id": i64::MAX,
                "before": old, "after": new}])
    );
    new["late"] = json!("x");
    leader.run("ALTER TABLE t ADD late DEFAULT 'x'");
    assert_eq!(
        leader.run("DELETE FROM t"),
        json!([{"op": "DELETE", "table": "t", "old_row_id": i64::MAX, "before": new}])
    );
    let huge = leader.run("INSERT INTO t(late) VALUES(zeroblob(9000000))");
    assert!(huge[0]["error"].is_string() && huge[0]["after"].is_null(), "{huge}");
}

#[test]
fn only_selected_user_tables_produce_events() {
    let schema = "CREATE TABLE t(id INTEGER PRIMARY KEY AUTOINCREMENT); CREATE TABLE secret(a);
        CREATE TABLE w(v, k PRIMARY KEY) WITHOUT ROWID; CREATE VIRTUAL TABLE f USING fts5(a, content='')";
    let mut leader = Leader::with(schema, true);
    let sql = "INSERT INTO t VALUES(3); INSERT INTO secret VALUES(1); INSERT INTO f VALUES('a');
        INSERT INTO w VALUES(1, 2); CREATE TEMP TABLE p(a); INSERT INTO p VALUES(1);
        ANALYZE; VACUUM; DROP TABLE f";
    let expected = json!([{"op": "INSERT", "table": "t", "new_row_id": 3},
        {"op": "INSERT", "table": "w", "after": {"k": 2}}]);
    assert_eq!(leader.run(sql), expected);
    assert_eq!(leader.run("DELETE FROM t")[0]["old_row_id"], 3, "on the replaced connection");
}

#[test]
fn a_script_has_all_its_events_or_none() {
    let mut leader = Leader::with("CREATE TABLE t(a)", false);
    let fill = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 5000)
        INSERT INTO t SELECT hex(zeroblob(500)) FROM n;";
    let path = leader.dir.path().join("script");
    for (end, count) in
        [("nonsense;", 0), ("SAVEPOINT a; DELETE FROM t; ROLLBACK TO a; RELEASE a;", 5000)]
    {
        std::fs::write(&path, format!("{fill}{end}")).unwrap();
        let drafted = leader
            .drafter
            .draft_script(leader.machine.draft_base(), Stamp::default(), &path)
            .unwrap();
        assert_eq!(events(&drafted).len(), count);
    }
}

#[test]
fn a_notice_replaces_the_events_beyond_the_limit() {
    let mut leader = Leader::with("CREATE TABLE t(n, b)", false);
    leader.run("INSERT INTO t VALUES(0, zeroblob(1000000))");
    let events = leader.run(&"UPDATE t SET n = n + 1;".repeat(20));
    let kinds: Vec<_> = events.as_array().unwrap().iter().map(|event| &event["op"]).collect();
    assert_eq!(kinds, ["UPDATE", "UPDATE", "UPDATE", "UPDATE", "UNKNOWN"]);
    assert_eq!(leader.run("DELETE FROM t")[0]["before"]["n"], 20);
}

#[test]
fn capture_does_not_affect_the_changes_function() {
    let mut leader = Leader::with("CREATE TABLE t(a)", false);
    leader.run(
        "INSERT INTO t VALUES(7), (8); BEGIN; INSERT INTO t VALUES(changes());
        DELETE FROM t WHERE 0; INSERT INTO t VALUES(changes()); COMMIT",
    );
    assert_eq!(leader.json("SELECT json_group_array(a) FROM t"), json!([7, 8, 2, 0]));
    leader.run(
        "CREATE TABLE u(a); CREATE TRIGGER g AFTER INSERT ON t BEGIN
            DELETE FROM u WHERE 0; INSERT INTO u VALUES(changes()); END;
        INSERT INTO t VALUES(1); BEGIN; INSERT INTO t VALUES(2); COMMIT",
    );
    assert_eq!(leader.json("SELECT json_group_array(a) FROM u"), json!([0, 0]));
}

const SCHEMA: &str = "
    CREATE TABLE t(k INTEGER PRIMARY KEY, v UNIQUE);
    CREATE TABLE w(v UNIQUE, k PRIMARY KEY) WITHOUT ROWID;
    CREATE TABLE c(k INTEGER PRIMARY KEY, v REFERENCES t ON DELETE CASCADE DEFERRABLE INITIALLY DEFERRED);
    CREATE TRIGGER r BEFORE INSERT ON t WHEN new.v > 6 BEGIN
        REPLACE INTO w VALUES(new.k, new.v);
        SELECT CASE new.v WHEN 7 THEN raise(FAIL, '') WHEN 8 THEN raise(ABORT, '')
            ELSE raise(ROLLBACK, '') END;
    END";

/// Statement templates: `#` becomes a digit, `@` a table, and `!` a conflict clause.
const STATEMENTS: &[&str] = &[
    "INSERT OR ! INTO @(k, v) VALUES(#, #), (#, #)",
    "INSERT INTO @(k, v) VALUES(#, #) ON CONFLICT DO UPDATE SET v = #",
    "INSERT OR ! INTO t VALUES(#, #), ('no row id', #)",
    "INSERT OR ! INTO @(k, v) SELECT k, v FROM @",
    "UPDATE OR ! @ SET v = (v + k) % 10, k = (k * #) % 10",
    "DELETE FROM @ WHERE k = # RETURNING v",
    "DELETE FROM @",
    "BEGIN",
    "COMMIT",
    "ROLLBACK",
    "SAVEPOINT @",
    "SAVEPOINT t; REPLACE INTO w VALUES(#, #); SAVEPOINT w; DELETE FROM @; ROLLBACK TO @; COMMIT",
    "ROLLBACK TO @",
    "RELEASE @",
    "PRAGMA foreign_keys = ON",
    "PRAGMA foreign_keys = OFF",
    "PRAGMA recursive_triggers = OFF",
    "DELETE FROM sqlite_capture",
    "nonsense",
];

fn pick<'a>(random: &mut Random, all: &[&'a str]) -> &'a str {
    all[usize::try_from(random.below(all.len() as u64)).unwrap()]
}

fn random_batch(random: &mut Random) -> Batch {
    // The first seven statements can share a transaction with other requests.
    let kinds = if random.below(2) == 0 { &STATEMENTS[..7] } else { STATEMENTS };
    let transaction = random.below(5) == 0;
    let statements = (0..=random.below(8)).map(|_| {
        let letters = pick(random, kinds).chars().map(|letter| match letter {
            '#' => random.below(10).to_string(),
            '@' => pick(random, &["t", "w", "c"]).to_owned(),
            '!' => pick(random, &["ABORT", "FAIL", "IGNORE", "REPLACE", "ROLLBACK"]).to_owned(),
            other => other.to_string(),
        });
        letters.collect()
    });
    batch(statements, transaction)
}

#[test]
fn the_events_of_random_requests_rebuild_the_tables_in_many_seeds() {
    let (mut leader, mut random) = (Leader::with(SCHEMA, false), Random::new(1));
    let (mut mirror, mut count) = (BTreeMap::new(), 0);
    for _ in 0..2000 {
        let batches: Vec<_> = (0..3).map(|_| random_batch(&mut random)).collect();
        for event in events(&leader.draft(&batches)) {
            let key = |row: &Value| format!("{}{}", event["table"].as_str().unwrap(), row["k"]);
            if let Some(row) = event.get("before") {
                assert_eq!(mirror.remove(&key(row)).as_ref(), Some(&row["v"]), "{batches:?}");
            }
            if let Some(row) = event.get("after") {
                assert_eq!(mirror.insert(key(row), row["v"].clone()), None, "{batches:?}");
            }
            count += 1;
        }
        let all = "SELECT json_group_object(k, v) FROM (SELECT 't' || k AS k, v FROM t
            UNION ALL SELECT 'w' || k, v FROM w UNION ALL SELECT 'c' || k, v FROM c)";
        assert_eq!(leader.json(all), json!(mirror), "{batches:?}");
    }
    assert!(count > 10_000, "only {count} events");
}

#[test]
fn a_change_to_a_virtual_table_gives_one_notice() {
    let schema = "CREATE VIRTUAL TABLE f USING fts5(a); CREATE VIRTUAL TABLE f_old USING fts4(a);
        CREATE VIRTUAL TABLE r USING rtree(id, x, y); CREATE VIRTUAL TABLE secret USING fts5(a)";
    let mut leader = Leader::with(schema, false);
    for (sql, expected) in [
        ("INSERT INTO f VALUES('a'), ('b'); INSERT INTO f VALUES('c')", &["f"][..]),
        ("INSERT INTO f_old VALUES('a'); INSERT INTO r VALUES(1, 2, 3)", &["f_old", "r"]),
        ("UPDATE r SET y = 4", &["r"]),
        ("INSERT INTO secret VALUES('a'); DELETE FROM f WHERE rowid = 9; VACUUM", &[]),
        ("BEGIN; DELETE FROM f; ROLLBACK", &[]),
        ("SAVEPOINT a; DELETE FROM r; ROLLBACK TO a; DELETE FROM r; RELEASE a", &["r"]),
        ("DROP TABLE f", &["f"]),
    ] {
        let events = leader.run(sql);
        let events = events.as_array().unwrap();
        assert!(events.iter().all(|event| event["op"] == "UNKNOWN"), "{sql}: {events:?}");
        let tables: Vec<_> = events.iter().map(|event| event["table"].as_str().unwrap()).collect();
        assert_eq!(tables, expected, "{sql}");
    }
}

#[test]
fn a_user_table_named_like_a_shadow_table_is_captured() {
    let schema = "CREATE VIRTUAL TABLE docs USING fts5(t, content=docs_content);
                  CREATE TABLE docs_content(t)";
    let mut leader = Leader::with(schema, true);
    assert_eq!(
        leader
            .run("INSERT INTO docs_content VALUES('a'); INSERT INTO docs(docs) VALUES('rebuild')"),
        json!([{"op": "INSERT", "table": "docs_content", "new_row_id": 1}])
    );
}

#[test]
fn the_events_of_a_bulk_change_go_into_its_own_entry() {
    let mut leader = Leader::with("CREATE TABLE t(a)", false);
    for bytes in [1, 100_000] {
        let insert = format!("INSERT INTO t VALUES(zeroblob({bytes}))");
        let batches = [batch(vec![insert; 6], true), batch(["DELETE FROM t".to_owned()], false)];
        let task = |batch| Task { id: EntryId::default(), stamp: Stamp::default(), batch };
        let requests = batches
            .each_ref()
            .map(task)
            .map(|task| crate::engine::write::apply::DraftRequest::Batch(task, None, &None));
        let (parts, _) = leader
            .drafter
            .draft_entries(leader.machine.draft_base(), &requests, true, &mut || ())
            .unwrap();
        assert_eq!(parts.len(), 2);
        for (drafted, operation) in parts.into_iter().zip(["INSERT", "DELETE"]) {
            let operations: Vec<Value> =
                events(&drafted).iter().map(|event| event["op"].clone()).collect();
            assert_eq!(operations, [operation; 6]);
        }
    }
}

#[test]
fn a_notice_names_each_table_that_changes_without_events() {
    let schema = r#"CREATE TABLE t(a, b); CREATE TABLE k(id INTEGER PRIMARY KEY);
        CREATE TABLE "q""q"(a PRIMARY KEY) WITHOUT ROWID; CREATE TABLE e(a); CREATE TABLE secret(a)"#;
    let fill = r#"INSERT INTO t(a) VALUES(1), (2), (3); INSERT INTO k VALUES(7);
        INSERT INTO "q""q" VALUES(1); INSERT INTO secret VALUES(1)"#;
    let cases: &[(&str, &[&str])] = &[
        ("DROP TABLE IF EXISTS main.T", &["t"]),
        (r#"DROP TABLE "q""q""#, &["q\"q"]),
        ("DROP TABLE e; DROP TABLE secret; DROP TABLE IF EXISTS absent", &[]),
        ("CREATE TABLE IF NOT EXISTS main.[c c] AS SELECT * FROM t", &["c c"]),
        ("CREATE TABLE IF NOT EXISTS t(a); CREATE TEMP TABLE c AS SELECT 1", &[]),
        ("ALTER TABLE main.t RENAME TO u", &["t", "u"]),
        ("ALTER TABLE secret RENAME TO u", &["u"]),
        ("ALTER TABLE t RENAME a TO z", &["t"]),
        ("ALTER TABLE t DROP b", &["t"]),
        ("ALTER TABLE t ALTER COLUMN a TO a TEXT", &["t"]),
        ("BEGIN; ALTER TABLE t ALTER COLUMN a TO a TEXT; ROLLBACK", &[]),
        ("ALTER TABLE t ADD z DEFAULT 1", &["t"]),
        ("ALTER TABLE t ADD z; CREATE INDEX i ON t(a); VACUUM", &[]),
        ("DELETE FROM t WHERE a = 2; VACUUM", &["t"]),
        ("BEGIN; ALTER TABLE t DROP b; ROLLBACK", &[]),
        ("SAVEPOINT s; ALTER TABLE t DROP b; ROLLBACK TO s; DROP TABLE k; RELEASE s", &["k"]),
    ];
    for (sql, expected) in cases {
        let mut leader = Leader::with(schema, false);
        leader.run(fill);
        let events = leader.run(sql);
        let notices = events.as_array().unwrap().iter().filter(|event| event["op"] == "UNKNOWN");
        let tables: Vec<_> = notices.map(|event| event["table"].as_str().unwrap()).collect();
        assert_eq!(tables, *expected, "{sql}");
    }
}
