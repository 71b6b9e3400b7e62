//! Tests of how the client's `sqlite3`, `script` and `--batch` read their input, and whether they
//! continue after an error.

use std::fs;
use std::process::Command;

use crate::client::program::quorlite;
use crate::support::programs::client_program;
use crate::support::server::Server;
use crate::support::skipping::skip_if_missing;

/// Pairs of arguments and standard input. They run in order on one database.
const SCRIPTS: &[(&[&str], &str)] = &[
    (&["CREATE TABLE t(a UNIQUE); INSERT INTO t VALUES(1)", "SELECT changes()"], "SELECT 9;"),
    (&[], "SELECT 1; SELECT x; SELECT\n2;\n; SELECT 3;"),
    (&["SELECT 1; SELECT x;\nSELECT 2", "SELECT 3"], ""),
    (&[".read bad.sql", "SELECT 3"], ""),
    (&[], ".read bad.sql\n.read missing\nSELECT 3;\n.bail on\n.read bad.sql\nSELECT 4;"),
    (&[], ".bail on\n.read bad.sql\nSELECT 4;"),
    (
        &[],
        "CREATE TABLE d(i INTEGER PRIMARY KEY AUTOINCREMENT);\nPRAGMA writable_schema=ON;\n\
         CREATE TABLE IF NOT EXISTS sqlite_sequence(name,seq);\n\
         INSERT INTO sqlite_sequence VALUES('d',7);\nPRAGMA writable_schema=OFF;\n\
         INSERT INTO d DEFAULT VALUES RETURNING i;",
    ),
    (&[], ".read quit.sql\nSELECT 3;\n.q\nSELECT 4;"),
    (&[".quit", "SELECT 3"], ""),
    (&[], "SELECT 1;\n.exit 42\nSELECT 2;"),
    (&["-cmd", "SELECT x", "-cmd", "SELECT 1, 2", "--separator", "-"], "SELECT 3, 4;"),
    (&["-cmd", "SELECT x", "-bail"], "SELECT 3;"),
    (&["-batch", "-init", "bad.sql"], "SELECT 3;"),
    (&["-init", "bad.sql", "-bail"], "SELECT 3;"),
    (&[], "# it's\nSELECT 1\ngo\nSELECT 2\n/\nSELECT hex('a\r\nb');\r\n"),
    (&[], ".print a  \"b\\t\\\"\\101\" 'c\\t'\n.print\n.timer off\n.head on\nSELECT 1;"),
    (&[], ".once o\nSELECT '.print a'; SELECT '.print b';\nSELECT 3;\n.read o"),
    (&[], ".output o\n.print .print a\nSELECT '.print b';\n.output\nSELECT 3;\n.read o"),
    (&[], ".once |tr 9 x\nSELECT 9;\nSELECT 99;\n.output no/folder\nSELECT 8;"),
    (
        &["-header"],
        ".param init\n.param set :a 1+1\n.param set @bb it's\n.param set $c x'41'\n\
         .param set ?2 2.0\nSELECT :a, @bb, :a, typeof($c), :unset;\nSELECT ?, ?;\n\
         .param unset :a\n.param list\n.param clear\nSELECT @bb;",
    ),
    (
        &[],
        "BEGIN;\nINSERT INTO t VALUES(2);\nINSERT INTO t VALUES(1);\nBEGIN;\n.print half\n\
         SELECT count(*), last_insert_rowid() FROM t;\nINSERT INTO t VALUES(3);\nCOMMIT;\nCOMMIT;",
    ),
    (&["-bail"], "BEGIN;\nDELETE FROM t;\nSELECT total_changes();\nSELECT x;\nCOMMIT;"),
    (&[], "BEGIN;\nDELETE FROM t;\nSELECT count(*) FROM t;"),
    (&[], "BEGIN;\nINSERT OR ROLLBACK INTO t VALUES(4), (1);\nINSERT INTO t VALUES(5);\nCOMMIT;"),
    (&[], "CREATE TEMP TABLE t(b);\nINSERT INTO t VALUES(7);\nSELECT * FROM t, main.t;"),
    (&["CREATE TABLE c(a REFERENCES t(a)); INSERT INTO c VALUES(0); PRAGMA foreign_keys"], ""),
    (&["PRAGMA foreign_keys=ON"], ""),
    (&[], "INSERT INTO c VALUES(0);\nPRAGMA foreign_keys=ON;\nINSERT INTO c VALUES(0);"),
    (&["-readonly"], "DELETE FROM c;\nPRAGMA user_version=2;\nSELECT count(*) FROM c;"),
    (&[".backup b.db", "DELETE FROM t", ".restore b.db", "INSERT INTO t VALUES(6)"], ""),
    (
        &["-header"],
        "PRAGMA journal_mode=WAL;\nPRAGMA synchronous=NORMAL;\nPRAGMA synchronous;\n\
         PRAGMA busy_timeout=50;\n.timeout 70\nPRAGMA busy_timeout;\nPRAGMA cache_size=-64;\n\
         PRAGMA cache_size;\nVACUUM;\nPRAGMA wal_checkpoint(TRUNCATE);\nSELECT * FROM t;",
    ),
];

