//! Tests the scrub, a node's check of its whole database for corruption. It finds flipped bits,
//! reports them until the database is repaired or replaced, and never flags a healthy database.
//!
//! These are quick tests.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde_json::{Value, json};

use crate::client::program::quorlite;
use crate::support::corrupt;
use crate::support::eventually;
use crate::support::server::{Options, Server};

/// Disables the scrub rate limit.
const FAST: [&str; 2] = ["-scrub-rate", "0"];

/// The text of the row that the tests corrupt in the database file.
const NEEDLE: &str = "a row that nobody will ever write again";

fn with_rows(flags: &[&str]) -> Server {
    let server = Options::default().flags(flags).start();
    server.execute(&[
        "CREATE TABLE quiet (id INTEGER PRIMARY KEY, v TEXT)",
        "CREATE TABLE busy (id INTEGER PRIMARY KEY, v BLOB)",
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 2000)
            INSERT INTO quiet(v) SELECT printf('%d and some more text to fill pages', i) FROM n",
        &format!("INSERT INTO quiet(v) VALUES('{NEEDLE}')"),
    ]);
    server.post_bytes("/snapshot", b"");
    server
}

fn scrub(server: &Server) -> Value {
    crate::support::raise_priority(server.pid());
    let reply = server.post_bytes("/scrub?wait", b"");
    assert_eq!(reply.status(), 200, "{}", reply.text());
    reply.json()["last"].clone()
}

fn corrupt_needle(server: &Server) {
    let path = corrupt::database_in(server.directory());
    assert_eq!(corrupt::flip_text(&path, NEEDLE), 1, "the row is in the main file");
    assert_eq!(corrupt::count_text(&path, NEEDLE), 0, "it is another one now");
}

/// Asserts that the node treats and reports its database as damaged.
fn assert_damage_reported(server: &Server) {
    let ready = server.get("/readyz");
    assert_eq!(ready.status(), 503, "{}", ready.text());
    assert!(
        ready.text().contains("store not ready: the database of this node is damaged"),
        "readyz"
    );
    for target in ["/db/backup", "/db/backup?fmt=sql", "/db/backup?vacuum"] {
        let backup = server.get(target);
        assert_eq!(backup.status(), 500, "{target}");
        let output = backup.text();
        assert!(output.contains("is damaged") && output.contains("restore a backup"), "{output}");
    }
    assert!(server.get("/metrics").text().contains("quorlite_database_damaged 1\n"), "gauge");
    assert_eq!(server.get("/status?key=store.ready").text(), "false", "status");
}

#[test]
fn a_flipped_bit_is_found_and_reported_until_the_database_is_replaced() {
    let mut server = with_rows(&FAST);
    let good = server.get("/db/backup").body;
    let first = scrub(&server);
    assert_eq!(first["findings"], json!([]), "{first}");
    assert!(first["pages"].as_u64() > Some(20), "{first}");
    assert_eq!(first["comparison"]["result"], "alone", "{first}");

    corrupt_needle(&server);
    let second = scrub(&server);
    let findings = second["findings"].as_array().expect("a list");
    assert_eq!(findings.len(), 1, "{second}");
    assert!(findings[0]["page"].as_u64() > Some(1), "{second}");
    assert_eq!(findings[0]["what"], "it has changed, and no transaction wrote it");
    assert_damage_reported(&server);
    server.await_line("the database of this node is damaged");
    let log = server.log();
    assert_eq!(log.matches("the database of this node is damaged").count(), 1, "{log}");
    // Only the requests that need the page fail.
    assert_eq!(server.value("SELECT count(*) FROM quiet WHERE id <= 1500"), json!(1500));
    server.execute(&["UPDATE quiet SET v = 'new' WHERE id = 1"]);
    for route in ["/db/query", "/db/execute"] {
        let sql =
            if route == "/db/query" { "SELECT v FROM quiet" } else { "UPDATE quiet SET v = 1" };
        let output = server.post(route, &json!([format!("{sql} WHERE id = 2001")])).text();
        assert!(output.contains("damaged"), "{output}");
    }

    let alone = server.post_bytes("/repair", b"");
    assert_eq!(alone.status(), 409, "{}", alone.text());
    assert!(alone.text().contains("this is a single node"), "{}", alone.text());

    server.kill9();
    server.spawn();
    eventually("it answers again", Duration::from_secs(60), || {
        server
            .try_get("/status?key=store.quorlite.scrub.damage")
            .filter(|output| output.contains("page"))
    });
    assert_damage_reported(&server);
    assert_eq!(server.request("POST", "/db/load", &[], &good).status(), 200, "a load");
    server.await_ready();
    assert_eq!(scrub(&server)["findings"], json!([]));
    server.restart();
    assert!(server.is_ready(), "{}", server.log());
}

