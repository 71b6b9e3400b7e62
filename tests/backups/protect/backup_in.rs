//! Tests `backup --in`, which backs up an application's file once.

use std::fs;

use super::into::tenant;
use super::{Machine, SCHEMA};
use crate::client::program::RunOutput;
use crate::support::database;

fn back_up(machine: &Machine, options: &[&str]) -> RunOutput {
    machine.run(&[&["backup", "--in", "app.db"], options].concat())
}

#[test]
fn each_form_has_the_commits_that_are_only_in_the_wal() {
    let machine = Machine::new(&format!("PRAGMA journal_mode=WAL; {SCHEMA}"));
    let application = machine.connect();
    application
        .execute_batch("DELETE FROM t WHERE id > 10; INSERT INTO t(v) VALUES('new')")
        .unwrap();
    let key = machine.run(&["keygen", "-o", "key"]).expect();
    let forms = [
        &["--fmt", "delete"][..],
        &["--fmt", "sql"],
        &["--vacuum"],
        &["--compress", "--recipient", key.trim()],
    ];
    for (number, form) in forms.into_iter().enumerate() {
        let name = format!("{number}.backup");
        back_up(&machine, &[form, &["-o", &name]].concat()).expect();
        machine.run(&["diff", "--exit-code", "--identity", "key", &name, "app.db"]).expect();
        machine.run(&["restore", &name, "--identity", "key", "-o", "out.db", "--replace"]).expect();
        assert_eq!(database::contents(&machine.path("out.db")), machine.contents());
    }
    assert_eq!(database::contents(&machine.path("0.backup")), machine.contents());
    assert!(machine.run(&["dump", "--in", "app.db", "t"]).expect().contains("'new'"));
    machine.run(&["dump", "--in", "app.db", "u"]).fails(1, "no such table: u");
}

#[test]
fn only_a_backup_of_the_same_file_replaces_an_older_one() {
    let machine = Machine::new(SCHEMA);
    let names = || {
        let entries =
            fs::read_dir(machine.path("disk")).unwrap().map(|entry| entry.unwrap().file_name());
        entries.filter(|name| !name.to_string_lossy().ends_with(".json")).count()
    };
    let options = ["-o", "disk/app.db", "--if-changed", "--exit-unchanged"];
    back_up(&machine, &options).expect();
    assert_eq!(back_up(&machine, &options).status, Some(10));
    for own in ["./app.db", "app.db-wal"] {
        back_up(&machine, &["-o", own]).fails(2, "would replace a file of its database");
    }
    machine.write("DELETE FROM t WHERE id = 1");
    back_up(&machine, &options).expect();
    assert_eq!(
        (names(), database::contents(&machine.path("disk/app.db"))),
        (1, machine.contents())
    );

    let assert_kept = |count| {
        let replaced = back_up(&machine, &options);
        assert!(
            replaced.stderr.contains("not known to be an earlier backup"),
            "{}",
            replaced.stderr
        );
        assert_eq!((replaced.status, names()), (Some(0), count));
    };
    fs::rename(machine.path("app.db"), machine.path("lost.db")).unwrap();
    machine.write(SCHEMA);
    assert_kept(2);
    let earlier = fs::read(machine.path("app.db")).unwrap();
    machine.write("DELETE FROM t WHERE id = 1");
    back_up(&machine, &options).expect();
    fs::write(machine.path("app.db"), earlier).unwrap();
    assert_kept(3);
    machine.write("DELETE FROM t");
    assert_kept(4);
}

/// Backs up the file after a change, and returns whether the previous backup was replaced.
fn is_continued(machine: &Machine, options: &[&str]) -> bool {
    let output = back_up(machine, &[&["-o", "disk/app.db", "--no-verify"], options].concat());
    let is_kept = output.stderr.contains("it is kept as");
    assert_eq!(is_kept, output.stderr.contains("--assume-same"), "{}", output.stderr);
    output.expect();
    !is_kept
}

