//! Tests the users file: validation at startup, reloading, and keeping secrets out of the output.

use std::os::unix::fs::PermissionsExt;

use rustix::process::Signal;
use serde_json::json;

use super::{ROOT, SOON, from_new_address, prepared, root, server, user, write};
use crate::support::eventually;
use crate::support::server::{Server, basic};

fn status_of(server: &Server, name: &str, password: &str) -> u16 {
    let login = basic(name, password);
    let headers = [("Authorization", login.as_str())];
    let reply = from_new_address(server.http()).request("GET", "/status?key=node", &headers, b"");
    reply.expect("answered").status()
}

#[test]
fn a_start_refuses_a_wrong_file_and_names_the_entry() {
    let (mut server, path) = prepared(&[root()], &[]);
    for (text, error) in [
        ("", "it is empty"),
        ("{}", "it must be a JSON array of users"),
        (
            r#"[{"username":"a","password":"hunter2","perms":["all"]},{"username":"b"}]"#,
            "entry 2 (user \"b\"): it has no password",
        ),
        (
            r#"[{"username":"a","password":"hunter2","perms":["read"]}]"#,
            "has no permission \"read\"",
        ),
        (
            r#"[{"username":"a","password":"$2b$hunter2","perms":["all"]}]"#,
            "its bcrypt hash is damaged",
        ),
    ] {
        std::fs::write(&path, text).expect("it can be written");
        let before = server.log().len();
        assert!(!server.start_or_exit(), "{text}");
        let output = server.log()[before..].to_owned();
        assert!(output.contains("failed to get credential store: "), "{output}");
        assert!(output.contains(error) && !output.contains("hunter2"), "{output}");
    }
}

#[test]
fn the_file_is_reloaded_on_a_change_or_a_signal_unless_it_is_invalid() {
    let (mut server, path) = server(&[root()]);
    assert_eq!(server.get("/status?key=http.auth").text(), "\"enabled\"");
    assert_eq!(status_of(&server, "new", "n"), 401);
    // The server reloads the file without a signal.
    write(&path, &[root(), user("new", "n", &["status"])]);
    eventually("it is read again", SOON, || (status_of(&server, "new", "n") == 200).then_some(()));

    let refused = || {
        let users = server.get("/status?key=http.users").json();
        users["refused"].as_str().map(str::to_owned)
    };
    assert_eq!(refused(), None);
    std::fs::write(&path, r#"[{"username":"new","password":"hunter2"},"#).expect("written");
    let error = eventually("it is refused", SOON, refused);
    assert!(error.contains("it is not JSON") && !error.contains("hunter2"), "{error}");
    assert_eq!(status_of(&server, "new", "n"), 200, "the previous users remain");
    server.await_line("the new users file was rejected, so the previous users remain");

    write(&path, &[root(), user("newer", "n", &["status"])]);
    server.signal(Signal::HUP);
    eventually("the signal", SOON, || (status_of(&server, "newer", "n") == 200).then_some(()));
    assert_eq!((refused(), status_of(&server, "new", "n")), (None, 401));
    let users = server.get("/status?key=http.users").json();
    assert_eq!(users["count"], json!(2));
    assert!(users["loaded_at"].is_string() && users.get("refused_at").is_none(), "{users}");
    assert!(server.terminate(Signal::TERM).success());
    server.await_line("received signal \"hangup\", reading files again");
}

#[test]
fn a_server_without_users_lives_through_a_hangup() {
    let server = Server::fresh();
    server.signal(Signal::HUP);
    eventually("it says so", SOON, || server.log().contains("\"hangup\"").then_some(()));
    assert_eq!(server.get("/status?key=http.auth").text(), "\"disabled\"");
    let reply = server.get("/readyz");
    assert_eq!((reply.status(), reply.header("WWW-Authenticate")), (200, ""));
    assert_eq!(reply.header("Access-Control-Allow-Headers"), "Content-Type");
}

#[test]
fn hashed_passwords_are_checked_and_remembered() {
    let argon2 = "$argon2id$v=19$m=65536,t=2,p=1$c29tZXNhbHQ$\
                  CTFhFdXPJO1aFaMaO6Mm5c8y7cJHAph8ArZWb2GRPPc";
    let bcrypt = "$2y$05$CCCCCCCCCCCCCCCCCCCCC.E5YPO9kmyuRGyh0XouQYb4YMJKvyOeW";
    let (server, _) =
        server(&[root(), user("a", argon2, &["status"]), user("b", bcrypt, &["status"])]);
    for _ in 0..3 {
        assert_eq!(status_of(&server, "b", "U*U"), 200);
        assert_eq!(status_of(&server, "b", "U*V"), 401);
        assert_eq!(status_of(&server, "a", "password"), 200);
        assert_eq!(status_of(&server, "a", "Password"), 401);
        assert_eq!(status_of(&server, "c", "password"), 401);
        assert_eq!(status_of(&server, "a", argon2), 401, "the hash is no password");
    }
}

#[test]
fn no_password_is_ever_shown() {
    let secret = "correct horse battery";
    let hashed = "$2y$05$CCCCCCCCCCCCCCCCCCCCC.E5YPO9kmyuRGyh0XouQYb4YMJKvyOeW";
    let (mut server, path) =
        prepared(&[root(), user("a", secret, &["status"]), user("b", hashed, &["status"])], &[]);
    std::fs::set_permissions(&path, PermissionsExt::from_mode(0o644)).expect("it is ours");
    server.start();
    assert_eq!(status_of(&server, "a", secret), 200);
    assert_eq!(status_of(&server, "a", "a wrong guess"), 401);
    assert_eq!(status_of(&server, "unknown name", secret), 401);
    let mut shown = server.log();
    assert!(shown.contains("is readable by other users: chmod 600 it"), "{shown}");
    for target in ["/status", "/nodes", "/metrics", "/debug/vars"] {
        shown.push_str(&server.get(target).text());
    }
    let secrets = [secret, ROOT.1, "a wrong guess", "unknown name", "CCCCCCCC"];
    let encoded = [basic("a", secret), basic(ROOT.0, ROOT.1)];
    for text in secrets.into_iter().chain(encoded.iter().map(|header| &header["Basic ".len()..])) {
        assert!(!shown.contains(text), "{text}");
    }
}
