//! Tests of encrypted backups: key generation, compatibility with the stock `age` program, every
//! command that reads a backup, and bad input.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use serde_json::{Value, json};

use super::{StalledServer, assert_sidecar_matches, file_names, fill, make_dir, path_str, sidecar};
use crate::client::fake::{Fake, reply};
use crate::client::program::{Call, RunOutput, command, quorlite, quorlite_alone};
use crate::support::eventually;
use crate::support::programs::client_program;
use crate::support::server::Server;
use crate::support::skipping::skip;

const SECRET: &str = "swordfish-in-clear";

/// A server whose table `vault` holds `SECRET`. Its temporary directory contains the key file `key`
/// and the directories `out` and `tmp`.
struct EncryptionFixture {
    server: Server,
    public_key: String,
}

impl EncryptionFixture {
    fn new() -> EncryptionFixture {
        let server = Server::fresh();
        fill(&server, 600);
        server
            .execute(&["CREATE TABLE vault(a)", &format!("INSERT INTO vault VALUES('{SECRET}')")]);
        make_dir(&server, "out");
        make_dir(&server, "tmp");
        let public = keygen(server.temp_dir(), "key");
        EncryptionFixture { server, public_key: public }
    }

    /// Builds a client call from `line`, in which `KEY` stands for the public key.
    fn call(&self, line: &str) -> Call {
        let line = line.replace("KEY", &self.public_key);
        let words: Vec<&str> = line.split_whitespace().collect();
        quorlite(&self.server, &words).environment("TMPDIR", path_str(&self.path("tmp")))
    }

    fn run(&self, line: &str) -> RunOutput {
        let ran = self.call(line).run();
        assert_eq!(file_names(&self.path("tmp")), [""; 0], "{line} leaves nothing");
        ran
    }

    /// Runs a shell command in which `q` is the client. Returns its output.
    fn shell(&self, line: &str) -> Vec<u8> {
        let (program, node) = (client_program(), self.server.http());
        let line = format!("q() {{ {program} -H {node} \"$@\"; }}; set -o pipefail; {line}");
        let mut bash = Command::new("bash");
        bash.args(["-c", &line]).env("KEY", &self.public_key).env("QUORLITE_CONFIG", "");
        let output = bash.current_dir(self.server.temp_dir()).output().expect("bash starts");
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        output.stdout
    }

    fn path(&self, name: &str) -> std::path::PathBuf {
        self.server.temp_dir().join(name)
    }

    fn read(&self, name: &str) -> Vec<u8> {
        fs::read(self.path(name)).expect("the file is there")
    }

    fn secret_count(&self) -> Value {
        self.server.value("SELECT count(*) FROM vault")
    }
}

/// Writes a new key to the file `name` and returns its public key.
fn keygen(home: &Path, name: &str) -> String {
    quorlite_alone(home, &["keygen", "-o", name]).run().expect().trim_end().to_owned()
}

fn contains_text(bytes: &[u8], word: &str) -> bool {
    bytes.windows(word.len()).any(|window| window == word.as_bytes())
}

#[test]
fn a_key_is_private_and_never_overwritten() {
    let home = tempfile::tempdir().unwrap();
    let run = |words: &[&str]| quorlite_alone(home.path(), words).run();
    let public = keygen(home.path(), "key");
    let path = home.path().join("key");
    let saved = fs::read_to_string(&path).unwrap();
    assert!(saved.contains(&format!("\n# public key: {public}\nAGE-SECRET-KEY-1")), "its format");
    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    run(&["keygen", "-o", "key"]).fails(8, "use another name");
    assert_eq!(fs::read_to_string(&path).unwrap(), saved);
    let ran = run(&["keygen", "--post-quantum"]);
    assert!(ran.stderr.starts_with("Public key: age1pq1"), "{}", ran.stderr);
    assert!(ran.stderr.contains("next to the backups"), "{}", ran.stderr);
    assert!(ran.expect().contains("\nAGE-SECRET-KEY-PQ-1"), "the key is printed");
}

#[test]
fn stock_age_decrypts_every_format() {
    if Command::new("age").arg("--version").output().is_err() {
        return skip("age is not installed");
    }
    let fixture = EncryptionFixture::new();
    assert_eq!(fixture.shell("age-keygen -y key"), format!("{}\n", fixture.public_key).as_bytes());
    fixture.shell("age-keygen -o theirs && age-keygen -y theirs > list");
    let database = fixture.server.get("/db/backup").body;
    let dump = fixture.server.get("/db/backup?fmt=sql").body;
    for (line, expected) in [
        ("q backup $R out/a && age -d -i key out/a", &database),
        ("q backup $R --no-verify out/b && age -d -i theirs out/b", &database),
        ("q backup $R --compress out/c && age -d -i key out/c | gunzip", &database),
        ("q backup $R -o - | age -d -i key", &database),
        ("q backup $R -o >(age -d -i key)", &database),
        ("q dump $R | age -d -i theirs", &dump),
        ("q dump $R -o out/d && age -d -i key out/d", &dump),
    ] {
        let opened = fixture.shell(&format!("R=\"--recipient $KEY --recipient list\"; {line}"));
        assert!(opened == *expected, "{line}");
    }
    fixture.shell("q backup - | age -R list > x && q restore --identity theirs x");
    fixture.shell("q dump | age -a -R list > armored");
    fixture.run("restore --identity theirs armored").fails(7, "age -d");
}

