//! Tests `backup --in`, which backs up an application's file once.

use std::fs;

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
