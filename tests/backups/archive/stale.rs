//! Tests targets whose metadata (the catalogue of backups, the list of timelines and the archive's
//! index) is outdated or missing. The metadata is only a hint: the backups and log files at the
//! target determine what a restore returns.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use rustix::process::Signal;
use serde_json::{Value, json};

use super::{
    archive_fields, await_archived, await_backup_at, backend_commands, client, contents,
    fill_log_file, log_files, restored, start_archiving,
};
use crate::backups::test_target::{TestTarget, WAIT_MAX, await_backup, server, status};
use crate::support::{Random, eventually};

const LATEST: [&str; 2] = ["--at", "latest"];

/// The paths and contents of the catalogue, the list of timelines and the index.
fn metadata_files(target: &TestTarget) -> BTreeMap<PathBuf, Vec<u8>> {
    let log =
        fs::read_dir(target.dir().join("b.gz.log")).unwrap().flatten().map(|entry| entry.path());
    let log = log.filter(|path| {
        path.ends_with("timelines")
            || path.extension().is_some_and(|extension| extension == "index")
    });
    let all = log.chain([target.dir().join("b.gz.catalogue.json")]);
    all.filter_map(|path| Some((path.clone(), fs::read(path).ok()?))).collect()
}

/// Each round puts back a random earlier version of each metadata file, and may hide some log
/// files.
#[test]
fn with_stale_metadata_and_lost_log_files_the_latest_state_is_exact_or_refused() {
    let (target, mut random, mut versions) = (TestTarget::new(), Random(40), Vec::new());
    let mut server = start_archiving(&target.config(&archive_fields()));
    for step in 0..30 {
        versions.push(metadata_files(&target));
        match step {
            4 | 12 | 22 => server.restart(),
            7 | 8 | 15 => drop(fill_log_file(&server)),
            10 => drop(server.post_bytes("/db/load", &server.get("/db/backup").body)),
            _ => server.execute(&["INSERT INTO t DEFAULT VALUES"]),
        }
        await_archived(&server);
    }
    let expected = contents(&server);
    server.terminate(Signal::TERM);
    let (files, mut outcomes) = (log_files(&target), BTreeMap::<&str, u32>::new());
    for round in 0..60 {
        for path in metadata_files(&target).keys() {
            let old = versions[random.index(versions.len())].get(path);
            old.inspect(|old| fs::write(path, old).unwrap());
        }
        // Keep the very last file, because its loss cannot be detected.
        let first = random.index(files.len() - 1);
        let lost = &files[first..(first + round % 2 * (round % 7)).min(files.len() - 1)];
        lost.iter().for_each(|file| fs::rename(file, file.with_extension("gone")).unwrap());
        let outcome = match restored(&target, &LATEST) {
            Ok(actual) => (actual == expected).then_some("exact"),
            Err((status, stderr)) => {
                (status == 7 && !lost.is_empty() && stderr.contains("restorable state"))
                    .then_some("refused")
            }
        };
        let outcome = outcome.unwrap_or_else(|| {
            panic!("round {round} without {lost:?}: {:?}", restored(&target, &LATEST))
        });
        assert!(outcome == "exact" || client(&target, &["verify"]).0 == 7, "round {round}");
        *outcomes.entry(outcome).or_default() += 1;
        lost.iter().for_each(|file| fs::rename(file.with_extension("gone"), file).unwrap());
    }
    println!("{outcomes:?}");
    assert_eq!(outcomes.len(), 2);
    // The next leader continues after the last file at the target.
    server.start();
    server.execute(&["INSERT INTO t DEFAULT VALUES"]);
    await_archived(&server);
    assert_eq!(restored(&target, &LATEST), Ok(contents(&server)));
    assert_eq!(status(&server)["log"]["gaps"], json!([]));
}

#[test]
fn the_spans_of_the_list_end_where_a_file_is_lost() {
    let target = TestTarget::new();
    let server = start_archiving(&target.config(&archive_fields()));
    let write = || {
        server.execute(&["INSERT INTO t DEFAULT VALUES"]);
        await_archived(&server)
    };
    let (good, lost) = (write(), (write(), log_files(&target).pop().unwrap()).1);
    write();
    client(&target, &["-H", &server.http().to_string(), "backups", "now"]);
    let end = write();
    fs::remove_file(lost).unwrap();
    let listed: Value = serde_json::from_str(&client(&target, &["backups", "--json"]).1).unwrap();
    let log = &listed["targets"][0]["histories"][0]["log"];
    assert_eq!(
        [&log[0]["first_entry"], &log[0]["last_entry"], &log[1]["last_entry"]],
        [end - 1, end, good]
    );
}

#[test]
fn an_archive_that_a_lifecycle_rule_has_emptied_starts_again() {
    let target = TestTarget::new();
    let server = start_archiving(&target.config(&json!({ "log": "50ms", "timestamp": true })));
    await_backup(&server);
    let copies = target.names().into_iter().map(|name| target.dir().join(name));
    for file in
        log_files(&target).into_iter().chain(metadata_files(&target).into_keys()).chain(copies)
    {
        fs::remove_file(file).ok();
    }
    eventually("the archive", WAIT_MAX, || {
        (restored(&target, &LATEST) == Ok(contents(&server))).then_some(())
    });
}

/// A bucket's lifecycle rule that empties the target also leaves an index without log files, if the
/// leader is storing its index at that time.
#[test]
fn lost_log_files_block_the_latest_state_only_if_they_follow_the_newest_backup() {
    let (target, mut fields) = (TestTarget::new(), archive_fields());
    // A verification that is still running when the files are removed would raise an alarm.
    fields["prove"] = json!(false);
    let server = start_archiving(&target.config(&fields));
    let write = || {
        server.execute(&["INSERT INTO t DEFAULT VALUES"]);
        await_archived(&server)
    };
    let lose_log = || log_files(&target).iter().for_each(|file| fs::remove_file(file).unwrap());
    let entry = write();
    assert_eq!(client(&target, &["-H", &server.http().to_string(), "backups", "now"]).0, 0);
    await_backup_at(&server, entry);
    lose_log();
    assert_eq!(restored(&target, &LATEST), Ok(contents(&server)));
    write();
    lose_log();
    super::assert_refused(restored(&target, &LATEST), 7, &["restorable state"]);
}

#[test]
fn backups_at_a_command_target_are_found_without_the_catalogue_of_the_lost_host() {
    let target = TestTarget::new();
    let mut sub = backend_commands(&target);
    sub["list"] = json!(format!("ls {}", target.dir().display()));
    let server = server(&target.exec_config(&sub, &json!({ "timestamp": true })));
    for value in 0..3 {
        server.execute(&[&format!("INSERT INTO t(v) VALUES({value})")]);
        await_backup(&server);
    }
    let expected = contents(&server);
    drop(server);
    assert_eq!(client(&target, &["verify"]).0, 0);
    assert_eq!(restored(&target, &["--newest-copy"]), Ok(expected));
}
