//! An encrypted target carries the users and settings to a new cluster.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::{PATIENCE, SetupNode, done, founded, ran};
use crate::support::eventually;
use crate::support::programs::client_program;

/// A folder target and its key.
struct Offsite {
    scratch: tempfile::TempDir,
    url: String,
    key: String,
    recipient: String,
}

impl Offsite {
    fn new() -> Self {
        let scratch = tempfile::tempdir().unwrap();
        let key = scratch.path().join("backup.key").display().to_string();
        let recipient = done(ran(Command::new(client_program()).args(["keygen", "-o", &key])));
        Self { url: format!("file://{}/target", scratch.path().display()), scratch, key, recipient }
    }

    /// A cluster with a row, foreign keys, a setting and the user `app`, whose login is returned.
    fn production(&self, query: &str) -> (SetupNode, String) {
        let node = plain();
        node.client(&["execute", "CREATE TABLE t AS SELECT 77 AS v"]);
        node.client(&["backups", "add", &format!("{}?{query}", self.url)]);
        node.client(&["execute", "PRAGMA foreign_keys=ON"]);
        node.client(&["settings", "set", "past-keep", "3h"]);
        let login = add_user(&node, "app");
        node.client(&["backups", "sync"]);
        (node, login)
    }

    fn encrypted(&self) -> String {
        format!("recipient={}", self.recipient)
    }

    fn restore(&self, node: &SetupNode, more: &[&str]) -> (bool, String) {
        attempt(node, &[&["restore", "--from", &self.url, "--identity", &self.key], more].concat())
    }

    fn restored(&self, node: &SetupNode, more: &[&str]) -> String {
        let (is_ok, said) = self.restore(node, more);
        assert!(is_ok && !said.contains("$sha256$"), "{said}");
        said
    }

    fn settings_files(&self) -> Vec<PathBuf> {
        let list = |path: &Path| fs::read_dir(path).into_iter().flatten().flatten();
        let files = list(&self.scratch.path().join("target")).flat_map(|it| list(&it.path()));
        files.map(|it| it.path()).filter(|it| it.to_str().unwrap().contains(".settings")).collect()
    }
}

fn plain() -> SetupNode {
    let mut node = SetupNode::new();
    node.start_plain();
    node
}

fn attempt(node: &SetupNode, words: &[&str]) -> (bool, String) {
    let (code, out, err) = node.try_client(words);
    (code == Some(0), out + &err)
}

fn add_user(node: &SetupNode, name: &str) -> String {
    format!("{name}:{}", node.client(&["users", "add", name, "--perms", "query"]))
}

fn has_app(node: &SetupNode) -> bool {
    node.client(&["users"]).lines().any(|line| line.starts_with("app "))
}

fn reads(node: &SetupNode, login: &str) -> bool {
    let (is_ok, said) = attempt(node, &["query", "-u", login, "SELECT v FROM t"]);
    is_ok && said.contains("77")
}

fn assert_all_is_back(node: &SetupNode, login: &str) {
    assert!(has_app(node) && reads(node, login));
    assert!(node.client(&["settings"]).contains("3h"));
    assert_eq!(node.client(&["status", "store.db_conf.fk_constraints"]), "true");
    assert_eq!(node.client(&["backups", "targets"]), "");
}

/// The words of the command that the client has advised.
fn advised<'a>(said: &'a str, start: &str) -> Vec<&'a str> {
    let line = said[said.find(start).expect(said)..].lines().next().unwrap();
    line.split(' ').map(|word| word.trim_matches('\'')).collect()
}

#[test]
fn init_and_one_restore_bring_all_back_and_a_removed_user_stays_away() {
    let site = Offsite::new();
    let (old, app) = site.production(&site.encrypted());
    let [gone, old_admin, _] = ["gone", "admin", "node"].map(|name| add_user(&old, name));
    old.client(&["users", "remove", "gone"]);
    let moment = jiff::Timestamp::now().to_string();
    old.client(&["execute", "INSERT INTO t VALUES (1)"]);
    old.client(&["backups", "sync"]);
    drop(old);

    let (new, token) = founded();
    assert!(site.restored(&new, &["--dry-run"]).contains("user \"app\": permissions query"));
    assert!(!has_app(&new));
    let said = site.restored(&new, &[]);
    assert_all_is_back(&new, &app);
    let admin = format!("admin:{}", new.read("setup/admin.password").trim());
    assert_eq!([gone, old_admin, admin].map(|it| reads(&new, &it)), [false, false, true]);
    new.client(&advised(&said, "backups resume"));
    new.client(&["users", "remove", "app"]);
    new.client(&["backups", "sync"]);
    drop((SetupNode::joined(&token), new));

    let third = plain();
    let said = site.restored(&third, &["--at", &moment]);
    assert!(!has_app(&third) && said.contains("user \"app\": stays removed"), "{said}");
}

