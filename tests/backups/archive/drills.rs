//! A restored cluster descends only from what it has loaded, and a drill hides nothing.

use std::fs;

use serde_json::{Value, json};

use super::rivals::{LATEST, names, on, restore_file, write};
use super::{after, archiving, assert_refused, await_archived, contents, fields, restored};
use crate::backups::shelf::Shelf;
use crate::support::server::{Options, Server};

/// Adds a row that only the log has, and returns the contents.
fn write_to_log(server: &Server) -> Vec<String> {
    server.execute(&["INSERT INTO t DEFAULT VALUES"]);
    await_archived(server);
    contents(server)
}

/// Starts a cluster with `-auto-restore`, which backs up to the same target.
fn start_restored(shelf: &Shelf, more: &Value) -> Server {
    let ([flag, file], config) = (restore_file(shelf, more), shelf.beside("backup.json"));
    let server =
        Options::default().flags(&[&flag, &file, "-auto-backup", config.to_str().unwrap()]).start();
    on(&server, shelf, &["backups", "now"]);
    server
}

#[test]
fn the_advice_after_the_restore_of_a_copy_brings_the_log_back() {
    let shelf = Shelf::new();
    let old = archiving(&shelf.config(&fields()));
    write(&old, &shelf);
    let lost = write_to_log(&old);
    drop(old);
    let new = start_restored(&shelf, &json!({}));
    assert_ne!(contents(&new), lost);
    assert_eq!(restored(&shelf, &LATEST), Ok(lost.clone()));
    let log = new.log();
    let advice = log.split_once("give the client ").unwrap().1.split(' ').take(3);
    on(&new, &shelf, &["restore"].into_iter().chain(advice).collect::<Vec<_>>());
    assert_eq!(contents(&new), lost);
    let now = write(&new, &shelf);
    assert_eq!(restored(&shelf, &LATEST), Ok(now));
}

#[test]
fn no_way_of_restoring_claims_writes_that_it_has_not_loaded() {
    for way in ["newest copy", "moment", "copy by HTTP", "client's backup"] {
        let shelf = Shelf::new();
        let (config, saved) = (shelf.config(&fields()), shelf.beside("saved.db"));
        let old = archiving(&config);
        write(&old, &shelf);
        on(&old, &shelf, &["backup", "-o", saved.to_str().unwrap()]);
        let copy = crate::backups::shelf::status(&old)["last_name"].take();
        let copy = fs::read(shelf.folder().join(copy.as_str().unwrap())).unwrap();
        let next = (await_archived(&old) + 1).to_string();
        let lost = write_to_log(&old);
        drop(old);
        let new = Options::default().flags(&["-auto-backup", &config]).start();
        match way {
            "newest copy" => on(&new, &shelf, &["restore", "--newest-copy"]),
            "moment" => on(&new, &shelf, &["restore", "--before", &next]),
            "copy by HTTP" => new.post_bytes("/db/load", &copy).text(),
            _ => on(&new, &shelf, &["restore", saved.to_str().unwrap()]),
        };
        on(&new, &shelf, &["backups", "now"]);
        assert_eq!(restored(&shelf, &LATEST), Ok(lost.clone()), "{way}");
        let now = write(&new, &shelf);
        let (_, question) = restored(&shelf, &LATEST).unwrap_err();
        let by_name = |name| restored(&shelf, &["--at", "latest", "--timeline", name]).unwrap();
        let offered: Vec<_> = names(&question).into_iter().map(by_name).collect();
        assert_eq!(offered, [now, lost], "{way}");
    }
}

#[test]
fn a_drill_that_wrote_nothing_raises_no_question() {
    let shelf = Shelf::new();
    let production = archiving(&shelf.config(&fields()));
    write(&production, &shelf);
    drop(start_restored(&shelf, &json!({ "at": "latest" })));
    let (earlier, entry) = (write(&production, &shelf), await_archived(&production));
    let time = jiff::Timestamp::now().to_string();
    // The next entry must have a later millisecond.
    std::thread::sleep(std::time::Duration::from_millis(2));
    let now = write(&production, &shelf);
    drop(production);
    assert_eq!(restored(&shelf, &LATEST), Ok(now.clone()));
    assert_eq!(restored(&shelf, &["--newest-copy"]), Ok(now));
    assert_eq!(after(&shelf, entry), Ok(earlier.clone()));
    assert_eq!(restored(&shelf, &["--at", &time]), Ok(earlier));
}

#[test]
fn a_drill_does_not_outrank_an_idle_cluster_that_is_alive() {
    drill_beside_idle_cluster(write);
    // The next backup of production is then a new copy.
    drill_beside_idle_cluster(|production, _| write_to_log(production));
}

fn drill_beside_idle_cluster(last_write: fn(&Server, &Shelf) -> Vec<String>) {
    let shelf = Shelf::new();
    let production = archiving(&shelf.config(&fields()));
    let timeline = crate::backups::shelf::status(&production)["log"]["timeline"].take();
    let real = last_write(&production, &shelf);
    let drill = start_restored(&shelf, &json!({ "at": "latest" }));
    write(&drill, &shelf);
    let time = jiff::Timestamp::now().to_string();
    // The next entry must have a later millisecond.
    std::thread::sleep(std::time::Duration::from_millis(2));
    write(&drill, &shelf);
    drop(drill);
    on(&production, &shelf, &["backups", "now"]);
    drop(production);
    for moment in [&["--newest-copy"][..], &["--at", &time]] {
        assert_refused(restored(&shelf, moment), 2, &["--timeline="]);
    }
    let (_, question) = restored(&shelf, &LATEST).unwrap_err();
    assert!(names(&question).contains(&timeline.as_str().unwrap()), "{question}");
    let new = start_restored(&shelf, &json!({ "at": "latest", "timeline": timeline }));
    assert_eq!(contents(&new), real);
    let now = write(&new, &shelf);
    assert_eq!(restored(&shelf, &LATEST), Ok(now));
}
