//! Classifies SQLite's result codes (SQLite: rescode.html) as statement errors or local faults.
//!
//! A statement error, such as a constraint violation, would occur on any node and is returned as
//! the statement's result. A local fault, such as a disk error, concerns only this node and is
//! never recorded as a result. An unlisted extended code is treated like its primary code, which is
//! its lowest byte.

use std::ffi::c_int;

use ErrorScope::{Local, Statement};
use FaultKind::{Damaged, DiskFull, InputOutput, OutOfMemory, Stopped, Unavailable};
use rusqlite::ffi;

use super::fault::FaultKind;

/// Whether an error is caused by the statement or by the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ErrorScope {
    /// The statement has failed, as it would on any node.
    Statement,
    /// The failure is local to this node.
    Local(FaultKind),
}

const CODES: &[(c_int, ErrorScope)] = &[
    // Invalid SQL, or an error without a more specific code.
    (ffi::SQLITE_ERROR, Statement),
    // A fault of SQLite itself.
    (ffi::SQLITE_INTERNAL, Local(Unavailable)),
    // The requested file access was denied.
    (ffi::SQLITE_PERM, Local(Unavailable)),
    // A statement was running when its transaction was rolled back.
    (ffi::SQLITE_ABORT, Statement),
    // Another program has locked the file, because a node has only one writing connection.
    (ffi::SQLITE_BUSY, Local(Unavailable)),
    // A statement blocks itself, for example by deleting from an R-Tree that it reads. Without a
    // shared cache, other connections cannot cause this.
    (ffi::SQLITE_LOCKED, Statement),
    // A value that is too long for every node causes TOOBIG instead.
    (ffi::SQLITE_NOMEM, Local(OutOfMemory)),
    // A read-only file system or another program's journal. Readers handle this code earlier.
    (ffi::SQLITE_READONLY, Local(Unavailable)),
    // Shutdown. Callers that set a limit check for it first.
    (ffi::SQLITE_INTERRUPT, Local(Stopped)),
    (ffi::SQLITE_IOERR, Local(InputOutput)),
    // Growing the WAL index failed on a write. SQLite does not report why.
    (ffi::SQLITE_IOERR_SHMSIZE, Local(DiskFull)),
    // Corrupt pages or indexes.
    (ffi::SQLITE_CORRUPT, Local(Damaged)),
    // A virtual table's rows are inconsistent. This is the same on all nodes.
    (ffi::SQLITE_CORRUPT_VTAB, Statement),
    // `sqlite_sequence` has the wrong schema, for example in a hand-edited file.
    (ffi::SQLITE_CORRUPT_SEQUENCE, Statement),
    // An unknown operation.
    (ffi::SQLITE_NOTFOUND, Statement),
    // A full disk or exhausted row ids. The module `fault` distinguishes the two.
    (ffi::SQLITE_FULL, Local(DiskFull)),
    // The database, or a file for sorting. ATTACH is not available.
    (ffi::SQLITE_CANTOPEN, Local(Unavailable)),
    // A locking race with other connections.
    (ffi::SQLITE_PROTOCOL, Local(Unavailable)),
    // Not used by SQLite.
    (ffi::SQLITE_EMPTY, Statement),
    // The schema has changed each time that the statement was compiled.
    (ffi::SQLITE_SCHEMA, Statement),
    // The limits are the same on all nodes.
    (ffi::SQLITE_TOOBIG, Statement),
    (ffi::SQLITE_CONSTRAINT, Statement),
    // A row id, or a value for its alias column, is not an integer.
    (ffi::SQLITE_MISMATCH, Statement),
    // A statement was used incorrectly.
    (ffi::SQLITE_MISUSE, Statement),
    // The file system does not support files this large.
    (ffi::SQLITE_NOLFS, Local(Unavailable)),
    // Refused by the authorizer.
    (ffi::SQLITE_AUTH, Statement),
    // Not used by SQLite.
    (ffi::SQLITE_FORMAT, Statement),
    // A parameter that the statement does not have.
    (ffi::SQLITE_RANGE, Statement),
    (ffi::SQLITE_NOTADB, Local(Damaged)),
];

