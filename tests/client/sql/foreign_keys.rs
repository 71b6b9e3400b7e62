//! `PRAGMA foreign_keys` applies to a whole script, also on a server without sessions.

use crate::client::fake::{Fake, reply};
use crate::client::program::quorlite_alone;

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
        ("db/request", r#"[["DELETE FROM a;"]]"#),
        ("db/request?transaction", r#"[["PRAGMA foreign_keys=OFF;"],["DROP TABLE p;"]]"#),
        (
            "db/request?transaction",
            r#"[["PRAGMA foreign_keys=OFF;"],["DELETE FROM b;"],["DELETE FROM c;"]]"#,
        ),
        ("db/request", r#"[["VACUUM;"]]"#),
    ];
    let heads = &fake.heads()[1..];
    assert_eq!(heads.len(), wanted.len(), "{heads:?}");
    for (head, (target, body)) in heads.iter().zip(wanted) {
        assert!(head.starts_with(&format!("POST /{target} HTTP")), "{head}");
        assert!(head.contains(&format!("content-length: {}\r\n", body.len())), "{head} for {body}");
    }
}
