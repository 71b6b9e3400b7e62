//! Tests of common user mistakes with backups and values: either the data arrives intact, or the
//! user gets an error or a warning.

use std::process::{Command, Stdio};

use serde_json::{Value, json};

use super::{ODD_SCHEMA, digest, gzip, put, put_database, restore, server};
use crate::client::program::{RunOutput, declare_placeholder, quorlite};
use crate::support::database;
use crate::support::programs::client_program;
use crate::support::server::Server;

const WARNING: &str = "X-QUORLITE-WARNING";

/// Runs a shell command in the server's temporary directory, with the client in its `PATH`.
fn run_shell(server: &Server, line: &str) -> RunOutput {
    let programs = std::path::Path::new(client_program()).parent().unwrap().display();
    let mut shell = Command::new("sh");
    shell.args(["-c", line]).current_dir(server.temp_dir()).stdin(Stdio::null()).env_clear();
    shell.env("PATH", format!("{programs}:/usr/bin:/bin")).env("HOME", server.temp_dir());
    shell.env("QUORLITE_CONFIG", "").env("QUORLITE_HOST", server.http().to_string());
    declare_placeholder(&mut shell, line.split(' '));
    let ran = shell.output().unwrap();
    let [stdout, stderr] =
        [ran.stdout, ran.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into());
    RunOutput { status: ran.status.code(), stdout, stderr }
}

#[test]
fn a_backup_passed_as_sql_suggests_restore() {
    let server = server();
    let file = put_database(&server, "a.db", "CREATE TABLE a(b)");
    put(&server, "a.gz", &gzip(&file));
    put(&server, "a.zst", &zstd::encode_all(&file[..], 1).unwrap());
    for name in ["a.db", "a.gz", "a.zst"] {
        for (line, status) in [
            ("quorlite script FILE", 7),
            ("quorlite execute < FILE", 2),
            ("quorlite query < FILE", 2),
            ("quorlite --batch < FILE", 7),
            ("quorlite < FILE > /dev/null", 7),
            ("echo .read FILE | quorlite --batch", 7),
            ("quorlite sqlite3 cluster.db '.read FILE'", 7),
        ] {
            run_shell(&server, &line.replace("FILE", name)).fails(status, "quorlite restore FILE");
        }
    }
    run_shell(&server, "quorlite execute a.db").fails(1, "quorlite restore a.db");
}