#[test]
fn damage_is_cleared_only_when_the_page_has_its_old_bytes() {
    let mut server = with_rows(&FAST);
    let path = corrupt::database_in(server.directory());
    quorlite(&server, &["backup", "good.db"]).run().expect();
    scrub(&server);
    corrupt_needle(&server);
    scrub(&server);
    assert_damage_reported(&server);
    assert_eq!(corrupt::flip_text(&path, &NEEDLE.replace("again", "agaio")), 1);
    scrub(&server);
    assert!(server.is_ready(), "{}", server.log());
    server.restart();

    corrupt_needle(&server);
    scrub(&server);
    server.terminate(rustix::process::Signal::TERM);
    // Without the page checksums, only the checkpoint record (`db/mark`) shows that some page has
    // changed.
    std::fs::remove_file(server.directory().join("db/sums")).expect("checksums were kept");
    server.spawn();
    eventually("it leads again", Duration::from_secs(60), || {
        server.try_get("/readyz").filter(|output| output.contains("is damaged"))
    });
    for _ in 0..2 {
        assert_eq!(scrub(&server)["findings"], json!([]));
        assert_damage_reported(&server);
    }
    for sql in ["SELECT v FROM quiet WHERE id = 2001", "UPDATE quiet SET v = v || '!'"] {
        let output = server.post("/db/request", &json!([sql])).text();
        assert!(output.contains("damaged"), "{output}");
    }
    quorlite(&server, &["restore", "--yes", "good.db"]).run().expect();
    server.restart();
    assert_eq!(server.value("SELECT v FROM quiet WHERE id = 2001"), NEEDLE);
}

#[test]
fn a_backup_file_heals_a_page_and_later_writes_stay() {
    let mut server = with_rows(&FAST);
    quorlite(&server, &["backup", "old.db.gz"]).run().expect();
    server.execute(&["INSERT INTO busy(v) VALUES('later')"]);
    server.kill9();
    corrupt_needle(&server);
    server.start();
    scrub(&server);
    assert!(server.get("/readyz").text().contains("quorlite repair --from"));
    server.execute(&["UPDATE quiet SET v = v || ' and more' WHERE id = 1"]);
    let output = quorlite(&server, &["repair", "--from", "old.db.gz"]).run().expect();
    assert_eq!(output, "1 of 1 damaged pages are healed\n");
    assert_eq!(server.value("SELECT v FROM quiet WHERE id = 2001"), NEEDLE);
    assert_eq!(server.value("SELECT v FROM busy"), "later");

    server.execute(&["UPDATE quiet SET v = upper(v) WHERE id = 2000"]);
    server.restart();
    corrupt_needle(&server);
    quorlite(&server, &["repair", "--from", "old.db.gz"])
        .run()
        .fails(4, "changed since that backup");
}

/// Waits until a row of `table` is in the database files. A node flushes its cache after a pause in
/// the writes.
fn await_row_in_files(server: &Server, table: &str) {
    let (path, flags) =
        (corrupt::database_in(server.directory()), rusqlite::OpenFlags::SQLITE_OPEN_READ_ONLY);
    eventually("a flush", Duration::from_secs(60), || {
        let file = rusqlite::Connection::open_with_flags(&path, flags).ok()?;
        file.query_row(&format!("SELECT 1 FROM {table}"), [], |_| Ok(())).ok()
    });
}

