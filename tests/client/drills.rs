//! Tests what a restore drill relies on: `verify`, `diff --exit-code`, that no option is ignored,
//! and that temporary files do not pile up.

use std::fs;
use std::io::Write as _;

use rustix::fs::{FlockOperation, fcntl_lock};
use serde_json::{Value, json};

use super::program::{RunOutput, quorlite};
use crate::support::corrupt;
use crate::support::server::Server;

fn run(server: &Server, line: &str) -> RunOutput {
    let words: Vec<_> = line.split(' ').collect();
    quorlite(server, &words).environment("TMPDIR", server.temp_dir().to_str().unwrap()).run()
}

fn with_backup() -> Server {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE t AS SELECT 'roses' AS a"]);
    run(&server, "backup a.db").expect();
    server
}

fn parse(output: &RunOutput) -> Value {
    serde_json::from_str(&output.stdout).unwrap()
}

#[test]
fn verify_reports_each_file() {
    let server = with_backup();
    run(&server, "dump --compress -o a.sql.gz").expect();
    fs::copy(server.temp_dir().join("a.db"), server.temp_dir().join("b.db")).unwrap();
    assert_eq!(
        run(&server, "verify a.db a.db.json b.db").expect(),
        "a.db is valid: tables 1, rows 1; it matches its sidecar\n\
         b.db is valid: tables 1, rows 1; it has no sidecar\n"
    );
    run(&server, "verify --max-age 1d a.db").expect();
    run(&server, "verify --max-age 1d b.db").fails(4, "b.db has no known time");
    corrupt::shorten(&server.temp_dir().join("b.db"), 5000);
    run(&server, "verify b.db").fails(7, "cut short");
    corrupt::flip_text(&server.temp_dir().join("a.db"), "roses");
    let output = run(&server, "verify --json a.db a.sql.gz");
    let (report, files) = (parse(&output), &parse(&output)["files"]);
    assert_eq!((output.status, &report["ok"]), (Some(7), &json!(false)));
    assert!(files[0]["ok"] == false && files[0]["error"].as_str().unwrap().contains("a.db.json"));
    assert_eq!(
        json!([files[1]["ok"], files[1]["kind"], files[1]["rows"]]),
        json!([true, "sql", 1])
    );
    run(&server, "verify .").fails(2, "--from");
}

#[test]
fn the_extension_chooses_the_compression() {
    let server = with_backup();
    let (gzip, zstd) = (&[0x1f, 0x8b][..], &[0x28, 0xb5][..]);
    quorlite(&server, &[])
        .input(".backup s.db.gz\n.dump s.sql.zst\n.boot s.db.gz\n")
        .run()
        .expect();
    for command in
        ["backup b.db.gz", "backup b.db.zst", "dump -o b.sql.gz", "backup --in a.db c.db.zst"]
    {
        run(&server, command).expect();
    }
    for name in ["s.db.gz", "s.sql.zst", "b.db.gz", "b.db.zst", "b.sql.gz", "c.db.zst"] {
        let start = if name.ends_with("gz") { gzip } else { zstd };
        assert!(fs::read(server.temp_dir().join(name)).unwrap().starts_with(start), "{name}");
        let report = run(&server, &format!("verify {name}")).expect();
        assert!(report.ends_with("rows 1; it matches its sidecar\n"), "{report}");
    }
    run(&server, "backup --delta b.db.gz").fails(2, "uncompressed");
    run(&server, "restore a.db -o d.db.zstd").fails(2, "plain SQLite file");
}

#[test]
fn a_restored_file_gets_a_sidecar_and_is_not_counted_as_a_backup() {
    let server = with_backup();
    let path = |name: &str| server.temp_dir().join(name);
    // The sidecar of a removed file is replaced, and a file of the user's is not.
    fs::rename(path("a.db.json"), path("app-2001.db.json")).unwrap();
    fs::write(path("b.db.json"), "mine").unwrap();
    server.execute(&["INSERT INTO t VALUES('tulips')"]);
    run(&server, "restore --at now -o app-2001.db").expect();
    assert!(run(&server, "restore --at now -o b.db").stderr.contains("b.db.json"));
    assert_eq!(fs::read(path("b.db.json")).unwrap(), b"mine");
    let backup = run(&server, "backup -o app-%Y.db --keep 1");
    assert!(backup.status == Some(0) && !backup.stderr.contains("another"), "{backup:?}");
    assert!(run(&server, "verify app-2001.db").expect().contains("it matches its sidecar"));
    corrupt::flip_text(&path("app-2001.db"), "roses");
    run(&server, "restore app-2001.db").fails(7, "remove app-2001.db.json");
}

