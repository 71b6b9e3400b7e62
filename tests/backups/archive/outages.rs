//! Targets that are away for a while, or that lose a copy.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};

use super::{
    after, applied, archiving, await_archived, await_copy, await_log, commands, contents, fields,
};
use crate::backups::bucket::{Bucket, Fault};
use crate::backups::gcs::Mock;
use crate::backups::shelf::{Shelf, WAIT_MAX, await_backup, server, status};
use crate::support::eventually;
use crate::support::server::{Options, Server};

const PROBE: &str = "/readyz?backup_max_age=1h";

fn text(value: &Value) -> String {
    value.as_str().expect("it is text").to_owned()
}

/// Leaves what an unmounted disk leaves, or mounts it again.
fn unmount(shelf: &Shelf, is_away: bool) {
    if is_away {
        fs::rename(shelf.folder(), shelf.beside("away")).expect("it can be moved");
        fs::create_dir(shelf.folder()).expect("it can be made");
    } else {
        fs::rename(shelf.folder(), shelf.beside("bare")).expect("it can be moved");
        fs::rename(shelf.beside("away"), shelf.folder()).expect("it can be moved");
    }
}

/// Restarts a leader while the target is away, and then deletes the only copy.
fn rehearse(shelf: &Shelf, config: &str, set_away: &dyn Fn(bool), delete: &dyn Fn(&str)) {
    let mut server = archiving(config);
    await_archived(&server);
    let (timeline, copy) = (status(&server)["log"]["timeline"].take(), newest(&server));
    server.kill9();
    set_away(true);
    server.start();
    server.execute(&["INSERT INTO t DEFAULT VALUES"]);
    let (entry, state) = (applied(&server), contents(&server));
    let log = await_log(&server, "an alarm", |log| log["alarm"].is_string());
    assert_eq!((&log["timeline"], server.get(PROBE).status()), (&Value::Null, 503), "{log}");
    server.kill9();
    set_away(false);
    server.start();
    await_archived(&server);
    let log = status(&server)["log"].take();
    assert_eq!((&log["timeline"], &log["gaps"]), (&timeline, &json!([])));
    assert_eq!(after(shelf, entry), Ok(state));

    await_copy(&server, 0);
    assert_eq!(newest(&server), copy);
    delete(&copy);
    eventually("the loss is made up for", WAIT_MAX, || {
        (server.get(PROBE).status() == 200 && newest(&server) != copy).then_some(())
    });
    await_copy(&server, entry);
    assert_eq!(after(shelf, await_archived(&server)), Ok(contents(&server)));
    assert_eq!(status(&server)["log"]["timeline"], timeline);
}

fn newest(server: &Server) -> String {
    eventually("a copy", WAIT_MAX, || status(server)["last_name"].as_str().map(str::to_owned))
}

fn delete(path: &Path) {
    fs::remove_file(path).expect("it is there");
}

fn set_flag(shelf: &Shelf, name: &str, is_set: bool) {
    let path = shelf.beside(name);
    if is_set { fs::write(path, "") } else { fs::remove_file(path) }.expect("it can be changed");
}

#[test]
fn a_folder_that_looks_empty_keeps_its_timeline() {
    let shelf = Shelf::new();
    let (config, lose) = (shelf.config(&fields()), |it: &str| delete(&shelf.folder().join(it)));
    rehearse(&shelf, &config, &|is_away| unmount(&shelf, is_away), &lose);
}

#[test]
fn commands_that_see_nothing_or_fail_keep_their_timeline() {
    for fails in [false, true] {
        let shelf = Shelf::new();
        let config = shelf.exec_config(&commands(&shelf), &fields());
        let set_away = |is_away| {
            if fails { set_flag(&shelf, "fails", is_away) } else { unmount(&shelf, is_away) }
        };
        rehearse(&shelf, &config, &set_away, &|it| delete(&shelf.folder().join(it)));
    }
}

