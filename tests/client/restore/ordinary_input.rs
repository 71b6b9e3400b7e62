//! Tests of common user mistakes with backups and values: either the data arrives intact, or the
//! user gets an error or a warning.

use std::process::{Command, Stdio};

use super::{ODD_SCHEMA, digest, put, put_database, restore};
use crate::client::program::{RunOutput, declare_placeholder, quorlite};
use crate::support::database;
use crate::support::files::gzip;
use crate::support::programs::client_program;
use crate::support::server::Server;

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
    let server = Server::with_one_row();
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
}

#[test]
fn an_empty_file_is_refused_and_changes_nothing() {
    let server = Server::with_one_row();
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
        let error = reply.json()["error"].to_string();
        assert!(reply.status() == 400 && error.contains("nothing was loaded"), "{name}: {error}");
        assert!(server.post_bytes("/boot", bytes).status() >= 400, "{name}");
        for options in ["", "--no-verify", "--dry-run", "--delta"] {
            run_shell(&server, &format!("quorlite restore --replace {options} {name}"))
                .fails(7, name);
        }
        run_shell(&server, &format!("quorlite restore --replace - < {name}"))
            .fails(7, "standard input");
    }
    for (name, _) in files {
        for line in ["quorlite -q restore - <", "quorlite -q restore --no-verify"] {
            run_shell(&server, &format!("{line} {name}")).fails(7, "nothing was loaded");
        }
        let ran = run_shell(&server, &format!("echo .restore {name} | quorlite --batch"));
        ran.fails(1, "nothing was loaded");
    }
    run_shell(&server, "quorlite boot --no-verify gzip").fails(7, "nothing was loaded");
    assert_eq!(digest(&server), before);

    let empty = Server::fresh();
    let ran = run_shell(&empty, "quorlite -q dump | quorlite -q restore -");
    assert_eq!((ran.status, ran.stderr.as_str()), (Some(0), ""));
}

#[test]
fn the_printed_command_replaces_the_database_with_its_dump() {
    let server = Server::with_one_row();
    put_database(&server, "odd", ODD_SCHEMA);
    restore(&server, &["odd"]).expect();
    run_shell(&server, "quorlite dump -o 'a dump.sql'").expect();
    server.execute(&["DELETE FROM nul", "CREATE TABLE later (a)"]);
    let changed = digest(&server);
    for (line, status) in [
        ("quorlite restore --dry-run 'a dump.sql'", 1),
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
fn sql_text_is_restored_only_into_a_database_without_tables() {
    let server = Server::with_one_row();
    let before = digest(&server);
    for sql in [
        "CREATE TABLE other(a);",
        "CREATE TABLE IF NOT EXISTS t(a); INSERT INTO t VALUES('kept');",
        "DROP TABLE IF EXISTS t; CREATE TABLE t(b);",
    ] {
        put(&server, "text", sql.as_bytes());
        let dry = restore(&server, &["--dry-run", "text"]);
        assert!(dry.status == Some(1) && dry.stderr.contains("would refuse it"), "{dry:?}");
        for line in [
            "quorlite restore --yes text",
            "quorlite restore --delta text",
            "gzip < text | quorlite restore -",
            "echo .restore text | quorlite --batch",
        ] {
            let ran = run_shell(&server, line);
            ran.fails(1, "quorlite restore --replace ");
            ran.fails(1, "quorlite script --transaction ");
        }
        run_shell(&server, "gzip < text > text.gz; quorlite restore --yes text.gz")
            .fails(1, "To run its unpacked text");
        assert_eq!(server.post_bytes("/db/load?no_append", sql.as_bytes()).status(), 409, "{sql}");
        assert_eq!(digest(&server), before, "{sql}");
    }
    run_shell(&server, "quorlite dump | sed 's/CREATE TABLE/& IF NOT EXISTS/' > text").expect();
    let stderr = restore(&server, &["text"]).stderr;
    let command = stderr.lines().find(|line| line.starts_with("  quorlite script")).unwrap();
    run_shell(&server, command).expect();
    assert_eq!(server.value("SELECT count(*) FROM t"), 2);
}

#[test]
fn a_table_that_appears_during_the_upload_stops_the_restore() {
    let server = Server::fresh();
    // The text is far larger than a pipe, so the upload is under way when the table is created.
    let line = "(yes -- '-- padding' | head -n 100000; quorlite -q execute 'CREATE TABLE t(a)' >&2;
        echo 'CREATE TABLE IF NOT EXISTS t(a); INSERT INTO t VALUES(1);') | quorlite restore -";
    run_shell(&server, line).fails(1, "the database already has tables");
    assert_eq!(server.value("SELECT count(*) FROM t"), 0);
}

#[test]
fn a_stray_quote_in_a_dump_is_refused_with_its_line() {
    let server = Server::fresh();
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
    let server = Server::with_one_row();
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
fn common_curl_mistakes_are_refused() {
    const FORM: &str = "application/x-www-form-urlencoded";
    let server = Server::with_one_row();
    let curl = |method: &str, route: &str, kind: &str, body: &[u8]| {
        server.request(method, route, &[("User-Agent", "curl/8.5.0"), ("Content-Type", kind)], body)
    };
    let before = digest(&server);
    let commented = "DELETE FROM t;\n-- rows\nINSERT INTO t VALUES('a\nb');\n";
    let joined = commented.replace('\n', "");
    let long = format!("INSERT INTO t VALUES('{}');", "a".repeat(1 << 20));
    let form = "------b\r\nContent-Disposition: form-data\r\n\r\nSELECT 1;\r\n------b--\r\n";
    let mut file = put_database(&server, "file", "CREATE TABLE a(b)");
    file.retain(|byte| !matches!(byte, 0 | b'\r' | b'\n'));
    for (route, kind, body) in [
        ("/db/load", FORM, joined.as_bytes()),
        ("/db/load", FORM, long.as_bytes()),
        ("/db/load", FORM, b"dump.sql"),
        ("/db/load", "multipart/form-data", form.as_bytes()),
        ("/db/load", FORM, &file),
        ("/boot", FORM, &file),
    ] {
        let reply = curl("POST", route, kind, body);
        assert!(
            reply.status() == 400 && reply.text().contains("--data-binary"),
            "{}",
            reply.text()
        );
        let put = curl("PUT", route, kind, b"");
        assert!(put.status() == 405 && put.text().contains("-X POST"), "{route}");
    }
    assert_eq!(curl("POST", "/db/execute", FORM, joined.as_bytes()).status(), 400);
    assert_eq!(digest(&server), before);
    // `--data-binary` declares a form too.
    for (kind, body) in [
        (FORM, commented.into()),
        (FORM, gzip(long.as_bytes())),
        (FORM, format!("{long}\n").into_bytes()),
        ("text/plain", long.into_bytes()),
    ] {
        assert!(curl("POST", "/db/load", kind, &body).is_success(), "{kind}");
    }
    assert_eq!(server.value("SELECT count(*) FROM t"), 4);
}
