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

/// A write that would also work in an empty database.
const RECREATE: &str = "'DROP TABLE IF EXISTS t; CREATE TABLE t(a)'";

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
    for dir in ["bin", "kept", "temporary"] {
        fs::create_dir(server.temp_dir().join(dir)).unwrap();
    }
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
    shell.env("HOME", home).env("TMPDIR", home.join("temporary"));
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
fn a_second_name_that_may_be_a_temporary_database_is_refused() {
    let server = shop();
    for script in [
        "sqlite3 a.db .tables; sqlite3 b.db RECREATE",
        "x=$(timeout 600 sqlite3 a.db .tables | cat); (sqlite3 b.db RECREATE; :)",
        "sqlite3 a.db .tables; sh -ec \"sqlite3 b.db RECREATE; :\"",
        "sqlite3 a.db .tables; exec sqlite3 b.db RECREATE",
        "sqlite3 b.db .tables; cd kept; sqlite3 b.db RECREATE",
        "sqlite3 a.db .dump | sqlite3 b.db",
        "(sleep 0.3; sqlite3 a.db .dump) | cat | sqlite3 b.db",
        "(sleep 0.3; sqlite3 a.db 'SELECT 1') | sqlite3 b.db '.import /dev/stdin t'",
        "sqlite3 a.db .tables; sqlite3 b.db 'DROP TABLE t'",
        "sqlite3 a.db '.backup old'; sqlite3 b.db '.restore old'",
        "sqlite3 a.db .tables; sqlite3 b.db 'PRAGMA user_version=3'",
        "sqlite3 a.db .tables; sqlite3 b.db 'SELECT * FROM other' || sqlite3 b.db RECREATE",
        "sqlite3 a.db .tables; sqlite3 b.db RECREATE || sqlite3 b.db 'DELETE FROM t'",
        "sqlite3 a.db .tables; sqlite3 b.db 'CREATE TEMP TABLE t(a); DELETE FROM t' RECREATE",
        "sqlite3 a.db .tables; sqlite3 b.db 'SELECT * FROM t'; sqlite3 b.db RECREATE",
        "sqlite3 a.db .tables; sqlite3 b.db 'CREATE TEMP TABLE x(a); CREATE TABLE y AS SELECT * FROM x'",
        "sqlite3 a.db .tables; echo copy >b.db; sqlite3 b.db 'DELETE FROM t'",
    ] {
        assert_ends(&server, &script.replace("RECREATE", RECREATE), 2, "b.db is a second database");
    }
    assert_eq!(server.value(ROWS), 1);
}

#[test]
fn a_name_whose_first_call_needs_the_tables_of_the_cluster_means_the_cluster() {
    let server = shop();
    for call in [
        "sqlite3 b.db 'INSERT INTO t VALUES(1)'; sqlite3 b.db 'CREATE TABLE u(a)'",
        "sqlite3 b.db 'SELECT * FROM t' 2>/dev/null; sqlite3 b.db 'DELETE FROM t WHERE 0'",
        "sqlite3 b.db 'CREATE TEMP TABLE t(a); DROP TABLE t; DELETE FROM t WHERE 0'",
        "sqlite3 b.db 'ALTER TABLE t RENAME TO n; CREATE TABLE t AS SELECT * FROM n; DROP TABLE n'",
        "cd kept; sqlite3 a.db 'PRAGMA journal_mode=WAL; BEGIN; INSERT INTO T VALUES(1); COMMIT'",
        "cd $(mktemp -d); echo 'INSERT INTO main.t SELECT count(*) FROM u;' | sqlite3 a.db",
    ] {
        assert_ends(&server, &format!("sqlite3 a.db .tables; {call}"), 0, "taken for the cluster");
    }
    assert_eq!(server.value(ROWS), 4);
}

#[test]
fn a_destructive_call_suggests_a_placeholder_unless_one_is_set() {
    let server = shop();
    run(&server, "sqlite3 a.db '.backup old'; echo text >a.db; echo text >b:c.db").expect();
    assert_ends(&server, "sqlite3 drill.db '.restore old'", 0, "quorlite undo");
    for sql in [RECREATE, "'DELETE FROM t'", "'UPDATE t SET a = 1'", "'.restore old'"] {
        assert_ends(&server, &format!("sqlite3 test.db {sql}"), 0, "QUORLITE_PLACEHOLDER");
        let with_placeholder = format!("QUORLITE_PLACEHOLDER=~/b:c.db sqlite3 b:c.db {sql}");
        assert_eq!(run(&server, &with_placeholder).stderr, "");
    }
    let ordinary = "sqlite3 a.db 'INSERT INTO t VALUES(1); DELETE FROM t WHERE a = 1'";
    assert_eq!(run(&server, ordinary).stderr, "");
    let two_names = "echo text >kept/b.db; export QUORLITE_PLACEHOLDER=$HOME/a.db:$HOME/kept/b.db
        sqlite3 a.db 'CREATE TABLE u(a)'; sqlite3 kept/b.db 'CREATE TABLE v(a)' 'SELECT a FROM t'";
    assert_eq!(run(&server, two_names).expect(), "roses\n");
}

