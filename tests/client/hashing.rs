//! Tests of `hash-password`: its prompts, invalid input, and that a hash accepts only the original
//! password.

use serde_json::json;

use crate::client::program::{quorlite, quorlite_alone};
use crate::client::pty::Pty;
use crate::support::server::Options;

#[test]
fn what_was_hashed_lets_the_same_password_in() {
    let mut server = Options::default().login("one", "sesame").build();
    let hashed = |kind: &str, password: &str| {
        let call = quorlite_alone(server.scratch(), &["hash-password", "--kind", kind]);
        call.input(format!("{password}\nnot this line")).run().expect().trim_end().to_owned()
    };
    let (one, other) = (hashed("argon2id", "sesame"), hashed("bcrypt", "ses:ame"));
    assert!(one.starts_with("$argon2id$v=19$") && other.starts_with("$2b$12$"), "{one} {other}");
    assert_ne!(one, hashed("argon2id", "sesame"), "each has a salt of its own");
    let users = json!([
        { "username": "one", "password": one, "perms": ["all"] },
        { "username": "other", "password": other, "perms": ["leader-ops"] },
    ]);
    let path = server.scratch().join("users.json");
    std::fs::write(&path, users.to_string()).unwrap();
    server.change_flags(&["-auth", path.to_str().unwrap()]);
    server.start();
    quorlite(&server, &["-u", "other:ses:ame", "leader"]).run().expect();
    quorlite(&server, &["-u", "other:sesame", "leader"]).run().fails(5, "");
    quorlite(&server, &["-u", "one:sesame", "leader"]).run().expect();
}

#[test]
fn on_a_terminal_it_is_typed_twice_and_never_shown() {
    let home = tempfile::tempdir().unwrap();
    let mut terminal = Pty::start(home.path(), &["hash-password"]);
    terminal.expect("Password: ");
    terminal.press("sesame\r");
    terminal.expect("The same again: ");
    terminal.press("sesame\r");
    terminal.expect("$argon2id$");
    terminal.ends(0);
    assert!(!terminal.text().contains("sesame"));
    let mut terminal = Pty::start(home.path(), &["hash-password"]);
    terminal.expect("Password: ");
    terminal.press("sesame\r");
    terminal.expect("The same again: ");
    terminal.press("seesaw\r");
    terminal.expect("the second one differs from the first");
    terminal.ends(2);
}

#[test]
fn what_cannot_be_a_password_is_refused() {
    let home = tempfile::tempdir().unwrap();
    let hash = |kind: &str, input: &str| {
        quorlite_alone(home.path(), &["hash-password", "--kind", kind]).input(input).run()
    };
    hash("argon2id", "").fails(2, "an empty password lets everybody in");
    hash("bcrypt", &"x".repeat(72)).fails(2, "take argon2id");
    hash("md5", "x").fails(2, "invalid value 'md5'");
}
