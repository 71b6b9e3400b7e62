//! Tests that loading a corrupt, truncated, hostile or non-database file fails with an error status
//! and a reason. The data stays unchanged, also after a restart.

use std::io::{Read, Write};
use std::net::Shutdown;
use std::path::Path;

use rusqlite::Connection;
use serde_json::{Value, json};

use crate::support::files::{gzip, noise, patched};
use crate::support::server::Server;
use crate::support::{Random, database};

const SCHEMA: &str = "
    CREATE TABLE new (id INTEGER PRIMARY KEY, text TEXT);
    CREATE INDEX by_text ON new(text);
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 3000)
        INSERT INTO new SELECT i, hex(randomblob(50)) FROM n;";

fn original_rows(server: &Server) -> Value {
    server.query("SELECT a FROM t")
}

/// Creates a valid database of several pages.
fn valid_database(dir: &Path) -> Vec<u8> {
    database::create(&dir.join("good.db"), SCHEMA)
}

fn bad_files(dir: &Path) -> Vec<(&'static str, Vec<u8>)> {
    let good = valid_database(dir);
    let half = &good[..good.len() / 2];
    let packed = gzip(&good);
    vec![
        ("14 bytes", good[..14].to_vec()),
        ("100 bytes", good[..100].to_vec()),
        ("a page and a bit", good[..4096 + 17].to_vec()),
        ("cut in half", half.to_vec()),
        ("cut by one byte", good[..good.len() - 1].to_vec()),
        ("cut by one page", good[..good.len() - 4096].to_vec()),
        ("random pages behind two good ones", [&good[..8192], &noise(good.len() - 8192)].concat()),
        ("one random page in the middle", patched(&good, 10 * 4096, &noise(4096))),
        ("wrong page size", patched(&good, 16, &[0x20, 0x00])),
        ("page size that is none", patched(&good, 16, &[0x12, 0x34])),
        ("page size 0", patched(&good, 16, &[0, 0])),
        ("format of the future", patched(&good, 18, &[9, 9])),
        ("a terabyte in the header", patched(&good, 28, &[0x10, 0, 0, 0])),
        ("schema format 99", patched(&good, 44, &[0, 0, 0, 99])),
        ("magic and noise", [b"SQLite format 3\0".as_slice(), &noise(20_000)].concat()),
        ("encrypted-looking", noise(20 * 4096)),
        ("gzip cut short", packed[..packed.len() / 2].to_vec()),
        ("gzip without its last byte", packed[..packed.len() - 1].to_vec()),
        ("gzip of half a file", gzip(half)),
        ("gzip of noise", gzip(&noise(50_000))),
        ("gzip with a wrong checksum", patched(&packed, packed.len() - 8, &[1, 2, 3, 4])),
        ("gzip magic alone", vec![0x1f, 0x8b]),
    ]
}

#[test]
fn damaged_files_change_nothing() {
    let mut server = Server::with_one_row();
    for (name, file) in bad_files(server.temp_dir()) {
        for target in ["/db/load", "/boot"] {
            let reply = server.request("POST", target, &[], &file);
            let status = reply.status();
            let is_refused = (400..500).contains(&status) || (status == 503 && target == "/boot");
            assert!(is_refused, "{target} of {name}: {status} {}", reply.text());
            assert!(!reply.text().trim().is_empty(), "{target} of {name}: no reason given");
            assert_eq!(original_rows(&server), json!([["kept"]]), "{target} of {name}");
            server.assert_responsive(name);
        }
    }
    server.restart();
    assert_eq!(original_rows(&server), json!([["kept"]]), "after a restart");
    assert_eq!(server.get("/db/backup").status(), 200);
    assert_no_leftovers(&server);
}

/// Asserts that rejected uploads use no disk space.
fn assert_no_leftovers(server: &Server) {
    fn bytes(path: &Path) -> u64 {
        let entries = std::fs::read_dir(path).expect("the directory can be read");
        entries
            .map(|entry| {
                let entry = entry.expect("the directory can be read");
                let metadata = entry.metadata().expect("the file is there");
                if metadata.is_dir() {
                    bytes(&entry.path())
                } else {
                    std::os::unix::fs::MetadataExt::blocks(&metadata) * 512
                }
            })
            .sum()
    }
    let bodies = server.directory().join("bodies");
    let left = if bodies.exists() { bytes(&bodies) } else { 0 };
    assert!(left < 1 << 20, "{left} bytes left in {bodies:?}");
}

