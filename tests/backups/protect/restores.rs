//! Tests that a restore gives a protected file back as it was, and only to those who had it.
//!
//! These are quick tests.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, symlink};
use std::path::Path;

use rustix::fs::{XattrFlags, getxattr, setxattr};
use serde_json::json;

use super::{Machine, SCHEMA, WAIT_MAX};
use crate::client::program::{RunOutput, quorlite};
use crate::support::database;
use crate::support::programs::client_program;
use crate::support::server::{Options, Server};
use crate::support::skipping::skip;

const SMALL: &str = "CREATE TABLE t(v); INSERT INTO t VALUES('confidential')";

/// A database below two directories that a test may remove.
const NESTED: &str = "secret-shop/data/app.db";

const ACL: &str = "system.posix_acl_access";

type Access = (u32, u32, u32);

fn access(path: &Path) -> Access {
    let metadata = fs::metadata(path).expect("it exists");
    (metadata.uid(), metadata.gid(), metadata.mode() & 0o7777)
}

fn set_access(path: &Path, (owner, group, mode): Access) {
    chown(path, Some(owner), Some(group)).expect("this is root");
    fs::set_permissions(path, Permissions::from_mode(mode)).expect("this is root");
}

fn lacks_root() -> bool {
    let lacks = !rustix::process::geteuid().is_root();
    if lacks {
        skip("only root can change an owner");
    }
    lacks
}

impl Machine {
    /// Moves the database to [`NESTED`], with this access for it and its directories, innermost first.
    fn nested(accesses: [Access; 3]) -> Self {
        let machine = Self::new(&format!("PRAGMA journal_mode = WAL; {SMALL}"));
        let file = machine.path(NESTED);
        fs::create_dir_all(machine.path("secret-shop/data")).expect("a directory can be made");
        fs::rename(machine.path("app.db"), &file).expect("the database exists");
        file.ancestors().zip(accesses).for_each(|(path, access)| set_access(path, access));
        machine
    }

    fn protect_nested(&self, options: &[&str]) -> RunOutput {
        self.run(&[&["protect", "--once", NESTED, &self.url], options].concat())
    }

    fn nested_accesses(&self) -> Vec<Access> {
        self.path(NESTED).ancestors().take(3).map(access).collect()
    }

