//! Tests the backup probes when the target also holds a diverged timeline, for example from a
//! restore drill. Each probe must fail exactly while a plain restore would not return the cluster's
//! rows.

use crate::promises::advice::message::advised;
use crate::promises::images;
use crate::promises::site::{ROWS, SYNC, Site, WAIT_MAX, insert, store};
use crate::promises::terminal::enter;
use crate::support::eventually;
use crate::support::server::Server;

const AGE: &str = "/readyz?backup_max_age=1h";

fn production(site: &Site) -> Server {
    let server = site.new_cluster("a");
    site.assert_restorable(&server);
    server
}

fn after_drill(site: &Site) -> Server {
    let server = production(site);
    store(&site.boot("").start(), "drill");
    server
}

fn probe(is_green: impl Fn(&Server) -> bool) {
    let site = Site::new("");
    let server = after_drill(&site);
    eventually("the probe fails", WAIT_MAX, || (!is_green(&server)).then_some(()));
    assert_eq!(server.get("/readyz").status(), 200, "the plain probe never covered backups");
    assert_eq!(server.post_bytes("/backups/claim", b"").status(), 200);
    assert!(is_green(&server));
    assert_eq!(site.restore("").unwrap(), "a");
}

/// Like `probe`, for a route that only shows the result of the last check and does not start a new
/// one.
fn report(target: &str) {
    probe(|server| {
        server.get(AGE);
        let text = server.get(target).text();
        !text.contains("a restore would") && !text.contains("backup_target_alarm{target=\"1\"} 1")
    });
}

#[test]
fn client_doctor() {
    probe(|server| enter(server, "quorlite doctor").status == Some(0));
}

#[test]
fn get_doctor() {
    probe(|server| server.get("/doctor").json()["ok"] == true);
}

#[test]
fn get_readyz() {
    probe(|server| server.get(AGE).status() == 200);
}

#[test]
fn post_backups_sync() {
    probe(|server| server.post_bytes("/backups/sync", b"").status() == 200);
}

#[test]
fn post_backups() {
    probe(|server| server.post_bytes("/backups", b"").json()["targets"][0]["warning"].is_null());
}

#[test]
fn get_metrics() {
    report("/metrics");
}

#[test]
fn get_overview() {
    report("/overview");
}

#[test]
fn get_status() {
    report("/status");
}

/// At each kind of target, causes `mishap` and follows the advice to claim the target for the
/// running cluster. The timeline that is given up must remain restorable, with the rows `given_up`.
fn claim_after(mishap: impl Fn(&Site) -> Server, given_up: &str) {
    for site in [Site::new(""), Site::new("&log=off"), Site::encrypted()] {
        let server = mishap(&site);
        let output = enter(&server, SYNC);
        assert_eq!(output.status, Some(1), "{}: {output:?}", site.url);
        let claim = advised(&output.stderr, "quorlite backups claim");
        enter(&server, &claim).fails(2, "Nothing was changed");
        enter(&server, &format!("{claim} --yes")).expect();
        site.assert_restorable(&server);
        insert(&server, "later");
        enter(&server, "quorlite backups now").expect();
        site.assert_restorable(&server);
        let restore = advised(&output.stderr, "quorlite restore");
        let named = restore.split(' ').find(|word| word.starts_with("--timeline")).unwrap();
        assert!(site.restore(named).unwrap_err().contains("--exact"));
        assert_eq!(site.restore(&format!("{named} --exact")).unwrap(), given_up);
        drop(server);
        site.assert_restorable(&site.boot("").start());
    }
}

#[test]
fn client_backups_with_drill() {
    claim_after(after_drill, "a drill");
}

#[test]
fn client_backups_with_empty_start() {
    claim_after(
        |site| {
            drop(production(site));
            site.new_cluster("b")
        },
        "a",
    );
}

fn after_image(site: &Site, writes: usize) -> Server {
    let mut server = images::ahead_of_its_image(site.node().start());
    enter(&server, SYNC).expect();
    images::set_back(&mut server, writes);
    server
}

#[test]
fn client_backups_with_old_image() {
    claim_after(|site| after_image(site, 0), "early lost");
    claim_after(|site| after_image(site, 3), "early lost");
}

#[test]
fn client_backups_with_old_image_that_serves_nothing_until_the_user_chooses() {
    for (choice, rows) in [("quorlite restore", "early lost"), ("quorlite backups claim", "new")] {
        let site = Site::new("");
        let server = after_image(&site, 1);
        let report = eventually("it is not ready", WAIT_MAX, || {
            Some(server.get("/readyz").text()).filter(|text| text.contains("was rolled back"))
        });
        enter(&server, "quorlite execute 'DELETE FROM t'").fails(4, "was rolled back");
        enter(&server, "quorlite query 'SELECT * FROM t'").fails(4, "was rolled back");
        enter(&server, &format!("{} --yes", advised(&report, choice))).expect();
        assert_eq!(server.value(ROWS), rows);
        site.assert_restorable(&server);
        assert_eq!(server.get("/readyz").status(), 200);
    }
}

#[test]
fn client_backups_with_old_image_and_restore() {
    for site in [Site::new(""), Site::new("&log=off")] {
        let server = after_image(&site, 1);
        let restore = advised(&enter(&server, SYNC).stderr, "quorlite restore");
        enter(&server, &format!("{restore} --yes")).expect();
        assert_eq!(server.value(ROWS), "early lost");
        site.assert_restorable(&server);
    }
}

#[test]
fn client_backups_with_takeover_elsewhere() {
    claim_after(
        |site| {
            let mut voter = site.take_over_from_voter(&[], &["bench"]);
            voter.start();
            enter(&voter, "quorlite remove 2").expect();
            voter
        },
        "a bench",
    );
}

#[test]
fn client_backups_with_other_clusters_that_wrote_nothing() {
    let site = Site::new("");
    let mut server = site.take_over_from_voter(&["b"], &[]);
    server.start();
    enter(&server, "quorlite remove 2").expect();
    site.assert_restorable(&server);
    enter(&site.boot("").start(), SYNC).expect();
    site.assert_restorable(&server);
}

#[test]
fn post_backups_claim_with_a_lost_catalogue() {
    let site = Site::new("");
    let server = after_drill(&site);
    assert_eq!(server.post_bytes("/backups/claim", b"").status(), 200);
    site.enter("rm target/*.catalogue.json").expect();
    assert_eq!(site.restore("").unwrap(), "a");
    site.assert_restorable(&server);
}

#[test]
fn client_backups_with_a_lost_index_of_an_earlier_timeline() {
    let site = Site::new("");
    let old = production(&site);
    store(&old, "b");
    let name = crate::promises::site::timeline(&old);
    drop(old);
    let server = site.boot("").start();
    store(&server, "c");
    site.enter(&format!("rm target/*.log/{name}.index")).expect();
    enter(&server, "quorlite backups now").expect();
    site.assert_restorable(&server);
}

#[test]
fn post_backups_claim_with_a_rival_that_still_runs() {
    let site = Site::new("");
    let (server, drill) = (production(&site), site.boot("").start());
    store(&drill, "drill");
    assert_eq!(server.post_bytes("/backups/claim", b"").status(), 200);
    site.assert_restorable(&server);
    for cluster in [&drill, &server] {
        enter(cluster, SYNC).fails(1, "a restore would ask");
    }
    assert!(site.restore("").unwrap_err().contains("--timeline="));
}