#[test]
fn an_empty_load_and_an_empty_boot_are_refused() {
    let server = Server::with_one_row();
    let reply = server.request("POST", "/db/load", &[], b"");
    let error = "nothing was loaded: the file has no data or statements";
    assert_eq!((reply.status(), reply.json()), (400, json!({ "results": [], "error": error })));
    let reply = server.request("POST", "/boot", &[], b"");
    assert_eq!((reply.status(), reply.text().as_str()), (503, "EOF\n"));
    assert_eq!(original_rows(&server), json!([["kept"]]));
}

#[test]
fn flipped_bytes_are_never_half_loaded() {
    let server = Server::with_one_row();
    let good = valid_database(server.temp_dir());
    let mut random = Random(11);
    let mut refused = 0;
    for _ in 0..60 {
        let mut file = good.clone();
        // Flip bits in the header, in the schema page, or anywhere.
        let bound = [100, 4096, file.len()][usize::try_from(random.below(3)).unwrap()];
        for _ in 0..=random.below(4) {
            let at = usize::try_from(random.below(bound as u64)).unwrap();
            file[at] ^= 1 << random.below(8);
        }
        let reply = server.request("POST", "/db/load", &[], &file);
        if reply.status() == 200 && reply.is_success() {
            // A flip inside a text value leaves the database valid.
            let check = server.query("PRAGMA quick_check");
            assert_eq!(check, json!([["ok"]]));
        } else {
            refused += 1;
            assert!((400..500).contains(&reply.status()), "{} {}", reply.status(), reply.text());
        }
        server.assert_responsive("a flipped byte");
    }
    assert!(refused > 0, "no flip was ever noticed");
}

#[test]
fn valid_files_of_every_kind_replace_the_database() {
    let mut server = Server::with_one_row();
    let dir = server.temp_dir().to_owned();
    let plain = valid_database(&dir);
    let wal = database::create(
        &dir.join("wal.db"),
        &format!("PRAGMA journal_mode=WAL; {SCHEMA} PRAGMA wal_checkpoint(TRUNCATE);"),
    );
    assert_eq!(wal[18..20], [2, 2]);
    let utf16 =
        database::create(&dir.join("utf16.db"), &format!("PRAGMA encoding='UTF-16le'; {SCHEMA}"));
    let small = database::create(&dir.join("512.db"), &format!("PRAGMA page_size=512; {SCHEMA}"));
    let large = database::create(&dir.join("64k.db"), &format!("PRAGMA page_size=65536; {SCHEMA}"));
    let packed = gzip(&plain);
    let files = [
        ("plain", plain),
        ("WAL mode", wal),
        ("UTF-16", utf16),
        ("pages of 512", small),
        ("pages of 64k", large),
        ("gzip", packed),
    ];
    for (name, file) in files {
        server.execute(&[
            "DROP TABLE IF EXISTS t",
            "DROP TABLE IF EXISTS new",
            "CREATE TABLE t (a)",
        ]);
        let reply = server.request("POST", "/db/load", &[], &file);
        if name == "UTF-16" && (400..500).contains(&reply.status()) {
            continue; // Refusing another encoding is a clear answer too.
        }
        assert_eq!((reply.status(), reply.text().as_str()), (200, "{\"results\":[]}"), "{name}");
        assert_eq!(reply.header("X-RQLITE-SERVED-BY"), server.http().to_string(), "{name}");
        assert_eq!(server.value("SELECT count(*) FROM new"), json!(3000), "{name}");
        assert_eq!(
            server.query("SELECT name FROM sqlite_schema WHERE name = 't'"),
            json!([]),
            "{name}"
        );
        server.execute(&["INSERT INTO new(text) VALUES('written after')"]);
        server.restart();
        assert_eq!(server.value("SELECT count(*) FROM new"), json!(3001), "{name}: restarted");
    }
    let file = std::fs::read(dir.join("good.db")).unwrap();
    let reply = server.request("POST", "/boot", &[], &file);
    assert_eq!((reply.status(), reply.text().as_str()), (200, ""), "boot");
    assert_eq!(server.value("SELECT count(*) FROM new"), json!(3000), "boot");
    server.kill9();
    server.start();
    assert_eq!(server.value("SELECT count(*) FROM new"), json!(3000), "killed after a boot");
}