#[test]
fn a_file_from_mktemp_is_refused_and_does_not_count_as_the_first() {
    let server = shop();
    for making in [
        "f=$(mktemp)",
        "f=$(mktemp -u).db",
        "f=$(mktemp a.db.XXXXXX)",
        "f=a.db.x7KqPa",
        "f=$(mktemp -t tryXXXXXX.db)",
        "f=$(mktemp -d work.XXXXXX)/a.db",
        "TMPDIR=$(mktemp -d); f=$TMPDIR/a.db",
        "cd $(mktemp -d); f=a.db",
        "cd $(mktemp -d -t try.XXXXXX); f=a.db",
        "f=$TMPDIR/$(echo try.XXXXXX | tr X k)",
    ] {
        let script = format!("{making}; sqlite3 $f {RECREATE} || sqlite3 ~/a.db .tables");
        assert_ends(&server, &script, 0, "from mktemp");
    }
    for sql in ["DELETE FROM t", "CREATE TEMP TABLE t(a); DELETE FROM MAIN.t"] {
        assert_ends(&server, &format!("sqlite3 $(mktemp) '{sql}'"), 2, "from mktemp");
    }
    let calculation = "sqlite3 $(mktemp) 'CREATE TEMP TABLE t(a); INSERT INTO t VALUES(1)'";
    assert_ends(&server, calculation, 0, "this call ran on the cluster");
    let logged = "exec >said; f=$(mktemp -t try.XXXXXX); echo $f
        { sqlite3 $f 'DELETE FROM t'; :; } >/dev/null";
    assert_ends(&server, logged, 2, "from mktemp");
    let from_cron =
        r#"sh -c 'cd $(mktemp -d -t try.XXXXXX); sqlite3 a.db "DROP TABLE t"; exit $?'"#;
    assert_ends(&server, from_cron, 2, "from mktemp");
    assert_eq!(server.value(ROWS), 1);
}

#[test]
fn a_name_that_the_script_spells_out_is_not_from_mktemp() {
    let server = shop();
    for making in [
        "mkdir MyApp; f=MyApp/a.db",
        "mkdir $TMPDIR/app; cd $TMPDIR/app; other=$(mktemp); f=a.db",
        "f=fail2ban.sqlite3; touch $f",
        "f=$TMPDIR/home_powerMeter.db",
    ] {
        let script = format!("umask 077; {making}; sqlite3 $f 'SELECT a FROM t'; :");
        assert_eq!(run(&server, &script).expect(), "roses\n", "{making}");
    }
}

#[test]
fn a_copy_that_is_emptied_before_its_original_is_named_is_refused() {
    let server = shop();
    fs::write(server.temp_dir().join("b.db"), server.get("/db/backup").body).unwrap();
    let script = "sqlite3 b.db 'DROP TABLE t'\nsqlite3 a.db .dump | sqlite3 b.db";
    assert_ends(&server, script, 2, "pipes one database into another");
    let one_name = "f=b.db\nsqlite3 $f \"SELECT '.tables'\" | sqlite3 \"${f}\"";
    assert_ends(&server, one_name, 0, "goes to the cluster");
    assert_eq!(server.value(ROWS), 1);
}

#[test]
fn scripts_with_one_database_each_keep_working() {
    let server = shop();
    let script = "touch $1; chmod 600 $1; echo 'INSERT INTO t VALUES(1);' | sqlite3 $1
        cd kept; sqlite3 file:../$1 'INSERT INTO t VALUES(2)'";
    fs::write(server.temp_dir().join("one"), script).unwrap();
    let all = "sh -e one a.db & sh -e one b.sqlite3; wait $!; HOME=/nowhere sh -e one .notes";
    assert_eq!(run(&server, all).stderr, "");
    assert_eq!(server.value(ROWS), 7);
}

