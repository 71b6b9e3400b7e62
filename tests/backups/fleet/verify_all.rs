//! Tests `verify --all`, and the sign of life by which `--max-age` tells an idle source from a dead
//! one.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::time::Duration;

use quorlite::common::os;
use serde_json::json;

use super::{Fleet, file_name, files_in, parse_report, results, start_node, write};
use crate::backups::gcs::Mock;
use crate::backups::test_target::WAIT_MAX;
use crate::support::eventually;
use crate::support::faults::{Fault, Faults};
use crate::support::server::{Options, Server};

/// How far back a source's clock is set while it writes, in seconds.
pub(super) const DAY: i32 = 86_400;

/// Starts a node whose clock is a day behind until `faults.end(name)`, and writes a row.
fn start_yesterday(fleet: &Fleet, faults: &Faults, name: &str, more: &str) -> Server {
    let url = fleet.writer_url(name, &format!("alive=100ms&{more}"));
    let options = Options::default().environment(faults.environment(name));
    faults.begin(name, Fault::Clock(-DAY));
    let node = options.flags(&["-auto-backup", &url]).start();
    write(&node, "CREATE TABLE t AS SELECT 1 AS v");
    node
}

/// Dates all files of a target a day back, as a target that has received nothing since would.
pub(super) fn backdate(fleet: &Fleet, name: &str) {
    let then =
        std::time::UNIX_EPOCH + os::wall_clock() - Duration::from_secs(DAY.unsigned_abs().into());
    let top = files_in(&fleet.target(name));
    for path in top.iter().flat_map(|path| files_in(path)).chain(top.clone()) {
        // A running node may have just replaced the file.
        File::open(path).and_then(|file| file.set_modified(then)).ok();
    }
}

#[test]
fn every_database_below_the_url_gets_one_line() {
    let fleet = Fleet::new();
    for (name, more) in [
        ("a", ""),
        ("site/b c", "append_only=true"),
        ("site", "name=other.db.zst"),
        ("z.gz", "name=quorlite.db.gz&log=off&interval=100ms"),
    ] {
        write(&fleet.cluster(name, more), "INSERT INTO t VALUES (1)");
    }
    fs::create_dir_all(fleet.target("web/nginx.log")).unwrap();
    fs::write(fleet.target("web/nginx.log/access-1"), "GET /").unwrap();
    symlink(fleet.target(""), fleet.target("web/up")).unwrap();
    let names = ["a", "site/other.db.zst", "site/b c", "z.gz"];

    let (status, quick) = fleet.verify("--quick");
    assert_eq!((status, results(&quick)), (0, names.map(|it| format!("{it} listed")).to_vec()));
    assert!(quick.iter().all(|it| it["restorable"].is_null() && it["last_seen_at"].is_string()));

    let (status, full) = fleet.verify("--max-age 1d");
    assert_eq!((status, results(&full)), (0, names.map(|it| format!("{it} restorable")).to_vec()));
    for database in &full {
        assert!(database["restorable"] == true && database["newest_state_at"].is_string());
        let url = database["url"].as_str().unwrap();
        fleet.run(&format!("backups --from {url}")).expect();
    }

    let lines = fleet.run(&format!("verify --all {}", fleet.url(""))).expect();
    assert_eq!(lines.lines().filter(|line| line.starts_with("restorable ")).count(), 4, "{lines}");
    assert_eq!(fleet.run(&format!("verify -q --all {}", fleet.url(""))).expect(), "");
    let (_, one) = parse_report(&fleet.run(&format!("verify --json --all {}", fleet.url("a"))));
    assert_eq!(results(&one), [". restorable"]);
}

#[test]
fn damage_fails_the_command_and_does_not_hide_the_other_databases() {
    let fleet = Fleet::new();
    for name in ["flipped", "gap", "good", "no-backup", "no-lists"] {
        let node = fleet.cluster(name, "");
        (0..5).for_each(|_| write(&node, "INSERT INTO t VALUES (randomblob(100))"));
    }
    let backup = fleet.backups("flipped").pop().unwrap();
    let mut bytes = fs::read(&backup).unwrap();
    *bytes.iter_mut().nth_back(20).unwrap() ^= 1;
    fs::write(backup, bytes).unwrap();
    let lost = fleet.log_files("gap").into_iter().nth_back(1).unwrap();
    fs::remove_file(&lost).unwrap();
    fleet.backups("no-backup").iter().for_each(|path| fs::remove_file(path).unwrap());
    fs::remove_file(fleet.target("no-lists/quorlite.db.gz.catalogue.json")).unwrap();
    fs::remove_file(fleet.target("no-lists/quorlite.db.gz.log/timelines")).unwrap();

    let (status, full) = fleet.verify("");
    let expected = [
        "flipped damaged",
        "gap damaged",
        "good restorable",
        "no-backup damaged",
        "no-lists restorable",
    ];
    assert_eq!((status, results(&full)), (7, expected.map(String::from).to_vec()), "{full:?}");
    assert_eq!(full[0]["restorable"], false);

    let (status, quick) = fleet.verify("--quick");
    let expected =
        ["flipped listed", "gap damaged", "good listed", "no-backup damaged", "no-lists listed"];
    assert_eq!((status, results(&quick)), (7, expected.map(String::from).to_vec()), "{quick:?}");
    assert!(quick[1]["error"].as_str().unwrap().contains(&file_name(&lost)), "{quick:?}");

    let output = fleet.run(&format!("verify -q --all {}", fleet.url("")));
    assert_eq!(output.stdout.lines().count(), 3, "{output:?}");
    assert!(output.stderr.contains("2 restorable, 3 damaged"), "{output:?}");
}

