//! Tests the restores that could succeed without writes that a target holds: from an unmounted
//! target, without the log, across a rollback, and by the name of a timeline that was replaced.

use std::fs;
use std::thread::sleep;
use std::time::Duration;

use serde_json::{Value, json};

use crate::promises::advice::message::advised;
use crate::promises::images;
use crate::promises::site::{ROWS, Site, insert, store, timeline};
use crate::promises::terminal::enter;
use crate::support::server::{Options, Server};

/// The site's target in rqlite's form, which mentions no log.
fn plain_form(site: &Site, label: &str) -> Value {
    let sub = json!({ "dir": site.dir.path().join("target"), "name": "quorlite.db.gz" });
    json!({ "type": "file", "label": label, "sub": sub })
}

fn write_file(site: &Site, targets: &Value) -> String {
    let path = site.dir.path().join("targets.json");
    fs::write(&path, targets.to_string()).unwrap();
    path.display().to_string()
}

fn restoring(file: &str) -> Options {
    Options::default().flags(&["-auto-restore", file])
}

#[track_caller]
fn refused_start(options: Options) -> String {
    let mut server = options.build();
    assert!(!server.start_or_exit(), "{}", server.log());
    server.log()
}

fn add(server: &Server, site: &Site) -> String {
    format!("quorlite -H {} backups add '{}'", server.http(), site.url)
}

/// Returns a cluster whose row `b` is only in the archived log.
fn with_archived_row(site: &Site) -> Server {
    let server = site.new_cluster("a");
    enter(&server, "quorlite backups now").expect();
    store(&server, "b");
    server
}

#[test]
fn server_start_with_a_file_that_mentions_no_log() {
    let site = Site::new("");
    drop(with_archived_row(&site));
    let mut target = plain_form(&site, "nas");
    for source in [write_file(&site, &target), format!("{}&log=off", site.source)] {
        assert_eq!(restoring(&source).start().value(ROWS), "a b");
    }
    // A backup can still be fetched, so the node neither starts empty nor drops the log.
    site.enter("for file in target/*.log/*-0*; do echo damaged >$file; done").expect();
    target["continue_on_failure"] = json!(true);
    let log = refused_start(restoring(&write_file(&site, &target)));
    assert!(log.contains("The last restorable state is"), "{log}");
}

#[test]
fn server_start_with_a_log_that_was_turned_off() {
    let site = Site::new("");
    let server = Server::fresh();
    server.execute(&["CREATE TABLE t(v)"]);
    for (row, options) in [("a", ""), ("b", "&log=off")] {
        site.enter(&format!("{}'{options}'", add(&server, &site))).expect();
        store(&server, row);
    }
    let file = write_file(&site, &plain_form(&site, "nas"));
    assert_eq!(restoring(&file).start().value(ROWS), "a b");
    site.enter(&format!("quorlite verify --from {file}")).expect();
}

#[test]
fn client_restore_with_a_target_that_is_not_mounted() {
    let (usb, nas, server) = (Site::new(""), Site::new(""), Server::fresh());
    server.execute(&["CREATE TABLE t AS SELECT 'a' AS v"]);
    for site in [&usb, &nas] {
        site.enter(&add(&server, site)).expect();
    }
    enter(&server, "quorlite backups remove 1").expect();
    store(&server, "b");
    drop(server);
    let file = write_file(&usb, &json!([plain_form(&usb, "usb"), plain_form(&nas, "my nas")]));
    for absence in ["mv target away", "mkdir target"] {
        nas.enter(absence).expect();
        let query = format!("quorlite query -f list --from {file} \"{ROWS}\"");
        let output = usb.enter(&query);
        assert!(output.status == Some(3) && output.stderr.contains("target my nas"), "{output:?}");
        assert_eq!(usb.enter(output.stderr.lines().last().unwrap()).expect(), "a\n");
        let restore = format!("quorlite restore --from {file} --newest-copy -o got.db");
        usb.enter(&restore).fails(3, "--skip-target='my nas'");
        usb.enter(&format!("{restore} --skip-target nas")).fails(2, "no target nas");
        assert!(refused_start(restoring(&file)).contains("remove it from the file"));
    }
    nas.enter("mv -T away target").expect();
    assert_eq!(restoring(&file).start().value(ROWS), "a b");
}