#[test]
fn the_target_reveals_nothing_and_retention_needs_no_secret_key() {
    let fixture = EncryptionFixture::new();
    let dump = "dump vault --if-changed --exit-unchanged -o out/a";
    fixture.run(dump).expect();
    let other = keygen(fixture.server.temp_dir(), "other");
    for recipients in ["--recipient KEY".to_owned(), format!("--recipient KEY --recipient {other}")]
    {
        fixture.run(&format!("{dump} {recipients}")).expect();
        fixture.run(&format!("{dump} {recipients}")).fails(10, "unchanged");
    }
    assert_eq!(file_names(&fixture.path("out")), ["a", "a.json"]);
    for file in [fixture.read("out/a"), fixture.read("out/a.json")] {
        assert!(
            !contains_text(&file, SECRET) && !contains_text(&file, "vault"),
            "something is in clear"
        );
    }
    assert_sidecar_matches(&fixture.path("out/a"), "encrypted");
    assert_eq!(sidecar(&fixture.path("out/a")).unwrap()["verified"], true);
    let before = fixture.read("out/a");
    fixture.run(dump).fails(2, "is encrypted, but the new backup would not be");
    assert!(fixture.read("out/a") == before, "it stays");

    let stranger = Server::fresh();
    let target = fixture.path("out/a");
    let ran = quorlite(&stranger, &["backup", "--recipient", &other, path_str(&target)]).run();
    assert!(ran.stderr.contains("a.of-another-cluster-"), "{}", ran.stderr);

    let series = make_dir(&fixture.server, "series");
    for old in ["1999", "2000"] {
        fixture.run(&format!("backup --recipient KEY series/{old}")).expect();
    }
    fixture.run("backup --keep 1 series/%Y").fails(2, "series/2000 is encrypted");
    assert_eq!(file_names(&series), ["1999", "1999.json", "2000", "2000.json"]);
    fixture.run("backup --recipient KEY --keep 1 series/%Y").expect();
    assert_eq!(file_names(&series).len(), 2, "{:?}", file_names(&series));
}

#[test]
fn every_reading_command_accepts_an_identity() {
    let fixture = EncryptionFixture::new();
    fixture.run("backup --recipient KEY out/a").expect();
    fixture.run("backup --recipient KEY --compress out/z").expect();
    keygen(fixture.server.temp_dir(), "other");
    for (line, input) in [
        ("restore out/a", Vec::new()),
        ("restore out/z --reindex", Vec::new()),
        ("restore out/a --delta", Vec::new()),
        ("restore out/a --no-verify", Vec::new()),
        ("restore out/z --table vault", Vec::new()),
        ("restore -", fixture.read("out/z")),
        ("boot out/a", Vec::new()),
        ("--batch", b".restore out/a\n".to_vec()),
        ("--batch", b".boot out/a\n".to_vec()),
    ] {
        fixture.server.execute(&["DELETE FROM vault"]);
        fixture
            .call(&format!("{line} --identity other --identity key"))
            .input(input)
            .run()
            .expect();
        assert_eq!(
            (fixture.secret_count(), file_names(&fixture.path("tmp")).len()),
            (json!(1), 0),
            "{line}"
        );
    }
    let query = fixture.call("query --in out/z").input("SELECT * FROM vault");
    assert!(query.environment("QUORLITE_IDENTITY", "other:key").run().expect().contains(SECRET));
    fs::write(fixture.path("out/config"), "--identity=../key\n").unwrap();
    let diff = fixture.call("diff --json out/a out/z").environment("QUORLITE_CONFIG", "out/config");
    assert!(diff.run().expect().contains("\"equal\":true"), "they are equal");
    let report = fixture.run("--identity key restore --dry-run out/a").expect();
    assert!(report.contains("database, encrypted") && report.contains("says a.json"), "{report}");
}

