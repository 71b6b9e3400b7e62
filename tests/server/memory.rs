//! Tests the memory budget (`-memory-max`): which requests wait, which are refused, and what spills
//! to the disk.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::time::Duration;

use serde_json::{Value, json};

use crate::support::client::Client;
use crate::support::golden::print_stderr;
use crate::support::server::{Options, Server, run};
use crate::support::writes::bytes_written;
use crate::support::{Random, database, eventually};

/// Starts a server under a limit on its address space.
fn limited(bytes: u64) -> Server {
    let limit = format!("--as={bytes}");
    Options::default().starter(&["prlimit", &limit]).start()
}

fn insert(bytes: usize) -> Value {
    json!([["INSERT INTO t VALUES(?)", "x".repeat(bytes)]])
}

fn budgeted(mib: u64) -> Server {
    Options::default().flags(&["-memory-max", &(mib << 20).to_string()]).start()
}

fn memory_status(server: &Server, key: &str) -> usize {
    server.get(&format!("/status?key=memory.{key}")).text().parse().expect("it is a number")
}

#[test]
fn a_script_keeps_the_pages_of_scattered_rows_in_memory() {
    let server = budgeted(2048);
    // Each row fills a page, so the table is three times the size of the usual cache.
    let mut script =
        "CREATE TABLE t(id INTEGER PRIMARY KEY, n, a DEFAULT (zeroblob(3000)));".to_owned();
    script.extend(
        (0..100_000).map(|n| {
            format!("INSERT OR REPLACE INTO t(id, n) VALUES({}, {n});\n", n * 1237 % 3000)
        }),
    );
    assert_eq!(server.post_bytes("/db/load", script.as_bytes()).status(), 200);
    assert_eq!(server.value("SELECT count(*) || ' ' || min(n) FROM t"), json!("3000 97000"));
    let written = bytes_written(server.pid());
    // A page for each statement would be 400 MB.
    assert!(written < 200 << 20, "{written} bytes were written");
}

#[test]
fn no_thread_reserves_an_arena_of_a_limited_address_space() {
    let server = limited(1 << 30);
    let maps = std::fs::read_to_string(format!("/proc/{}/maps", server.pid())).unwrap();
    for line in maps.lines().filter(|line| line.contains(" ---p ")) {
        let mut range = line.split(['-', ' ']).map(|address| u64::from_str_radix(address, 16));
        let [start, end] = [(); 2].map(|()| range.next().unwrap().unwrap());
        // An arena of glibc has 64 MiB, and little of it is in use at first.
        assert!(!(48 << 20..=64 << 20).contains(&(end - start)), "{line}");
    }
}

#[test]
fn the_stacks_of_an_idle_node_leave_address_space_for_later_threads() {
    let server = limited(1 << 30);
    let maps = std::fs::read_to_string(format!("/proc/{}/maps", server.pid())).unwrap();
    let lines: Vec<&str> = maps.lines().collect();
    // A thread's stack is the anonymous mapping that follows its guard page.
    let is_stack = |pair: &&[&str]| {
        pair[0].contains(" ---p 00000000 00:00 ") && pair[1].contains(" rw-p 00000000 00:00 ")
    };
    let bytes = |pair: &[&str]| {
        let mut range = pair[1].split(['-', ' ']).map(|address| u64::from_str_radix(address, 16));
        let [start, end] = [(); 2].map(|()| range.next().unwrap().unwrap());
        end - start
    };
    let stacks: u64 = lines.windows(2).filter(is_stack).map(bytes).sum();
    // The budget sets 56 MiB aside, of which peers, backups and the archive need a part.
    assert!((16 << 20..50 << 20).contains(&stacks), "{stacks} bytes in {maps}");
}

