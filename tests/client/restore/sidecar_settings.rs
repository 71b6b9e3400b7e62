//! Tests that the sidecar of a backup carries `fk` and the need for a login into every restore.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use rustix::process::geteuid;
use serde_json::Value;

use crate::client::program::{RunOutput, quorlite};
use crate::promises::terminal::{output, shell};
use crate::support::database;
use crate::support::server::{Options, Server};

const WAIT_MAX: std::time::Duration = std::time::Duration::from_mins(2);

/// Gives the node its first user, and returns the login.
fn add_admin(node: &Server) -> String {
    let password = quorlite(node, &["users", "add", "admin", "--perms", "all"]).run().expect();
    format!("admin:{}", password.trim())
}

fn run_as(login: &str, node: &Server, words: &[&str]) -> RunOutput {
    quorlite(node, words).environment("QUORLITE_USER", login).run()
}

/// Returns a node with one row that enforces foreign keys, and the path for its backup.
fn source() -> (Server, String) {
    let node = Options::default().flags(&["-fk"]).start();
    node.execute(&["CREATE TABLE t(v)", "INSERT INTO t VALUES(77)"]);
    let file = node.temp_dir().join("app.db").display().to_string();
    (node, file)
}

/// The options of a node that restores the backup of `source` at its first start.
fn restoring_from(source: &Server) -> Options {
    let url = format!("file://{}?name=app.db&log=off", source.temp_dir().display());
    Options::default().flags(&["-auto-restore", &url])
}

fn enforces_keys(node: &Server) -> Value {
    node.get("/status").json()["store"]["db_conf"]["fk_constraints"].take()
}

fn assert_empty(node: &Server) {
    assert_eq!(node.value("SELECT count(*) FROM sqlite_schema"), 0, "{}", node.log());
}

#[test]
fn a_file_that_needed_a_login_is_not_served_without_one() {
    let (old, file) = source();
    let login = add_admin(&old);
    run_as(&login, &old, &["backup", "-o", &file]).expect();
    let (new, shell_line) = (Server::fresh(), format!(".restore {file}\n"));
    let ways: [&[&str]; 6] = [
        &[],
        &["--dry-run"],
        &["--no-settings"],
        &["--delta"],
        &["--table", "t", "--yes"],
        &["--table", "t", "--as", "u"],
    ];
    for way in ways {
        quorlite(&new, &[&["restore", &file], way].concat()).run().fails(1, "--allow-anonymous");
    }
    quorlite(&new, &["boot", &file]).run().fails(1, "--allow-anonymous");
    let shell = quorlite(&new, &[]).input(shell_line).run();
    assert!(shell.status == Some(1) && shell.stdout.contains("--allow-anonymous"), "{shell:?}");
    assert_empty(&new);
    assert_eq!(enforces_keys(&new), false);

    let new_login = add_admin(&new);
    run_as(&new_login, &new, &["restore", &file]).expect();
    let keys = run_as(&new_login, &new, &["status", "store.db_conf.fk_constraints"]).expect();
    assert_eq!(keys.trim(), "true");

    let drill = Server::fresh();
    quorlite(&drill, &["restore", &file, "--allow-anonymous"]).run().expect();
    assert_eq!(drill.value("SELECT v FROM t"), 77);
    // The backup's own cluster may have been opened on purpose.
    run_as(&login, &old, &["users", "perms", "*", "all"]).expect();
    quorlite(&old, &["restore", &file]).run().expect();
}

#[test]
fn a_scheduled_backup_needs_its_login_as_a_file_too() {
    let (old, _) = source();
    let (dir, new) = (old.temp_dir().join("target"), Server::fresh());
    let url = format!("file://{}?same_disk=true&min_free=0", dir.display());
    fs::create_dir(&dir).unwrap();
    quorlite(&old, &["backups", "add", &url]).run().expect();
    let login = add_admin(&old);
    run_as(&login, &old, &["backups", "now", "--pin", "late"]).expect();
    run_as(&login, &old, &["backups", "sync"]).expect();
    // The first backup is older than the login, which only its target knows of.
    let files =
        fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().path().display().to_string());
    let first = files.filter(|file| file.ends_with("_quorlite.db.gz")).min().unwrap();
    let [copy, unpacked] =
        ["copy.gz", "copy.db"].map(|name| new.temp_dir().join(name).display().to_string());
    fs::copy(dir.join("pin-late.quorlite.db.gz"), &copy).unwrap();
    quorlite(&new, &["restore", &first, "-o", &unpacked]).run().expect();
    for file in [&first, &copy, &unpacked] {
        for words in [&["restore", file][..], &["restore", file, "--table", "t"], &["boot", file]] {
            quorlite(&new, words).run().fails(1, "--allow-anonymous");
        }
    }
    for url in [&first, &copy].map(|file| format!("file://{file}")) {
        let ran = quorlite(&new, &["restore", "--newest-copy", "--from", &url]).run();
        ran.fails(1, "--allow-anonymous");
    }
    let piped = quorlite(&new, &["restore", "-"]).input(fs::read(&copy).unwrap());
    piped.run().fails(1, "--allow-anonymous");
    assert_empty(&new);
    quorlite(&new, &["restore", &copy, "--allow-anonymous"]).run().expect();
    assert_eq!((new.value("SELECT v FROM t"), enforces_keys(&new)), (77.into(), true.into()));

    let shown = run_as(&login, &old, &["backups", "targets"]).expect();
    let command = shown.lines().last().unwrap().split_once("quorlite backups add '").unwrap().1;
    let again = run_as(&login, &old, &["backups", "add", command.split('\'').next().unwrap()]);
    assert!(again.expect().contains("unchanged"), "{shown}");
}