/// The names of the result codes that a statement can cause.
const NAMES: &[(c_int, &str)] = &[
    (ffi::SQLITE_ABORT, "SQLITE_ABORT"),
    (ffi::SQLITE_AUTH, "SQLITE_AUTH"),
    (ffi::SQLITE_CONSTRAINT, "SQLITE_CONSTRAINT"),
    (ffi::SQLITE_CONSTRAINT_CHECK, "SQLITE_CONSTRAINT_CHECK"),
    (ffi::SQLITE_CONSTRAINT_DATATYPE, "SQLITE_CONSTRAINT_DATATYPE"),
    (ffi::SQLITE_CONSTRAINT_FOREIGNKEY, "SQLITE_CONSTRAINT_FOREIGNKEY"),
    (ffi::SQLITE_CONSTRAINT_NOTNULL, "SQLITE_CONSTRAINT_NOTNULL"),
    (ffi::SQLITE_CONSTRAINT_PRIMARYKEY, "SQLITE_CONSTRAINT_PRIMARYKEY"),
    (ffi::SQLITE_CONSTRAINT_ROWID, "SQLITE_CONSTRAINT_ROWID"),
    (ffi::SQLITE_CONSTRAINT_TRIGGER, "SQLITE_CONSTRAINT_TRIGGER"),
    (ffi::SQLITE_CONSTRAINT_UNIQUE, "SQLITE_CONSTRAINT_UNIQUE"),
    (ffi::SQLITE_CORRUPT, "SQLITE_CORRUPT"),
    (ffi::SQLITE_FULL, "SQLITE_FULL"),
    (ffi::SQLITE_INTERRUPT, "SQLITE_INTERRUPT"),
    (ffi::SQLITE_LOCKED, "SQLITE_LOCKED"),
    (ffi::SQLITE_MISMATCH, "SQLITE_MISMATCH"),
    (ffi::SQLITE_NOMEM, "SQLITE_NOMEM"),
    // The values do not match the parameters. This is libSQL's name.
    (ffi::SQLITE_RANGE, "ARGS_INVALID"),
    (ffi::SQLITE_READONLY, "SQLITE_READONLY"),
    (ffi::SQLITE_TOOBIG, "SQLITE_TOOBIG"),
];

/// The name of a result code, or else that of its primary code.
pub(crate) fn name(code: c_int) -> &'static str {
    let lookup = |wanted: c_int| NAMES.iter().find(|(code, _)| *code == wanted);
    lookup(code).or_else(|| lookup(code & 0xff)).map_or("SQLITE_ERROR", |(_, name)| name)
}