#[test]
fn output_and_status_are_those_of_sqlite3() {
    if skip_if_missing("sqlite3") {
        return;
    }
    let (server, home) = (Server::fresh(), tempfile::tempdir().unwrap());
    for dir in [server.temp_dir(), home.path()] {
        fs::write(dir.join("bad.sql"), "SELECT 7;\nSELECT x;\nSELECT 8;\n").unwrap();
        fs::write(dir.join("quit.sql"), "SELECT 7;\n.quit\nSELECT 8;\n").unwrap();
    }
    for (arguments, input) in SCRIPTS {
        let words = [&["sqlite3", "a.db"], *arguments].concat();
        fs::write(home.path().join("input"), input).unwrap();
        let file = fs::File::open(home.path().join("input")).unwrap();
        let real = Command::new("sqlite3")
            .args(&words[1..])
            .current_dir(&home)
            .stdin(file)
            .output()
            .unwrap();
        let ours = quorlite(&server, &words).input(input).run();
        // For SQL in an argument, 3.40 exits with SQLite's result code, and 3.53 with 1.
        let status =
            real.status.code().map(|code| if arguments.is_empty() { code } else { code.min(1) });
        let wanted = (String::from_utf8(real.stdout).unwrap(), status);
        assert_eq!((ours.stdout, ours.status), wanted, "{arguments:?} {input}\n{}", ours.stderr);
    }
}

#[test]
fn an_unsupported_feature_is_reported_and_ends_the_script() {
    let server = Server::fresh();
    let run = |words: &[&str], first: &str| {
        let input = format!("\n{first}\nCREATE TABLE t(a);");
        quorlite(&server, &[&["sqlite3"], words].concat()).input(input).run()
    };
    for line in [".open b.db", ".timer on", "ATTACH 'b' AS b;", "VACUUM INTO '';", "EXPLAIN END;"] {
        run(&["a.db"], line).fails(2, &format!("stdin:2: {}", &line[..5]));
    }
    run(&["a.db"], "PRAGMA writable_schema=1; DELETE FROM sqlite_master;").fails(1, "restore");
    run(&["-stats", "a.db"], "").fails(2, "-stats is not supported");
    run(&["a.db", "-cmd"], "").fails(2, "-cmd needs a value");
    for words in [&[][..], &[":memory:"], &["file:a?mode=memory"]] {
        run(words, "").fails(2, "an empty database");
    }
    let read_only =
        quorlite(&server, &["sqlite3", "file:a.db?mode=ro"]).input("\n\nCREATE TABLE t(a);");
    let placeholder = server.temp_dir().join("a.db");
    read_only
        .environment("QUORLITE_PLACEHOLDER", placeholder.to_str().unwrap())
        .run()
        .fails(1, "stdin:3: attempt to write a readonly");
    assert!(run(&["-help"], "").expect().contains("placeholder"));
    assert_eq!(server.value("SELECT count(*) FROM sqlite_schema"), 0);
}