#[test]
fn only_a_new_cluster_gets_the_foreign_keys_of_a_file() {
    let (old, file) = source();
    quorlite(&old, &["backup", "-o", &file]).run().expect();
    for (node, option, expected) in [
        (Server::fresh(), None, true),
        (Server::fresh(), Some("--dry-run"), false),
        (Server::fresh(), Some("--no-settings"), false),
        (Server::with_one_row(), None, false),
    ] {
        let words = Vec::from_iter(["restore", &file].into_iter().chain(option));
        quorlite(&node, &words).run().expect();
        assert_eq!(enforces_keys(&node), expected, "{option:?}");
    }
    let new = restoring_from(&old).start();
    assert_eq!((new.value("SELECT v FROM t"), enforces_keys(&new)), (77.into(), true.into()));
}

#[test]
fn a_file_that_was_restored_in_place_keeps_its_settings_after_a_write() {
    let (old, file) = source();
    let login = add_admin(&old);
    run_as(&login, &old, &["restore", "--at", "now", "-o", &file, "--replace"]).expect();
    database::open(Path::new(&file)).execute_batch("UPDATE t SET v = 78").unwrap();
    let new = Server::fresh();
    quorlite(&new, &["restore", &file]).run().fails(1, "--allow-anonymous");
    assert_empty(&new);
    quorlite(&new, &["restore", &file, "--allow-anonymous"]).run().expect();
    assert_eq!((new.value("SELECT v FROM t"), enforces_keys(&new)), (78.into(), true.into()));
}

#[test]
fn a_file_that_a_restore_has_replaced_keeps_its_sidecar() {
    let (old, file) = source();
    let login = add_admin(&old);
    run_as(&login, &old, &["backup", "-o", &file]).expect();
    let replace = ["restore", "--at", "now", "-o", &file, "--replace", "--json"];
    let report: Value = serde_json::from_str(&run_as(&login, &old, &replace).expect()).unwrap();
    let (new, kept) = (Server::fresh(), report["previous_file"].as_str().unwrap());
    assert!(quorlite(&new, &["verify", kept]).run().expect().contains("matches its sidecar"));
    quorlite(&new, &["restore", kept]).run().fails(1, "--allow-anonymous");
    assert_empty(&new);
}

#[test]
fn an_unreadable_sidecar_is_not_ignored() {
    let (old, file) = source();
    let login = add_admin(&old);
    run_as(&login, &old, &["backup", "-o", &file]).expect();
    fs::set_permissions(format!("{file}.json"), fs::Permissions::from_mode(0o000)).unwrap();
    let (new, url) = (Server::fresh(), format!("file://{}?name=app.db", old.temp_dir().display()));
    // Without its capabilities, root obeys the mode too.
    let starter =
        if geteuid().is_root() { "setpriv --bounding-set=-all --inh-caps=-all" } else { "" };
    for source in [file.clone(), format!("--newest-copy --from '{url}'")] {
        let line = format!("{starter} quorlite -H {} restore {source}", new.http());
        output(&mut shell(new.temp_dir(), &line)).fails(8, "app.db.json cannot be opened");
    }
    assert_empty(&new);
}

#[test]
fn every_file_with_a_sidecar_records_the_login() {
    let (old, file) = source();
    quorlite(&old, &["backup", "-o", &file, "--if-changed"]).run().expect();
    let login = add_admin(&old);
    let earlier = Path::new(&file).with_file_name("earlier.db").display().to_string();
    run_as(&login, &old, &["backup", "-o", &file, "--if-changed"]).expect();
    run_as(&login, &old, &["restore", "--at", "now", "-o", &earlier]).expect();
    let new = Server::fresh();
    for file in [&file, &earlier] {
        quorlite(&new, &["restore", file]).run().fails(1, "--allow-anonymous");
    }
    assert_empty(&new);

    let mut node = restoring_from(&old).build();
    node.spawn();
    let is_started = node.wait(WAIT_MAX).success();
    assert!(!is_started && node.log().contains("allow_anonymous=true"), "{}", node.log());
}
