//! Tests that no way of adding, changing or removing a backup target weakens a safeguard
//! (`append_only` or the retention) unless the user asks for that explicitly.

use std::fs;

use serde_json::{Value, json};

use crate::backups::test_target::{TestTarget, WAIT_MAX, await_backup, status};
use crate::client::program::quorlite;
use crate::support::server::Server;
use crate::support::{database, eventually};

/// A way of configuring a node with the targets in a file or URL.
type EntryPoint = fn(&mut Server, &str);

fn add(node: &mut Server, source: &str) {
    quorlite(node, &["backups", "add", "--force", source]).run();
}

fn post(node: &mut Server, file: &str) {
    let target: Value = serde_json::from_slice(&fs::read(file).unwrap()).unwrap();
    node.post("/backups/targets", &json!({ "targets": [target], "force": true }));
}

fn start(node: &mut Server, source: &str) {
    node.change_flags(&["-auto-backup", source]);
    node.restart();
}

fn reload(node: &mut Server, _: &str) {
    quorlite(node, &["backups", "now"]).run();
}

fn keeping_one(target: &TestTarget, append_only: Option<bool>) -> String {
    target.config(&json!({ "timestamp": true, "keep": 1, "append_only": append_only }))
}

fn listed(node: &Server, field: &str) -> Value {
    node.get("/backups/targets").json()["targets"][0][field].clone()
}

fn back_up(node: &Server, value: &str) {
    node.execute(&["DROP TABLE IF EXISTS t", &format!("CREATE TABLE t AS SELECT '{value}' AS v")]);
    await_backup(node);
}

fn has_first_row(target: &TestTarget) -> bool {
    target.names().iter().filter(|name| name.ends_with("b.gz")).any(|name| {
        let copy = database::open(&target.unpack(name));
        copy.query_row("SELECT 1 FROM t WHERE v = 'first'", [], |_| Ok(())).is_ok()
    })
}

/// Asserts that `append_only` stays in effect after a `change` whose settings omit that field. Only
/// `append_only` keeps the backup with the first row.
fn omit_append_only(
    target: &TestTarget,
    begin: EntryPoint,
    change: impl Fn(&mut Server, &str),
) -> Server {
    let mut node = Server::fresh();
    begin(&mut node, &keeping_one(target, Some(true)));
    back_up(&node, "first");
    change(&mut node, &keeping_one(target, None));
    back_up(&node, "second");
    back_up(&node, "third");
    assert!(has_first_row(target) && listed(&node, "append_only") == true, "{}", node.log());
    node
}

fn only_a_stated_change_counts(begin: EntryPoint, change: EntryPoint) {
    let target = TestTarget::new();
    let mut node = omit_append_only(&target, begin, change);
    change(&mut node, &keeping_one(&target, Some(false)));
    assert!(listed(&node, "append_only") == false && status(&node)["file_error"].is_null());
}

/// `source` returns three configurations: one that keeps 90 days, one whose retention is ambiguous
/// and must change nothing, and one that explicitly keeps six minutes.
fn retention_stays(begin: EntryPoint, change: EntryPoint, source: impl Fn(usize) -> String) {
    let mut node = Server::fresh();
    begin(&mut node, &source(0));
    change(&mut node, &source(1));
    assert_eq!(listed(&node, "keep_ms"), 90 * 86_400_000_u64);
    change(&mut node, &source(2));
    assert_eq!(listed(&node, "keep_ms"), 360_000);
}

fn minutes_shorten_nothing(begin: EntryPoint, change: EntryPoint) {
    let (target, spans) = (TestTarget::new(), ["90d", "6m", "0h6m"]);
    retention_stays(begin, change, |at| {
        target.config(&json!({ "timestamp": true, "keep": spans[at] }))
    });
}

fn a_default_shortens_nothing(entry_point: EntryPoint) {
    let (target, queries) = (TestTarget::new(), ["&keep=90d", "", "&keep=0h6m"]);
    retention_stays(entry_point, entry_point, |at| {
        format!("file://{}?same_disk=true{}", target.dir().display(), queries[at])
    });
}

