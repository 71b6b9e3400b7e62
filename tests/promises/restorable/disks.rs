//! Tests a directory target in a cluster, where the same path may be a shared disk on all hosts or
//! a different disk on each. `doctor` must accept both, and report a mixture.

use std::path::Path;

use crate::promises::site::{SYNC, Site, WAIT_MAX, store};
use crate::promises::terminal::enter;
use crate::support::disk::Disk;
use crate::support::eventually;
use crate::support::server::Server;

/// Starts three voters, each of which has the corresponding one of `disks` mounted at the target's
/// path.
fn start_hosts(site: &Site, disks: [&Path; 3]) -> Vec<Server> {
    let mut all: Vec<Server> = Vec::new();
    for (id, disk) in ["1", "2", "3"].into_iter().zip(disks) {
        let mount = format!(
            "mount --bind {} {}/target && exec \"$@\"",
            disk.display(),
            site.dir.path().display()
        );
        let mut node = site.node().starter(&["unshare", "-m", "sh", "-c", &mount, "-"]);
        if let Some(first) = all.first() {
            node = node.flags(&["-join", &first.raft().to_string()]);
        }
        all.push(node.flags(&["-node-id", id]).start());
    }
    all[0].execute(&["CREATE TABLE t(v)"]);
    store(&all[0], "a");
    all
}

#[test]
fn client_doctor_with_a_disk_on_each_box() {
    let [Some(one), Some(two), Some(three)] = [(); 3].map(|()| Disk::mount(16)) else { return };
    let mut site = Site::new("&log=100ms");
    let disks = [one.path(), two.path(), three.path()];
    let all = start_hosts(&site, disks);
    for leader in [2, 3, 1, 2] {
        store(&all[0], "b");
        eventually("the followers know the archive", WAIT_MAX, || {
            all.iter()
                .all(|server| server.get("/status?key=auto_backups.log").json()["lag_entries"] == 0)
                .then_some(())
        });
        enter(&all[0], &format!("quorlite stepdown --wait {leader}")).expect();
        site.source = format!("file://{}", disks[leader - 1].display());
        site.assert_restorable(&all[0]);
    }
    assert!(all.iter().all(|server| !server.log().contains("has lost a file")));
}

#[test]
fn client_doctor_with_a_box_that_lacks_the_shared_disk() {
    let [Some(shared), Some(other)] = [(); 2].map(|()| Disk::mount(16)) else { return };
    let site = Site::new("");
    for third_disk in [other.path(), &site.dir.path().join("target")] {
        let dir = tempfile::tempdir_in(shared.path()).unwrap();
        let all = start_hosts(&site, [dir.path(), dir.path(), third_disk]);
        enter(&all[0], SYNC).expect();
        let output = enter(&all[0], "quorlite doctor");
        assert!(
            output.status == Some(4) && output.stdout.contains("node 3 has an unexpected disk"),
            "{output:?}"
        );
    }
}

#[test]
fn client_doctor_with_a_takeover_by_a_box_that_lacks_the_shared_disk() {
    take_over_without_the_disk(&Site::new("&log=100ms"));
}

#[test]
fn client_doctor_with_such_a_takeover_and_without_same_disk() {
    let mut site = Site::new("&log=100ms");
    site.url = site.url.replace("same_disk=true&", "");
    take_over_without_the_disk(&site);
    assert_eq!(site.enter("find target -type f").expect(), "");
}

fn take_over_without_the_disk(site: &Site) {
    let Some(shared) = Disk::mount(16) else { return };
    let mut all =
        start_hosts(site, [shared.path(), shared.path(), &site.dir.path().join("target")]);
    let last = all.pop().unwrap();
    eventually("it knows the archive", WAIT_MAX, || {
        (last.get("/status?key=auto_backups.log").json()["last_entry"] != 0).then_some(())
    });
    drop(all);
    eventually("it takes over", WAIT_MAX, || {
        (enter(&last, "quorlite takeover --yes").status == Some(0)).then_some(())
    });
    let output = enter(&last, "quorlite backups now; quorlite doctor");
    assert!(output.status == Some(4) && output.stdout.contains("mount that disk"), "{output:?}");
}