#[test]
fn the_flag_for_all_bodies_still_bounds_each() {
    let server = Options::default().flags(&["-http-max-bodies", "1M"]).start();
    server.execute(&["CREATE TABLE t(a)"]);
    let refused = server.post("/db/execute", &insert(1_100_000));
    assert_eq!(refused.status(), 413, "{}", refused.text());
    assert!(refused.text().contains("exceeds 1048576 bytes"), "{}", refused.text());
    let taken = server.post("/db/execute", &insert(1_000_000));
    assert!(taken.text().contains("rows_affected"), "{}", taken.text());
}

#[test]
fn a_budget_that_is_too_small_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let (code, _, stderr) = run(&["-memory-max", "64", dir.path().to_str().unwrap()]);
    assert!(code == Some(1) && stderr.contains("-memory-max is 64 bytes"), "{code:?}: {stderr}");
}

#[test]
#[ignore = "needs an optimised server: scripts/check memory runs it"]
fn a_statement_that_can_never_fit_fails_alone_and_names_the_flag() {
    let server = budgeted(48);
    server.execute(&["CREATE TABLE t(a)"]);
    let many = format!("[{}\";\"]", "\";\",".repeat(100_000));
    let refused = server.post_bytes("/db/query", many.as_bytes());
    assert!(
        refused.status() == 413 && refused.text().contains("-memory-max"),
        "{}",
        refused.text()
    );
    assert_eq!(refused.header("X-QUORLITE-ERROR"), "memory-limit");
    let endless = "WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i+1 FROM c)";
    let wide = ["randomblob(500000)"; 60].join(",");
    for (target, greedy) in [
        ("/db/query", "SELECT zeroblob(100000000)".to_owned()),
        ("/db/query", format!("{endless} SELECT json_group_array(i) FROM c")),
        ("/db/execute", format!("{endless} INSERT INTO t SELECT json_group_array(i) FROM c")),
        ("/db/query", format!("SELECT length(max({wide}))")),
        ("/db/execute", "INSERT INTO t VALUES(randomblob(50000000))".to_owned()),
        ("/db/execute", format!("INSERT INTO t VALUES(3), (length(max({wide})))")),
    ] {
        let other = if target == "/db/query" { "SELECT 1" } else { "INSERT INTO t VALUES(1)" };
        let results = server.post(target, &json!([other, greedy, other])).json()["results"].take();
        let errors: Vec<_> = (0..3).map(|index| results[index]["error"].as_str()).collect();
        let is_named = errors[1].is_some_and(|error| error.contains("-memory-max"));
        assert!(is_named && errors[0].is_none() && errors[2].is_none(), "{greedy}: {results}");
    }
    assert_eq!(server.query("SELECT a FROM t"), json!([[1], [1], [1], [1], [1], [1]]));
    let log = server.log();
    assert!(!log.contains("panicked") && !log.contains("has no limit"), "{log}");
}

#[test]
#[ignore = "needs an optimised server: scripts/check memory runs it"]
fn a_transaction_that_runs_out_of_memory_keeps_nothing() {
    let server = budgeted(48);
    server.execute(&["CREATE TABLE t(a)"]);
    let greedy =
        format!("INSERT INTO t VALUES(length(max({})))", ["randomblob(500000)"; 60].join(","));
    let plain = "INSERT INTO t VALUES(1)";
    let reply = server.post("/db/execute", &json!(["BEGIN", plain, greedy, plain, "ROLLBACK"]));
    assert!(reply.text().contains("-memory-max"), "{}", reply.text());
    let reply = server.post_bytes("/db/load", format!("{plain};{greedy};").as_bytes());
    assert!(reply.text().contains("-memory-max"), "{}", reply.text());
    assert_eq!(server.value("SELECT count(*) FROM t"), json!(0));
}