fn a_removal_leaves_the_backups(remove: fn(&Server)) {
    let (target, mut node) = (TestTarget::new(), Server::fresh());
    add(&mut node, &keeping_one(&target, None));
    back_up(&node, "first");
    remove(&node);
    assert!(listed(&node, "label").is_null() && has_first_row(&target));
}

/// The node imports its configuration file into the cluster state, and then restarts without the
/// file.
fn an_import_weakens_nothing(import: fn(&Server)) {
    omit_append_only(&TestTarget::new(), add, |node, file| {
        start(node, file);
        import(node);
        start(node, "");
    });
}

#[test]
fn client_backups() {
    only_a_stated_change_counts(add, add);
}

#[test]
fn client_backups_with_minutes() {
    minutes_shorten_nothing(add, add);
}

#[test]
fn client_backups_with_url() {
    a_default_shortens_nothing(|node, url| {
        let force = url.contains("keep=").then_some("--force");
        quorlite(node, &Vec::from_iter(["backups", "add", url].into_iter().chain(force))).run();
    });
}

#[test]
fn client_backups_with_remove() {
    a_removal_leaves_the_backups(|node| drop(quorlite(node, &["backups", "remove", "1"]).run()));
}

#[test]
fn client_backups_with_resume() {
    let (target, mut lost) = (TestTarget::new(), Server::fresh());
    let [key, vault] = ["key", "vault"].map(|name| target.sibling(name).display().to_string());
    let recipient = quorlite(&lost, &["keygen", "-q", "-o", &key]).run().expect();
    let url = format!("file://{vault}?same_disk=true&recipient={}", recipient.trim());
    add(&mut lost, &keeping_one(&target, None));
    add(&mut lost, &url);
    let cluster = eventually("the stored settings", WAIT_MAX, || {
        let mut files = fs::read_dir(format!("{vault}/quorlite.db.gz.log")).ok()?.flatten();
        files
            .find_map(|file| Some(file.file_name().to_str()?.strip_suffix(".settings")?.to_owned()))
    });
    lost.kill9();
    omit_append_only(&target, add, |node, _| {
        let resume = ["backups", "resume", &cluster, "--from", &url, "--identity", &key, "--force"];
        assert_ne!(quorlite(node, &resume).run().status, Some(2), "the settings are read");
    });
}

#[test]
fn post_backups_targets() {
    only_a_stated_change_counts(post, post);
}

#[test]
fn post_backups_targets_with_minutes() {
    minutes_shorten_nothing(post, post);
}

#[test]
fn delete_backups_targets() {
    a_removal_leaves_the_backups(|node| {
        node.request("DELETE", "/backups/targets", &[], br#"{"label": "1"}"#);
    });
}

#[test]
fn server_start_with_an_edited_target() {
    only_a_stated_change_counts(start, start);
}

#[test]
fn server_start_with_a_reloaded_target() {
    only_a_stated_change_counts(start, reload);
}

#[test]
fn server_start_with_a_file_for_a_target_of_the_cluster() {
    only_a_stated_change_counts(add, start);
}

#[test]
fn server_start_with_minutes() {
    minutes_shorten_nothing(start, reload);
}

#[test]
fn server_start_with_url() {
    a_default_shortens_nothing(start);
}

#[test]
fn a_default_is_not_shown_while_the_target_is_unreadable() {
    let (target, mut node) = (TestTarget::new(), Server::fresh());
    let url = format!("file://{}?same_disk=true", target.dir().display());
    start(&mut node, &format!("{url}&keep=90d"));
    eventually("a backup", WAIT_MAX, || status(&node)["last_name"].as_str().map(drop));
    fs::rename(target.dir(), target.sibling("away")).unwrap();
    fs::write(target.dir(), "in the way").unwrap();
    start(&mut node, &url);
    assert_eq!(listed(&node, "keep_ms"), 90 * 86_400_000_u64);
}

#[test]
fn client_settings_with_import() {
    an_import_weakens_nothing(|node| drop(quorlite(node, &["settings", "import", "--yes"]).run()));
}

#[test]
fn post_settings_import() {
    an_import_weakens_nothing(|node| drop(node.post("/settings/import", &json!({}))));
}