#[test]
fn ordinary_writes_continue_the_backups_of_a_file() {
    let machine = Machine::new("PRAGMA journal_mode=WAL; CREATE TABLE tiny(v)");
    let rows = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 500)";
    for sql in [
        "INSERT INTO tiny VALUES('a')",
        "UPDATE tiny SET v = 'b'",
        &format!(
            "CREATE TABLE t(name, seen); {rows} INSERT INTO t SELECT 'n' || i, i / 7.0 FROM n"
        ),
        "DELETE FROM t WHERE rowid % 5 > 0; VACUUM",
        "UPDATE t SET seen = random()",
        "ALTER TABLE t RENAME TO u; ALTER TABLE u ADD more; ALTER TABLE u DROP seen",
        &format!("CREATE TABLE log(line); {rows} INSERT INTO log SELECT random() FROM n"),
        "INSERT INTO log SELECT random() FROM log; DELETE FROM log WHERE rowid <= 500",
        "CREATE TABLE kv(k PRIMARY KEY, v) WITHOUT ROWID; INSERT INTO kv SELECT line, 1 FROM log;
         INSERT INTO kv SELECT ~k, 1 FROM kv",
        "REPLACE INTO kv SELECT k, random() FROM kv",
    ] {
        machine.write(sql);
        assert!(is_continued(&machine, &[]), "{sql}");
    }
}

#[test]
fn a_file_that_is_overwritten_in_place_keeps_its_backups() {
    let (machine, other) = (Machine::new(&tenant("ann")), Machine::new(&tenant("bob")));
    let key = machine.run(&["keygen", "-o", "key"]).expect();
    let options = ["--recipient", key.trim()];
    let overwrite =
        |from: &Machine, name| fs::copy(from.path(name), machine.path("app.db")).unwrap();
    fs::copy(machine.path("app.db"), machine.path("old.db")).unwrap();
    assert!(is_continued(&machine, &options));
    machine.write("INSERT INTO post SELECT id + 80, 'new ' || id FROM post WHERE id < 5");
    assert!(is_continued(&machine, &options));
    overwrite(&machine, "old.db");
    assert!(!is_continued(&machine, &options));
    overwrite(&other, "app.db");
    assert!(!is_continued(&machine, &options));
    machine.write("DELETE FROM user; DELETE FROM post");
    assert!(!is_continued(&machine, &options));
    assert!(!fs::read_to_string(machine.path("disk/app.db.json")).unwrap().contains("country"));
    machine.write("DELETE FROM country");
    assert!(is_continued(&machine, &[&options[..], &["--assume-same"]].concat()));
}

#[test]
fn a_large_seed_table_does_not_hide_another_tenant() {
    let seeds = "CREATE TABLE seed AS SELECT 'word ' || a.id || ' ' || b.id FROM post a, post b;";
    let [machine, other] =
        ["ann", "bob"].map(|name| Machine::new(&format!("{};{seeds}", tenant(name))));
    assert!(is_continued(&machine, &[]));
    fs::copy(other.path("app.db"), machine.path("app.db")).unwrap();
    assert!(!is_continued(&machine, &[]));
}

#[test]
fn only_a_broken_structure_fails_the_verification() {
    let machine = Machine::new("");
    let application = machine.connect();
    application.create_collation("reverse", |a, b| b.cmp(a)).unwrap();
    application.execute_batch(&SCHEMA.replace("t(v)", "t(v COLLATE reverse)")).unwrap();
    back_up(&machine, &["-o", "backup.db"]).expect();
    machine.run(&["verify", "backup.db"]).expect();
    let (good, mut bytes) =
        (fs::read(machine.path("backup.db")).unwrap(), fs::read(machine.path("app.db")).unwrap());
    assert!(good == bytes);
    bytes[40_960..45_056].fill(0xff);
    fs::write(machine.path("app.db"), bytes).unwrap();
    assert_eq!(back_up(&machine, &["-o", "backup.db"]).status, Some(7));
    assert_eq!(back_up(&machine, &["-o", "-"]).status, Some(7));
    assert!(fs::read(machine.path("backup.db")).unwrap() == good);
}