#[test]
fn an_upload_cut_short_changes_nothing() {
    let server = Server::with_one_row();
    let good = valid_database(server.temp_dir());
    for cut in [0, 1, 100, 4096, good.len() / 2, good.len() - 1] {
        for target in ["/db/load", "/boot"] {
            let mut client = server.client();
            client
                .send("POST", target, &[("Content-Length", &good.len().to_string())], None)
                .unwrap();
            client.raw().write_all(&good[..cut]).unwrap();
            client.raw().shutdown(Shutdown::Write).unwrap();
            let mut answer = Vec::new();
            client.raw().read_to_end(&mut answer).ok();
            assert!(!answer.starts_with(b"HTTP/1.1 200"), "{target} cut at {cut}");
            let mut client = server.client();
            client.send("POST", target, &[("Transfer-Encoding", "chunked")], None).unwrap();
            let chunk = [format!("{cut:x}\r\n").as_bytes(), &good[..cut], b"\r\n"].concat();
            client.raw().write_all(if cut == 0 { b"5\r\nS" } else { &chunk }).unwrap();
            client.raw().shutdown(Shutdown::Write).unwrap();
            let mut answer = Vec::new();
            client.raw().read_to_end(&mut answer).ok();
            assert!(!answer.starts_with(b"HTTP/1.1 200"), "{target} in chunks cut at {cut}");
        }
    }
    assert_eq!(original_rows(&server), json!([["kept"]]));
    server.assert_responsive("cut uploads");
}

#[test]
fn hostile_schemas_are_refused_or_harmless() {
    let mut server = Server::with_one_row();
    let dir = server.temp_dir().to_owned();
    let victim = dir.join("victim");
    let hostile = [
        // A trigger and a view that try to access files.
        format!(
            "CREATE TABLE h (a); CREATE TRIGGER tr AFTER INSERT ON h BEGIN
                SELECT load_extension('{0}'); END;
             CREATE VIEW v AS SELECT fts3_tokenizer('simple'), writefile('{0}', 'x');",
            victim.display()
        ),
        // An expensive generated column and an endless view.
        "CREATE TABLE h (a, b AS (printf('%1000000s', a)));
         CREATE VIEW v AS WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i+1 FROM n) SELECT i FROM n;"
            .to_owned(),
    ];
    for sql in hostile {
        let path = dir.join("hostile.db");
        if path.exists() {
            std::fs::remove_file(&path).unwrap();
        }
        let connection = Connection::open(&path).unwrap();
        connection.execute_batch(&sql).unwrap();
        connection.close().unwrap();
        let file = std::fs::read(&path).unwrap();
        let reply = server.request("POST", "/db/load", &[], &file);
        if reply.status() == 200 {
            let insert = server.post("/db/execute", &json!(["INSERT INTO h(a) VALUES(1)"]));
            assert_eq!(insert.status(), 200, "{}", insert.text());
            let view = server.post("/db/query?db_timeout=500ms", &json!(["SELECT * FROM v"]));
            assert!(view.is_refusal(), "{}", view.text().chars().take(300).collect::<String>());
        }
        server.assert_responsive("a hostile schema");
        assert!(!victim.exists(), "the schema wrote a file");
    }
    server.restart();
}

#[test]
fn shadow_tables_and_schema_damage_are_refused() {
    let server = Server::with_one_row();
    let dir = server.temp_dir().to_owned();
    let damages = [
        "UPDATE ft_data SET block = x'00'",
        "UPDATE sqlite_schema SET sql = 'CREATE TABLE new(' WHERE name = 'new'",
        "UPDATE sqlite_schema SET rootpage = 99999 WHERE name = 'new'",
        "UPDATE sqlite_schema SET rootpage = 1 WHERE name = 'new'",
        "INSERT INTO sqlite_schema VALUES('trigger', 'x', 'new', 0, 'CREATE TRIGGER x AFTER INSERT ON nope BEGIN SELECT 1')",
    ];
    for damage in damages {
        let path = dir.join("damaged.db");
        let sql = format!(
            "{SCHEMA} CREATE VIRTUAL TABLE ft USING fts5(a); INSERT INTO ft VALUES('word');"
        );
        database::create(&path, &sql);
        let connection = Connection::open(&path).unwrap();
        connection.execute_batch("PRAGMA writable_schema=ON").unwrap();
        connection.execute_batch(damage).unwrap();
        drop(connection);
        let file = std::fs::read(&path).unwrap();
        let reply = server.request("POST", "/db/load", &[], &file);
        // quick_check skips some shadow tables, so the node must survive loading such damage.
        let is_refused = (400..500).contains(&reply.status());
        assert!(is_refused || damage.contains("ft_data"), "{damage}: {}", reply.text());
        server.assert_responsive(damage);
        if is_refused {
            assert_eq!(original_rows(&server), json!([["kept"]]), "{damage}");
        } else {
            server.execute(&["CREATE TABLE IF NOT EXISTS t (a)", "INSERT INTO t VALUES('kept')"]);
        }
    }
}

