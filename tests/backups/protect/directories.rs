//! Tests `protect` for a directory, its socket, and `restore --all`.
//!
//! These are quick tests.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::path::PathBuf;
use std::process::Command;

use serde_json::{Value, json};

use super::times::mark;
use super::{Machine, Service, WAIT_MAX, assert_plain_words};
use crate::support::eventually;
use crate::support::programs::client_program;
use crate::support::skipping::skip;

/// A name that a shell or a URL would misread.
const ODD: &str = "b c/50%?'$(x)#.gz";

fn machine(names: &[&str]) -> Machine {
    let machine = Machine::new("");
    names.iter().for_each(|name| machine.add_row(&format!("apps/{name}")));
    machine
}

fn start(machine: &Machine, options: &[&str]) -> Service {
    let service = machine.protect("protect.log", &[&["apps", &machine.url], options].concat());
    service.await_line("quorlite status -H");
    service
}

fn control(machine: &Machine, words: &[&str]) -> super::RunOutput {
    machine.run(&[words, &["-H", "./apps"]].concat())
}

fn await_state(machine: &Machine, name: &str, state: &str) {
    let path = fs::canonicalize(machine.path("")).unwrap().join("apps").join(name);
    eventually(state, WAIT_MAX, || {
        let status: Value = control(machine, &["status"]).stdout.parse().ok()?;
        (status["protect"]["files"][path.to_str().unwrap()]["state"] == state).then_some(())
    });
}

/// The lines of `backups --from` without their times.
fn listing(machine: &Machine) -> Vec<String> {
    let line = |line: &str| {
        Vec::from_iter(line.split("  newest").next().unwrap().split_whitespace()).join(" ")
    };
    machine.read(&["backups"]).expect().lines().map(line).collect()
}

/// Moves the full backup of a database to the file `hidden`, and returns its former path.
fn hide_backup(machine: &Machine, name: &str) -> PathBuf {
    let files = fs::read_dir(machine.path("nas").join(name)).unwrap().flatten();
    let mut paths = files.map(|entry| entry.path());
    let backup = paths.find(|path| path.to_str().unwrap().ends_with("_quorlite.db.gz")).unwrap();
    fs::rename(&backup, machine.path("hidden")).unwrap();
    backup
}

#[test]
fn every_database_is_found_and_comes_back_with_its_access() {
    let machine = machine(&["a/app", ODD, "cache/x.db", "a/app.before-restore-2027-01-09"]);
    machine.add_row("outside.db");
    symlink(machine.path("outside.db"), machine.path("apps/link.db")).unwrap();
    symlink(machine.path(""), machine.path("apps/up")).unwrap();
    fs::write(machine.path("apps/notes.db"), "not a database at all").unwrap();
    for (name, mode) in [("apps/a", 0o750), ("apps/a/app", 0o640)] {
        fs::set_permissions(machine.path(name), fs::Permissions::from_mode(mode)).unwrap();
    }
    let service = start(&machine, &["--exclude", "cache"]);
    await_state(&machine, "a/app", "protected");
    machine.add_row("apps/new/deep/later.db");
    await_state(&machine, "new/deep/later.db", "protected");
    machine.add_row("apps/a/app");
    machine.add_row("apps/last.db");
    service.assert_plain_words();
    let verified = control(&machine, &["verify"]);
    verified.fails(2, "--from");
    assert_eq!(service.stop(), Some(0));
    let listed = control(&machine, &["backups"]);
    listed.fails(3, "no server or protect is running at ./apps");
    assert_plain_words(&(verified.stderr + &listed.stderr));
    assert_eq!(
        listing(&machine),
        ["a/app", ODD, "last.db", "new/deep/later.db"].map(|name| format!("listed {name}"))
    );

    fs::remove_dir_all(machine.path("apps")).unwrap();
    for words in [&["restore", "-o", "x.db"][..], &["verify"], &["history"], &["query", "SELECT 1"]]
    {
        machine.read(words).fails(7, "--all");
    }
    let plan = machine.read(&["restore", "--all", "-o", "apps", "--dry-run"]).expect();
    assert!(plan.lines().count() == 4 && !machine.path("apps").exists(), "{plan}");
    fs::create_dir(machine.path("linked")).unwrap();
    symlink("..", machine.path("linked/a")).unwrap();
    let refused = machine.read(&["restore", "--all", "-o", "linked", "--dry-run"]);
    assert!(refused.status == Some(1) && refused.stderr.contains("has a link"), "{refused:?}");
    fs::remove_dir_all(machine.path("linked")).unwrap();
    machine.read(&["restore", "--all", "-o", "apps"]).expect();
    assert_eq!(
        ["a/app", ODD, "last.db"].map(|name| machine.rows(&format!("apps/{name}"))),
        [2, 1, 1]
    );
    let mode = |name| fs::metadata(machine.path(name)).unwrap().mode() & 0o777;
    assert_eq!([mode("apps/a"), mode("apps/a/app")], [0o750, 0o640]);

    machine.add_row("apps/a/app");
    fs::remove_file(machine.path("apps/last.db")).unwrap();
    machine.read(&["restore", "--all", "-o", "apps"]).fails(2, "--replace");
    assert!(!machine.path("apps/last.db").exists());
    machine.read(&["restore", "--all", "-o", "apps", "--only-missing"]).expect();
    machine.run(&["protect", "--once", "apps", &machine.url]).expect();
    assert_eq!(machine.stored_rows(&machine.url_of("nas/a/app")), Some(3));
}

