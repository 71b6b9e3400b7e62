//! Tests that a corrupted backup is not counted as restorable, even if its size and modification
//! time are unchanged.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use crate::promises::site::{SYNC, Site, WAIT_MAX, store, timeline};
use crate::promises::terminal::enter;
use crate::support::eventually;
use crate::support::faults::{Fault, Faults};
use crate::support::server::Server;

fn damage_newest(site: &Site, server: &Server) -> PathBuf {
    let name = server.get("/status?key=auto_backups").json()["last_name"].take();
    let path = site.dir.path().join("target").join(name.as_str().unwrap());
    let file = fs::File::options().write(true).open(&path).unwrap();
    let before = file.metadata().unwrap();
    file.write_all_at(b"XXXXXXXX", before.len() - 40).unwrap();
    file.set_modified(before.modified().unwrap()).unwrap();
    path
}

#[test]
fn client_backups_with_damaged_backup() {
    for site in [Site::new(""), Site::new("&log=off")] {
        let server = site.new_cluster("a");
        enter(&server, SYNC).expect();
        damage_newest(&site, &server);
        enter(&server, SYNC).expect();
        assert_eq!(site.restore("").unwrap(), "a");
    }
}

#[test]
fn client_verify() {
    let site = Site::new("&log=off");
    let server = site.new_cluster("a");
    enter(&server, SYNC).expect();
    site.enter("quorlite verify --from $URL").expect();
    damage_newest(&site, &server);
    assert_ne!(site.enter("quorlite verify --from $URL").status, Some(0));
}

#[test]
fn client_doctor_with_damaged_backup_after_a_day() {
    let (site, faults) = (Site::new("&log=off&interval=1000h"), Faults::prepare());
    let mut server = site.node().environment(faults.environment("node")).start();
    server.execute(&["CREATE TABLE t(v)"]);
    store(&server, "a");
    let damaged = damage_newest(&site, &server);
    server.kill9();
    faults.begin("node", Fault::Clock(24 * 3600));
    server.start();
    eventually("a sound backup is taken", WAIT_MAX, || site.restore("").ok());
    enter(&server, SYNC).expect();
    server.restart();
    enter(&server, SYNC).expect();
    let output = enter(&server, "quorlite doctor");
    assert!(
        output.status == Some(4) && output.stdout.contains(damaged.to_str().unwrap()),
        "{output:?}"
    );
    fs::remove_file(damaged).unwrap();
    enter(&server, "quorlite backups now").expect();
    site.assert_restorable(&server);
}

#[test]
fn client_backups_with_damaged_index_before_the_first_log_file() {
    let site = Site::new("");
    enter(&site.new_cluster("a"), SYNC).expect();
    let server = site.boot("").start();
    enter(&server, SYNC).expect();
    site.enter(&format!("truncate -s 20 target/*.log/{}.index", timeline(&server))).expect();
    site.assert_restorable(&server);
}
