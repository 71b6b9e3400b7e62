//! Tests whole shell scripts that were written for `sqlite3`: which of their database file names
//! mean the cluster, and the backups that they rotate.
//!
//! A *placeholder* is a file that is configured to stand for the cluster. A *sidecar* describes a
//! backup.
//!
//! These are quick tests.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::{Command, Stdio};

use rusqlite::Connection;
use rustix::fs::{XattrFlags, setxattr};
use serde_json::json;

use crate::client::program::RunOutput;
use crate::support::programs::client_program;
use crate::support::server::Server;
use crate::support::skipping::skip_if_missing;

const ROWS: &str = "SELECT count(*) FROM t";

/// A shell command that changes a value in the file `$f` in place, so that only a checksum reveals
/// it.
const EDIT: &str = "printf R | dd of=$f bs=1 seek=$(grep -abo roses $f | cut -d: -f1) conv=notrunc";

/// Like [`EDIT`], but keeps the modification time, as a failing disk does.
fn bit_rot() -> String {
    format!("touch -r $f ~/time; {EDIT}; touch -r ~/time $f")
}

fn shop() -> Server {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE t AS SELECT 'roses' AS a"]);
    for dir in ["bin", "kept"] {
        fs::create_dir(server.temp_dir().join(dir)).unwrap();
    }
    fs::write(server.temp_dir().join("a.db"), "The data is in Quorlite.\n").unwrap();
    for name in ["bin/sqlite3", "bin/quorlite"] {
        symlink(client_program(), server.temp_dir().join(name)).unwrap();
    }
    server
}

fn run(server: &Server, script: &str) -> RunOutput {
    let (home, mut shell) = (server.temp_dir(), Command::new("sh"));
    fs::write(home.join("script"), script).unwrap();
    shell.args(["-e", "script"]).current_dir(home).stdin(Stdio::null()).env_clear();
    shell.env("PATH", format!("{}/bin:{}", home.display(), std::env::var("PATH").unwrap()));
    shell.env("HOME", home).env("QUORLITE_PLACEHOLDER", home.join("a.db"));
    let ran = shell.env("QUORLITE_HOST", server.http().to_string()).output().unwrap();
    let [stdout, stderr] =
        [ran.stdout, ran.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into());
    RunOutput { status: ran.status.code(), stdout, stderr }
}

fn assert_ends(server: &Server, script: &str, status: i32, text: &str) {
    let ran = run(server, script);
    assert!(ran.status == Some(status) && ran.stderr.contains(text), "{script}: {ran:?}");
}

#[test]
fn without_a_placeholder_every_file_name_is_refused() {
    let server = shop();
    run(&server, "sqlite3 a.db '.backup old.db' 'INSERT INTO t VALUES(1)'").expect();
    for call in ["a.db 'DELETE FROM t'", "new.db '.restore old.db'", "old.db 'SELECT a FROM t'"] {
        let ran = run(&server, &format!("unset QUORLITE_PLACEHOLDER; sqlite3 {call}"));
        ran.fails(2, "set QUORLITE_PLACEHOLDER to its full path");
    }
    assert_eq!(server.value(ROWS), 2);
    assert!(run(&server, "unset QUORLITE_PLACEHOLDER; sqlite3 -version").expect().starts_with('3'));
}

#[test]
fn several_placeholders_are_separated_by_colons_unless_the_list_is_a_file() {
    let script = "echo text | tee b:c.db >kept/b.db
        QUORLITE_PLACEHOLDER=~/b:c.db sqlite3 b:c.db 'SELECT a FROM t'
        export QUORLITE_PLACEHOLDER=$HOME/a.db:$HOME/kept/b.db
        sqlite3 a.db 'SELECT a FROM t'; sqlite3 kept/b.db 'SELECT a FROM t'";
    assert_eq!(run(&shop(), script).expect(), "roses\n".repeat(3));
}

#[test]
fn the_config_file_sets_the_placeholder_unless_the_variable_does() {
    if skip_if_missing("sqlite3") {
        return;
    }
    let server = shop();
    let script = "unset QUORLITE_PLACEHOLDER; mkdir -p .config/quorlite; echo text >c.db
        echo --placeholder=../../a.db >.config/quorlite/config; cd kept
        sqlite3 ../a.db .dump | sqlite3 b.db; sqlite3 b.db 'DELETE FROM t RETURNING a'
        QUORLITE_PLACEHOLDER=~/c.db sqlite3 ../c.db 'SELECT a FROM t'
        echo --placeholder ~/c.db | QUORLITE_CONFIG=/dev/stdin sqlite3 ../c.db 'SELECT a FROM t'";
    assert_eq!(run(&server, script).expect(), "roses\n".repeat(3));
    assert_ends(
        &server,
        "unset QUORLITE_PLACEHOLDER; rm a.db; sqlite3 a.db .tables",
        2,
        "--placeholder in /",
    );
}

#[test]
fn a_rotation_restores_and_a_plain_copy_keeps_the_checksum() {
    let server = shop();
    let nights = "cd kept; for night in 1 2 3 4; do
            for step in '1 2' '0 1'; do mv $step 2>/dev/null || :; done
            sqlite3 ~/a.db 'INSERT INTO t VALUES(1)' '.backup 0'
        done; echo $(ls -A); for f in ?; do quorlite query --in $f -f list 'SELECT count(*) FROM t'; done";
    assert_eq!(run(&server, nights).expect(), "0 0.json 1 2\n5\n4\n3\n");
    let (restore, rot) = ("sqlite3 ~/a.db \".restore $f\"", bit_rot());
    let copy = "mkdir usb; cp kept/* usb";
    assert_ends(&server, &format!("{copy}; f=usb/0; {rot}; {restore}"), 1, "has changed");
}