#[test]
fn max_age_tells_an_idle_cluster_from_a_dead_one() {
    let (fleet, faults) = (Fleet::new(), Faults::prepare());
    let recipient = fleet.run("keygen -q -o key").expect();
    let sealed = format!("append_only=true&recipient={}", recipient.trim());
    let mut idle = Vec::new();
    for (name, more) in [("no-log", "log=off&interval=100ms"), ("plain", ""), ("sealed", &sealed)] {
        let dead = format!("dead-{name}");
        let node = start_yesterday(&fleet, &faults, &dead, more);
        eventually("a sign of life", WAIT_MAX, || {
            let dirs = files_in(&fleet.target(&dead));
            let mut files = dirs.iter().flat_map(|dir| files_in(dir));
            files.find(|path| file_name(path).starts_with("alive"))
        });
        drop(node);
        backdate(&fleet, &dead);
        idle.push(start_yesterday(&fleet, &faults, name, more));
        faults.end(name);
        backdate(&fleet, name);
    }
    for (options, good) in [("--quick", "listed"), ("--identity key", "restorable")] {
        let names = ["no-log", "plain", "sealed"];
        let expected = names.map(|it| format!("dead-{it} overdue")).into_iter();
        let expected: Vec<_> = expected.chain(names.map(|it| format!("{it} {good}"))).collect();
        let (status, databases) = eventually("the idle ones are seen", WAIT_MAX, || {
            Some(fleet.verify(&format!("--max-age 12h {options}")))
                .filter(|(_, all)| results(all)[3..] == expected[3..])
        });
        assert_eq!((status, results(&databases)), (4, expected));
    }
    let single = |name| fleet.run(&format!("verify --max-age 12h --from {}", fleet.url(name)));
    single("plain").expect();
    single("dead-plain").fails(4, "last seen 1 day ago");
    let (status, databases) = fleet.verify("");
    assert_eq!((status, &results(&databases)[5]), (2, &"sealed locked".to_owned()));
}

#[test]
fn prune_removes_the_old_signs_of_an_append_only_target() {
    let fleet = Fleet::new();
    let node = fleet.cluster("a", "append_only=true&alive=20ms");
    let signs = || {
        let files = files_in(&fleet.target("a/quorlite.db.gz.lists"));
        files.iter().filter(|path| file_name(path).starts_with("alive.")).count()
    };
    eventually("several signs", WAIT_MAX, || (signs() > 4).then_some(()));
    drop(node);
    fleet.run(&format!("prune --from {}?append_only=true&keep=1d", fleet.url("a"))).expect();
    assert_eq!(signs(), 2, "the first and the last one stay");
    assert_eq!(results(&fleet.verify("--max-age 1h").1), ["a restorable"]);
}

#[test]
fn a_place_without_databases_fails() {
    let fleet = Fleet::new();
    let verify = |end: &str| fleet.run(&format!("verify --all {}{end}", fleet.url("")));
    verify("").fails(3, "mount its disk");
    fs::create_dir_all(fleet.target("empty")).unwrap();
    verify("").fails(7, "no backups of any database");
    verify("?name=a.db").fails(2, "use --from");
    assert_eq!(fleet.verify("--quick"), (7, Vec::new()));
}

#[test]
fn a_command_and_a_google_bucket_are_searched_too() {
    let (fleet, google) = (Fleet::new(), Mock::start());
    fs::create_dir_all(fleet.target("")).unwrap();
    let begin = format!("cd {} && f=$QUORLITE_BACKUP_NAME", fleet.target("").display());
    let command = |name| {
        json!({
            "command": format!("{begin} && cat > $f.part && mv $f.part $f"),
            "fetch": format!("{begin} && {{ [ ! -e $f ] || cat $f; }}"),
            "list": format!("{begin} && ls"),
            "remove": format!("{begin} && rm -f $f"),
            "name": name,
        })
    };
    let config = |kind, sub| {
        let path = fleet.path(&format!("{}.json", os::random_name()));
        let config =
            json!({"type": kind, "sub": sub, "log": "50ms", "timestamp": true, "keep": "1d"});
        fs::write(&path, config.to_string()).unwrap();
        path.display().to_string()
    };
    let places = [
        ("exec", ["one", "two"], [command("one"), command("two"), command("any")]),
        ("gcs", ["a/db", "b/c/db"], ["f/a/db", "f/b/c/db", "f/any"].map(|name| google.sub(name))),
    ];
    for (kind, names, [first, second, root]) in places {
        for sub in [first, second] {
            write(&start_node(&config(kind, sub)), "INSERT INTO t VALUES (1)");
        }
        for (option, result) in [(" --quick", "listed"), ("", "restorable")] {
            let root = config(kind, root.clone());
            let output = fleet.run(&format!("verify --json --max-age 1d --all {root}{option}"));
            let (status, databases) = parse_report(&output);
            let expected = names.map(|name| format!("{name} {result}")).to_vec();
            assert_eq!((status, results(&databases)), (0, expected), "{output:?}");
        }
    }
}

#[test]
fn a_thousand_databases_are_listed_in_order() {
    let fleet = Fleet::new();
    drop(fleet.cluster("model", ""));
    let stored = fleet.backups("model").pop().unwrap();
    let backup = fleet.path(&file_name(&stored));
    fs::rename(stored, &backup).unwrap();
    fs::remove_dir_all(fleet.target("model")).unwrap();
    let names: Vec<_> = (0..1000).map(|number| format!("{}/{number:03}", number / 100)).collect();
    for name in &names {
        fs::create_dir_all(fleet.target(name)).unwrap();
        fs::hard_link(&backup, fleet.target(name).join(file_name(&backup))).unwrap();
    }
    let (status, databases) = fleet.verify("--quick");
    let expected: Vec<_> = names.iter().map(|name| format!("{name} listed")).collect();
    assert_eq!((status, results(&databases)), (0, expected));
}
