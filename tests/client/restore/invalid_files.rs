//! Tests that both client and server reject invalid files with a reason and leave the data
//! unchanged.
//!
//! These are quick tests.

use super::{SCHEMA, digest, file_names, leave_open, put, put_database, restore};
use crate::client::fake::{Fake, reply};
use crate::client::program::{quorlite, quorlite_alone};
use crate::support::files::{gzip, noise, patched};
use crate::support::server::Server;

fn utf16(text: &str) -> Vec<u8> {
    let units = text.encode_utf16().flat_map(u16::to_le_bytes);
    [0xff, 0xfe].into_iter().chain(units).collect()
}

/// Returns the name, content and expected error message of each invalid file.
fn bad_files(good: &[u8]) -> Vec<(&'static str, Vec<u8>, &'static str)> {
    let half = &good[..good.len() / 2];
    let packed = gzip(good);
    let no_text = "the file is neither a SQLite database nor gzip nor SQL text: byte 0 is not";
    let cut = "the file is cut short: its header promises";
    vec![
        ("14 bytes", good[..14].to_vec(), "a database's header has 100 bytes, it has 14"),
        ("99 bytes", good[..99].to_vec(), "a database's header has 100 bytes, it has 99"),
        ("100 bytes", good[..100].to_vec(), cut),
        ("half", half.to_vec(), cut),
        ("a byte less", good[..good.len() - 1].to_vec(), cut),
        (
            "random pages",
            [&good[..8192], &noise(good.len() - 8192)].concat(),
            "the database is damaged: ",
        ),
        ("page size", patched(good, 16, &[0x12, 0x34]), "a page size of 4660 bytes cannot be"),
        ("future", patched(good, 18, &[9, 9]), "it needs a later version of SQLite"),
        ("schema format", patched(good, 44, &[0, 0, 0, 99]), "its schema format is 99"),
        ("encrypted", [&[0x80], &noise(20 * 4096)[..]].concat(), no_text),
        ("utf-16", utf16("CREATE TABLE a(b);")[..5].to_vec(), "looks like UTF-16LE but"),
        ("png", [b"\x89PNG\r\n\x1a\n".as_slice(), &noise(900)].concat(), no_text),
        ("latin-1", b"CREATE TABLE caf\xe9(b);".to_vec(), "byte 16 is not UTF-8 text"),
        (
            "latin-1-value",
            b"SELECT 'caf\xe9';".to_vec(),
            "byte 11 of the text is not UTF-8: convert",
        ),
        ("nul", b"CREATE TABLE a(b);\0".to_vec(), "byte 18 is not UTF-8 text"),
        ("half.gz", packed[..packed.len() / 2].to_vec(), "its gzip stream has no end"),
        ("short.gz", packed[..packed.len() - 1].to_vec(), "its gzip stream has no end"),
        ("of half.gz", gzip(half), cut),
        ("of noise.gz", gzip(&[&[0x80], &noise(999)[..]].concat()), no_text),
        ("sum.gz", patched(&packed, packed.len() - 8, &[1, 2, 3, 4]), "damaged gzip"),
    ]
}

#[test]
fn an_invalid_file_is_diagnosed_and_changes_nothing() {
    let server = Server::with_one_row();
    let good = put_database(&server, "good", SCHEMA);
    let before = digest(&server);
    let index = || {
        server.request("HEAD", "/db/backup", &[], b"").header("X-QUORLITE-RAFT-INDEX").to_owned()
    };
    let index_before = index();
    for (name, bytes, words) in bad_files(&good) {
        put(&server, name, &bytes);
        let files = file_names(server.temp_dir());
        for arguments in [&[name][..], &["--dry-run", name], &["--no-verify", name]] {
            let ran = restore(&server, arguments);
            ran.fails(7, words);
            assert!(ran.stderr.starts_with(&format!("quorlite: {name}: ")), "{}", ran.stderr);
        }
        let streamed = quorlite(&server, &["restore", "--dry-run", "-"]).input(&bytes).run();
        streamed.fails(7, words);
        assert!(streamed.stderr.starts_with("quorlite: standard input: "), "{}", streamed.stderr);
        assert_eq!(file_names(server.temp_dir()), files, "{name} leaves something behind");
    }
    assert_eq!(digest(&server), before);
    assert_eq!(index(), index_before, "nothing was ever proposed");
}

#[test]
fn a_late_byte_that_is_not_utf8_is_refused_with_its_line() {
    let server = Server::fresh();
    let before = digest(&server);
    // An upload checks the encoding of only its first MiB.
    let rows = format!("INSERT INTO a VALUES('{}');\n", "x".repeat(1000)).repeat(1100);
    let last = b"INSERT INTO a VALUES('caf\xe9');\n";
    let text = [b"CREATE TABLE a(b);\n", rows.as_bytes(), last].concat();
    put(&server, "text", &text);
    // Without verification, the byte is an error of the script like any other.
    for (option, status) in [("--yes", 7), ("--dry-run", 7), ("--replace", 7), ("--no-verify", 1)] {
        let ran = restore(&server, &[option, "text"]);
        ran.fails(status, "the script is not UTF-8: convert it");
        assert!(ran.stderr.contains("(line 1102)"), "{option}: {}", ran.stderr);
    }
    let refused = server.request("POST", "/db/load", &[], &text).text();
    assert!(refused.contains("not UTF-8") && refused.contains("(line 1102)"), "{refused}");
    assert_eq!(digest(&server), before);
}