#[test]
fn an_empty_file_is_reported_and_changes_nothing() {
    let server = server();
    let before = digest(&server);
    // The file name in the gzip header makes this empty file long enough for `/boot`.
    let builder = flate2::GzBuilder::new().filename("a-backup-that-has-failed.db");
    let packed = builder.write(Vec::new(), flate2::Compression::fast()).finish().unwrap();
    let zstd = zstd::encode_all(&b""[..], 1).unwrap();
    let files: [(&str, &[u8]); 4] =
        [("none", b""), ("gzip", &packed), ("zstd", &zstd), ("blank", b"-- a\n")];
    for (name, bytes) in files {
        put(&server, name, bytes);
        let reply = server.post_bytes("/db/load", bytes);
        let body = if name == "blank" { r#"{"results":[{}]}"# } else { r#"{"results":[]}"# };
        assert_eq!((reply.status(), reply.text().as_str()), (200, body));
        assert!(reply.header(WARNING).starts_with("nothing was loaded"), "{name}");
        assert!(server.post_bytes("/boot", bytes).status() >= 400, "{name}");
        for options in ["", "--no-verify", "--dry-run", "--delta"] {
            run_shell(&server, &format!("quorlite restore --replace {options} {name}"))
                .fails(7, name);
        }
        run_shell(&server, &format!("quorlite restore --replace - < {name}"))
            .fails(7, "standard input");
    }
    for name in ["gzip", "zstd", "blank"] {
        for line in ["quorlite -q restore - <", "quorlite -q restore --no-verify"] {
            run_shell(&server, &format!("{line} {name}")).fails(0, "nothing was loaded");
        }
    }
    for name in ["none", "gzip", "zstd"] {
        let ran = run_shell(&server, &format!("echo .restore {name} | quorlite --batch"));
        assert!(ran.stderr.contains("nothing was loaded"), "{name}: {}", ran.stderr);
        assert_eq!(ran.expect(), "Database restored successfully.\n");
    }
    run_shell(&server, "quorlite boot --no-verify gzip").fails(7, "nothing was loaded");
    assert_eq!(digest(&server), before);

    let empty = Server::fresh();
    let ran = run_shell(&empty, "quorlite -q dump | quorlite -q restore -");
    assert_eq!((ran.status, ran.stderr.as_str()), (Some(0), ""));
}

#[test]
fn the_printed_command_replaces_the_database_with_its_dump() {
    let server = server();
    put_database(&server, "odd", ODD_SCHEMA);
    restore(&server, &["odd"]).expect();
    run_shell(&server, "quorlite dump -o 'a dump.sql'").expect();
    server.execute(&["DELETE FROM nul", "CREATE TABLE later (a)"]);
    let changed = digest(&server);
    for (line, status) in [
        ("quorlite restore --dry-run 'a dump.sql'", 0),
        ("quorlite restore 'a dump.sql'", 1),
        ("quorlite restore --no-verify 'a dump.sql'", 1),
        ("echo .restore a dump.sql | quorlite --batch", 1),
    ] {
        let ran = run_shell(&server, line);
        assert_eq!(ran.status, Some(status), "{line}: {}", ran.stderr);
        assert_eq!(digest(&server), changed, "{line}");
        let command = ran.stderr.lines().find(|line| line.starts_with("  quorlite")).unwrap();
        let report = run_shell(&server, &format!("{command} --dry-run")).expect();
        assert!(report.contains("table later: only live") && !report.contains("added"), "{report}");
        run_shell(&server, command).expect();
        let copy = put(&server, "copy", &server.get("/db/backup?fmt=delete").body);
        assert_eq!(database::contents(&copy), database::contents(&server.temp_dir().join("odd")));
        run_shell(&server, "quorlite undo").expect();
        assert_eq!(digest(&server), changed);
    }
    run_shell(&server, "gzip < 'a dump.sql' | quorlite restore --replace -").expect();
    assert_eq!(server.value("SELECT count(*) FROM nul"), 2);
}

#[test]
fn a_dry_run_of_valid_sql_succeeds_and_warns_if_the_run_would_fail() {
    let server = server();
    server.execute(&["CREATE UNIQUE INDEX one ON t(a)"]);
    quorlite(&server, &["settings", "set", "fk", "true"]).run().expect();
    for (sql, status) in [
        ("CREATE TABLE other(a);", 0),
        ("CREATE TABLE new(a); CREATE TABLE T(a);", 1),
        ("CREATE TABLE one(a);", 1),
        ("CREATE TABLE IF NOT EXISTS t(a); INSERT INTO t VALUES('kept');", 1),
        ("CREATE TABLE IF NOT EXISTS t(a); INSERT INTO t VALUES('more');", 0),
        (
            "CREATE TABLE IF NOT EXISTS t(a); CREATE TABLE c(a REFERENCES t(a)); INSERT INTO c VALUES(1);",
            1,
        ),
        ("DROP TABLE IF EXISTS t; CREATE TABLE t(b);", 0),
    ] {
        put(&server, "text", sql.as_bytes());
        let before = digest(&server);
        let dry = restore(&server, &["--dry-run", "text"]);
        assert_eq!((dry.status, digest(&server)), (Some(0), before), "{sql}: {}", dry.stderr);
        let has_warned = dry.stderr.contains("the restore would fail");
        assert_eq!(has_warned, status != 0, "{sql}: {}", dry.stderr);
        assert_eq!(restore(&server, &["text"]).status, Some(status), "{sql}");
    }
}

#[test]
fn a_stray_quote_in_a_dump_is_refused_with_its_line() {
    let server = server();
    let start = "CREATE TABLE u(v);\n-- rows\nINSERT INTO u VALUES('cut);\n";
    let row = format!("INSERT INTO u VALUES({});\n", "1".repeat(1000));
    let local = [
        "restore dump",
        "restore --dry-run dump",
        "restore --replace dump",
        "restore --table u dump",
        "diff dump live",
        "query --in dump 'SELECT 1'",
        "execute < dump",
        "< dump > /dev/null",
    ];
    let by_server = ["restore - < dump", "restore --no-verify dump"];
    for (rows, ways) in [(2_000, &by_server[..]), (2_000, &local), (60_000, &local)] {
        put(&server, "dump", (start.to_owned() + &row.repeat(rows)).as_bytes());
        for way in ways {
            let ran = run_shell(&server, &format!("ulimit -c 0; ulimit -v 150000; quorlite {way}"));
            let is_refused = matches!(ran.status, Some(1 | 2 | 7)) && ran.stderr.len() < 1000;
            assert!(is_refused, "{way}: {:?}", ran.status);
            let line = if way.starts_with('<') { "standard input:3: " } else { "(line 3)" };
            let is_reported = ran.stderr.contains("unclosed quote") && ran.stderr.contains(line);
            assert!(is_reported, "{way}: {}", ran.stderr);
            server.execute(&["DROP TABLE IF EXISTS u"]);
        }
    }
}

#[test]
fn a_value_that_looks_like_an_option_is_a_usage_error() {
    let server = server();
    let values = ["-h", "--help", "-hello", "-qh", "-q", "-t", "-f", "-fcsv", "--once", "--"];
    for value in values {
        for (command, sql) in [
            ("execute", "INSERT INTO t VALUES(?), (?)"),
            ("query", "SELECT ?, ?"),
            ("watch", "SELECT ?, ?"),
        ] {
            for pair in [[value, "a"], ["-.5", value], [value, "-x"]] {
                let ran = quorlite(&server, &[command, sql, pair[0], pair[1]]).run();
                ran.fails(2, "");
            }
        }
        let call = quorlite(&server, &["query", "-f", "list", "SELECT ?", "--", value]);
        assert_eq!(call.run().expect(), format!("{value}\n"));
    }
    quorlite(&server, &["query", "-", "-h"]).input("SELECT ?").run().fails(2, "Put -- before");
    for line in [&["-h"][..], &["SELECT 1", "-h"], &["SELECT ?", "a", "--help"], &["-h", "-"]] {
        let help = quorlite(&server, &[&["query"], line].concat()).run().expect();
        assert!(help.contains("Usage:"), "{line:?}");
    }
    assert_eq!(server.value("SELECT count(*) FROM t"), 1);
}

#[test]
fn common_curl_mistakes_get_a_warning() {
    let server = server();
    let curl = |method: &str, route: &str, kind: &str, body: &[u8]| {
        server.request(method, route, &[("User-Agent", "curl/8.5.0"), ("Content-Type", kind)], body)
    };
    let is_advised =
        |text: &Value| text.as_str().is_some_and(|text| text.contains("--data-binary"));
    for route in ["/db/load", "/db/load?pretty", "/db/execute"] {
        let send = |text: &str| curl("POST", route, "text/plain", text.as_bytes());
        let commented = "DELETE FROM t;\n-- rows\nINSERT INTO t VALUES(1);\n";
        assert!(is_advised(&send(&commented.replace('\n', "")).json()["warning"]), "{route}");
        let whole = send(commented);
        assert_eq!((whole.header(WARNING), whole.json().get("warning")), ("", None));
        // This request may have been correct, so the warning is only in the header and the response
        // body is unchanged.
        let joined = send("DELETE FROM t;INSERT INTO t VALUES('ab');");
        assert!(is_advised(&json!(joined.header(WARNING))), "{route}");
        assert_eq!(joined.json().get("warning"), None);
        let dump = "PRAGMA foreign_keys=OFF;BEGIN TRANSACTION;INSERT INTO t VALUES('ab');COMMIT;";
        assert!(is_advised(&send(dump).json()["warning"]), "{route}");
    }
    let form = "------b\r\nContent-Disposition: form-data\r\n\r\nSELECT 1;\r\n------b--\r\n";
    for (kind, body) in [("multipart/form-data", form), ("text/plain", "dump.sql")] {
        assert!(is_advised(&curl("POST", "/db/load", kind, body.as_bytes()).json()["warning"]));
    }
    let mut file = put_database(&server, "file", "CREATE TABLE a(b)");
    file.retain(|byte| !matches!(byte, 0 | b'\r' | b'\n'));
    for route in ["/db/load", "/boot"] {
        let stripped = curl("POST", route, "text/plain", &file);
        assert!(stripped.status() == 400 && is_advised(&json!(stripped.text())), "{route}");
        let put = curl("PUT", route, "text/plain", b"");
        assert!(put.status() == 405 && put.text().contains("-X POST"), "{route}");
    }
}
