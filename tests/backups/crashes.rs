//! Kills the server at random times during backups, and checks that after the next backup the
//! target holds only complete backups, all of which are listed in its catalogue.

use std::time::Duration;

use serde_json::json;

use crate::backups::test_target::{TestTarget, WAIT_MAX, await_backup, server};
use crate::support::{Random, environment_number, eventually};

#[test]
fn a_kill_at_any_moment_leaves_a_target_that_the_next_run_cleans() {
    let target = TestTarget::new();
    let more = json!({ "timestamp": true, "keep": 3, "interval": "20ms", "max_rate": "20M" });
    let mut server = server(&target.config(&more));
    server.execute(&["INSERT INTO t(v) VALUES(randomblob(2000000))"]);
    let mut random = Random(environment_number("SEED", 7));
    for turn in 0..environment_number("KILLS", 12) {
        server.execute(&[&format!("INSERT INTO t(v) VALUES({turn})")]);
        std::thread::sleep(Duration::from_millis(random.below(250)));
        server.kill9();
        server.start();
    }
    server.execute(&["INSERT INTO t(v) VALUES('end')"]);
    await_backup(&server);
    let copies = eventually("all others are removed", WAIT_MAX, || {
        let copies = target.backups();
        (copies.len() <= 3).then_some(copies)
    });
    let catalogue = target.catalogue();
    let listed: Vec<_> = catalogue["copies"].as_array().expect("a list").iter().collect();
    assert_eq!(listed.len(), copies.len(), "{copies:?}, {catalogue}");
    for copy in listed {
        assert_eq!(copy["state"], "taken");
        target.unpack(copy["name"].as_str().expect("a name"));
    }
    let names = target.names();
    assert!(
        names.iter().all(|name| !name.contains("upload") && !name.ends_with("tmp")),
        "{names:?}"
    );
    assert!(!server.directory().join("auto-backup.tmp").exists());
}