#[test]
fn failing_sql_text_reports_the_statement() {
    let server = Server::with_one_row();
    let before = digest(&server);
    let hint = "SQL that changes existing tables is for \"quorlite script\"";
    for (text, words) in [
        (
            "CREATE TABLE a(b); INSERT INTO a VALUES(1,2);",
            "a has 1 columns but 2 values were supplied (statement 2)",
        ),
        ("INSERT INTO t VALUES(1);", "no such table: t (statement 1)"),
        ("CREATE TABLE a(b); nonsense;", "near \"nonsense\": syntax error (statement 2)"),
        (
            "ATTACH 'elsewhere' AS e;",
            "ATTACH, DETACH and VACUUM INTO are not available (statement 1)",
        ),
        ("CREATE TABLE a(b); INSERT INTO a VALUES('open", "unrecognized token"),
    ] {
        put(&server, "text", text.as_bytes());
        let ran = restore(&server, &["text"]);
        ran.fails(7, words);
        let is_syntax = words.contains("syntax error") || words.contains("unrecognized token");
        assert_eq!(ran.stderr.contains(hint), !is_syntax, "{}", ran.stderr);
        assert_eq!(file_names(server.temp_dir()), ["text"]);
    }
    put(&server, "text", b"BEGIN; CREATE TABLE a(b); INSERT INTO a VALUES(1);\n");
    restore(&server, &["text"]).fails(7, "text: the text is cut short: it begins a transaction");
    put(&server, "text", b"");
    restore(&server, &["text"]).fails(7, "text: the file is empty");
    restore(&server, &["--no-verify", "text"]).fails(7, "text: nothing was loaded");
    assert_eq!(digest(&server), before);
    put(&server, "text", b"INSERT INTO t VALUES(1);");
    restore(&server, &["--no-verify", "text"]).fails(1, "the database already has tables");
    assert_eq!(digest(&server), before);
}

#[test]
fn an_unreadable_file_is_a_local_failure() {
    let home = tempfile::tempdir().unwrap();
    std::fs::write(home.path().join("file"), b"x").unwrap();
    for (arguments, words) in [
        (["restore", "missing"], "cannot read missing: No such file or directory"),
        (["restore", "."], "cannot read .: it is a directory"),
        (["boot", "."], "cannot read .: it is a directory"),
        (["restore", "file/inside"], "cannot read file/inside: Not a directory"),
    ] {
        quorlite_alone(home.path(), &arguments).run().fails(8, words);
    }
    // Verifying SQL text needs a temporary directory, which cannot be created in `/proc`.
    std::fs::write(home.path().join("text"), b"CREATE TABLE a(b);").unwrap();
    let call = quorlite_alone(home.path(), &["restore", "--dry-run", "--offline", "text"]);
    let ran = call.environment("TMPDIR", "/proc").run();
    ran.fails(8, "cannot write in /proc");
}

#[test]
fn a_database_that_was_not_closed_is_refused() {
    let server = Server::with_one_row();
    let path = server.temp_dir().join("used");
    let connection = leave_open(&path);
    let ran = restore(&server, &["used"]);
    ran.fails(7, "used: the database was not closed, a part of it is in used-wal: ");
    drop(connection);
    restore(&server, &["used"]).expect();
    put(&server, "used-journal", b"\xd9\xd5\x05\xf9\x20\xa1\x63\xd7 and pages");
    restore(&server, &["used"]).fails(7, "a part of it is in used-journal");
}

#[test]
fn a_changed_backup_is_detected_by_its_sidecar() {
    let server = Server::with_one_row();
    put_database(&server, "file", SCHEMA);
    let sidecar =
        |sha256: &str| format!("{{\"sequence\": 1, \"bytes\": 32768, \"sha256\": \"{sha256}\"}}");
    let before = digest(&server);
    put(&server, "file.json", sidecar("00").as_bytes());
    for arguments in [&["file"][..], &["--dry-run", "--offline", "file"], &["--no-verify", "file"]]
    {
        let ran = restore(&server, arguments);
        ran.fails(7, "file is not the file that file.json describes: it has changed since");
    }
    assert_eq!(digest(&server), before);
    // A file that is not a valid sidecar is ignored.
    for other in ["[1]", "{}", "{\"bytes\": 1}", "not JSON"] {
        put(&server, "file.json", other.as_bytes());
        restore(&server, &["file"]).expect();
    }
}

#[test]
fn a_refusal_comes_before_the_upload() {
    let home = tempfile::tempdir().unwrap();
    // The file is far larger than the data in flight when the server rejects it.
    std::fs::File::create(home.path().join("large")).unwrap().set_len(1 << 30).unwrap();
    for (line, status, words) in [
        ("401 Unauthorized", 5, "the server says no"),
        ("403 Forbidden", 5, "the server says no"),
        ("503 Service Unavailable", 4, "the server says no"),
        ("500 Internal Server Error", 1, "the server says no"),
        ("413 Payload Too Large", 1, "client_max_body_size"),
    ] {
        let answer = reply(line, &[("Content-Length", "18")], b"the server says no");
        let fake = Fake::start(move |_| answer.clone());
        let port = fake.address.port().to_string();
        let to = ["-H", "127.0.0.1", "-p", &port];
        let call = [&to[..], &["restore", "--no-verify", "large"]].concat();
        quorlite_alone(home.path(), &call).run().fails(status, words);
        let head = fake.heads()[0].to_ascii_lowercase();
        assert!(head.starts_with("post /db/load?no_append&name=large http/1.1\r\n"), "{head}");
        assert!(head.contains("\r\nexpect: 100-continue\r\n"), "{head}");
        assert!(head.contains("\r\ncontent-length: 1073741824\r\n"), "{head}");
    }
}