/// Classifies a result code. Unknown codes are local faults.
pub(super) fn scope(code: c_int) -> ErrorScope {
    let lookup = |wanted: c_int| CODES.iter().find(|(code, _)| *code == wanted);
    lookup(code).or_else(|| lookup(code & 0xff)).map_or(Local(Unavailable), |(_, scope)| *scope)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rusqlite::Error;

    use super::*;
    use crate::engine::run::connection::WriterSettings;
    use crate::engine::run::instruction_limit::Interrupter;
    use crate::engine::write::apply::Applier;

    /// Result codes, each with SQL whose last statement causes it on a healthy node.
    const CAUSED: &[(c_int, &str)] = &[
        (ffi::SQLITE_ERROR, "SELECT nothing"),
        (ffi::SQLITE_ERROR_MISSING_COLLSEQ, "SELECT 1 ORDER BY 1 COLLATE nowhere"),
        (
            ffi::SQLITE_LOCKED_VTAB,
            "CREATE VIRTUAL TABLE r USING rtree(i, a, b);
             INSERT INTO r VALUES(1, 0, 1), (2, 0, 1), (3, 0, 1);
             DELETE FROM r WHERE i = (SELECT i FROM r WHERE a >= 0 LIMIT 1)",
        ),
        (
            ffi::SQLITE_CORRUPT_VTAB,
            "CREATE TABLE c(a); CREATE VIRTUAL TABLE f USING fts5(a, content=c);
             INSERT INTO f(rowid, a) VALUES(1, 'gone');
             INSERT INTO f(f, rank) VALUES('integrity-check', 1)",
        ),
        (
            ffi::SQLITE_FULL,
            "CREATE TABLE n(i INTEGER PRIMARY KEY AUTOINCREMENT);
             INSERT INTO n VALUES(9223372036854775807); INSERT INTO n VALUES(NULL)",
        ),
        (ffi::SQLITE_TOOBIG, "SELECT zeroblob(1000000000)"),
        (ffi::SQLITE_CONSTRAINT_CHECK, "CREATE TABLE t(a CHECK(a > 1)); INSERT INTO t VALUES(1)"),
        (
            ffi::SQLITE_CONSTRAINT_FOREIGNKEY,
            "PRAGMA foreign_keys=ON; CREATE TABLE p(i INTEGER PRIMARY KEY);
             CREATE TABLE t(a REFERENCES p); INSERT INTO t VALUES(1)",
        ),
        (ffi::SQLITE_CONSTRAINT_NOTNULL, "CREATE TABLE t(a NOT NULL); INSERT INTO t VALUES(NULL)"),
        (
            ffi::SQLITE_CONSTRAINT_PRIMARYKEY,
            "CREATE TABLE t(a INTEGER PRIMARY KEY); INSERT INTO t VALUES(1), (1)",
        ),
        (
            ffi::SQLITE_CONSTRAINT_TRIGGER,
            "CREATE TABLE t(a); CREATE TRIGGER x BEFORE INSERT ON t BEGIN SELECT RAISE(FAIL, 'no');
             END; INSERT INTO t VALUES(1)",
        ),
        (ffi::SQLITE_CONSTRAINT_UNIQUE, "CREATE TABLE t(a UNIQUE); INSERT INTO t VALUES(1), (1)"),
        (
            ffi::SQLITE_CONSTRAINT,
            "CREATE VIRTUAL TABLE r USING rtree(i, a, b); INSERT INTO r VALUES(1, 2, 1)",
        ),
        (
            ffi::SQLITE_CONSTRAINT_DATATYPE,
            "CREATE TABLE t(a INT) STRICT; INSERT INTO t VALUES('x')",
        ),
        (ffi::SQLITE_MISMATCH, "CREATE TABLE t(a INTEGER PRIMARY KEY); INSERT INTO t VALUES('x')"),
        (ffi::SQLITE_AUTH, "ATTACH 'x' AS x"),
    ];

    /// Codes that no SQL can cause, because the server binds only existing parameters and runs one
    /// statement at a time.
    const NOT_CAUSED: &[c_int] = &[
        ffi::SQLITE_ABORT,
        ffi::SQLITE_CORRUPT_SEQUENCE,
        ffi::SQLITE_NOTFOUND,
        ffi::SQLITE_EMPTY,
        ffi::SQLITE_SCHEMA,
        ffi::SQLITE_MISUSE,
        ffi::SQLITE_FORMAT,
        ffi::SQLITE_RANGE,
    ];

    fn failure(sql: &str) -> (c_int, String) {
        let dir = tempfile::tempdir().unwrap();
        let (settings, interrupter) = (WriterSettings::default(), Interrupter::default());
        let path = dir.path().join("db");
        let applier = Applier::open(&path, settings, interrupter).unwrap();
        let failed = applier.writer().connection.execute_batch(sql).expect_err(sql);
        let code = match &failed {
            Error::SqlInputError { error, .. } | Error::SqliteFailure(error, _) => {
                error.extended_code.get()
            }
            _ => ffi::SQLITE_OK,
        };
        (code, failed.to_string())
    }

    #[test]
    fn errors_caused_by_sql_are_statement_errors() {
        for (code, sql) in CAUSED {
            assert_eq!(failure(sql).0, *code, "{sql}: {}", failure(sql).1);
            let expected = if *code == ffi::SQLITE_FULL { Local(DiskFull) } else { Statement };
            assert_eq!(scope(*code), expected, "{sql}");
        }
    }

    #[test]
    fn every_statement_error_code_is_covered() {
        let results = CODES.iter().filter(|(_, scope)| *scope == Statement).map(|(code, _)| *code);
        let seen = CAUSED.iter().flat_map(|(code, _)| [*code, code & 0xff]);
        let seen: BTreeSet<c_int> = seen.chain(NOT_CAUSED.iter().copied()).collect();
        let missing: Vec<c_int> = results.filter(|code| !seen.contains(code)).collect();
        assert!(missing.is_empty(), "{missing:?}");
    }
}