#[test]
#[ignore = "needs an optimised server: scripts/check memory runs it"]
fn the_largest_values_come_back_from_a_backup_and_from_a_dump() {
    let server = budgeted(48);
    let insert = format!(
        "INSERT INTO t VALUES(randomblob({}))",
        memory_status(&server, "value_max_bytes") - 16
    );
    server.execute(&["CREATE TABLE t(a UNIQUE)", &insert, &insert, &insert]);
    let backups = ["/db/backup", "/db/backup?fmt=sql"].map(|target| server.get(target).body);
    for backup in backups {
        server.execute(&["DROP TABLE t"]);
        let loaded = server.post_bytes("/db/load", &backup);
        assert!(loaded.is_success(), "{}", loaded.text());
        assert_eq!(server.value("SELECT count(*) FROM t"), json!(3));
    }
    let many = "WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i+1 FROM c WHERE i<30000) SELECT \
                count(DISTINCT printf('%099d',i)) + count(DISTINCT printf('%098d',i)) FROM c";
    assert_eq!(server.value(many), json!(60_000), "temporary tables spill");
}

#[test]
#[ignore = "needs an optimised server: scripts/check memory runs it"]
fn the_largest_texts_with_returns_and_nuls_come_back_from_a_dump() {
    let server = budgeted(48);
    for line in ["12,3\r\n", "abc\0", "abcd\0\r"] {
        let text = line.repeat((memory_status(&server, "value_max_bytes") - 16) / line.len());
        let hex: String = line.bytes().map(|byte| format!("{byte:02x}")).collect();
        let lines =
            format!("replace(printf('%.{}c', 'x'), 'x', x'{hex}')", text.len() / line.len());
        server.execute(&[&format!("CREATE TABLE t AS SELECT {lines} AS a")]);
        let dump = server.get("/db/backup?fmt=sql").body;
        server.execute(&["DROP TABLE t"]);
        let loaded = server.post_bytes("/db/load", &dump);
        assert!(loaded.is_success(), "{line:?}: {}", loaded.text());
        assert!(server.value("SELECT a FROM t") == text, "{line:?}");
        server.execute(&["DROP TABLE t"]);
    }
}

#[test]
#[ignore = "needs an optimised server: scripts/check memory runs it"]
fn the_largest_utf16_text_can_be_dumped() {
    let server = budgeted(64);
    let letters = memory_status(&server, "value_max_bytes") / 2 - 16;
    for order in ["le", "be"] {
        let sql = format!(
            "PRAGMA encoding='UTF-16{order}'; CREATE TABLE t AS SELECT printf('%.{letters}c', 'x') a"
        );
        let file = database::create(&server.temp_dir().join(order), &sql);
        assert_eq!(server.post_bytes("/db/load", &file).status(), 200);
        let dump = server.get("/db/backup?fmt=sql").text();
        assert!(dump.contains("UTF-16"), "{dump:.300}");
        assert!(dump.contains(&format!("('{}')", "x".repeat(letters))), "{dump:.300}");
    }
}