#[test]
#[ignore = "builds an S3 server: scripts/check --all runs it"]
fn an_s3_bucket_that_answers_503_or_404_keeps_its_timeline() {
    for status in [503, 404] {
        let (shelf, bucket, mut more) = (Shelf::new(), Bucket::start(), fields());
        (more["type"], more["sub"]) = (json!("s3"), bucket.sub("db"));
        let set_away = |is_away| {
            bucket.door.mend();
            let times = if is_away { u32::MAX } else { 0 };
            bucket.door.spoil(&["GET "], times, Fault::Answer(status, String::new()));
        };
        rehearse(&shelf, &shelf.config(&more), &set_away, &|it| delete(&bucket.file(it)));
    }
}

#[test]
fn a_google_bucket_that_answers_503_or_404_keeps_its_timeline() {
    for status in [503, 404] {
        let (shelf, mock, mut more) = (Shelf::new(), Mock::start(), fields());
        (more["type"], more["sub"]) = (json!("gcs"), mock.sub("db"));
        let set_away = |is_away: bool| mock.refuse_reads(is_away.then_some(status));
        rehearse(&shelf, &shelf.config(&more), &set_away, &|it| mock.delete(it));
    }
}

#[test]
fn a_new_leader_knows_the_timeline_and_an_operator_can_end_its_wait() {
    let shelf = Shelf::new();
    let config = shelf.config(&fields());
    let first = archiving(&config);
    let flags = ["-node-id", "2", "-join", &first.raft().to_string(), "-auto-backup", &config];
    let second = Options::default().flags(&flags).start();
    let entry = await_archived(&first);
    await_log(&second, "it has asked the leader", |log| log["last_entry"].as_u64() >= Some(entry));
    unmount(&shelf, true);
    eventually("the second leads", WAIT_MAX, || {
        first.post("/leader", &json!({"id": "2"}));
        status(&second)["log"]["alarm"].as_str()?.contains("with one empty line").then_some(())
    });
    fs::create_dir(shelf.folder().join("b.gz.log")).unwrap();
    fs::write(shelf.folder().join("b.gz.log/timelines"), "\n").unwrap();
    await_copy(&second, entry);
    assert_eq!(after(&shelf, await_archived(&second)), Ok(contents(&second)));
}

#[test]
fn a_probe_fails_while_the_only_copy_is_gone() {
    let shelf = Shelf::new();
    let mut server = server(&shelf.exec_config(&commands(&shelf), &json!({})));
    let copy = shelf.folder().join(text(&await_backup(&server)["last_name"]));
    shelf.exec_config(&commands(&shelf), &json!({ "interval": "1000h" }));
    server.restart();
    eventually("the copy counts", WAIT_MAX, || (server.get(PROBE).status() == 200).then_some(()));
    set_flag(&shelf, "waits", true);
    delete(&copy);
    let says = |words: &str| server.get(PROBE).text().contains(words).then_some(());
    eventually("the loss is noticed", WAIT_MAX, || says("was removed or changed"));
    set_flag(&shelf, "waits", false);
    eventually("it is made up for", WAIT_MAX, || says("backup ok"));
    assert!(copy.exists());
}

#[test]
fn nothing_is_removed_while_the_copies_cannot_be_seen() {
    let shelf = Shelf::new();
    let more = json!({ "timestamp": true, "keep": 2 });
    // The target returns right after it has denied having the copy that the file `returns` names.
    let mut commands = commands(&shelf);
    let returns = r#"[ "$f" != "$(cat ../returns 2>/dev/null)" ] || rm -f ../hides"#;
    commands["fetch"] = json!(format!("{} && {{ {returns}; }}", text(&commands["fetch"])));
    let server = server(&shelf.exec_config(&commands, &more));
    let copy = text(&await_backup(&server)["last_name"]);
    let sequence = status(&server)["sequence"].as_u64().unwrap();
    set_flag(&shelf, "hides", true);
    eventually("more copies are stored", WAIT_MAX, || {
        (status(&server)["sequence"].as_u64() > Some(sequence + 3)).then_some(())
    });
    assert!(shelf.copies().contains(&copy));
    fs::write(shelf.beside("returns"), &copy).unwrap();
    eventually("the target returns", WAIT_MAX, || (!shelf.beside("hides").exists()).then_some(()));
    server.execute(&["INSERT INTO t DEFAULT VALUES"]);
    eventually("none was forgotten", WAIT_MAX, || (shelf.copies().len() == 2).then_some(()));
}
