//! Tests that `PRAGMA foreign_keys` applies to a whole script, also on a server without sessions.

use crate::client::fake::{Fake, reply};
use crate::client::program::{quorlite, quorlite_alone};
use crate::support::server::Options;

#[test]
fn each_request_after_the_pragma_begins_with_it() {
    let answer = br#"{"results":[{},{},{}]}"#;
    let fake = Fake::start(|head| match head.contains("/v3/") {
        true => reply("404 Not Found", &[], b""),
        false => reply("200 OK", &[], answer),
    });
    let home = tempfile::tempdir().expect("a temporary directory can be made");
    let script = "DELETE FROM a;PRAGMA foreign_keys=OFF;DROP TABLE p;BEGIN;DELETE FROM b;\
                  DELETE FROM c;COMMIT;VACUUM;";
    let port = fake.address.port().to_string();
    quorlite_alone(home.path(), &["-p", &port, "script", "-"]).input(script).run().expect();
    let wanted = [
        ("db/request?codes", r#"[["DELETE FROM a;"]]"#),
        ("db/request?transaction&codes", r#"[["PRAGMA foreign_keys=OFF;"],["DROP TABLE p;"]]"#),
        (
            "db/request?transaction&codes",
            r#"[["PRAGMA foreign_keys=OFF;"],["DELETE FROM b;"],["DELETE FROM c;"]]"#,
        ),
        ("db/request?codes", r#"[["VACUUM;"]]"#),
    ];
    let heads = &fake.heads()[1..];
    assert_eq!(heads.len(), wanted.len(), "{heads:?}");
    for (head, (target, body)) in heads.iter().zip(wanted) {
        assert!(head.starts_with(&format!("POST /{target} HTTP")), "{head}");
        assert!(head.contains(&format!("content-length: {}\r\n", body.len())), "{head} for {body}");
    }
}

#[test]
fn a_piped_pragma_off_persists_with_a_warning_except_in_a_dump() {
    let server = Options::default().flags(&["-fk"]).start();
    for (rest, setting) in [
        ("BEGIN TRANSACTION; CREATE TABLE t(a); COMMIT;", 1),
        ("BEGIN TRANSACTION; DROP TABLE t; DRO", 1),
        ("CREATE TABLE u(a); PRAGMA foreign_keys=ON;", 1),
        ("BEGIN TRANSACTION; CREATE VIEW s AS SELECT 'select' AS a; COMMIT;", 1),
        ("BEGIN TRANSACTION; CREATE TABLE x AS SELECT * FROM s; COMMIT;", 0),
        ("BEGIN TRANSACTION; INSERT INTO x SELECT * FROM s; COMMIT;", 0),
        ("BEGIN; CREATE TABLE v(a); COMMIT;", 0),
        ("CREATE TABLE w(a);", 0),
        ("", 0),
    ] {
        server.execute(&["PRAGMA foreign_keys=ON"]);
        let input = format!("PRAGMA foreign_keys=OFF; {rest}");
        let ran = quorlite(&server, &["execute"]).input(input).run();
        assert_eq!(server.value("PRAGMA foreign_keys"), setting, "{rest}");
        assert_eq!(ran.stderr.contains("foreign keys off"), setting == 0, "{ran:?}");
    }
}

#[test]
fn a_migration_in_two_calls_keeps_the_child_rows() {
    let server = Options::default().flags(&["-fk"]).start();
    server.execute(&[
        "CREATE TABLE p(id INTEGER PRIMARY KEY); CREATE TABLE c(p REFERENCES p ON DELETE CASCADE)",
        "INSERT INTO p VALUES(1); INSERT INTO c VALUES(1)",
    ]);
    for step in [
        "PRAGMA foreign_keys=OFF; CREATE TABLE next(id INTEGER PRIMARY KEY, mail);
         INSERT INTO next(id) SELECT id FROM p;",
        "DROP TABLE p; ALTER TABLE next RENAME TO p; PRAGMA foreign_keys=ON;",
    ] {
        assert_eq!(quorlite(&server, &["execute"]).input(step).run().status, Some(0));
    }
    assert_eq!(server.value("SELECT count(*) FROM c"), 1);
    assert_eq!(server.value("PRAGMA foreign_keys"), 1);
}

#[test]
fn a_server_that_does_not_confirm_the_setting_causes_a_warning() {
    let fake = Fake::start(|_| reply("200 OK", &[], br#"{"results":[{},{}]}"#));
    let (home, port) = (tempfile::tempdir().unwrap(), fake.address.port().to_string());
    let call = quorlite_alone(home.path(), &["-q", "-p", &port, "execute"]);
    let ran = call.input("PRAGMA foreign_keys=OFF; DROP TABLE t;").run();
    ran.fails(0, "may have turned foreign keys off");
}