#[test]
fn verify_reports_a_target_as_json() {
    let server = with_backup();
    let dir = server.temp_dir().join("nas");
    fs::create_dir(&dir).unwrap();
    let url = format!("file://{}?same_disk=true&min_free=0", dir.display());
    let empty = run(&server, &format!("verify --json --from {url}"));
    assert_eq!((empty.status, &parse(&empty)["targets"][0]["ok"]), (Some(7), &json!(false)));
    run(&server, &format!("backups add {url}")).expect();
    run(&server, "backups sync").expect();
    let output = run(&server, &format!("verify --json --from {url}"));
    let report = parse(&output);
    assert_eq!((output.status, &report["ok"]), (Some(0), &json!(true)));
    assert!(dir.join(report["targets"][0]["backup"].as_str().unwrap()).is_file(), "{report}");
}

#[test]
fn diff_reports_a_difference_in_its_status_on_request() {
    let server = with_backup();
    let reply = server.post("/db/execute?raft_index", &json!(["INSERT INTO t VALUES(1)"]));
    let before = format!("before:{}", reply.json()["raft_index"]);
    for form in ["-q", "--json", "--sql"] {
        for old in ["a.db", &before] {
            run(&server, &format!("diff {form} {old} live")).expect();
            let different = run(&server, &format!("diff --exit-code {form} {old} live"));
            assert!(different.status == Some(13) && !different.stdout.is_empty(), "{different:?}");
            run(&server, &format!("diff --exit-code {form} {old} {before}")).expect();
        }
    }
    run(&server, "diff --exit-code --table none a.db live").fails(1, "none");
}

#[test]
fn an_option_that_would_be_ignored_is_refused() {
    let server = with_backup();
    server.execute(&["DELETE FROM t"]);
    for (line, words) in [
        ("backup -o b.db -o c.db", "--output is given twice"),
        ("tables -p 1", "--port is given twice"),
        ("--identity a verify --identity b a.db", "before and after the command"),
        ("restore --offline --yes a.db", "--dry-run"),
        ("restore --at latest -o b.db --no-verify --reindex", "--no-verify"),
        ("restore --newest-copy --reindex", "--reindex"),
        ("query --in a.db --from x 1", "--from"),
        ("query --from x --level none 1", "--level"),
        ("query --headers --no-headers 1", "--no-headers"),
        ("execute --queue --keep-going 1", "--keep-going"),
        ("watch --until 1 -f csv", "<SQL>"),
        ("diff --from x a.db live", "need a point in time"),
        ("hash-password --password-file a.db", "hash-password < FILE"),
        ("bench --customers 5", "--workload shop"),
        ("bench --workload insert --size 1M", "backup or load"),
        ("--batch man", "only to the shell"),
    ] {
        run(&server, line).fails(2, words);
    }
    assert_eq!(server.value("SELECT count(*) FROM t"), 0);
    let with_config = |text: &str| {
        fs::write(server.temp_dir().join("config"), text).unwrap();
        quorlite(&server, &["-q", "tables", "-q"]).environment("QUORLITE_CONFIG", "config").run()
    };
    with_config("--port=1\n").expect();
    with_config("--port=1\n-p 2\n").fails(2, "config: --port is given twice");
}

#[test]
fn the_leftovers_of_a_killed_command_are_removed() {
    let server = with_backup();
    let path = |digit: &str, ending: &str| {
        server.temp_dir().join(format!(".quorlite-{}.tmp{ending}", digit.repeat(32)))
    };
    let killed = [path("1", ""), path("1", ".owner"), path("1", "-wal"), path("2", "")];
    let kept = [path("3", ""), path("3", ".owner"), server.temp_dir().join(".quorlite-my.tmp")];
    fs::create_dir_all(killed[0].join("inner")).unwrap();
    killed[1..].iter().chain(&kept).for_each(|path| fs::write(path, "x").unwrap());
    let running = fs::File::options().write(true).open(&kept[1]).unwrap();
    fcntl_lock(&running, FlockOperation::LockExclusive).unwrap();
    run(&server, "restore --at now -o b.db").expect();
    assert!(!killed.iter().any(|path| path.exists()) && kept.iter().all(|path| path.exists()));
}

#[test]
fn a_large_zstd_window_is_not_called_damage() {
    let server = with_backup();
    let mut encoder = zstd::Encoder::new(Vec::new(), 1).unwrap();
    encoder.window_log(27).unwrap();
    encoder.write_all(&fs::read(server.temp_dir().join("a.db")).unwrap()).unwrap();
    fs::write(server.temp_dir().join("a.zst"), encoder.finish().unwrap()).unwrap();
    let target = format!("file://{}/a.zst", server.temp_dir().display());
    for (line, status) in [
        ("restore a.zst", 1),
        ("restore --no-verify a.zst", 1),
        ("verify a.zst", 1),
        (&format!("restore --newest-copy --from {target}"), 2),
    ] {
        let output = run(&server, line);
        output.fails(status, "decompress it with zstd -d");
        assert!(!output.stderr.contains("damaged"), "{output:?}");
    }
}