#[test]
fn a_database_may_have_the_name_of_a_sidecar() {
    let machine = machine(&["x.db", "x.db.json"]);
    let once = || machine.run(&["protect", "--once", "apps", &machine.url]).expect();
    once();
    // First the sidecar has the name, and then the database.
    for lost in ["apps", "apps/.quorlite-state"] {
        fs::remove_dir_all(machine.path(lost)).unwrap();
        machine.read(&["restore", "--all", "-o", "apps", "--replace"]).expect();
        once();
        assert_eq!([machine.rows("apps/x.db"), machine.rows("apps/x.db.json")], [1, 1]);
    }
}

#[test]
fn a_restore_does_not_follow_a_link_out_of_its_directory() {
    let machine = machine(&["a/x.db", "b/x.db"]);
    machine.run(&["protect", "--once", "apps", &machine.url]).expect();
    ["new", "elsewhere"].iter().for_each(|dir| fs::create_dir(machine.path(dir)).unwrap());
    symlink(machine.path("elsewhere"), machine.path("new/a")).unwrap();
    machine.read(&["restore", "--all", "-o", "new"]).fails(1, "1 of 2");
    assert_eq!(
        (fs::read_dir(machine.path("elsewhere")).unwrap().count(), machine.rows("new/b/x.db")),
        (0, 1)
    );
}

#[test]
fn a_deleted_file_keeps_its_backups_and_is_restored_only_for_an_earlier_time() {
    let machine = machine(&["stays.db", "tenant/goes.db"]);
    let service = start(&machine, &[]);
    control(&machine, &["backups", "sync"]).expect();
    let time = mark();
    machine.add_row("apps/stays.db");
    machine.add_row("apps/later.db");
    control(&machine, &["backups", "sync"]).expect();
    fs::remove_dir_all(machine.path("apps/tenant")).unwrap();
    await_state(&machine, "tenant/goes.db", "deleted");
    control(&machine, &["doctor"]).expect();
    assert_eq!(service.stop(), Some(0));
    let overdue = machine.run(&["verify", "--all", &machine.url, "--max-age", "1ms"]).stdout;
    assert!(
        overdue.contains("deleted     tenant/goes.db") && overdue.contains("overdue     stays.db"),
        "{overdue}"
    );

    machine.read(&["restore", "--all", "-o", "now"]).expect();
    assert!(machine.rows("now/stays.db") == 2 && !machine.path("now/tenant").exists());
    machine.read(&["restore", "--all", "-o", "then", "--at", &time]).expect();
    assert_eq!([machine.rows("then/stays.db"), machine.rows("then/tenant/goes.db")], [1, 1]);
    assert!(!machine.path("then/later.db").exists());

    machine.add_row("apps/tenant/goes.db");
    machine.run(&["protect", "--once", "apps", &machine.url]).expect();
    assert!(listing(&machine).iter().all(|line| line.starts_with("listed")));
}

