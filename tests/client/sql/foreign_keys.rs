//! `PRAGMA foreign_keys` applies to a whole script, also on a server without sessions.

use crate::client::fake::{Fake, reply};
use crate::client::program::{quorlite, quorlite_alone};
use crate::support::server::Options;

#[test]
fn each_request_behind_the_pragma_begins_with_it() {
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
fn the_off_of_a_piped_file_ends_with_it_unless_it_stands_alone() {
    let server = Options::default().flags(&["-fk"]).start();
    for (rest, setting) in [("CREATE TABLE t(a);", 1), ("BEGIN; DROP TABLE t; DRO", 1), ("", 0)] {
        let input = format!("PRAGMA foreign_keys=OFF; {rest}");
        let ran = quorlite(&server, &["execute"]).input(input).run();
        assert_eq!(server.value("PRAGMA foreign_keys"), setting, "{rest}");
        assert_eq!(ran.stderr.contains("foreign keys off"), setting == 0, "{ran:?}");
    }
}

#[test]
fn a_server_that_does_not_confirm_that_causes_a_warning() {
    let fake = Fake::start(|_| reply("200 OK", &[], br#"{"results":[{},{}]}"#));
    let (home, port) = (tempfile::tempdir().unwrap(), fake.address.port().to_string());
    let call = quorlite_alone(home.path(), &["-q", "-p", &port, "execute"]);
    let ran = call.input("PRAGMA foreign_keys=OFF; DROP TABLE t;").run();
    ran.fails(0, "may have turned foreign keys off");
}
