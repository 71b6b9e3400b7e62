//! The lists at a target are hints: the files there decide what a restore gives.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use rustix::process::Signal;
use serde_json::{Value, json};

use super::{
    archiving, await_archived, client, commands, contents, fields, fill_file, log_files, restored,
};
use crate::backups::shelf::{Shelf, WAIT_MAX, await_backup, server, status};
use crate::support::{Random, eventually};

const LATEST: [&str; 2] = ["--at", "latest"];

/// The catalogue, the timelines and the index, with their contents.
fn lists(shelf: &Shelf) -> BTreeMap<PathBuf, Vec<u8>> {
    let log = fs::read_dir(shelf.folder().join("b.gz.log")).unwrap().flatten().map(|it| it.path());
    let log = log.filter(|path| {
        path.ends_with("timelines") || path.extension().is_some_and(|it| it == "index")
    });
    let all = log.chain([shelf.folder().join("b.gz.catalogue.json")]);
    all.filter_map(|path| Some((path.clone(), fs::read(path).ok()?))).collect()
}

/// The rounds draw an earlier version of each list, and lose some files of the log.
#[test]
fn with_stale_lists_and_lost_pieces_the_latest_state_is_exact_or_refused() {
    let (shelf, mut random, mut versions) = (Shelf::new(), Random(40), Vec::new());
    let mut server = archiving(&shelf.config(&fields()));
    for step in 0..30 {
        versions.push(lists(&shelf));
        match step {
            4 | 12 | 22 => server.restart(),
            7 | 8 | 15 => drop(fill_file(&server)),
            10 => drop(server.post_bytes("/db/load", &server.get("/db/backup").body)),
            _ => server.execute(&["INSERT INTO t DEFAULT VALUES"]),
        }
        await_archived(&server);
    }
    let truth = contents(&server);
    server.terminate(Signal::TERM);
    let (files, mut outcomes) = (log_files(&shelf), BTreeMap::<&str, u32>::new());
    for round in 0..60 {
        for path in lists(&shelf).keys() {
            let old = versions[random.place(versions.len())].get(path);
            old.inspect(|old| fs::write(path, old).unwrap());
        }
        // Nothing can show that the very last file is lost.
        let first = random.place(files.len() - 1);
        let lost = &files[first..(first + round % 2 * (round % 7)).min(files.len() - 1)];
        lost.iter().for_each(|file| fs::rename(file, file.with_extension("gone")).unwrap());
        let outcome = match restored(&shelf, &LATEST) {
            Ok(found) => (found == truth).then_some("exact"),
            Err((status, said)) => {
                (status == 7 && !lost.is_empty() && said.contains("good moment"))
                    .then_some("refused")
            }
        };
        let outcome = outcome.unwrap_or_else(|| {
            panic!("round {round} without {lost:?}: {:?}", restored(&shelf, &LATEST))
        });
        assert!(outcome == "exact" || client(&shelf, &["verify"]).0 == 7, "round {round}");
        *outcomes.entry(outcome).or_default() += 1;
        lost.iter().for_each(|file| fs::rename(file.with_extension("gone"), file).unwrap());
    }
    println!("{outcomes:?}");
    assert_eq!(outcomes.len(), 2);
    // The next leader goes on behind all that is there.
    server.start();
    server.execute(&["INSERT INTO t DEFAULT VALUES"]);
    await_archived(&server);
    assert_eq!(restored(&shelf, &LATEST), Ok(contents(&server)));
    assert_eq!(status(&server)["log"]["gaps"], json!([]));
}

#[test]
fn the_spans_of_the_list_end_where_a_file_is_lost() {
    let shelf = Shelf::new();
    let server = archiving(&shelf.config(&fields()));
    let write = || {
        server.execute(&["INSERT INTO t DEFAULT VALUES"]);
        await_archived(&server)
    };
    let (good, lost) = (write(), (write(), log_files(&shelf).pop().unwrap()).1);
    write();
    client(&shelf, &["-H", &server.http().to_string(), "backups", "now"]);
    let end = write();
    fs::remove_file(lost).unwrap();
    let listed: Value = serde_json::from_str(&client(&shelf, &["backups", "--json"]).1).unwrap();
    let log = &listed["targets"][0]["histories"][0]["log"];
    assert_eq!(
        [&log[0]["first_entry"], &log[0]["last_entry"], &log[1]["last_entry"]],
        [end - 1, end, good]
    );
}

#[test]
fn an_archive_that_a_rule_has_emptied_begins_anew() {
    let shelf = Shelf::new();
    let server = archiving(&shelf.config(&json!({ "log": "50ms", "timestamp": true })));
    await_backup(&server);
    let copies = shelf.names().into_iter().map(|name| shelf.folder().join(name));
    for file in log_files(&shelf).into_iter().chain(lists(&shelf).into_keys()).chain(copies) {
        fs::remove_file(file).ok();
    }
    eventually("the archive", WAIT_MAX, || {
        (restored(&shelf, &LATEST) == Ok(contents(&server))).then_some(())
    });
}

#[test]
fn copies_behind_commands_are_found_without_the_catalogue_of_the_lost_machine() {
    let shelf = Shelf::new();
    let mut sub = commands(&shelf);
    sub["list"] = json!(format!("ls {}", shelf.folder().display()));
    let server = server(&shelf.exec_config(&sub, &json!({ "timestamp": true })));
    for value in 0..3 {
        server.execute(&[&format!("INSERT INTO t(v) VALUES({value})")]);
        await_backup(&server);
    }
    let truth = contents(&server);
    drop(server);
    assert_eq!(client(&shelf, &["verify"]).0, 0);
    assert_eq!(restored(&shelf, &["--newest-copy"]), Ok(truth));
}
