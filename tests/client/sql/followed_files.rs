//! `import --follow FILE`: restarts, rotations, power cuts, other importers and restores.

use std::path::Path;
use std::process::Command;

use super::pipes::{await_message, await_rows, server};
use crate::client::program::{Running, quorlite};
use crate::support::eventually;
use crate::support::server::{START_MAX, Server};

/// Runs a shell script that acts as the file's writer or as log rotation. Its function `rows`
/// prints a CSV line for each argument.
fn run_script(dir: &Path, script: &str) {
    let script = format!(r#"rows() {{ printf '%s,x\r\n' "$@"; }}; {script}"#);
    let ran = Command::new("sh").args(["-ec", &script]).current_dir(dir).status();
    assert!(ran.expect("the shell starts").success(), "{script}");
}

fn follow(server: &Server, words: &[&str]) -> Running {
    quorlite(server, &[&["import", "--follow"], words, &["t"]].concat()).start()
}

fn await_up_to(server: &Server, last: u32) {
    await_rows(server, &(1..=last).map(|n| n.to_string()).collect::<Vec<_>>().join(","));
}

#[test]
fn a_file_is_followed_through_rotations_with_and_without_restarts() {
    let server = server();
    let steps = [
        ("echo n,note >$f; rows 1 >>$f; printf 2, >>$f", 1),
        ("echo x >>$f", 2),
        ("rows 3 >>$f; mv $f $f.1; rows 4 >$f", 4),
        ("rows 5 >>$f.1", 5),
        ("rows 6 >>$f; mv $f.1 $f.2; gzip $f.2; cp $f $f.1", 6),
        (": >$f; rows 7 8 9 >>$f", 9),
        ("rows 10 >>$f; rm $f.*; mv $f $f.2; gzip $f.2; rows 11 >$f.1; rows 12 >$f", 12),
        ("rows 13 >>$f; mv $f $f-20260501", 13),
        (r"printf 'note;n\nx;14\n' >$f", 14),
        ("cp $f new; echo 'x;15' >>new; mv new $f", 15),
    ];
    for (file, restarts) in [("a.csv", false), ("b.csv", true)] {
        server.execute(&["DELETE FROM t"]);
        let mut client = None;
        for (script, last) in steps {
            drop(client.take_if(|_| restarts));
            run_script(server.temp_dir(), &format!("f={file}; {script}"));
            client.get_or_insert_with(|| follow(&server, &[file]));
            await_up_to(&server, last);
        }
    }
    let stderr = std::fs::read_to_string(server.temp_dir().join("errors")).unwrap();
    assert!(!stderr.contains("left out"), "{stderr}");
}

#[test]
fn a_copy_with_the_time_of_its_original_is_not_read_after_a_rotation() {
    let server = server();
    run_script(server.temp_dir(), "echo n,note >m; rows 1 >>m");
    let client = follow(&server, &["m"]);
    await_up_to(&server, 1);
    drop(client);
    let copy = "cp m m.20270105; rows 2 >>m; touch -r m m.20270105";
    run_script(server.temp_dir(), &format!("{copy}; mv m m.1; rows 3 >m"));
    let _client = follow(&server, &["m"]);
    await_up_to(&server, 3);
}

#[test]
fn lines_that_may_be_missing_from_a_file_are_reported() {
    let server = server();
    for (script, last, words) in [
        ("rows 0 >m.9; echo n,note >m; rows 1 2 3 >>m", 3, "its rotated files are not read"),
        ("truncate -s +99 m; rows 4 5 6 7 >>m", 7, "m:5: a line has only"),
        ("head -n 5 m >m.3; rows 8 >m", 8, "m.3: this copy ends before"),
        ("printf 9,x >>m; mv m m.2; rows 10 >m", 10, "resuming after"),
        ("rows 11 >>m; mv m old; rows 12 >m", 12, "m: the file was moved"),
        ("rm m; rows 13 >m", 13, "is gone, so"),
        ("echo packed >m.1.xz; rows 14 >>m", 14, "cannot read m.1.xz"),
    ] {
        run_script(server.temp_dir(), script);
        let _client = follow(&server, &["m"]);
        await_up_to(&server, last);
        await_message(&server, words);
    }
}

/// Runs an import that must stop, and returns the values of `--resume-at` that it suggests.
fn resume_points(server: &Server, words: &[&str]) -> Vec<String> {
    let ran = quorlite(server, &[&["import", "--follow"], words, &["t"]].concat()).run();
    ran.fails(2, "--resume-at");
    let value = |rest: &str| rest.split([' ', '.']).next().unwrap_or_default().to_owned();
    ran.stderr.split("--resume-at ").skip(1).map(value).collect()
}

#[test]
fn an_edited_or_shrunk_file_stops_the_import_until_a_line_is_named() {
    let server = server();
    run_script(server.temp_dir(), "echo n,note >m; seq -f %.0f,$(printf %0100d 0) 40 >>m");
    let mut client = follow(&server, &["m"]);
    await_up_to(&server, 40);
    run_script(server.temp_dir(), "sed -i 5d m; rows 41 >>m");
    assert_eq!(client.status(), Some(2));
    for (script, last) in [
        ("", 41),
        ("tail -n 20 m >new; mv new m; rows 42 >>m", 42),
        ("sed -i '$d' m; rows 43 >>m", 43),
        (": >m; rows 44 45 >>m", 45),
        ("sed -i s/44/0/ m; rows 46 >>m", 46),
        ("truncate -s -6 m; rows 47 >>m", 47),
    ] {
        run_script(server.temp_dir(), script);
        let point = resume_points(&server, &["m"]).remove(0);
        await_up_to(&server, last - if last == 45 { 2 } else { 1 });
        let _client = follow(&server, &["--resume-at", &point, "m"]);
        await_up_to(&server, last);
        // A service may keep the option, which has no effect any more.
        if last == 47 {
            let _restarted = follow(&server, &["--resume-at", &point, "m"]);
            run_script(server.temp_dir(), "rows 48 >>m");
            await_up_to(&server, 48);
        }
    }
}

#[test]
fn a_dropped_table_stops_the_import_but_a_deletion_does_not() {
    let server = server();
    run_script(server.temp_dir(), "echo n,note >m; rows 1 >>m");
    let mut client = follow(&server, &["m"]);
    await_rows(&server, "1");
    server.execute(&["DELETE FROM t"]);
    run_script(server.temp_dir(), "rows 2 >>m");
    await_rows(&server, "2");
    server.execute(&["DROP TABLE t", "CREATE TABLE t(n, note)"]);
    run_script(server.temp_dir(), "rows 3 >>m");
    assert_eq!(client.status(), Some(2));
    let client = follow(&server, &["--resume-at", &resume_points(&server, &["m"])[1], "m"]);
    await_rows(&server, "3");
    drop(client);
    server.execute(&["DROP TABLE t"]);
    let start = resume_points(&server, &["--create", "m"]).remove(0);
    let _client = follow(&server, &["--create", "--resume-at", &start, "m"]);
    let exists = || server.value("SELECT count(*) FROM pragma_table_info('t')") != 0;
    eventually("the table", START_MAX, || exists().then_some(()));
    await_up_to(&server, 3);
}

#[test]
fn a_record_of_several_lines_survives_a_restart_within_it() {
    let server = server();
    for (script, last) in
        [(r#"printf 'n,note\n1,"a\nb"\n2,"c\r' >m"#, 1), (r#"printf '\nd"\n' >>m"#, 2)]
    {
        run_script(server.temp_dir(), script);
        let _client = follow(&server, &["m"]);
        await_up_to(&server, last);
    }
    assert_eq!(server.value("SELECT group_concat(note) FROM t"), "a\nb,c\r\nd");
}

#[test]
fn a_position_of_release_0_7_is_continued() {
    let server = server();
    run_script(server.temp_dir(), r"printf 'note;n\nx;1\nx;2\n' >m");
    quorlite(&server, &["execute", "--once", "INSERT INTO t(n) VALUES(1)"]).run().expect();
    let layout = r#"{"header":"note;n","separator":59,"is_spaced":false,"is_json":false,
        "proofs_missing":0,"sign":"Nothing","skipped":{"checksums":{}}}"#;
    let points = format!("[[2,11,{}]]", crc32c::crc32c(b"note;n\nx;1\n"));
    let mark = format!(r#"{{"inode":[1,1],"modified":1,"points":{points},"layout":{layout}}}"#);
    let position = format!(r#"{{"since":0,"marks":[{mark}],"gone":[],"layout":{layout}}}"#);
    server.execute(&[&format!(
        "INSERT INTO quorlite_keys(user, key, at, request, answer) \
         VALUES('', 'follow t old', 0, x'0102030405060708', '{position}')"
    )]);
    let _client = follow(&server, &["--source=old", "m"]);
    await_up_to(&server, 2);
}

#[test]
fn copies_by_hand_repeat_no_row() {
    let server = server();
    run_script(server.temp_dir(), "echo n,note >m; rows 1 2 >>m");
    let _client = follow(&server, &["m"]);
    await_up_to(&server, 2);
    for (script, last) in [
        ("cp m m-20260501; until [ m -nt m-20260501 ]; do sleep .1; touch m; done", 2),
        ("rows 3 >>m; mv m m.1; rows 4 >m", 4),
    ] {
        run_script(server.temp_dir(), script);
        await_up_to(&server, last);
    }
}

#[test]
fn the_rest_of_a_line_that_a_truncation_has_cut_is_no_row() {
    let server = server();
    // Only the creation time distinguishes a copy from a renamed file.
    if std::fs::metadata(server.temp_dir()).unwrap().created().is_err() {
        return;
    }
    run_script(server.temp_dir(), "echo n,note >m; rows 1 >>m; printf 7 >>m");
    let _client = follow(&server, &["m"]);
    await_up_to(&server, 1);
    run_script(server.temp_dir(), "until [ now -nt m ]; do sleep .1; touch now; done");
    run_script(server.temp_dir(), "cp m m.1; rows 8 2 >m");
    await_up_to(&server, 2);
    await_message(&server, "m:1: \"8,x\" may be the rest of a line");
}

#[test]
fn a_position_is_shared_by_importers_and_reset_by_a_restore() {
    let server = server();
    let run = |words: &[&str]| quorlite(&server, words).run().expect();
    run_script(server.temp_dir(), "echo n,note >m; rows 1 >>m");
    let clients = [follow(&server, &["m"]), follow(&server, &["--batch=1", "m"])];
    await_up_to(&server, 1);
    run(&["backup", "one.db"]);
    run_script(server.temp_dir(), "rows 2 100 3 >>m");
    await_up_to(&server, 3);
    run(&["restore", "--yes", "one.db"]);
    await_up_to(&server, 3);
    run_script(server.temp_dir(), "rows 4 >>m");
    await_up_to(&server, 4);
    await_message(&server, "has changed the stored position");
    drop(clients);
    let history = run(&["history", "-n", "0"]);
    assert!(!history.contains("quorlite_keys") && !history.contains("SELECT"), "{history}");

    run_script(server.temp_dir(), "cp m other");
    quorlite(&server, &["import", "--follow", "other", "t"]).run().fails(2, "--source");
    let _other = follow(&server, &["--source=other", "other"]);
    await_rows(&server, "1,2,3,4,1,2,3,4");
}

#[test]
fn a_position_outlasts_other_keys_and_a_wrong_set_up() {
    let server = server();
    run_script(server.temp_dir(), "rows 1 2 $(seq 100 199) >m");
    let wrong = ["import", "--follow", "--no-header", "m", "t"];
    quorlite(&server, &wrong).run().fails(7, "no line of m fits");
    run_script(server.temp_dir(), "rows 1 2 >m");
    let words = ["--no-header", "--columns=n,note", "m"];
    let client = follow(&server, &words);
    await_up_to(&server, 2);
    drop(client);
    server.execute(&[
        "UPDATE quorlite_keys SET at = 0",
        "INSERT INTO quorlite_keys VALUES(2000000, '', 'late', unixepoch(), x'', '')",
    ]);
    quorlite(&server, &["execute", "--once", "DELETE FROM t WHERE 0"]).run().expect();
    assert_eq!(server.value("SELECT count(*) FROM quorlite_keys WHERE at = 0"), 1);
    run_script(server.temp_dir(), "rows 3 >>m");
    let _client = follow(&server, &words);
    await_up_to(&server, 3);
    assert_eq!(server.value("SELECT min(place) FROM quorlite_keys"), 2_000_000);
}

#[test]
fn a_new_header_with_an_unknown_name_ends_the_import_until_the_column_is_added() {
    let server = server();
    for (file, header, row) in [("a", "volts,n,note", "9,3,x"), ("b", "n,volts", "3,9")] {
        server.execute(&["DROP TABLE t"]);
        run_script(server.temp_dir(), &format!("echo n,note >{file}; rows 1 >>{file}"));
        let mut client = follow(&server, &["--create", "--source", file, file]);
        let exists = || server.value("SELECT count(*) FROM pragma_table_info('t')") != 0;
        eventually("the table", START_MAX, || exists().then_some(()));
        run_script(server.temp_dir(), &format!("printf '%s\n' note,n x,2 n,note >>{file}"));
        await_up_to(&server, 2);
        run_script(
            server.temp_dir(),
            &format!("mv {file} {file}.1; printf '%s\n' {header} {row} >{file}"),
        );
        assert_eq!(client.status(), Some(1));
        await_message(&server, "table t has no column named volts: add it");
        server.execute(&["ALTER TABLE t ADD volts"]);
        let _client = follow(&server, &["--source", file, file]);
        await_up_to(&server, 3);
    }
}

#[test]
fn skipped_lines_are_remembered_through_restarts() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE t(n INTEGER, note TEXT)"]);
    for (script, rows) in [
        ("printf '%s\n' 'Meter 1' 'n;note' '7;unit' '1,5;x' >m", "1.5"),
        ("mv m m.3; printf '%s\n' 'Meter 2' 'n;note' '7;unit' '1.000;x' '2;x' >m", "1.5,1000,2"),
        ("mv m m.2; printf '%s;x\n' 3 4 5 >m", "1.5,1000,2,3,4,5"),
        ("mv m m.1; printf '%s\n' 'note;n' 'x;6' >m", "1.5,1000,2,3,4,5,6"),
    ] {
        run_script(server.temp_dir(), script);
        let _client = follow(&server, &["--skip-lines=1,3", "--decimal=comma", "m"]);
        await_rows(&server, rows);
    }
}

#[test]
fn a_position_separated_from_its_rows_is_reported() {
    let server = server();
    let run = |words: &[&str]| quorlite(&server, words).run();
    run(&["backup", "empty.db"]).expect();
    server.execute(&["INSERT INTO t(n) VALUES(1)"]);
    run_script(server.temp_dir(), "echo n,note >m; rows 2 >>m");
    let _client = follow(&server, &["-q", "m"]);
    await_up_to(&server, 2);
    await_message(&server, "The table has rows already");
    let dump = quorlite(&server, &["sqlite3", "a.db", ".dump"]).run();
    let restore = run(&["restore", "--yes", "--table", "t", "empty.db"]);
    for (ran, words) in [(dump, "leaves out the position"), (restore, "keeps its position for t")] {
        assert!(ran.stderr.contains(words), "{ran:?}");
        ran.expect();
    }
}

#[test]
fn a_file_that_is_slowly_rewritten_repeats_no_row() {
    let server = server();
    run_script(server.temp_dir(), "echo n,note >all; rows $(seq 41) >>all; head -n 41 all >m");
    let _client = follow(&server, &["m"]);
    await_up_to(&server, 40);
    run_script(server.temp_dir(), "{ sleep .5; head -n 9 all; sleep .5; tail -n +10 all; } >m");
    await_up_to(&server, 41);
}
