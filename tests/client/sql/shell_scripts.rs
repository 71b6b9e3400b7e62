//! Tests whole shell scripts that were written for `sqlite3`: which of their database file names
//! mean the cluster, and the backups that they rotate.
//!
//! A *placeholder* is a file that is configured to stand for the cluster. A *sidecar* describes a
//! backup, and is stored in an extended attribute or in a separate file.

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

fn has_attributes(server: &Server) -> bool {
    setxattr(server.temp_dir(), "user.test", b"", XattrFlags::empty()).is_ok()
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
fn the_sidecar_follows_a_rotation() {
    let server = shop();
    let nights = "cd kept; for night in 1 2 3 4; do
            sqlite3 ~/a.db 'INSERT INTO t VALUES(1)' '.backup new'
            for step in '1 2' '0 1' 'new 0'; do mv $step 2>/dev/null || :; done
        done; echo *; for f in *; do quorlite query --in $f -f list 'SELECT count(*) FROM t'; done";
    assert_eq!(run(&server, nights).expect(), "0 1 2\n5\n4\n3\n");
    let (restore, rot) = ("sqlite3 ~/a.db \".restore $f\"", bit_rot());
    assert_ends(&server, &format!("f=kept/2; {rot}; {restore}"), 1, "has changed");
    let packed =
        "cd kept; rm 2; sqlite3 ~/a.db '.backup 0'; gzip 1; sqlite3 ~/a.db '.backup 0'; ls -A";
    let hidden = if has_attributes(&server) { "" } else { ".0.sidecar\n.1.sidecar\n" };
    assert_eq!(run(&server, packed).expect(), format!("{hidden}0\n1.gz\n"));
    assert_ends(&server, &format!("cp -a kept usb; f=usb/0; {rot}; {restore}"), 1, "has changed");
}

/// Release 0.6.0 wrote the sidecar as a hidden file, and the client still does on file systems
/// without extended attributes.
#[test]
fn a_hidden_sidecar_file_still_counts() {
    let server = shop();
    let hidden = r#"cd kept; quorlite -q backup b
        sed 's/^{/{"identity": {"folder": 0, "inode": 0},/' b.json >.b.sidecar; rm b.json"#;
    let rotten = format!("{hidden}; f=b; {}; sqlite3 ~/a.db '.restore b'", bit_rot());
    assert_ends(&server, &rotten, 1, ".b.sidecar describes");
    let replaced = run(&server, &format!("rm kept/b; {hidden}; sqlite3 ~/a.db '.backup b'; ls -A"));
    let expected = if has_attributes(&server) { "b\n" } else { ".b.sidecar\nb\n" };
    assert_eq!(replaced.expect(), expected);
}

#[test]
fn each_kind_of_sidecar_replaces_the_other() {
    let script = "cd kept; quorlite -q backup b; sqlite3 ~/a.db '.backup b'; echo $(ls -A)
        quorlite -q backup b; echo $(ls -A); rm b; sqlite3 ~/a.db '.backup b'; echo $(ls -A)
        echo [] >b.json; sqlite3 ~/a.db '.backup b'; cat b.json";
    let server = shop();
    let lone = if has_attributes(&server) { "b" } else { ".b.sidecar b" };
    assert_eq!(run(&server, script).expect(), format!("{lone}\nb b.json\n{lone}\n[]\n"));
}

#[test]
fn an_edited_backup_is_used_with_a_warning() {
    let server = shop();
    let target =
        json!({"version": 1, "type": "file", "sub": {"path": server.temp_dir().join("kept/b")}});
    fs::write(server.temp_dir().join("target.json"), target.to_string()).unwrap();
    for (backup, restore) in [
        ("sqlite3 ~/a.db '.backup kept/b'", "sqlite3 ~/a.db '.restore kept/b'"),
        ("sqlite3 ~/a.db '.backup kept/b'", "quorlite restore kept/b"),
        ("quorlite backup kept/b", "sqlite3 ~/a.db '.restore kept/b'"),
        ("quorlite backup kept/b", "echo .restore kept/b | quorlite --batch"),
        ("quorlite backup kept/b", "echo .boot kept/b | quorlite --batch"),
        ("quorlite backup kept/b", "quorlite restore --from target.json --newest-copy"),
    ] {
        server.execute(&["UPDATE t SET a = 'roses'"]);
        let script = format!("rm -f kept/*; {backup}; f=kept/b; {EDIT}; {restore}");
        assert_ends(&server, &script, 0, "was edited after it was taken");
        assert_eq!(server.value("SELECT a FROM t"), "Roses", "{restore}");
    }
    assert_ends(&server, "quorlite restore kept/b", 7, "remove kept/b.json");
    // After a copy, the modification times no longer distinguish an edit from damage.
    assert_ends(&server, "cp kept/b.json kept/b .; sqlite3 ~/a.db '.restore b'", 1, "has changed");
}

#[test]
fn vacuum_into_writes_a_new_local_file() {
    let server = shop();
    let script = r#"cd kept; touch b
        sqlite3 ~/a.db "INSERT INTO t VALUES(1); VACUUM INTO 'b'; INSERT INTO t VALUES(2)"
        sqlite3 -readonly ~/a.db '.param set :n 7' "vacuum main into 'file:c%20' || :n -- name"
        sqlite3 ~/a.db 'VACUUM INTO "d";'; ls"#;
    assert_eq!(run(&server, script).expect(), "b\nc 7\nd\n");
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