#[test]
fn client_restore_with_a_time_that_a_rollback_has_lost() {
    let site = Site::new("");
    let mut server = images::ahead_of_its_image(site.node().start());
    let time = jiff::Timestamp::now();
    // The next entry must have a later millisecond.
    sleep(Duration::from_millis(2));
    store(&server, "later");
    let lost = timeline(&server);
    images::set_back(&mut server, 1);
    let restore = format!("quorlite restore --yes --at {time}");
    enter(&server, &restore).fails(2, &format!("--timeline {lost}"));
    assert_eq!(server.get(&format!("/db/query?at={time}&q=SELECT+1")).status(), 400);
    let rows = server.get("/db/query?level=none&format=lines&q=SELECT+v+FROM+t").text();
    assert_eq!(rows.trim(), "new");
    enter(&server, &format!("{restore} --timeline {lost} --from '{}'", site.source)).expect();
    assert_eq!(server.value(ROWS), "early lost");
}

#[test]
fn client_restore_with_a_time_before_an_ordinary_restart() {
    let site = Site::new("");
    let mut server = with_archived_row(&site);
    let time = jiff::Timestamp::now();
    server.restart();
    insert(&server, "c");
    enter(&server, &format!("quorlite restore --yes --at {time}")).expect();
    assert_eq!(server.value(ROWS), "a b");
}

#[test]
fn server_start_with_an_empty_directory() {
    let site = Site::new("");
    let log = refused_start(site.boot(""));
    assert_eq!(site.enter("ls -A target").expect(), "", "the start has written nothing");
    drop(restoring(&format!("{}&continue_on_failure=true", site.source)).start());
    site.enter(&format!("touch {}", log.split_once("run: touch ").unwrap().1.trim())).expect();
    let first = site.boot("").start();
    first.execute(&["CREATE TABLE t(v)"]);
    store(&first, "a");
    drop(first);
    assert_eq!(site.boot("").start().value(ROWS), "a");
    // The target has been used, so it is not new again when its backups are gone.
    site.enter("rm -r target/*").expect();
    assert!(refused_start(site.boot("")).contains("not known to be new"));
}

#[test]
fn server_start_with_a_marker_and_another_form_of_the_target() {
    let site = Site::new("");
    let file = write_file(&site, &plain_form(&site, "nas"));
    let two_files = || site.node().flags(&["-auto-restore", &file]);
    for options in [two_files(), restoring(&site.source)] {
        assert!(refused_start(options).contains("run: touch "));
    }
    site.enter("touch target/.quorlite-new").expect();
    for options in [restoring(&site.source), restoring(&file), two_files()] {
        assert_eq!(options.start().value("SELECT count(*) FROM sqlite_schema"), 0);
    }
}

#[test]
fn client_restore_with_a_target_that_has_no_log() {
    for earlier in ["&log=off", ""] {
        let (site, server) = (Site::new(""), Server::fresh());
        server.execute(&["CREATE TABLE t(v)"]);
        for (row, options) in [("a", earlier), ("b", "&log=off")] {
            site.enter(&format!("{}'{options}'", add(&server, &site))).expect();
            store(&server, row);
        }
        let from = format!("--from '{}&log=off'", site.source);
        enter(&server, "quorlite verify").expect();
        site.enter(&format!("quorlite verify {from} && quorlite restore {from} -o a.db")).expect();
        let rows = site.enter(&format!("quorlite query -f list --in a.db \"{ROWS}\"")).expect();
        assert_eq!(rows, "a b\n");
        // An older backup would lose a write, so both commands fail.
        site.enter("echo damaged >$(ls -t target/*.gz | head -1)").expect();
        for command in ["verify", "restore -o b.db"] {
            assert_eq!(site.enter(&format!("quorlite {command} {from}")).status, Some(7));
        }
    }
}