#[test]
fn bad_keys_and_damaged_files_change_nothing() {
    let fixture = EncryptionFixture::new();
    for (line, status, words) in [
        ("--recipient KEYx", 2, "is mistyped"),
        ("--recipient key", 2, "a secret key was given"),
        ("--recipient missing", 8, "cannot read the keys"),
        ("--recipient KEY --delta", 2, "cannot be used with --recipient"),
    ] {
        fixture.run(&format!("backup out/a {line}")).fails(status, words);
    }
    let inside = fixture.call("backup --recipient KEY out/a").environment("TMPDIR", "out");
    inside.run().fails(2, "set TMPDIR to a directory outside");
    assert_eq!(file_names(&fixture.path("out")), [""; 0]);

    fixture.run("backup --recipient KEY out/a").expect();
    fixture.run("backup --recipient KEY out/b").expect();
    fixture.server.execute(&["DELETE FROM vault"]);
    keygen(fixture.server.temp_dir(), "other");
    fixture.run("restore out/a").fails(2, "out/a is encrypted. Specify its secret");
    fixture.run("restore out/a --identity other").fails(2, "encrypted to another key");
    fixture.run("restore out/a --identity missing").fails(8, "cannot read the keys");
    fixture.run("restore out/a --identity out/a.json").fails(2, "holds no secret key");
    let good = fixture.read("out/a");
    let mut flipped = good.clone();
    *flipped.last_mut().unwrap() ^= 1;
    for bad in [&flipped[..], &good[..good.len() - 1], &good[..good.len() / 2], &good[..40]] {
        fs::write(fixture.path("bad"), bad).unwrap();
        for line in ["restore bad", "restore --no-verify -", "boot bad", "diff bad live"] {
            let ran = fixture.call(&format!("{line} --identity key")).input(bad).run();
            ran.fails(7, "is damaged or truncated");
        }
    }
    fs::copy(fixture.path("out/a"), fixture.path("out/b")).unwrap();
    fixture.run("restore out/b --identity key").fails(7, "is not the file that out/b.json");
    fixture
        .run("query --in out/b VALUES(1) --identity key")
        .fails(7, "not the file that out/b.json");
    for line in ["script out/a", "import out/a vault"] {
        fixture.run(line).fails(7, "quorlite restore --identity");
    }
    for route in ["/db/load", "/boot"] {
        let reply = fixture.server.post_bytes(route, &good[..2000]);
        assert!(
            reply.status() == 400 && contains_text(&reply.body, "the file is encrypted"),
            "{route}"
        );
    }
    assert_eq!(fixture.secret_count(), 0);
}

#[test]
fn a_killed_backup_leaves_no_unencrypted_data() {
    let (home, stalled) = (tempfile::tempdir().unwrap(), StalledServer::start());
    let (out, tmp) = (home.path().join("out"), home.path().join("tmp"));
    let left = tmp.join(format!(".quorlite-clear-{}", "5e".repeat(16)));
    fs::create_dir_all(&left).and_then(|()| fs::create_dir(&out)).unwrap();
    let public = keygen(home.path(), "key");
    let mut client = command(home.path());
    client.args(["-p", &stalled.port(), "backup", "--recipient", &public, "out/a"]);
    let mut child = client.env("TMPDIR", &tmp).stdin(Stdio::null()).spawn().unwrap();
    let until = |what: &str, condition: &dyn Fn() -> bool| {
        eventually(what, Duration::from_secs(50), || condition().then_some(()));
    };
    let part = out.join(".a.part");
    until("it writes", &|| part.metadata().is_ok_and(|metadata| metadata.len() > 100_000));
    let dirs = file_names(&tmp);
    child.kill().and_then(|()| child.wait()).unwrap();
    assert!(dirs.len() == 2 && !left.exists(), "a directory and its owner file: {dirs:?}");
    until("the clear copy goes", &|| file_names(&tmp).is_empty());
    assert_eq!(file_names(&out), [".a.part"]);
    assert!(!contains_text(&fs::read(part).unwrap(), "SQLite format"), "the part is in clear");
}

#[test]
fn a_broken_transfer_is_retried_or_cannot_be_decrypted() {
    let fixture = EncryptionFixture::new();
    let copy = fixture.server.get("/db/backup").body;
    let whole = reply("200 OK", &[("Content-Length", &copy.len().to_string())], &copy);
    let count = AtomicUsize::new(0);
    let fake = Fake::start(move |_| match count.fetch_add(1, Ordering::Relaxed) {
        1 => whole.clone(),
        _ => whole[..whole.len() - 9].to_vec(),
    });
    let backup = format!("{} backup -H {} --recipient $KEY", client_program(), fake.address);
    fixture.shell(&format!("{backup} out/a; {backup} - > cut; [ $? = 3 ]"));
    assert_sidecar_matches(&fixture.path("out/a"), "the second attempt");
    fixture.run("restore --identity key out/a").expect();
    // The file is truncated or empty, depending on how far the encryption got.
    fixture.run("restore --identity key cut").fails(7, "");
}