    fn shell(&self, line: &str) -> (bool, String) {
        let mut shell = std::process::Command::new("sh");
        let output = shell.args(["-c", line]).current_dir(self.path("")).output().expect("sh runs");
        (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
    }
}

/// An application may keep a checksum in each page, as SQLite's `cksumvfs` does.
#[test]
fn every_state_comes_back_byte_for_byte() {
    let machine = Machine::new(SCHEMA);
    let mut states = Vec::new();
    for sql in ["", "DELETE FROM t WHERE id > 9", "PRAGMA journal_mode = WAL", "DELETE FROM t"] {
        machine.write(sql);
        machine.once(&[]).expect();
        states.push(fs::read(machine.path("app.db")).unwrap());
    }
    let history = machine.history();
    let (time, entry) = (history[1]["time"].as_str().unwrap(), history[1]["entry"].to_string());
    let ways: [&[&str]; 4] = [&["--newest-copy"], &["--before", &entry], &["--at", time], &[]];
    for (options, state) in ways.into_iter().zip(states) {
        let restored = fs::read(machine.try_restore(options).unwrap()).unwrap();
        assert_eq!(restored[..100], state[..100], "{options:?}");
        assert!(restored == state, "{options:?}");
    }
}

#[test]
fn a_lost_file_and_its_directories_get_their_owners_and_modes() {
    if lacks_root() {
        return;
    }
    let mut machine = Machine::nested([(7, 7, 0o600), (1000, 33, 0o2770), (1001, 0, 0o711)]);
    let public = machine.run(&["keygen", "-o", "key"]).expect();
    let public = public.split_whitespace().find(|word| word.starts_with("age1")).unwrap();
    machine.url += &format!("&recipient={public}");
    machine.protect_nested(&[]).expect();
    set_access(&machine.path(NESTED), (1000, 33, 0o4660));
    machine.protect_nested(&[]).expect();
    let (file, top) = (machine.path(NESTED), machine.path("secret-shop"));
    let expected = [(1000, 33, 0o660), (1000, 33, 0o2770), (1001, 0, 0o711)];
    let restore = |more: &[&str]| machine.read(&[&["restore", "--identity", "key"], more].concat());

    // The path would be in base64, after the 24 characters of the header.
    let catalogue = fs::read_to_string(machine.path("disk/quorlite.db.gz.catalogue.json")).unwrap();
    assert!(catalogue.contains(":YWdlLWVuY3J5cHRpb24") && !catalogue.contains("secret-shop"));

    fs::remove_dir_all(&top).unwrap();
    restore(&["-o", "other/data/app.db", "--replace"]).fails(8, "does not exist: create it");
    restore(&["-o", NESTED, "--replace", "--newest-copy"]).expect();
    assert_eq!(machine.nested_accesses(), [(7, 7, 0o600), expected[1], expected[2]]);
    let output = restore(&["-o", NESTED, "--replace"]);
    assert!(
        output.stderr.contains("previous file had owner 7:7 and mode 600"),
        "{}",
        output.stderr
    );
    assert_eq!(machine.nested_accesses(), expected);

    fs::remove_file(&file).unwrap();
    restore(&["-o", NESTED]).expect();
    assert_eq!(machine.nested_accesses(), expected);

    fs::remove_dir_all(&top).unwrap();
    machine.protect_nested(&["--restore-if-missing", "--identity", "key"]).expect();
    assert_eq!(machine.nested_accesses(), expected);
}

#[test]
fn a_file_in_another_place_gains_no_readers() {
    if lacks_root() {
        return;
    }
    let machine = Machine::nested([(1000, 33, 0o664), (1000, 33, 0o750), (0, 0, 0o755)]);
    fs::create_dir(machine.path("public")).unwrap();
    set_access(&machine.path("public"), (5, 6, 0o755));
    set_access(&machine.path(""), (0, 0, 0o755));
    machine.protect_nested(&[]).expect();
    machine.read(&["restore", "-o", "public/copy.db"]).expect();
    assert_eq!(access(&machine.path("public/copy.db")), (5, 6, 0o600));
    machine.read(&["restore", "-o", "public/app.db", "--replace"]).expect();
    // Where the temporary directory is closed, it withholds the same permissions in both places.
    let is_open = machine.path("").ancestors().all(|dir| access(dir).2 & 1 == 1);
    let mode = if is_open { 0o660 } else { 0o664 };
    assert_eq!(access(&machine.path("public/app.db")), (1000, 33, mode));
}

#[test]
fn an_access_control_list_comes_back_or_stays() {
    // The owner and one other user may write, but the group may not even read.
    let list = |user: u32| {
        let entries = [(1_u16, 6_u16, !0), (2, 6, user), (4, 0, !0), (16, 6, !0), (32, 0, !0)];
        let entries = entries.map(|(tag, bits, id): (_, _, u32)| {
            [&tag.to_le_bytes()[..], &bits.to_le_bytes(), &id.to_le_bytes()].concat()
        });
        [2_u32.to_le_bytes().to_vec(), entries.concat()].concat()
    };
    let machine = Machine::new(SMALL);
    let file = machine.path("app.db");
    if setxattr(&file, ACL, &list(33), XattrFlags::empty()).is_err() {
        return skip("the file system has no access control lists");
    }
    let restored_list = || {
        machine.read(&["restore", "-o", "app.db", "--replace"]).expect();
        let mut value = [0; 100];
        getxattr(&file, ACL, &mut value).map(|bytes| value[..bytes].to_vec())
    };
    machine.once(&[]).expect();
    machine.lose();
    assert_eq!(restored_list(), Ok(list(33)));
    setxattr(&file, ACL, &list(34), XattrFlags::empty()).unwrap();
    assert_eq!(restored_list(), Ok(list(34)));
}

#[test]
fn a_user_who_cannot_change_the_owner_gets_the_command() {
    if lacks_root() {
        return;
    }
    let machine = Machine::new(SMALL);
    let file = machine.path("app.db");
    set_access(&file, (1000, 33, 0o660));
    machine.once(&[]).expect();
    machine.lose();
    let (is_done, remarks) = machine.shell(&format!(
        "HOME=. setpriv --bounding-set=-all --inh-caps=-all {} restore --from '{}' -o app.db",
        client_program(),
        machine.url
    ));
    assert!(is_done && access(&file) == (0, 0, 0o600), "{remarks}");
    let command = remarks.lines().find_map(|line| line.split_once("run: ")).unwrap().1;
    assert!(machine.shell(&command.replace("sudo ", "")).0);
    assert_eq!(access(&file), (1000, 33, 0o660));
}

#[test]
fn a_link_out_of_the_directory_is_followed_only_to_the_recorded_path() {
    let machine = Machine::new(SMALL);
    for dir in ["volume", "etc"] {
        fs::create_dir(machine.path(dir)).unwrap();
    }
    let (link, real) = (machine.path("app.db"), machine.path("volume/real.db"));
    fs::rename(&link, &real).unwrap();
    symlink("volume/real.db", &link).unwrap();
    machine.once(&[]).expect();
    let contents = machine.contents();
    fs::remove_file(&real).unwrap();
    machine.once(&["--restore-if-missing"]).expect();
    assert_eq!(database::contents(&real), contents);

    fs::write(machine.path("etc/other"), "text").unwrap();
    for victim in ["etc/other", "etc/new"] {
        fs::remove_file(&link).unwrap();
        symlink(victim, &link).unwrap();
        machine
            .read(&["restore", "-o", "app.db", "--replace"])
            .fails(1, "is a link that leads out");
    }
    assert_eq!(fs::read_to_string(machine.path("etc/other")).unwrap(), "text");
    assert_eq!(fs::read_dir(machine.path("etc")).unwrap().count(), 1);
}

#[test]
fn a_file_that_was_deleted_under_its_application_is_not_restored() {
    for mode in ["wal", "delete"] {
        let machine = Machine::new(&format!("PRAGMA journal_mode = {mode}; {SMALL}"));
        machine.once(&[]).expect();
        let application = machine.connect();
        application.execute_batch("INSERT INTO t VALUES('later')").unwrap();
        fs::remove_file(machine.path("app.db")).unwrap();
        machine.read(&["restore", "-o", "app.db", "--replace"]).fails(1, "was deleted");
        assert_ne!(machine.read(&["restore", "-o", "app.db"]).status, Some(0));
        let output = machine.once(&["--restore-if-missing"]);
        output.fails(1, "was deleted");
        assert!(!machine.path("app.db").exists());
        assert!(machine.shell(output.stderr.split_once("stop it: ").unwrap().1).0);
        drop(application);
        let rescued = database::open(&machine.path("app.db.rescued"));
        assert_eq!(rescued.query_one("SELECT count(*) FROM t", [], |row| row.get(0)), Ok(2));
        machine.once(&["--restore-if-missing"]).expect();
    }
}

#[test]
fn an_open_side_file_prevents_a_restore() {
    let machine = Machine::new(SMALL);
    machine.once(&[]).expect();
    for name in ["app.db-wal", "app.db-shm", "app.db-journal"] {
        let _open = fs::File::create(machine.path(name)).unwrap();
        machine.read(&["restore", "-o", "app.db", "--replace"]).fails(1, &format!("{name} open"));
    }
}

#[test]
fn an_empty_directory_is_a_new_target_only_with_its_marker() {
    let machine = Machine::new(SMALL);
    fs::rename(machine.path("app.db"), machine.path("later.db")).unwrap();
    machine.once(&["--restore-if-missing"]).fails(3, ".quorlite-new");
    fs::write(machine.path("disk/.quorlite-new"), "").unwrap();
    machine.once(&["--restore-if-missing"]).expect();
    fs::rename(machine.path("later.db"), machine.path("app.db")).unwrap();
    machine.once(&["--restore-if-missing"]).expect();
    assert!(!machine.path("disk/.quorlite-new").exists());

    // A service waits for the disk.
    let contents = machine.contents();
    machine.lose();
    fs::rename(machine.path("disk"), machine.path("unplugged")).unwrap();
    fs::create_dir(machine.path("disk")).unwrap();
    let service = machine.start(&["--restore-if-missing"]);
    service.await_line("is not known to be new");
    fs::rename(machine.path("unplugged"), machine.path("disk")).unwrap();
    service.await_line("the file is protected");
    assert_eq!(machine.contents(), contents);
}

#[test]
fn no_entry_point_loads_a_protected_file_into_an_open_node() {
    let machine = Machine::new(SMALL);
    machine.once(&[]).expect();
    let (url, backup) = (machine.url.as_str(), machine.backups().remove(0));
    let copy = machine.try_restore(&[]).unwrap().display().to_string();
    let labelled = format!("{url}&label=nas");
    let server = Options::default().flags(&["-auto-backup", &labelled]).start();
    for arguments in [
        &["restore", "--from", url][..],
        &["restore", "--from", url, "--newest-copy", "--no-settings"],
        &["restore", "--from", url, "--table", "t", "--yes"],
        &["restore", &copy],
        &["boot", &copy],
    ] {
        quorlite(&server, arguments).run().fails(1, "the data of a protected file");
    }
    let refusal = server.post("/backups/fetch", &json!({"label": "nas", "copy": backup}));
    assert!(
        refusal.status() == 403 && refusal.text().contains("protected file"),
        "{}",
        refusal.text()
    );
    assert_eq!(server.value("SELECT count(*) FROM sqlite_schema"), 0);
    drop(server);

    let mut node = Options::default().flags(&["-auto-restore", url]).build();
    node.spawn();
    assert!(
        !node.wait(WAIT_MAX).success() && node.log().contains("protected file"),
        "{}",
        node.log()
    );
    let server = Server::fresh();
    quorlite(&server, &["restore", &copy, "--allow-anonymous"]).run().expect();
    assert_eq!(server.value("SELECT v FROM t"), "confidential");
}

#[test]
fn each_command_for_diverged_timelines_restores_the_missing_file() {
    let (original, mut drill) = (Machine::new(SCHEMA), Machine::new(""));
    let service = original.start(&[]);
    original.await_protected();
    drill.url.clone_from(&original.url);
    fs::remove_file(drill.path("app.db")).unwrap();
    drill.once(&["--restore-if-missing"]).expect();
    drill.write("DELETE FROM t WHERE id = 1");
    drill.once(&[]).expect();
    original.write("DELETE FROM t WHERE id = 2");
    service.stop();
    let expected = BTreeSet::from([original.contents(), drill.contents()]);

    drill.lose();
    let refusal = drill.once(&["--restore-if-missing"]).stderr;
    let commands = refusal.lines().filter_map(|line| line.trim().strip_prefix("quorlite "));
    let restore = |command: &str| {
        drill.run(&Vec::from_iter(command.split(' ').map(|word| word.trim_matches('\'')))).expect();
        drill.contents()
    };
    assert!(commands.map(restore).collect::<BTreeSet<_>>() == expected, "{refusal}");
}