#[test]
#[ignore = "needs an optimised server: scripts/check memory runs it"]
fn a_schema_that_reads_cannot_hold_is_refused() {
    let server = budgeted(48);
    let create = |tables: std::ops::Range<usize>| -> String {
        let table_sql = |n| {
            let body = format!("UPDATE t{n} SET c = new.a + new.b WHERE a = new.a;").repeat(50);
            format!(
                "CREATE TABLE t{n}(a, b, c); CREATE TRIGGER g{n} AFTER INSERT ON t{n} BEGIN {body} END;"
            )
        };
        tables.map(table_sql).collect()
    };
    let add = |from| server.post("/db/execute?transaction", &json!([create(from..from + 2)]));
    let tables = (0..200).step_by(2).find(|from| !add(*from).is_success()).expect("a limit");
    let file_of = |count: usize| {
        let path = server.temp_dir().join(format!("{count}.db"));
        database::create(&path, &format!("BEGIN; {} COMMIT", create(0..count)))
    };
    let file = file_of(2 * tables + 4);
    for refusal in [
        add(tables),
        server.post_bytes("/db/load", create(tables..2 * tables + 4).as_bytes()),
        server.post_bytes("/db/load", &file),
        server.post_bytes("/db/inspect", &file),
    ] {
        let text = refusal.text();
        assert!(refusal.status() == 413 && text.contains("-memory-max"), "{text}");
    }
    assert!(add(tables).text().contains("holds the schema"));
    assert!(tables >= 10, "only {tables} tables fit");
    assert_eq!(server.value("SELECT count(*) FROM sqlite_schema"), json!(2 * tables));
    let largest = memory_status(&server, "value_max_bytes") - 32;
    server
        .execute(&[&format!("INSERT INTO t1(a) VALUES(1); UPDATE t1 SET c = zeroblob({largest})")]);
    assert!(server.value("SELECT c FROM t1").as_str().is_some_and(|text| text.len() > largest));
    for backup in ["/db/backup", "/db/backup?fmt=sql"].map(|target| server.get(target).body) {
        let drops: String = (0..tables).map(|n| format!("DROP TABLE t{n};")).collect();
        assert!(server.post("/db/execute?transaction", &json!([drops])).is_success());
        let loaded = server.post_bytes("/db/load", &backup);
        assert!(loaded.is_success(), "{}", loaded.text());
    }
    // A load may bring a schema above the limit. That schema is usable, but cannot grow.
    assert!(server.post_bytes("/db/load", &file_of(tables + 4)).is_success());
    for _ in 0..2 {
        server.execute(&[
            "CREATE TABLE IF NOT EXISTS t1(a)",
            "INSERT INTO t1(a) VALUES(1)",
            "ANALYZE",
        ]);
    }
    assert_eq!(server.value("SELECT count(*) FROM t1"), json!(2));
    assert_eq!(add(tables + 4).status(), 413);
}

#[test]
#[ignore = "needs an optimised server: scripts/check memory runs it"]
fn a_queued_request_that_can_never_fit_is_lost_alone() {
    let budget = (48_u64 << 20).to_string();
    let flags =
        ["-memory-max", &budget, "-write-queue-timeout", "1h", "-write-queue-batch-size", "3"];
    let server = Options::default().flags(&flags).start();
    server.execute(&["CREATE TABLE t(a)"]);
    let columns = (0..1_900).map(|n| format!("c{n}")).collect::<Vec<_>>().join(",");
    let wide: String = (0..36).map(|n| format!("CREATE TABLE w{n}({columns});")).collect();
    server.post("/db/execute?queue", &json!(["INSERT INTO t VALUES(1)"]));
    server.post("/db/execute?queue", &json!([wide]));
    let last = server.post("/db/execute?queue&wait", &json!(["INSERT INTO t VALUES(2)"]));
    assert!(last.is_success(), "{}", last.text());
    assert_eq!(server.query("SELECT a FROM t"), json!([[1], [2]]));
    assert_eq!(server.value("SELECT count(*) FROM sqlite_schema"), json!(1));
}

#[test]
#[ignore = "needs an optimised server: scripts/check memory runs it"]
fn a_budget_too_small_for_the_passwords_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let hash =
        quorlite::common::auth::hash("secret", quorlite::common::auth::Scheme::Argon2id).unwrap();
    let users = dir.path().join("users.json");
    std::fs::write(&users, json!([{ "username": "a", "password": hash }]).to_string()).unwrap();
    let (budget, data) = ((40_u64 << 20).to_string(), dir.path().join("node"));
    let (users, data) = (users.to_str().unwrap(), data.to_str().unwrap());
    let (code, _, stderr) = run(&["-memory-max", &budget, "-auth", users, data]);
    assert!(code == Some(1) && stderr.contains("argon2id"), "{code:?}: {stderr}");
}