#[test]
fn a_stated_retention_ends_the_backups_of_a_deleted_file_unless_one_is_pinned() {
    let mut machine = machine(&["pinned.db", "stays.db"]);
    machine.url += "&keep=1s";
    let service = start(&machine, &[]);
    control(&machine, &["backups", "now", "--pin", "upgrade"]).expect();
    let used = control(&machine, &["backups", "now", "--pin", "upgrade"]);
    used.fails(1, "quorlite backups unpin upgrade -H ./apps");
    machine.add_row("apps/plain.db");
    control(&machine, &["backups", "sync"]).expect();
    ["apps/pinned.db", "apps/plain.db"]
        .iter()
        .for_each(|name| fs::remove_file(machine.path(name)).unwrap());
    service.await_line("its backups were removed");
    assert_eq!(listing(&machine), ["deleted pinned.db", "listed stays.db"]);
    machine.read(&["restore", "--all", "--pin", "upgrade", "-o", "back"]).expect();
    assert_eq!(machine.rows("back/pinned.db"), 1);
    machine.follow_advice(&used.stderr, "quorlite backups unpin");
    service.await_line("pinned.db has ended");
    assert_eq!(service.stop(), Some(0));
    assert_eq!(listing(&machine), ["listed stays.db"]);
}

#[test]
fn a_missing_directory_is_an_alarm_and_no_deletion() {
    let machine = machine(&["x.db"]);
    let (socket, options) = (["-H", "./control"], ["--socket", "control", "--state", "state"]);
    let service = start(&machine, &options);
    machine.run(&[&["backups", "sync"], &socket[..]].concat()).expect();
    fs::rename(machine.path("apps"), machine.path("away")).unwrap();
    service.await_line("[ERROR]");
    eventually("the status fails", WAIT_MAX, || {
        (machine.run(&[&["status"], &socket[..]].concat()).status == Some(4)).then_some(())
    });
    machine.add_row("away/x.db");
    assert_eq!(listing(&machine), ["listed x.db"]);
    fs::rename(machine.path("away"), machine.path("apps")).unwrap();
    eventually("the uploads go on", WAIT_MAX, || {
        (machine.stored_rows(&machine.url_of("nas/x.db")) == Some(2)).then_some(())
    });
    assert_eq!(service.stop(), Some(0));
}

/// Runs `protect --once` while the directory `volume` is mounted at `point`. Returns whether it could.
fn protect_with_mount(machine: &Machine, point: &str) -> bool {
    let script = r#"mount --bind volume "$2" && "$0" protect --once apps "$1""#;
    let mut mounted = Command::new("unshare");
    mounted.args(["-m", "sh", "-c", script, client_program(), &machine.url, point]);
    mounted.current_dir(machine.path("")).output().is_ok_and(|output| output.status.success())
}

#[test]
fn a_target_that_was_a_bind_mount_gets_nothing_while_it_is_unmounted() {
    let machine = machine(&["x.db"]);
    fs::create_dir(machine.path("volume")).unwrap();
    if !protect_with_mount(&machine, "disk") {
        return skip("a mount namespace needs root");
    }
    machine.add_row("apps/new.db");
    machine.run(&["protect", "--once", "apps", &machine.url]).fails(3, "mount it");
    assert_eq!(fs::read_dir(machine.path("disk")).unwrap().count(), 0);
    assert!(protect_with_mount(&machine, "disk") && machine.path("volume/new.db").exists());
}

