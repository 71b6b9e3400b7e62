//! Decides whether a failed statement may have kept the work of its triggers, so that the history
//! (the statements recorded in the log) has its correct outcome.
//!
//! SQLite undoes a statement that fails, except under the conflict resolution FAIL, which comes
//! from `OR FAIL`, `ON CONFLICT FAIL` or `RAISE(FAIL)`. SQLite then reports the rows that the
//! statement itself has kept, but not those of its triggers. This module therefore inspects the
//! compiled program with EXPLAIN, to see whether the error that occurred can have had that
//! resolution.

use rusqlite::{Connection, Result, ffi};

use crate::engine::sql::lexer;

/// `OE_Fail` in SQLite's source, as EXPLAIN shows it.
const RESOLUTION_FAIL: i64 = 3;

/// A statement that has failed.
pub(super) struct FailedWrite<'s> {
    pub(super) sql: &'s str,
    /// SQLite's extended result code.
    pub(super) code: i32,
    /// Whether `total_changes()` has grown, because a step of a trigger has finished.
    pub(super) has_counted: bool,
    /// Whether the connection has temporary objects. If it has none, their schema must not be
    /// queried, because that would create the temporary database.
    pub(super) has_temporary: bool,
}

/// An instruction that ends the statement with the resolution FAIL.
struct FailExit {
    code: i64,
    is_in_trigger: bool,
    /// Whether the program that contains this instruction writes to a table before it.
    follows_write: bool,
}

/// Whether a statement or a definition has the word FAIL outside comments and quotes.
pub(in crate::engine) fn is_in(sql: &str) -> bool {
    lexer::non_blank(sql).any(|token| token.is_word("FAIL"))
}