#[test]
#[ignore = "needs an optimised server: scripts/check memory runs it"]
fn the_largest_value_can_be_read_in_every_form() {
    let server = budgeted(48);
    let bytes = memory_status(&server, "value_max_bytes") - 16;
    let insert =
        format!("INSERT INTO t VALUES(CAST(zeroblob({bytes}) AS TEXT)), (zeroblob({bytes}))");
    server.execute(&["CREATE TABLE t(a)", &insert]);
    for form in ["", "pretty&blob_array", "lossless", "level=strong"] {
        let read = server.post(&format!("/db/query?{form}"), &json!(["SELECT a FROM t"])).json();
        assert_eq!(
            read["results"][0]["values"][0][0].as_str().map(str::len),
            Some(bytes),
            "{form}"
        );
    }
    let copy = rusqlite::Connection::open_in_memory().unwrap();
    copy.execute_batch(&server.get("/db/backup?fmt=sql").text()).unwrap();
    let whole =
        format!("SELECT group_concat(typeof(a)) FROM t WHERE CAST(a AS BLOB) = zeroblob({bytes})");
    assert_eq!(copy.query_row(&whole, [], |row| row.get(0)), Ok("text,blob".to_owned()));
    assert!(server.resident_peak() <= 48 << 20, "{}", server.resident_peak());
}

#[test]
#[ignore = "needs an optimised server: scripts/check memory runs it"]
fn the_cache_borrows_memory_and_large_requests_still_fit() {
    let server = budgeted(64);
    server.execute(&["CREATE TABLE t(a)", "CREATE TABLE counter(n, padding)"]);
    let fill = "INSERT INTO counter SELECT 0, zeroblob(3000) FROM generate_series(1, 6000)";
    server.execute(&[fill]);
    let (value_bytes, mut rounds) = (memory_status(&server, "value_max_bytes") - 100, 0);
    for _ in 0..3 {
        eventually("the cache borrows memory", Duration::from_secs(60), || {
            for part in 0..120 {
                server.execute(&[&format!(
                    "UPDATE counter SET n = n + 1 WHERE rowid % 120 = {part}"
                )]);
            }
            rounds += 1;
            (memory_status(&server, "lent_to_cache_bytes") > 0).then_some(())
        });
        assert!(server.post("/db/execute", &insert(value_bytes)).is_success());
    }
    let sql = "SELECT (SELECT sum(n) FROM counter), sum(length(a)) FROM t";
    let response = server.post("/db/query", &json!([sql])).json();
    assert_eq!(response["results"][0]["values"], json!([[6000 * rounds, 3 * value_bytes]]));
    assert!(server.resident_peak() <= 64 << 20, "{}", server.resident_peak());
}

/// The first client never completes its body, and so keeps the memory reserved for a request of the
/// largest size.
#[test]
#[ignore = "needs an optimised server: scripts/check memory runs it"]
fn a_request_waits_for_memory_while_monitoring_continues() {
    let server = budgeted(48);
    server.execute(&["CREATE TABLE t(a)"]);
    let bytes = memory_status(&server, "body_max_bytes");
    let mut first = server.client();
    let head =
        format!("POST /db/execute HTTP/1.1\r\nHost: localhost\r\nContent-Length: {bytes}\r\n\r\n");
    first.raw().write_all(head.as_bytes()).unwrap();
    let socket = first.raw().try_clone().unwrap();
    let mut await_nonzero = |key: &str| {
        eventually(key, Duration::from_secs(60), || {
            first.raw().write_all(&[b' '; 256]).unwrap();
            (memory_status(&server, key) > 0).then_some(())
        });
    };
    await_nonzero("requests.used_bytes");
    let mut second = server.client();
    let body = format!("{}{}", insert(1), " ".repeat(bytes / 2));
    std::thread::scope(|scope| {
        let waiter = scope.spawn(|| second.request("POST", "/db/execute", &[], body.as_bytes()));
        await_nonzero("requests.waiting");
        server.execute(&["INSERT INTO t VALUES(1)"]);
        assert!(server.get("/metrics").text().contains("quorlite_memory_requests_waiting 1"));
        socket.shutdown(std::net::Shutdown::Both).unwrap();
        assert!(waiter.join().unwrap().unwrap().is_success());
    });
}