#[test]
fn an_unmounted_disk_is_an_alarm_and_no_deletion() {
    let machine = machine(&["x.db"]);
    machine.add_row("volume/y.db");
    fs::create_dir(machine.path("apps/v")).unwrap();
    if !protect_with_mount(&machine, "apps/v") {
        return skip("a mount namespace needs root");
    }
    machine.run(&["protect", "--once", "apps", &machine.url]).fails(8, "is not mounted");
    assert_eq!(listing(&machine), ["listed v/y.db", "listed x.db"]);
    let container = machine.protect("protect.log", &["apps", &machine.url, "--", "true"]);
    container.await_line("waiting to restore");
    assert!(!machine.path("apps/v/y.db").exists());
    drop(container);
    machine
        .run(&["protect", "--once", "apps/v", &machine.url_of("other")])
        .fails(8, "mount its disk");
}

#[test]
fn a_bad_file_fails_the_status_and_affects_no_other() {
    let machine = machine(&["good.db", "bad.db"]);
    let mut bytes = fs::read(machine.path("apps/bad.db")).unwrap();
    bytes[4096..].fill(0xff);
    fs::write(machine.path("apps/bad.db"), bytes).unwrap();
    let service = start(&machine, &[]);
    await_state(&machine, "bad.db", "failing");
    machine.add_row("apps/good.db");
    control(&machine, &["backups", "sync", "-q"]).fails(1, "bad.db is corrupt");
    assert_eq!(machine.stored_rows(&machine.url_of("nas/good.db")), Some(2));
    let [status, doctor] = ["status", "doctor"].map(|word| control(&machine, &[word]));
    assert_eq!((status.status, doctor.status), (Some(4), Some(4)));
    assert!(
        doctor.stdout.contains("bad.db is corrupt") && !doctor.stdout.contains("restore"),
        "{}",
        doctor.stdout
    );
    assert_eq!(
        fs::metadata(machine.path("apps/.quorlite-state/socket")).unwrap().mode() & 0o777,
        0o600
    );
    service.assert_plain_words();
    assert_eq!(service.stop(), Some(7));
}

#[test]
fn one_file_of_a_directory_can_supersede_its_backups() {
    let machine = machine(&["a.db", "b.db"]);
    machine.run(&["protect", "--once", "apps", &machine.url]).expect();
    fs::remove_dir_all(machine.path("apps")).unwrap();
    ["apps/a.db", "apps/a.db", "apps/b.db", "apps/b.db"]
        .iter()
        .for_each(|name| machine.add_row(name));
    let output = machine.run(&["protect", "--once", "apps", &machine.url, "--supersede=apps/a.db"]);
    output.fails(1, "apps/b.db");
    assert_eq!(
        ["nas/a.db", "nas/b.db"].map(|path| machine.stored_rows(&machine.url_of(path))),
        [Some(2), Some(1)]
    );
    machine.follow_advice(&output.stderr, "quorlite restore");
    machine.run(&["protect", "--once", "apps", &machine.url]).expect();
}

#[test]
fn a_lost_directory_is_restored_whole_even_after_an_interruption() {
    let machine = machine(&["a.db", "sub/b.db"]);
    let once = || machine.run(&["protect", "--once", "--restore-if-missing", "apps", &machine.url]);
    once().expect();
    fs::remove_dir_all(machine.path("apps")).unwrap();
    let backup = hide_backup(&machine, "sub/b.db");
    once().fails(7, "1 of 2");
    fs::rename(machine.path("hidden"), &backup).unwrap();
    once().expect();
    assert_eq!([machine.rows("apps/a.db"), machine.rows("apps/sub/b.db")], [1, 1]);
    fs::remove_file(machine.path("apps/a.db")).unwrap();
    once().expect();
    assert!(!machine.path("apps/a.db").exists());
}

