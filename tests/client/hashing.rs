//! Tests of `hash-password`: its prompts, invalid input, and that a hash accepts only the original
//! password.

use serde_json::json;

use crate::client::program::{quorlite, quorlite_alone};
use crate::client::pty::Pty;
use crate::support::server::Options;

#[test]
fn a_hash_accepts_only_its_password() {
    let mut server = Options::default().login("one", "sesame").build();
    let hashed = |kind: &str, password: &str| {
        let call = quorlite_alone(server.temp_dir(), &["hash-password", "--kind", kind]);
        call.input(format!("{password}\nnot this line")).run().expect().trim_end().to_owned()
    };
    let (argon, bcrypt) = (hashed("argon2id", "sesame"), hashed("bcrypt", "ses:ame"));
    assert!(
        argon.starts_with("$argon2id$v=19$") && bcrypt.starts_with("$2b$12$"),
        "{argon} {bcrypt}"
    );
    assert_ne!(argon, hashed("argon2id", "sesame"), "each has a salt of its own");
    let users = json!([
        { "username": "one", "password": argon, "perms": ["all"] },
        { "username": "other", "password": bcrypt, "perms": ["leader-ops"] },
    ]);
    let path = server.temp_dir().join("users.json");
    std::fs::write(&path, users.to_string()).unwrap();
    server.change_flags(&["-auth", path.to_str().unwrap()]);
    server.start();
    quorlite(&server, &["-u", "other:ses:ame", "leader"]).run().expect();
    quorlite(&server, &["-u", "other:sesame", "leader"]).run().fails(5, "");
    quorlite(&server, &["-u", "one:sesame", "leader"]).run().expect();
}

#[test]
fn on_a_terminal_the_password_is_typed_twice_and_hidden() {
    let home = tempfile::tempdir().unwrap();
    let mut terminal = Pty::start(home.path(), &["hash-password"]);
    terminal.expect("Password: ");
    terminal.press("sesame\r");
    terminal.expect("The same again: ");
    terminal.press("sesame\r");
    terminal.expect("$argon2id$");
    terminal.assert_exits(0);
    assert!(!terminal.text().contains("sesame"));
    let mut terminal = Pty::start(home.path(), &["hash-password"]);
    terminal.expect("Password: ");
    terminal.press("sesame\r");
    terminal.expect("The same again: ");
    terminal.press("seesaw\r");
    terminal.expect("the second one differs from the first");
    terminal.assert_exits(2);
}

#[test]
fn invalid_passwords_and_hash_kinds_are_refused() {
    let home = tempfile::tempdir().unwrap();
    let hash = |kind: &str, input: &str| {
        quorlite_alone(home.path(), &["hash-password", "--kind", kind]).input(input).run()
    };
    hash("argon2id", "").fails(2, "an empty password would let anybody log in");
    hash("bcrypt", &"x".repeat(72)).fails(2, "use argon2id");
    hash("md5", "x").fails(2, "invalid value 'md5'");
}