#[test]
fn reading_the_file_with_plain_sqlite_after_a_crash_loses_no_write() {
    for writes in [false, true] {
        let mut server = with_rows(&FAST);
        server.execute(&["CREATE TABLE in_the_wal AS SELECT 1 AS a"]);
        server.execute(&["INSERT INTO busy(v) VALUES('flushed')"]);
        await_row_in_files(&server, "busy");
        server.execute(&["UPDATE in_the_wal SET a = 2"]);
        server.kill9();
        let file = rusqlite::Connection::open(corrupt::database_in(server.directory())).unwrap();
        file.execute_batch(if writes { "DELETE FROM busy" } else { "SELECT * FROM busy" }).unwrap();
        drop(file);
        assert_eq!(server.start_or_exit(), !writes, "{}", server.log());
        if !writes {
            assert_eq!(server.query("SELECT a, v FROM in_the_wal, busy"), json!([[2, "flushed"]]));
            assert_eq!(scrub(&server)["findings"], json!([]));
        }
    }
}

/// An operator's `sqlite3` may try this on the running node's file.
#[test]
fn another_program_cannot_checkpoint_behind_the_checksums() {
    let server = with_rows(&FAST);
    server.execute(&["CREATE TABLE in_the_wal AS SELECT 1 AS a"]);
    await_row_in_files(&server, "in_the_wal");
    let file = rusqlite::Connection::open(corrupt::database_in(server.directory())).unwrap();
    let is_busy =
        file.query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |row| row.get::<_, bool>(0));
    assert!(is_busy.unwrap());
    server.execute(&["UPDATE in_the_wal SET a = a + 1"]);
    server.post_bytes("/snapshot", b"");
    assert_eq!(server.query("SELECT a, count(*) FROM in_the_wal, quiet"), json!([[2, 2001]]));
    assert_eq!(scrub(&server)["findings"], json!([]));
}

#[test]
fn a_corrupted_page_gets_into_no_backup() {
    let server = with_rows(&FAST);
    let whole = server.get("/db/backup").body.len();
    corrupt_needle(&server);
    // Without a scrub, the backup itself detects the damage, before or during the response.
    for target in ["/db/backup", "/db/backup?fmt=delete", "/db/backup?vacuum"] {
        let mut client = server.client();
        let copied = client.request("GET", target, &[], b"");
        let is_whole = copied.is_ok_and(|copy| copy.is_success() && copy.body.len() >= whole);
        assert!(!is_whole, "{target}");
    }
    eventually("a scrub has looked, and says which page", Duration::from_secs(60), || {
        let known = server.get("/status?key=store.quorlite.scrub.damage").text();
        known.contains("no transaction wrote it").then_some(())
    });
    assert_damage_reported(&server);
}

#[test]
fn a_bit_that_flips_while_the_node_is_stopped_is_found_too() {
    let mut server = with_rows(&FAST);
    scrub(&server);
    server.kill9();
    corrupt_needle(&server);
    server.start();
    let report = scrub(&server);
    assert_eq!(report["findings"].as_array().map(Vec::len), Some(1), "{report}");
    assert_damage_reported(&server);
}

#[test]
fn a_malformed_page_is_found_without_checksums_and_its_table_named() {
    assert_malformed_page_found(with_rows(&FAST));
}

/// Such a database is first checked as a whole.
#[test]
fn a_malformed_page_is_found_among_many_tables() {
    let server = with_rows(&FAST);
    let tables: Vec<_> = (0..300).map(|n| format!("CREATE TABLE t{n}(a);")).collect();
    server.execute(&[&format!("BEGIN; {} COMMIT", tables.concat())]);
    assert_eq!(scrub(&server)["findings"], json!([]));
    assert_malformed_page_found(server);
}