#[test]
fn a_command_waits_for_the_rest_of_a_manual_restore_unless_the_user_gives_that_up() {
    let machine = machine(&["a.db", "b.db"]);
    machine.run(&["protect", "--once", "apps", &machine.url]).expect();
    let backup = hide_backup(&machine, "b.db");
    let restore = |dir, more: &[&str]| {
        machine.read(&[&["restore", "--all", "-o", dir], more].concat()).fails(7, "1 of 2");
    };
    restore("first", &[]);
    restore("second", &["--replace"]);
    fs::rename(machine.path("hidden"), backup).unwrap();

    // A container sees the directory under another path.
    fs::rename(machine.path("first"), machine.path("volume")).unwrap();
    machine.set_target_available(false);
    let waiting = machine.protect("log", &["volume", &machine.url, "--", "touch", "ran"]);
    waiting.await_line("waiting to restore");
    drop(waiting);
    machine.set_target_available(true);
    assert!(!machine.path("ran").exists());
    machine.read(&["restore", "--all", "-o", "volume", "--only-missing"]).expect();
    assert!(!machine.path("volume/.quorlite-restoring").exists());

    let start = || machine.run(&["protect", "second", &machine.url, "--", "touch", "ran"]);
    let refused = start();
    refused.fails(1, "has not finished");
    machine.follow_advice(&refused.stderr, "mv ");
    start().expect();
    assert!(machine.path("ran").exists() && !machine.path("second/b.db").exists());
}

#[test]
fn a_configuration_lists_paths_whose_targets_must_differ() {
    let machine = machine(&["x.db"]);
    machine.add_row("one.db");
    let write = |second: &str| {
        let paths = json!([
            { "path": "apps", "targets": [machine.url_of("first")], "exclude": ["$RECYCLE.BIN"] },
            { "path": "one.db", "targets": [machine.url_of(second)] },
        ]);
        fs::write(machine.path("protect.json"), json!({ "paths": paths }).to_string()).unwrap();
        machine.run(&["protect", "--once", "--config", "protect.json"])
    };
    write("$NO_SUCH_DISK").fails(2, "$NO_SUCH_DISK is not set");
    write("first/inner").fails(2, "have the same target");
    write("second").expect();
    assert_eq!(
        ["first/x.db", "second"].map(|path| machine.stored_rows(&machine.url_of(path))),
        [Some(1); 2]
    );
    machine.add_row("two.db");
    machine
        .run(&["protect", "--once", "two.db", &machine.url_of("second")])
        .fails(1, "Two files cannot share");
}

#[test]
fn the_metrics_address_has_what_the_alerts_need_and_no_commands() {
    let machine = machine(&["x.db"]);
    let address =
        std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
    let _service = start(&machine, &["--metrics", &address]);
    let get = |path: &str| {
        ureq::get(format!("http://{address}{path}")).call().ok()?.body_mut().read_to_string().ok()
    };
    eventually("it is ready", WAIT_MAX, || get("/readyz"));
    let metrics = get("/metrics").unwrap();
    for line in [
        "quorlite_problems 0",
        "quorlite_up_seconds ",
        "quorlite_backup_target_verified_age_seconds{",
    ] {
        assert!(metrics.contains(line), "{metrics}");
    }
    assert_eq!(get("/status"), None);
    machine.set_target_available(false);
    machine.add_row("apps/x.db");
    let alarm = r#"quorlite_findings{kind="log-not-stored",level="problem"} 1"#;
    eventually("the alarm", WAIT_MAX, || get("/metrics")?.contains(alarm).then_some(()));
    assert_eq!(get("/readyz"), None);
}

#[test]
fn many_files_need_few_descriptors_and_lose_no_change() {
    let names = Vec::from_iter((0..70).map(|number| format!("{number}.db")));
    let mut machine = machine(&Vec::from_iter(names.iter().map(String::as_str)));
    machine.url = machine.url.replace("50ms", "1s");
    let application = crate::support::database::open(&machine.path("apps/7.db"));
    application.execute_batch("PRAGMA journal_mode = WAL; INSERT INTO t VALUES(2)").unwrap();
    let service = start(&machine, &[]);
    control(&machine, &["backups", "sync"]).expect();
    let count = |kind: &str| {
        fs::read_dir(format!("/proc/{}/{kind}", service.process.0.id())).unwrap().count()
    };
    eventually("it is idle", WAIT_MAX, || (count("fd") < 40 && count("task") < 30).then_some(()));
    for (rows, checkpoint) in
        (3..).zip(["", "PRAGMA wal_checkpoint(RESTART)", "PRAGMA wal_checkpoint(TRUNCATE)"])
    {
        application.execute_batch(&format!("{checkpoint}; INSERT INTO t VALUES(3)")).unwrap();
        eventually("the row", WAIT_MAX, || {
            (machine.stored_rows(&machine.url_of("nas/7.db")) == Some(rows)).then_some(())
        });
    }
}