impl FailedWrite<'_> {
    pub(super) fn may_have_kept_work(&self, connection: &Connection) -> Result<bool> {
        // The first two checks avoid a second compilation for most failures.
        Ok(self.code & 0xff == ffi::SQLITE_CONSTRAINT
            && (is_in(self.sql) || self.schema_has_clause(connection)?)
            && self.program_may_have_kept_work(connection)?)
    }

    fn schema_has_clause(&self, connection: &Connection) -> Result<bool> {
        let temporary =
            if self.has_temporary { "UNION ALL SELECT sql FROM sqlite_temp_schema" } else { "" };
        let mut query = connection.prepare(&format!(
            "SELECT sql FROM (SELECT sql FROM main.sqlite_schema {temporary}) WHERE sql LIKE '%fail%'"
        ))?;
        for definition in query.query_map([], |row| row.get::<_, String>(0))? {
            if is_in(&definition?) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// EXPLAIN lists the program of the statement, and then that of each trigger from address 0.
    fn program_may_have_kept_work(&self, connection: &Connection) -> Result<bool> {
        let mut explained = connection.prepare(&format!("EXPLAIN {}", self.sql))?;
        let mut instructions = explained.raw_query();
        let (mut programs, mut has_nested_trigger, mut follows_write) = (0, false, false);
        let mut exits = Vec::new();
        while let Some(instruction) = instructions.next()? {
            let number = |name| instruction.get::<_, i64>(name);
            if number("addr")? == 0 {
                (programs, follows_write) = (programs + 1, false);
            }
            let (opcode, is_in_trigger) = (instruction.get_ref("opcode")?.as_str()?, programs > 1);
            let code = match opcode {
                "Halt" | "HaltIfNull" if number("p2")? == RESOLUTION_FAIL => Some(number("p1")?),
                "VUpdate" if number("p5")? == RESOLUTION_FAIL => Some(self.code.into()),
                _ => None,
            };
            exits.extend(code.map(|code| FailExit { code, is_in_trigger, follows_write }));
            has_nested_trigger |= is_in_trigger && opcode == "Program";
            follows_write |= ["OpenWrite", "Clear", "VUpdate"].contains(&opcode);
        }
        // SQLite does not count the rows of a trigger step that fails midway, which happens through
        // a constraint, or through a RAISE in a nested trigger.
        let may_end_step = self.code != ffi::SQLITE_CONSTRAINT_TRIGGER || has_nested_trigger;
        let mut possible = exits.iter().filter(|exit| exit.code == i64::from(self.code));
        // An earlier trigger step counts as kept work even if it matched no row, like any other
        // committed write.
        Ok(possible.any(|exit| {
            self.has_counted || exit.is_in_trigger && (may_end_step || exit.follows_write)
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCHEMA: &str = "CREATE TABLE t(id INTEGER PRIMARY KEY, n CHECK (n < 100));
        CREATE TABLE log(n UNIQUE); CREATE TABLE jobs(n); CREATE VIEW v AS SELECT 1 AS n;
        INSERT INTO t VALUES(1, 1); INSERT INTO log VALUES(0);
        CREATE TRIGGER valid BEFORE UPDATE ON t WHEN new.n < 0 BEGIN SELECT RAISE(FAIL, 'no'); END;
        CREATE TRIGGER audit AFTER UPDATE ON t BEGIN INSERT INTO log VALUES(new.n); END;
        CREATE TRIGGER job BEFORE INSERT ON jobs BEGIN
            INSERT INTO log VALUES(5); SELECT RAISE(FAIL, 'no');
        END;
        CREATE TRIGGER midway INSTEAD OF INSERT ON v BEGIN INSERT OR FAIL INTO log VALUES(7), (0); END;
        CREATE TABLE late(n); INSERT INTO late VALUES(1);
        CREATE TRIGGER raise AFTER UPDATE ON late BEGIN SELECT RAISE(FAIL, 'no'); END;
        CREATE TRIGGER nested INSTEAD OF UPDATE ON v BEGIN UPDATE late SET n = 2; END";

    #[test]
    fn the_verdict_matches_what_sqlite_keeps() {
        for sql in [
            "UPDATE t SET n = -1",
            "UPDATE t SET n = 500",
            "UPDATE t SET n = 0",
            "INSERT OR FAIL INTO t VALUES(1, 2)",
            "/* first */ INSERT INTO jobs VALUES(1);",
            "INSERT INTO v VALUES(1)",
            "UPDATE v SET n = 2",
        ] {
            let connection = Connection::open_in_memory().unwrap();
            connection.execute_batch(SCHEMA).unwrap();
            let state = || -> String {
                let sums = "SELECT concat_ws(' ', (SELECT sum(n) FROM log), sum(n)) FROM late";
                connection.query_row(sums, [], |row| row.get(0)).unwrap()
            };
            let (before, total) = (state(), connection.total_changes());
            let error = connection.execute(sql, []).unwrap_err();
            let code = error.sqlite_extended_error_code().unwrap();
            let has_counted = connection.total_changes() != total;
            let failed = FailedWrite { sql, code, has_counted, has_temporary: false };
            assert_eq!(failed.may_have_kept_work(&connection), Ok(state() != before), "{sql}");
        }
    }

    #[test]
    fn a_step_that_matched_no_row_is_kept_work_and_a_failed_cascade_is_not() {
        let connection = Connection::open_in_memory().unwrap();
        let schema = "PRAGMA foreign_keys=ON; CREATE TABLE parent(id INTEGER PRIMARY KEY);
            CREATE TABLE child(id REFERENCES parent ON DELETE CASCADE); CREATE TABLE jobs(id);
            INSERT INTO parent VALUES(1); INSERT INTO child VALUES(1);
            CREATE TRIGGER stay BEFORE DELETE ON child BEGIN SELECT RAISE(FAIL, 'no'); END;
            CREATE TRIGGER job BEFORE INSERT ON jobs BEGIN
                DELETE FROM jobs WHERE id = 9; SELECT RAISE(FAIL, 'no');
            END;
            BEGIN";
        connection.execute_batch(schema).unwrap();
        for (sql, is_kept) in [
            ("INSERT INTO child VALUES(2)", false),
            ("DELETE FROM child", false),
            ("INSERT INTO jobs VALUES(1)", true),
            ("DELETE FROM parent", false),
        ] {
            let error = connection.execute(sql, []).unwrap_err();
            let code = error.sqlite_extended_error_code().unwrap();
            let failed = FailedWrite { sql, code, has_counted: false, has_temporary: false };
            assert_eq!(failed.may_have_kept_work(&connection), Ok(is_kept), "{sql}");
        }
        assert!(connection.prepare("SELECT 1 FROM parent").unwrap().exists([]).unwrap());
    }
}
