//! Tests that every command starts with the cluster's setting of foreign keys, and that its
//! `PRAGMA foreign_keys` ends with it.

use crate::client::program::quorlite;
use crate::support::server::{Options, Server};

const SESSIONS: [&[&str]; 4] = [&["script", "-"], &["sqlite3", "a.db"], &["--batch"], &[]];

const FAMILY: &str = "CREATE TABLE p(id INTEGER PRIMARY KEY);
                      CREATE TABLE c(p REFERENCES p ON DELETE CASCADE)";

fn start(is_on: bool) -> Server {
    let server = Options::default().flags(if is_on { &["-fk"] } else { &[] }).start();
    server.execute(&[FAMILY]);
    server
}

#[test]
fn the_pragma_ends_with_its_command() {
    for (is_on, opposite) in [(true, "OFF"), (false, "ON")] {
        let server = start(is_on);
        let (pragma, orphan) =
            (format!("PRAGMA foreign_keys={opposite};\n"), "INSERT INTO c VALUES(7);");
        for words in SESSIONS.into_iter().chain([&["execute"][..]]) {
            let status = |input: &str| quorlite(&server, words).input(input).run().status;
            assert_eq!(status(&format!("{pragma}{orphan}")), Some(i32::from(!is_on)), "{words:?}");
            assert_eq!(status(&pragma), Some(i32::from(!words.contains(&"sqlite3"))), "{words:?}");
            assert_eq!(status(orphan), Some(i32::from(is_on)), "{words:?}");
            assert_eq!(server.value("PRAGMA foreign_keys"), i32::from(is_on), "{words:?}");
        }
    }
}

#[test]
fn execute_refuses_state_that_would_be_lost() {
    let server = start(false);
    for options in [&[][..], &["--once"], &["--queue", "--wait"], &["--transaction"]] {
        let run = |sql| quorlite(&server, &[&["execute", sql], options].concat()).run();
        run("PRAGMA foreign_keys=ON").fails(1, "quorlite settings set fk true");
        assert_eq!(server.value("PRAGMA foreign_keys"), 0, "{options:?}");
        run("PRAGMA foreign_keys=OFF").expect();
        run("CREATE TEMP TABLE p(a)").fails(1, "temporary");
    }
}

#[test]
fn a_drop_cascades_after_the_pragma_and_is_otherwise_refused() {
    let server = start(true);
    let wrapped: [&[&str]; 2] = [&["script", "--transaction", "-"], &["execute", "--transaction"]];
    for words in SESSIONS.into_iter().chain(wrapped).chain([&["execute"][..]]) {
        let rows_after_on = i32::from(wrapped.contains(&words));
        for (pragma, rows) in [("", 1), ("PRAGMA foreign_keys=ON;\n", rows_after_on)] {
            server.execute(&["DROP TABLE c", "DROP TABLE IF EXISTS p", FAMILY]);
            server.execute(&["INSERT INTO p VALUES(1); INSERT INTO c VALUES(1)"]);
            let ran = quorlite(&server, words).input(format!("{pragma}DROP TABLE p;\n")).run();
            assert_eq!(ran.status, Some(rows), "{words:?} {pragma}");
            let output = format!("{}{}", ran.stdout, ran.stderr);
            assert_eq!(output.contains("rows of c refer to it"), rows == 1, "{output}");
            assert_eq!(server.value("SELECT count(*) FROM sqlite_schema WHERE name = 'p'"), rows);
            assert_eq!(server.value("SELECT count(*) FROM c"), rows, "{words:?} {pragma}");
        }
    }
}