#[test]
fn an_emptied_directory_is_an_alarm_and_is_restored_before_a_command() {
    let machine = machine(&["a.db", "b.db"]);
    let once = || machine.run(&["protect", "--once", "apps", &machine.url]);
    once().expect();
    ["apps/a.db", "apps/b.db"].iter().for_each(|name| fs::remove_file(machine.path(name)).unwrap());
    let output = once();
    assert!(
        output.status != Some(0) && output.stderr.contains("restore --all --from"),
        "{}",
        output.stderr
    );
    assert_eq!(listing(&machine), ["listed a.db", "listed b.db"]);
    let has_both = || {
        machine.run(&["protect", "apps", &machine.url, "--", "cat", "/dev/null"]).status == Some(0)
            && ["apps/a.db", "apps/b.db"]
                .iter()
                .all(|name| fs::metadata(machine.path(name)).is_ok())
    };
    assert!(has_both());
    fs::remove_file(machine.path("apps/b.db")).unwrap();
    assert!(has_both(), "one file is missing");
    fs::remove_file(machine.path("apps/b.db")).unwrap();
    fs::remove_dir_all(machine.path("apps/.quorlite-state")).unwrap();
    // Without the state, nothing shows that the remaining file continues its backups.
    machine.run(&["protect", "apps", &machine.url, "--", "true"]).fails(1, "a.db is not known");
    assert!(fs::metadata(machine.path("apps/b.db")).is_ok(), "there is no state");
}

#[test]
fn a_renamed_file_counts_as_deleted_only_once_its_new_name_has_a_backup() {
    let machine = machine(&["a.db", "b.db"]);
    let once = || machine.run(&["protect", "--once", "apps", &machine.url]);
    once().expect();
    fs::rename(machine.path("apps/b.db"), machine.path("apps/c.db")).unwrap();
    // This keeps the directory of its backups from being created.
    fs::write(machine.path("nas/c.db"), "").unwrap();
    assert_ne!(once().status, Some(0));
    fs::remove_file(machine.path("nas/c.db")).unwrap();
    assert_eq!(listing(&machine), ["listed a.db", "listed b.db"]);
    once().expect();
    assert_eq!(listing(&machine), ["listed a.db", "deleted b.db", "listed c.db"]);
}

#[test]
fn a_directory_can_follow_a_file_at_its_target_and_its_files_do_not_diverge() {
    let machine = machine(&["a.db", "b.db"]);
    machine.run(&["protect", "--once", "apps/a.db", &machine.url]).expect();
    let service = start(&machine, &[]);
    control(&machine, &["backups", "sync"]).expect();
    assert!(!control(&machine, &["backups"]).expect().contains("diverged"));
    assert_eq!(service.stop(), Some(0));
    machine
        .read(&["restore", "--all", "-o", "copy", "--only-missing", "--pin", "typo"])
        .fails(1, "that pin");
    machine.read(&["restore", "--all", "-o", "copy"]).expect();
    assert!(fs::metadata(machine.path("copy/b.db")).is_ok());
}

#[test]
fn a_command_that_creates_a_directory_in_place_of_the_file_fails() {
    let machine = machine(&["a.db"]);
    fs::create_dir_all(machine.path("nas")).unwrap();
    fs::write(machine.path("nas/.quorlite-new"), "").unwrap();
    let output = machine.run(&["protect", "data", &machine.url, "--", "mv", "apps", "data"]);
    assert_eq!(output.status, Some(2), "{}", output.stderr);
}