#[test]
fn sorts_spill_into_the_data_directory() {
    let starter = ["env", "-u", "TMPDIR", "-u", "SQLITE_TMPDIR"];
    let server = Options::default().starter(&starter).start();
    let sort = "WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i+1 FROM c WHERE i<50000) \
                SELECT printf('%01000d', i) FROM c ORDER BY 1 DESC";
    // The sort stays open as long as the client does not read its rows.
    let mut client = server.client();
    client.send("POST", "/db/query", &[], Some(json!([sort]).to_string().as_bytes())).unwrap();
    assert_eq!(client.head("POST").unwrap().status, 200);
    let open = std::fs::read_dir(format!("/proc/{}/fd", server.pid())).unwrap();
    let paths = open.flatten().filter_map(|file| std::fs::read_link(file.path()).ok());
    let spilled: Vec<_> =
        paths.filter(|path| path.to_string_lossy().ends_with("(deleted)")).collect();
    assert!(
        spilled.first().is_some_and(|path| path.starts_with(server.directory())),
        "{spilled:?}"
    );
}

#[test]
#[ignore = "needs an optimised server: scripts/check memory runs it"]
fn many_concurrent_large_requests_do_not_kill_the_node() {
    let server = limited(400_000_000);
    assert!(memory_status(&server, "value_max_bytes") > 10_000_000);
    server.execute(&["CREATE TABLE t(a)"]);
    let seen: Vec<BTreeMap<u16, u32>> = std::thread::scope(|scope| {
        let client = |seed: u64| {
            let server = &server;
            scope.spawn(move || {
                let (mut random, mut seen) = (Random(seed), BTreeMap::new());
                for _ in 0..15 {
                    let target = ["/db/execute", "/db/execute?queue", "/db/query?level=strong"]
                        [usize::try_from(random.below(3)).expect("it is small")];
                    let bytes = usize::try_from(random.below(12_000_000)).expect("it fits");
                    let body = insert(bytes).to_string();
                    // The server may reject the request and close the connection early.
                    let reply = server.client().request("POST", target, &[], body.as_bytes());
                    let status = reply.map_or(0, |reply| reply.status());
                    *seen.entry(status).or_default() += 1;
                }
                seen
            })
        };
        let clients: Vec<_> = (0..12).map(client).collect();
        clients.into_iter().map(|client| client.join().expect("no panic")).collect()
    });
    let mut all = BTreeMap::<u16, u32>::new();
    for (status, count) in seen.into_iter().flatten() {
        *all.entry(status).or_default() += count;
    }
    print_stderr(&format!("12 clients with up to 12 MB each in 400 MB of address space: {all:?}"));
    assert!(all.keys().all(|status| [0, 200, 503].contains(status)), "{all:?}");
    assert!(all.get(&200).is_some_and(|done| *done > 10), "{all:?}");
    eventually("nothing is held any more", Duration::from_secs(30), || {
        server.post("/db/execute", &insert(10_000_000)).is_success().then_some(())
    });
}

#[test]
#[ignore = "needs an optimised server: scripts/check memory runs it"]
fn many_writers_stay_within_a_limit_on_the_address_space() {
    let server = limited(128 << 20);
    server.execute(&["CREATE TABLE t(a)"]);
    let body = json!(vec![json!(["INSERT INTO t VALUES(?)", "x".repeat(50)]); 1000]).to_string();
    let write = || {
        let mut client = Client::connect_within(server.http(), Duration::from_mins(5)).ok()?;
        let reply = client.request("POST", "/db/execute?transaction", &[], body.as_bytes()).ok()?;
        (reply.status() == 200 && !reply.text().contains("error")).then_some(1000)
    };
    let written: u64 = std::thread::scope(|scope| {
        let writer = |_| scope.spawn(|| (0..4).filter_map(|_| write()).sum::<u64>());
        let writers: Vec<_> = (0..96).map(writer).collect();
        writers.into_iter().map(|writer| writer.join().unwrap()).sum()
    });
    let rows = server.value("SELECT count(*) FROM t").as_u64().unwrap();
    assert!((1..=rows).contains(&written), "{written} of {rows}");
    assert!(!server.log().contains("cannot start thread"), "{}", server.log());
}
