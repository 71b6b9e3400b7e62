//! Tests that a recovered cluster serves no data without a login, and accepts old clients.

use std::fs;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use super::super::{SetupNode, TIMEOUT, expect_success, run_command, start_founder};
use super::{Offsite, assert_fully_restored, can_read, plain_node, spawn_diskless, try_run};
use crate::support::eventually;
use crate::support::programs::client_program;

/// Whether any of the main routes gives the row of `t` to a caller without a login.
fn is_public(node: &SetupNode) -> bool {
    ["db/query?level=none&q=SELECT+v*1001+FROM+t", "db/backup?fmt=sql"].iter().any(|route| {
        let response = ureq::get(format!("http://{}/{route}", node.http)).call();
        let body = response.and_then(|mut response| response.body_mut().read_to_string());
        body.is_ok_and(|body| body.contains("77077") || body.contains("(77)"))
    })
}

#[test]
fn users_from_an_encrypted_target_are_in_effect_before_the_data() {
    let site = Offsite::new();
    let (old, app) = site.production(&site.encrypted());
    drop(old);
    let (mut new, is_done) = (plain_node(), AtomicBool::new(false));
    let output = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                assert!(!is_public(&new));
            }
        });
        let (is_ok, output) = site.restore(&new, &[]);
        is_done.store(true, Ordering::Relaxed);
        assert!(is_ok, "{output}");
        output
    });
    assert!(!is_public(&new));
    site.log_in(&mut new);
    assert_fully_restored(&new, &app);

    // The restore needed no login, but the command that it recommends does.
    new.environment.pop();
    let resume = output.replace("ADMIN", site.root.get().unwrap());
    new.client(&super::advised(&resume, "backups resume"));
}

#[test]
fn data_from_an_unencrypted_target_needs_a_login_or_an_option() {
    let site = Offsite::new();
    let (old, _) = site.production("label=clear");
    old.client(&["settings", "set", "cdc-config", &format!("http://{}/hidden", old.http)]);
    // A sync replaces a lost file, although no setting has changed.
    old.client(&["backups", "sync"]);
    fs::remove_file(&site.settings_files()[0]).unwrap();
    old.client(&["backups", "sync"]);
    drop(old);
    let stored = fs::read_to_string(&site.settings_files()[0]).unwrap();
    assert!(!["$sha256$", "root", "hidden"].iter().any(|text| stored.contains(text)), "{stored}");

    let mut new = plain_node();
    let ways: [&[&str]; 6] = [
        &[],
        &["--dry-run"],
        &["--newest-copy"],
        &["--no-settings"],
        &["--delta"],
        &["--table", "t", "--yes"],
    ];
    for way in ways {
        let (is_ok, output) = site.restore(&new, way);
        assert!(!is_ok && output.contains("--allow-anonymous"), "{way:?}: {output}");
    }
    assert!(new.client(&["tables"]).is_empty() && !new.client(&["settings"]).contains("3h"));
    let login = format!("admin:{}", new.client(&["users", "add", "admin", "--perms", "all"]));
    new.environment.push(("QUORLITE_USER".to_owned(), login.clone()));
    new.client(&["users", "perms", "*", "query"]);
    assert!(!site.restore(&new, &[]).0);
    new.client(&["users", "remove", "*"]);
    assert!(site.restored(&new, &[]).contains("users were not restored"));
    assert!(can_read(&new, &login) && !is_public(&new) && new.client(&["settings"]).contains("3h"));
    assert_eq!(new.client(&["status", "store.db_conf.fk_constraints"]), "true");

    let drill = plain_node();
    site.restored(&drill, &["--allow-anonymous"]);
    assert!(is_public(&drill));
}

#[test]
fn the_server_refuses_a_load_that_it_would_not_protect() {
    let node = plain_node();
    for query in ["anonymous=none", "anonymous=some", "settings=unknown"] {
        let sent = ureq::post(format!("http://{}/db/load?{query}", node.http))
            .send("CREATE TABLE t AS SELECT 77 AS v;\n");
        assert!(matches!(sent, Err(ureq::Error::StatusCode(412))), "{query}: {sent:?}");
    }
    assert_eq!(node.client(&["tables"]), "");
}

#[test]
fn auto_restore_from_an_unencrypted_target_stops_a_node_without_users() {
    let site = Offsite::new();
    drop(site.production("label=clear"));
    for query in ["&settings=false", ""] {
        let mut node = spawn_diskless(&site, query, &[]);
        node.await_line("allow_anonymous=true");
        assert!(!node.node.take().unwrap().wait().unwrap().success());
        // Follow the advice, in the same data directory.
        node.init();
        node.spawn(&["-auto-restore", &format!("{}?{}", site.url, query.trim_start_matches('&'))]);
        node.client(&["ready", "--wait", "2m"]);
        assert!(node.client(&["query", "SELECT v FROM t"]).contains("77"));
        let has_foreign_keys = node.client(&["status", "store.db_conf.fk_constraints"]) == "true";
        assert_eq!(has_foreign_keys, query.is_empty());
    }
}

/// Whether `node` serves a client that has the `client.conf` and `ca.pem` of `other`.
fn serves_client_of(node: &SetupNode, other: &SetupNode) -> bool {
    let config = other.data().join("client.conf");
    let lines = other.read("client.conf").replace(&other.http, &node.http);
    fs::write(config.with_extension("moved"), lines).unwrap();
    let mut client = Command::new(client_program());
    client.env_clear().env("QUORLITE_CONFIG", config.with_extension("moved"));
    run_command(client.args(["query", "SELECT v FROM t"])).1.contains("77")
}

#[test]
fn the_files_of_lost_clusters_work_until_a_rekey() {
    let site = Offsite::new();
    let url = format!("{}?same_disk=true&{}", site.url, site.encrypted());
    let mut lost: Vec<SetupNode> = Vec::new();
    for _ in 0..2 {
        let (mut node, _) = start_founder();
        if lost.is_empty() {
            node.client(&["execute", "CREATE TABLE t AS SELECT 77 AS v"]);
        } else {
            site.restored(&node, &[]);
        }
        node.client(&["backups", "add", &url]);
        node.client(&["backups", "sync"]);
        node.kill();
        lost.push(node);
    }
    let key = lost[0].read("setup/ca.key");
    for file in site.settings_files() {
        let stored = String::from_utf8_lossy(&fs::read(file).unwrap()).into_owned();
        assert!(!stored.contains(key.lines().nth(1).unwrap()));
    }

    let (mut first, token) = start_founder();
    assert!(site.restored(&first, &[]).contains("the old ca.pem and client.conf work too"));
    let serves_all = |node: &SetupNode| {
        let serves = || lost.iter().chain([node]).all(|other| serves_client_of(node, other));
        eventually("the old certificates", TIMEOUT, || serves().then_some(()));
    };
    serves_all(&first);
    let second = SetupNode::joined(&token);
    serves_all(&second);
    first.kill();
    first.start();
    serves_all(&first);

    let ids = [&first, &second].map(|node| node.client(&["status", "store.node_id"])).join(",");
    expect_success(run_command(&mut first.server(&["rekey", "-keep", &ids])));
    for file in site.settings_files() {
        let cluster = file.file_stem().unwrap().to_str().unwrap();
        let source = ["--from", &site.url, "--identity", &site.key];
        let (_, output) =
            try_run(&first, &[&["settings", "restore", cluster], &source[..]].concat());
        assert!(output.contains("rekey has replaced"), "{output}");
    }
    assert!(serves_client_of(&first, &first));
    assert!(!lost.iter().any(|other| serves_client_of(&first, other)));
}