#[test]
fn a_link_called_sqlite3_is_that_command() {
    let server = Server::fresh();
    let link = server.temp_dir().join("sqlite3");
    std::os::unix::fs::symlink(client_program(), &link).unwrap();
    let mut command = Command::new(link);
    command.env_clear().env("QUORLITE_HOST", server.http().to_string());
    crate::client::program::declare_placeholder(
        command.current_dir(server.temp_dir()),
        ["sqlite3", "a.db"].into_iter(),
    );
    assert_eq!(command.args(["-tabs", "a.db", "SELECT 1, 2"]).output().unwrap().stdout, b"1\t2\n");
}

#[test]
fn script_runs_dot_commands_or_warns_that_it_ignores_them() {
    let server = Server::fresh();
    let run = |more: &[&str], input: &str| {
        quorlite(&server, &[&["script", "-"], more].concat()).input(input).run()
    };
    let export = ".headers on\n.mode tabs\nSELECT 1 AS a, 2 AS b;\n.print end\n.quit\nSELECT x;";
    for more in [&[][..], &["--transaction"]] {
        assert_eq!(run(more, export).expect(), "a\tb\n1\t2\nend\n");
    }
    let ran = run(&["-f", "list"], export);
    assert!(ran.stderr.contains("stdin:2: --format decides"), "{}", ran.stderr);
    assert_eq!(ran.expect(), "1|2\n");
    let ran = run(&["--transaction", "--once"], "CREATE TABLE t(a);\n.timer on\n.print made\n");
    assert!(ran.stderr.contains("stdin:2: .timer is not supported"), "{}", ran.stderr);
    assert_eq!(ran.expect(), "made\n");

    fs::write(server.temp_dir().join("rows"), "1\n2\n").unwrap();
    fs::write(server.temp_dir().join("bad.sql"), "INSERT INTO t VALUES(3);\nnonsense;").unwrap();
    run(&["--transaction"], ".import rows t\n.read bad.sql\n").fails(1, "bad.sql:2: near");
    assert_eq!(server.value("SELECT count(*) FROM t"), 0);
}

#[test]
fn files_may_tune_a_local_database_and_export_what_is_stored() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE t(at DATETIME)", "INSERT INTO t VALUES(1700000000)"]);
    let input = "PRAGMA journal_mode=WAL;\nPRAGMA synchronous=OFF;\nPRAGMA wal_checkpoint;\n\
                 PRAGMA locking_mode=EXCLUSIVE;\n.mode list\nSELECT at FROM t;";
    for arguments in [&["script", "-"][..], &["script", "-", "--transaction"], &["--batch"]] {
        assert_eq!(quorlite(&server, arguments).input(input).run().expect(), "1700000000\n");
    }
}

#[test]
fn execute_and_query_skip_the_tuning_pragmas_of_a_file() {
    let server = Server::fresh();
    let run = |arguments: &[&str], sql: &str| {
        let input = format!("-- Faster.\nPRAGMA journal_mode=WAL;\nPRAGMA synchronous=0;\n{sql}");
        quorlite(&server, arguments).input(input).run()
    };
    run(&["execute"], "CREATE TABLE t AS SELECT 7").expect();
    run(&["execute", "--transaction"], "DELETE FROM t; nonsense").fails(1, "statement 4: ");
    assert_eq!(run(&["query", "-f", "list"], "SELECT * FROM t").expect(), "7\n");
}

#[test]
fn dot_backup_replaces_only_a_database_or_an_empty_file() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE t(a)"]);
    let path = server.temp_dir().join("old");
    let backup = || quorlite(&server, &["sqlite3", "a.db", ".backup old"]).run();
    fs::write(&path, "notes").unwrap();
    backup().fails(1, "old is not a database");
    assert_eq!(fs::read(&path).unwrap(), b"notes");
    fs::write(&path, "").unwrap();
    backup().expect();
    backup().expect();
    assert!(fs::read(&path).unwrap().starts_with(b"SQLite"));
}