fn assert_malformed_page_found(mut server: Server) {
    server.terminate(rustix::process::Signal::TERM);
    std::fs::remove_file(server.directory().join("db/sums")).expect("checksums were kept");
    let path = corrupt::database_in(server.directory());
    let bytes = std::fs::read(&path).expect("it can be read");
    let page = bytes.chunks(4096).position(|page| page.windows(9).any(|text| text == b"1000 and "));
    let at = page.expect("the row is there") * 4096;
    // Corrupt the cell count, so that SQLite reads garbage as a cell.
    corrupt::flip(&path, at + 3);
    // Rewrite the checkpoint record (`Mark`) as an older release wrote it, without the sum over the
    // page checksums.
    let dir = server.directory().join("db");
    let mark = quorlite::engine::files::mark::Mark::read(&dir).expect("the record is intact");
    mark.write(&dir).expect("the record can be written");
    server.start();
    let report = scrub(&server);
    let findings = report["findings"].as_array().expect("a list");
    assert!(!findings.is_empty(), "{report}");
    assert!(findings.iter().any(|finding| finding["table"] == "quiet"), "{report}");
    assert_damage_reported(&server);
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn a_constantly_changing_database_is_never_reported_as_damaged() {
    let mut flags = vec!["-raft-snap", "20", "-raft-snap-int", "10ms"];
    flags.extend(FAST);
    let server = with_rows(&flags);
    let writes = AtomicU64::new(0);
    std::thread::scope(|scope| {
        let scrubs = scope.spawn(|| {
            for turn in 0.. {
                if turn >= 40 && writes.load(Ordering::Relaxed) > 40 {
                    break;
                }
                assert!(turn < 10_000, "nothing is written meanwhile");
                let report = scrub(&server);
                assert_eq!(report["findings"], json!([]), "turn {turn}: {report}");
            }
        });
        while !scrubs.is_finished() {
            let turn = writes.fetch_add(1, Ordering::Relaxed) + 1;
            server.execute(&[
                "INSERT INTO busy(v) SELECT randomblob(3000) FROM quiet LIMIT 30",
                "UPDATE quiet SET v = v || 'x' WHERE id % 97 = abs(random()) % 97",
            ]);
            if turn.is_multiple_of(20) {
                server.execute(&["DELETE FROM busy"]);
                server.execute(&["VACUUM"]);
            }
        }
        scrubs.join().expect("it scrubs");
    });
    assert_eq!(server.get("/status?key=store.quorlite.backups.running").text(), "0");
}

fn bytes_written(server: &Server) -> u64 {
    let text = std::fs::read_to_string(format!("/proc/{}/io", server.pid())).expect("it runs");
    let line = text.lines().find_map(|line| line.strip_prefix("write_bytes: "));
    line.and_then(|number| number.parse().ok()).expect("the kernel counts")
}

#[test]
fn a_scrub_of_an_idle_node_writes_nothing() {
    let server = with_rows(&FAST);
    let file = server.get("/db/backup");
    assert_eq!(file.status(), 200);
    scrub(&server);
    let before = bytes_written(&server);
    for _ in 0..3 {
        scrub(&server);
    }
    // The only writes are log lines on stderr, which is a file here.
    assert!(bytes_written(&server) - before <= 3 * 4096, "a scrub writes to the disk");
}

#[test]
fn scrubs_follow_their_interval_and_rate() {
    let server = with_rows(&["-scrub-interval", "300ms", "-scrub-rate", "1M"]);
    eventually("two scrubs have ended", Duration::from_secs(180), || {
        let finished = server.get("/status?key=store.quorlite.scrub.finished").json();
        (finished.as_u64() >= Some(2)).then_some(())
    });
    let last = server.get("/status?key=store.quorlite.scrub.last").json();
    let bytes = last["bytes"].as_u64().expect("a number");
    let took: quorlite::common::duration::Span =
        last["took"].as_str().expect("text").parse().expect("time");
    let least = Duration::from_millis(bytes * 1000 / (1 << 20)) / 2;
    assert!(took.or_zero() >= least, "{bytes} bytes in {last}");
    let never = Options::default().flags(&["-scrub-interval", "0"]).start();
    assert_eq!(never.get("/status?key=store.quorlite.scrub.next_in").json(), json!(null));
}

#[test]
fn neither_rescue_nor_undo_treats_a_damaged_page_as_intact() {
    let mut server = with_rows(&FAST);
    let good = server.get("/db/backup").body;
    server.kill9();
    corrupt_needle(&server);
    // Remove the WAL, because an old frame in it would restore the page.
    std::fs::remove_file(quorlite::engine::files::wal::path_of(&corrupt::database_in(
        server.directory(),
    )))
    .ok();
    let [directory, file] = [server.directory(), &server.temp_dir().join("rescued.db")]
        .map(|path| path.display().to_string());
    let (status, out, err) = crate::support::server::run(&["rescue", &directory, &file]);
    assert_eq!(status, Some(3), "{out}{err}");
    assert!((out + &err).contains("fail their checksums: 1 (page "));
    server.start();
    assert_eq!(server.request("POST", "/db/load", &[], &good).status(), 200, "a load");
    let undone = server.post_bytes("/db/undo", b"");
    assert!(undone.text().contains("the disk has damaged a page"), "{}", undone.text());
    assert_eq!(server.value("SELECT v FROM quiet WHERE id = 2001"), NEEDLE);
}

#[test]
fn a_page_is_never_healed_by_unverified_checksums() {
    let mut server = with_rows(&FAST);
    server.kill9();
    let path = corrupt::database_in(server.directory());
    std::fs::remove_file(server.directory().join("db/sums")).unwrap();
    corrupt::flip(&path, 15);
    let before = std::fs::read(&path).unwrap();
    assert!(!server.start_or_stall(), "{}", server.log());
    assert!(std::fs::read(&path).unwrap() == before, "{}", server.log());
}

#[test]
fn the_advice_for_a_damaged_file_with_a_changed_mtime_keeps_every_row() {
    let mut server = with_rows(&FAST);
    quorlite(&server, &["backup", "good.db"]).run().expect();
    server.execute(&["INSERT INTO busy(v) VALUES('later')"]);
    server.terminate(rustix::process::Signal::TERM);
    corrupt_needle(&server);
    let path = corrupt::database_in(server.directory());
    let touch = |options: &[&str]| {
        let status = std::process::Command::new("touch").args(options).arg(&path).status();
        assert!(status.expect("touch runs").success());
    };
    touch(&["-d", "2001-01-01"]);
    assert!(!server.start_or_stall());
    let log = server.log();
    let time = log.split("`touch -d ").nth(1).and_then(|rest| rest.split(' ').next());
    touch(&["-d", time.expect("the message has the command")]);
    server.start();
    quorlite(&server, &["repair", "--from", "good.db"]).run().expect();
    assert_eq!(server.value("SELECT v FROM quiet WHERE id = 2001"), NEEDLE);
    assert_eq!(server.value("SELECT v FROM busy"), "later");
}

/// The scrub reads the schema once for each read transaction, so one for each table would read the
/// schema a thousand times.
#[test]
fn a_scrub_of_many_tables_reads_the_database_only_a_few_times() {
    let server = Options::default().flags(&FAST).start();
    let table = |n| format!("CREATE TABLE t{n}(a); CREATE INDEX i{n} ON t{n}(a);");
    let sql = format!("BEGIN; {} COMMIT", (0..1000).map(table).collect::<Vec<_>>().concat());
    let file = crate::support::database::create(&server.temp_dir().join("many.db"), &sql);
    assert_eq!(server.request("POST", "/db/load", &[], &file).status(), 200);
    let read_bytes = || {
        let counters = std::fs::read_to_string(format!("/proc/{}/io", server.pid())).unwrap();
        counters.split_whitespace().nth(1).unwrap().parse::<usize>().unwrap()
    };
    let before = read_bytes();
    scrub(&server);
    let read = read_bytes() - before;
    assert!(read < 5 * file.len(), "{read} bytes were read for a file of {}", file.len());
}