#[test]
fn client_verify_with_a_clone_that_backs_up_to_the_target() {
    for options in ["", "&log=off"] {
        let (site, production, clone) = (Site::new(""), Server::fresh(), Server::fresh());
        let add = |server| site.enter(&format!("{}'{options}'", add(server, &site))).expect();
        production.execute(&["CREATE TABLE t AS SELECT 'a' AS v"]);
        add(&production);
        enter(&production, "quorlite backups sync && quorlite verify").expect();
        enter(&clone, &format!("quorlite restore --from '{}{options}'", site.source)).expect();
        add(&clone);
        store(&clone, "staging");
        enter(&clone, "quorlite verify").expect();
        enter(&production, "quorlite verify -q").fails(2, "another cluster's data");

        // The commands that `verify` offers for diverged timelines carry its key.
        drop(clone);
        insert(&production, "b");
        enter(&production, "quorlite backups sync").fails(1, "");
        site.enter("quorlite keygen -q -o k.key").expect();
        let verify = format!("quorlite verify --from '{}{options}' --identity k.key", site.source);
        site.enter(&verify).fails(2, "--identity k.key");
        enter(&production, "quorlite backups claim --yes && quorlite verify").expect();
    }
}

#[test]
fn client_restore_with_the_name_of_a_recovered_cluster() {
    let site = Site::new("");
    let first = with_archived_row(&site);
    let named = format!("--timeline {}", timeline(&first));
    drop(first);
    let second = site.boot("").start();
    store(&second, "c");
    enter(&second, "quorlite backups now").expect();
    drop(second);
    assert_eq!(site.restore(&named).unwrap(), "a b c");
    assert_eq!(site.restore(&format!("{named} --newest-copy")).unwrap(), "a b c");
    assert_eq!(site.restore(&format!("{named} --exact")).unwrap(), "a b");
    for (number, option) in ["", "--newest-copy", "--exact"].into_iter().enumerate() {
        let restore = format!("quorlite restore --from $URL -o {number}.db {named} {option}");
        let output = site.enter(&restore);
        assert_eq!(output.stderr.contains("is continued by"), option != "--exact", "{output:?}");
    }

    // A recovery from a dump continues nothing, so the name may mean either.
    let third = site.new_cluster("from a dump");
    enter(&third, "quorlite backups claim --yes").expect();
    let question = site.restore(&named).unwrap_err();
    let offered = advised(&question, "quorlite restore");
    assert!(offered.ends_with(&timeline(&third)) && question.contains("--exact"), "{question}");
    site.enter(&offered).expect();
}

#[test]
fn client_restore_with_a_second_cluster_at_the_target() {
    let (site, other) = (Site::new(""), Site::new(""));
    let (first, second) = (with_archived_row(&site), Server::fresh());
    for sql in ["SELECT 1", "CREATE TABLE t AS SELECT 'other' AS v"] {
        enter(&second, &format!("quorlite execute \"{sql}\"")).expect();
        site.enter(&add(&second, &site)).fails(1, "holds the backups of another cluster");
    }
    site.assert_restorable(&first);

    // Each of two targets is valid, but a restore from both would ask.
    other.enter(&add(&second, &other)).expect();
    let both = write_file(&site, &json!([plain_form(&site, "1"), plain_form(&other, "2")]));
    site.enter(&format!("quorlite verify -q --from {both}")).fails(2, "Choose a timeline");

    drop(first);
    let recovered = Server::fresh();
    enter(&recovered, &format!("quorlite restore --from '{}' --newest-copy", site.source)).expect();
    site.enter(&add(&recovered, &site)).expect();
    site.enter("quorlite verify --from $URL").expect();
    site.enter(&format!("{} --force", add(&second, &site))).expect();
    site.enter("quorlite verify -q --from $URL").fails(2, "Choose a timeline");
}