#[test]
fn a_drill_starts_nothing_and_a_cluster_in_use_keeps_its_users() {
    let site = Offsite::new();
    let (production, app) = site.production(&site.encrypted());
    production.client(&["settings", "set", "cdc-config", &format!("http://{}/", production.http)]);
    production.client(&["backups", "sync"]);
    let drill = plain();
    site.restored(&drill, &["--no-settings"]);
    let said = site.restored(&drill, &["--newest-copy"]);
    assert!(!has_app(&drill));
    let (_, said) = attempt(&drill, &advised(&said, "settings restore"));
    assert_all_is_back(&drill, &app);
    assert!(said.contains("does not start CDC") && !drill.client(&["settings"]).contains("http"));

    production.client(&["execute", "INSERT INTO t VALUES (1)"]);
    production.client(&["backups", "sync"]);
    let (is_ok, why) = attempt(&drill, &advised(&said, "backups resume"));
    assert!(!is_ok && why.contains("another cluster still writes"), "{why}");
    assert_eq!(site.settings_files().len(), 1);

    production.client(&["backups", "remove", "1"]);
    production.client(&["settings", "unset", "past-keep"]);
    assert!(!site.restored(&production, &["--newest-copy"]).contains("settings"));
    assert!(!production.client(&["settings"]).contains("3h"));
}

#[test]
fn an_append_only_target_gets_a_file_for_each_change_and_serves_auto_restore() {
    let site = Offsite::new();
    let query = format!("{}&append_only=true", site.encrypted());
    let (old, app) = site.production(&query);
    let count = site.settings_files().len();
    old.client(&["execute", "INSERT INTO t VALUES (1)"]);
    old.client(&["backups", "sync"]);
    assert_eq!(site.settings_files().len(), count);
    add_user(&old, "later");
    eventually("the change", PATIENCE, || (site.settings_files().len() > count).then_some(()));
    // A lifecycle rule removes what is older than the newest backup.
    let expired = site.settings_files();
    old.client(&["backups", "now"]);
    drop(old);
    for file in expired {
        fs::remove_file(file).unwrap();
    }

    let empty = plain();
    attempt(&empty, &["backups", "add", &format!("{}?{query}", site.url)]);
    drop(empty);
    let mut new = SetupNode::new();
    new.init();
    new.spawn(&["-auto-restore", &format!("{}?identity_file={}", site.url, site.key)]);
    new.client(&["ready", "--wait", "2m"]);
    assert_all_is_back(&new, &app);
    new.await_line("user \"later\": permissions query");
}

#[test]
fn a_file_in_clear_is_not_believed_and_the_rows_still_come_back() {
    let site = Offsite::new();
    drop(site.production(&site.encrypted()));
    let file = &site.settings_files()[0];
    assert!(fs::read(file).unwrap().starts_with(b"age-encryption.org/v1"));
    let cluster = file.file_stem().unwrap().display();
    fs::write(file, format!(r#"{{"version": 1, "cluster": "{cluster}"}}"#)).unwrap();
    let new = plain();
    let (is_ok, said) = site.restore(&new, &[]);
    assert!(!is_ok && said.contains("only the rows come back"), "{said}");
    assert!(new.client(&["query", "SELECT v FROM t"]).contains("77"));
}

#[test]
fn a_clear_target_holds_no_settings_and_the_restore_says_so() {
    let site = Offsite::new();
    drop(site.production("label=clear"));
    assert_eq!(site.settings_files().len(), 0);
    assert!(site.restored(&plain(), &[]).contains("did not come back"));
}

#[test]
fn a_restore_fails_if_its_user_may_load_the_rows_but_not_take_the_settings() {
    let site = Offsite::new();
    drop(site.production(&site.encrypted()));
    let (new, _) = founded();
    let password = new.client(&["users", "add", "loader", "--perms", "load,query,status,backup"]);
    let login = format!("loader:{password}");
    let (is_ok, said) = site.restore(&new, &["-u", &login]);
    assert!(!is_ok && said.contains("only the rows come back"), "{said}");
    assert!(reads(&new, &login) && !has_app(&new));
}