#[test]
fn the_config_file_sets_the_placeholder_unless_the_variable_does() {
    if skip_if_missing("sqlite3") {
        return;
    }
    let server = shop();
    let script = "mkdir -p .config/quorlite; echo text | tee a.db >c.db
        echo --placeholder=../../a.db >.config/quorlite/config; cd kept
        sqlite3 ../a.db .dump | sqlite3 b.db; sqlite3 b.db 'DELETE FROM t RETURNING a'
        QUORLITE_PLACEHOLDER=~/c.db sqlite3 ../c.db 'SELECT a FROM t'
        echo --placeholder ~/c.db | QUORLITE_CONFIG=/dev/stdin sqlite3 ../c.db 'SELECT a FROM t'";
    assert_eq!(run(&server, script).expect(), "roses\n".repeat(3));
    assert_ends(&server, "rm a.db; sqlite3 a.db .tables", 2, "--placeholder in /");
}

#[test]
fn the_sidecar_follows_a_rotation() {
    let server = shop();
    let nights = "cd kept; for night in 1 2 3 4; do
            sqlite3 a.db 'INSERT INTO t VALUES(1)' '.backup new'
            for step in '1 2' '0 1' 'new 0'; do mv $step 2>/dev/null || :; done
        done; echo *; for f in *; do quorlite query --in $f -f list 'SELECT count(*) FROM t'; done";
    assert_eq!(run(&server, nights).expect(), "0 1 2\n5\n4\n3\n");
    let (restore, rot) = ("sqlite3 a.db \".restore $f\"", bit_rot());
    assert_ends(&server, &format!("f=kept/2; {rot}; {restore}"), 1, "has changed");
    let packed = "cd kept; rm 2; sqlite3 a.db '.backup 0'; gzip 1; sqlite3 a.db '.backup 0'; ls -A";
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
    let rotten = format!("{hidden}; f=b; {}; sqlite3 a.db '.restore b'", bit_rot());
    assert_ends(&server, &rotten, 1, ".b.sidecar describes");
    let replaced = run(&server, &format!("rm kept/b; {hidden}; sqlite3 a.db '.backup b'; ls -A"));
    let expected = if has_attributes(&server) { "b\n" } else { ".b.sidecar\nb\n" };
    assert_eq!(replaced.expect(), expected);
}

#[test]
fn each_kind_of_sidecar_replaces_the_other() {
    let script = "cd kept; quorlite -q backup b; sqlite3 a.db '.backup b'; echo $(ls -A)
        quorlite -q backup b; echo $(ls -A); rm b; sqlite3 a.db '.backup b'; echo $(ls -A)
        echo [] >b.json; sqlite3 a.db '.backup b'; cat b.json";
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
        ("sqlite3 a.db '.backup kept/b'", "sqlite3 a.db '.restore kept/b'"),
        ("sqlite3 a.db '.backup kept/b'", "quorlite restore kept/b"),
        ("quorlite backup kept/b", "sqlite3 a.db '.restore kept/b'"),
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
    assert_ends(&server, "cp kept/b.json kept/b .; sqlite3 a.db '.restore b'", 1, "has changed");
}

#[test]
fn vacuum_into_writes_a_new_local_file() {
    let server = shop();
    let script = r#"cd kept; touch b
        sqlite3 a.db "INSERT INTO t VALUES(1); VACUUM INTO 'b'; INSERT INTO t VALUES(2)"
        sqlite3 -readonly a.db '.param set :n 7' "vacuum main into 'file:c%20' || :n -- name"
        sqlite3 a.db 'VACUUM INTO "d";'; ls"#;
    assert_eq!(run(&server, script).expect(), "b\nc 7\nd\n");
    for (sql, text) in [
        ("VACUUM INTO 'kept/b'; DELETE FROM t", "output file already exists"),
        ("BEGIN; VACUUM INTO 'e'", "within a transaction"),
        ("VACUUM INTO NULL", "non-text filename"),
        ("VACUUM INTO 'none/e'; DELETE FROM t", "does not exist"),
    ] {
        assert_ends(&server, &format!("sqlite3 a.db \"{sql}\""), 1, text);
    }
    assert_eq!(server.value(ROWS), 3);
    for (name, rows) in [("kept/b", 2), ("kept/c 7", 3)] {
        let copy = Connection::open(server.temp_dir().join(name)).unwrap();
        assert_eq!(copy.query_row(ROWS, [], |row| row.get(0)), Ok(rows));
    }
}