/// Turso writes files in which `sqlite_schema` has a table's name in another case than its SQL. In
/// plain SQLite, the DROP would corrupt such a file.
#[test]
fn a_name_in_another_case_blocks_drop_and_alter_until_a_vacuum() {
    let server = Server::with_one_row();
    let sql = "CREATE TABLE Users(a); INSERT INTO Users VALUES(1); PRAGMA writable_schema=ON;
        UPDATE sqlite_schema SET name='users', tbl_name='users'";
    let file = database::create(&server.temp_dir().join("case.db"), sql);
    assert!(server.post_bytes("/db/load", &file).is_success());
    server.execute(&["INSERT INTO Users VALUES(2)", "CREATE TABLE other(a)"]);
    for sql in ["DROP TABLE Users", "ALTER TABLE Users ADD b"] {
        let refused = server.post("/db/execute", &json!([sql])).text();
        assert!(refused.contains("need a VACUUM first"), "{refused}");
    }
    server.execute(&["VACUUM", "ALTER TABLE Users ADD b DEFAULT 5"]);
    assert_eq!(server.value("SELECT sum(a + b) FROM Users"), json!(13));
    server.execute(&["DROP TABLE Users"]);
    assert_eq!(server.value("PRAGMA integrity_check"), json!("ok"));
}

/// Loads the database that `sql` creates, with the `_` of each `caf_` replaced by a Latin-1 letter,
/// which is invalid UTF-8.
fn load_latin_1(server: &Server, sql: &str) {
    let dir = tempfile::tempdir().expect("a folder can be made");
    let mut file = database::create(&dir.path().join("latin.db"), sql);
    while let Some(at) = file.windows(4).position(|name| name == b"caf_") {
        file[at + 3] = 0xe9;
    }
    assert!(server.post_bytes("/db/load", &file).is_success(), "{sql}");
}

#[test]
fn a_scrub_does_not_treat_a_latin_1_name_as_damage() {
    let server = Server::with_one_row();
    load_latin_1(&server, "CREATE TABLE caf_(a)");
    let report = server.post_bytes("/scrub?wait", b"").text();
    assert!(server.is_ready() && server.get("/db/backup").status() == 200, "{report}");
}

#[test]
fn a_dump_refuses_latin_1_in_names_but_not_in_other_text() {
    let server = Server::with_one_row();
    let other = "CREATE TABLE u(a caf_ DEFAULT 'caf_' /* caf_ */); INSERT INTO u VALUES(1)";
    for (sql, what) in [
        ("CREATE TABLE caf_(a UNIQUE)", "the table caf\u{fffd}"),
        ("CREATE TABLE t(caf_)", "a column of the table t"),
        ("CREATE TABLE t(a); CREATE INDEX caf_ ON t(a)", "the index caf\u{fffd}"),
    ] {
        load_latin_1(&server, &format!("{sql}; {other}"));
        let refused = server.get("/db/backup?fmt=sql");
        let is_named = refused.text().contains(&format!("the name of {what} is not UTF-8"));
        assert!(refused.status() >= 400 && is_named, "{sql}: {}", refused.text());
        let dump = server.get("/db/backup?fmt=sql&tables=u").text();
        assert!(dump.contains("CAST(X'636166e9' AS TEXT)"), "the default keeps its bytes: {dump}");
        assert!(dump.matches('\u{fffd}').count() == 3 && dump.ends_with("COMMIT;\n"), "{dump}");
    }
    std::fs::write(server.temp_dir().join("a.db"), server.get("/db/backup").body).unwrap();
    let diff = crate::client::program::quorlite(&server, &["diff", "a.db", "a.db"]).run();
    assert!(diff.stderr.contains("the schema has text that is not UTF-8"), "{}", diff.stderr);
}