/// Release 0.6.0 wrote the sidecar as a hidden file, which a script does not rename.
#[test]
fn a_hidden_sidecar_file_still_counts() {
    let server = shop();
    let hidden = r#"cd kept; quorlite -q backup b
        created="{\"secs\": $(stat -c %W b), \"nanos\": $(expr $(stat -c %.9W b | cut -d. -f2) + 0)}"
        identity="\"folder\": $(stat -c %i .), \"inode\": $(stat -c %i b), \"created\": $created"
        sed "s/^{/{\"identity\": {$identity},/" b.json >.b.sidecar; rm b.json"#;
    let rotten = format!("{hidden}; f=b; {}; sqlite3 ~/a.db '.restore b'", bit_rot());
    assert_ends(&server, &rotten, 1, "remove .b.sidecar if it was edited on purpose");
    assert_ends(&server, "cp -r kept usb; quorlite verify usb/b", 7, "usb/.b.sidecar describes");
    if fs::metadata(server.temp_dir()).unwrap().created().is_ok() {
        assert_ends(&server, "cd kept; mv b c; quorlite verify c", 7, ".b.sidecar describes");
        run(&server, "cd kept; cp c b; quorlite verify b").expect();
    }
    let script = format!("rm -r kept; mkdir kept; {hidden}; sqlite3 ~/a.db '.backup b'; ls -A");
    assert_eq!(run(&server, &script).expect(), "b\nb.json\n");
}

/// Release 0.7.0 wrote the sidecar as an extended attribute.
#[test]
fn a_sidecar_in_an_attribute_still_counts() {
    let server = shop();
    let backup = |name: &str| {
        let sidecar =
            run(&server, &format!("quorlite -q backup {name}; cat {name}.json; rm {name}.json"));
        let (path, flags) = (server.temp_dir().join(name), XattrFlags::empty());
        setxattr(path, "user.quorlite.sidecar", sidecar.expect().as_bytes(), flags).is_ok()
    };
    if !(backup("c") && backup("kept/b")) {
        return eprintln!("this file system has no extended attributes");
    }
    assert_ends(&server, &format!("f=c; {EDIT}; quorlite restore c"), 7, "plain `cp`");
    run(&server, "cp c d; quorlite restore d").expect();
    let replaced = run(&server, "sqlite3 ~/a.db '.backup kept/b'; ls -A kept");
    assert_eq!(replaced.expect(), "b\nb.json\n");
}

#[test]
fn an_edited_backup_is_refused_until_its_sidecar_is_removed() {
    let server = shop();
    let target =
        json!({"version": 1, "type": "file", "sub": {"path": server.temp_dir().join("kept/b")}});
    fs::write(server.temp_dir().join("target.json"), target.to_string()).unwrap();
    for (restore, status) in [
        ("sqlite3 ~/a.db '.restore kept/b'", 1),
        ("quorlite restore kept/b", 7),
        ("quorlite restore --no-verify kept/b", 7),
        ("quorlite restore - < kept/b", 7),
        ("echo .restore kept/b | quorlite --batch", 7),
        ("echo .boot kept/b | quorlite --batch", 7),
        ("quorlite restore --from target.json --newest-copy", 7),
    ] {
        server.execute(&["UPDATE t SET a = 'roses'"]);
        let script =
            format!("rm -f kept/*; sqlite3 a.db '.backup kept/b'; f=kept/b; {EDIT}; {restore}");
        assert_ends(&server, &script, status, "kept/b.json if it was edited on purpose");
        assert_eq!(server.value("SELECT a FROM t"), "roses", "{restore}");
        run(&server, &format!("rm kept/b.json; {restore}")).expect();
        assert_eq!(server.value("SELECT a FROM t"), "Roses", "{restore}");
    }
}

#[test]
fn a_changed_dump_is_refused_on_standard_input() {
    let server = shop();
    run(&server, &format!("quorlite dump -o d; sqlite3 a.db 'DROP TABLE t'; f=d; {EDIT}")).expect();
    for command in ["sqlite3 a.db", "quorlite script -", "quorlite execute", "quorlite --batch"] {
        assert_ends(&server, &format!("{command} < d"), 7, "d.json if it was edited on purpose");
    }
    assert_eq!(server.value("SELECT count(*) FROM sqlite_schema"), 0);
}

#[test]
fn vacuum_into_writes_a_new_local_file() {
    let server = shop();
    let script = r#"cd kept; touch b
        sqlite3 ~/a.db "INSERT INTO t VALUES(1); VACUUM INTO 'b'; INSERT INTO t VALUES(2)"
        sqlite3 -readonly ~/a.db '.param set :n 7' "vacuum main into 'file:c%20' || :n -- name"
        sqlite3 ~/a.db 'VACUUM INTO "d";'; ls"#;
    assert_eq!(run(&server, script).expect(), "b\nb.json\nc 7\nc 7.json\nd\nd.json\n");
    for (sql, text) in [
        ("VACUUM INTO 'kept/b'; DELETE FROM t", "output file already exists"),
        ("BEGIN; VACUUM INTO 'e'", "within a transaction"),
        ("VACUUM INTO NULL", "non-text filename"),
        ("VACUUM INTO 'none/e'; DELETE FROM t", "does not exist"),
    ] {
        assert_ends(&server, &format!("sqlite3 ~/a.db \"{sql}\""), 1, text);
    }
    assert_eq!(server.value(ROWS), 3);
    for (name, rows) in [("kept/b", 2), ("kept/c 7", 3)] {
        let copy = Connection::open(server.temp_dir().join(name)).unwrap();
        assert_eq!(copy.query_row(ROWS, [], |row| row.get(0)), Ok(rows));
    }
}
