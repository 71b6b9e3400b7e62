//! Imports from a pipe that stays open: pauses, bad lines, outages, lost answers and signals.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::mpsc;

use rustix::process::Signal;
use serde_json::json;

use crate::client::program::{Running, quorlite, quorlite_alone};
use crate::support::eventually;
use crate::support::server::{START_MAX, Server};

pub(super) fn server() -> Server {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE t(n INTEGER CHECK(n < 100), note TEXT, at REAL)"]);
    server
}

fn import(server: &Server, options: &[&str]) -> Running {
    quorlite(server, &[&["import", "-", "t"], options].concat()).start_piped()
}

pub(super) fn await_rows(server: &Server, rows: &str) {
    let has = || server.value("SELECT group_concat(n) FROM t") == rows;
    eventually(rows, START_MAX, || has().then_some(()));
}

pub(super) fn await_message(server: &Server, words: &str) {
    let stderr = || std::fs::read_to_string(server.temp_dir().join("errors")).unwrap();
    eventually(words, START_MAX, || stderr().contains(words).then_some(()));
}

#[test]
fn a_batch_ends_at_a_pause_also_within_a_row() {
    let server = server();
    for (early, late) in [
        ("n;note\n1;x\n2;\"a\n", "b\"\n"),
        ("{\"n\":1}\n{\"n\":2,\"note\":\"a", "\\nb\"}\n"),
        ("[{\"n\":1},\n{\"n\":2,\"note\":\"a\\", "nb\"}]"),
    ] {
        server.execute(&["DELETE FROM t"]);
        let mut client = import(&server, &["--batch", "100"]);
        client.feed(early);
        await_rows(&server, "1");
        client.feed(late);
        await_rows(&server, "1,2");
        assert_eq!(client.status(), Some(0));
        assert_eq!(server.value("SELECT note FROM t WHERE n = 2"), "a\nb");
    }
}

#[test]
fn bad_lines_are_reported_and_the_rest_are_imported() {
    let server = server();
    let csv = "n,note\n1,a\n2,\"open\n3,\"a\"b\nERR\nx,a\n100,a\n\n4,Total\r\n5,\"cu";
    let json =
        "7}\n{\"n\":1}\n{\"n\":\n{\"y\":1}\n{\"at\":1}\n{\"n\":\"x\"}\n{\"n\":100}\n{\"n\":4}";
    for (input, lines) in [(csv, [3, 4, 5, 6, 7, 10]), (json, [1, 3, 4, 5, 6, 7])] {
        server.execute(&["DELETE FROM t"]);
        let ran = quorlite(&server, &["import", "--follow", "--stamp", "at", "-", "t"])
            .input(input)
            .run();
        ran.fails(7, "rows that are in t: 2; bad lines: 6\n");
        for line in lines {
            ran.fails(7, &format!("stdin:{line}: "));
        }
        await_rows(&server, "1,4");
    }
    for (table, input, status, reason) in [
        ("u", "n\n1\n", 1, "no such table"),
        ("t", "n,y\n1,2\n", 1, "no column named y"),
        ("t", "y\n1\n", 7, "no column named y"),
    ] {
        let follow = quorlite(&server, &["import", "--follow", "-", table]);
        follow.input(input).run().fails(status, reason);
    }
}

#[test]
fn a_bad_first_line_does_not_decide_the_separator() {
    let server = server();
    let options = ["--follow", "--no-header", "--columns=note,n"];
    for (first, rest) in [
        ("Sensor v1; ready\n", "a,1.5\nb,2\n"),
        ("Hello, v1; ready\n", "a\t1.5\nb\t2\n"),
        ("8\n", "\n\"a\";1.5\nb;2\n"),
    ] {
        server.execute(&["DELETE FROM t"]);
        let mut client = import(&server, &options);
        client.feed(first);
        await_message(&server, "stdin:1: ");
        client.feed(rest);
        await_rows(&server, "1.5,2");
        assert_eq!(client.status(), Some(7));
    }
    let arguments = [&["import", "-", "t"], &options[..]].concat();
    quorlite(&server, &arguments).input("ready\na;1,5\n").run().fails(2, "--separator");
    await_rows(&server, "1.5,2");

    // The end of the line `attic;18,5` looks like two fields.
    let mut client = import(&server, &options);
    client.feed("8,5\n");
    await_rows(&server, "1.5,2,5");
    client.feed("attic;18,5\n");
    assert_eq!(client.status(), Some(2));
    await_rows(&server, "1.5,2,5");
}

#[test]
fn a_quoted_line_break_and_a_last_line_without_an_end_are_stored() {
    let server = server();
    let mut client = import(&server, &["--follow"]);
    client.feed("n,note\r\n1,a\r\n2,\"b\r");
    await_rows(&server, "1");
    client.feed("\n\r\n3,c\"\r\n4,d");
    assert_eq!(client.status(), Some(0));
    let rows = json!([[1, "a"], [2, "b\r\n\r\n3,c"], [4, "d"]]);
    assert_eq!(server.query("SELECT n, note FROM t"), rows);
}

#[test]
fn a_stray_quote_costs_only_its_own_line() {
    let server = server();
    let input = format!("n,note\n1,\"open\n{}3,\"a\"\n4,\"open\n5,a\n", "2,a\n".repeat(1500));
    let ran = quorlite(&server, &["import", "--follow", "-", "t"]).input(input).run();
    ran.fails(7, "rows that are in t: 1502; bad lines: 2\n");
}

#[test]
fn headings_units_and_totals_never_become_rows() {
    let server = Server::fresh();
    for (input, line) in [
        ("Where,,Values,\nid,place,temp,rain\n1,attic,18.5,2\n2,shed,11.5,3\n", 1),
        ("id,place,temp,rain\n,,degC,mm\n1,attic,18.5,2\n2,shed,11.5,3\n", 2),
        ("id,place,temp,rain\nno,text,degC,l/m2\n1,attic,18.5,2\n2,shed,11.5,3\n", 2),
        ("id,place,temp,rain\n1,attic,18.5,2\n2,shed,11.5,3\nTotal,,30,5\n", 4),
    ] {
        let run = |options: &[&str]| {
            server.execute(&["DROP TABLE IF EXISTS t"]);
            let words = [&["import", "--create", "-", "t"], options].concat();
            quorlite(&server, &words).input(input).run()
        };
        let is_clean = || server.query("SELECT count(*), sum(temp) = 30 FROM t") == json!([[2, 1]]);
        run(&[]).fails(7, &format!("stdin:{line}: "));
        run(&["--follow"]).fails(7, &format!("stdin:{line}: "));
        assert!(is_clean(), "{input}");
        run(&["--skip-lines", &line.to_string()]).expect();
        assert!(is_clean(), "{input}");
    }
}

#[test]
fn csv_and_json_get_the_same_refusals() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE t(d DATE, b BOOLEAN, n INT)"]);
    let run = |input: &str| quorlite(&server, &["import", "-", "t"]).input(input).run();
    for (name, value, words) in [
        ("d", "\"31.12.2026\"", "write it like 2024-11-23"),
        ("d", "43952", "count of days"),
        ("b", "\"yes\"", "write it like 1 or 0"),
        ("n", "\"12345678901234567890123\"", "would lose digits"),
    ] {
        run(&format!("{name}\n{value}\n")).fails(7, words);
        run(&format!("{{\"{name}\":{value}}}\n")).fails(7, words);
    }
}

#[test]
fn lines_keep_their_timestamp_and_wait_for_node_space_and_table() {
    let mut server = server();
    server.kill9();
    let mut client = import(&server, &["--follow", "--stamp=at", "--no-header", "--columns=n"]);
    client.feed("1\n");
    await_message(&server, "keeping the lines");
    let read_by = quorlite::common::os::wall_clock();
    server.change_flags(&["-disk-free-min", "1000000G"]);
    server.spawn();
    await_message(&server, "disk");
    server.change_flags(&[]);
    server.restart();
    await_rows(&server, "1");
    let age = read_by.as_secs_f64() - server.value("SELECT at FROM t").as_f64().unwrap();
    assert!((0.0..3600.0).contains(&age), "{age}");
    server.execute(&["ALTER TABLE t RENAME TO away"]);
    client.feed("2\n");
    await_message(&server, "no such table");
    server.execute(&["DELETE FROM quorlite_keys", "ALTER TABLE away RENAME TO t"]);
    assert_eq!(client.status(), Some(0));
    await_rows(&server, "1,2");
}

#[test]
fn a_signal_stores_what_was_read_or_reports_what_is_lost() {
    let mut server = server();
    for (option, is_up, words) in [
        ("--batch=9", true, "rows that are in t: 2; lines that are lost: 1 (4-4)\n"),
        ("--follow", true, "rows that are in t: 2; lines that are lost: 1 (4-4)\n"),
        ("--follow", false, "rows that are in t: 1; lines that are lost: 2 (3-4)\n"),
    ] {
        server.execute(&["DELETE FROM t"]);
        let mut client = import(&server, &[option]);
        client.feed("n\n1\n");
        await_rows(&server, "1");
        if !is_up {
            server.terminate(Signal::TERM);
        }
        client.feed("2\n3");
        let _open = client.0.stdin.take();
        client.signal(Signal::TERM);
        assert_eq!(client.status(), Some(9));
        await_message(&server, words);
        if is_up {
            await_rows(&server, "1,2");
        }
    }
    await_message(&server, "stdin:4: not stored: 3\n");
    await_message(&server, "stdin:3: not stored: 2\n");
}

/// Starts a proxy that holds back the first response with the row id 77. Returns its address, and a
/// sender that makes it drop that response and close the connection.
fn losing_proxy(server: &Server) -> (String, mpsc::Sender<()>) {
    let (listener, node) = (TcpListener::bind("127.0.0.1:0").unwrap(), server.http());
    let (address, (sender, receiver)) = (listener.local_addr().unwrap(), mpsc::channel());
    let receiver = std::sync::Arc::new(std::sync::Mutex::new(Some(receiver)));
    let serve = move || {
        for mut client in listener.incoming().map_while(Result::ok) {
            let (mut node, receiver) = (TcpStream::connect(node).unwrap(), receiver.clone());
            let (mut from, mut to) = (client.try_clone().unwrap(), node.try_clone().unwrap());
            quorlite::common::os::spawn("requests", move || std::io::copy(&mut from, &mut to))
                .unwrap();
            let answer = move || {
                let mut buffer = [0; 4096];
                while let Ok(count @ 1..) = node.read(&mut buffer) {
                    if String::from_utf8_lossy(&buffer[..count]).contains("_id\":77")
                        && let Some(receiver) = receiver.lock().unwrap().take()
                    {
                        receiver.recv().ok();
                        break;
                    }
                    client.write_all(&buffer[..count]).ok();
                }
                client.shutdown(Shutdown::Both).ok();
            };
            quorlite::common::os::spawn("answers", answer).unwrap();
        }
    };
    quorlite::common::os::spawn("proxy", serve).unwrap();
    (address.to_string(), sender)
}

#[test]
fn a_lost_answer_is_settled_by_the_database_or_reported_as_unknown() {
    let server = server();
    for (meanwhile, rows, status) in [
        ("nothing", "0,1,2,3", 0),
        ("restore", "0,1,2,3", 0),
        ("expiry", "0,1,2,3", 6),
        ("older restore", "0,3", 6),
    ] {
        server.execute(&["DELETE FROM t", "INSERT INTO t(rowid, n) VALUES(75, 0)"]);
        let older = server.get("/db/backup");
        let (proxy, lose) = losing_proxy(&server);
        let words = ["-H", &proxy, "-t", "10m", "import", "--follow", "-", "t"];
        let mut client = quorlite_alone(server.temp_dir(), &words).start_piped();
        client.feed("n\n1\n");
        await_rows(&server, "0,1");
        let newer = server.get("/db/backup");
        client.feed("2\n");
        await_rows(&server, "0,1,2");
        match meanwhile {
            "restore" => assert!(server.post_bytes("/db/load", &newer.body).is_success()),
            "older restore" => assert!(server.post_bytes("/db/load", &older.body).is_success()),
            "expiry" => server.execute(&["DELETE FROM quorlite_keys"]),
            _ => {}
        }
        lose.send(()).unwrap();
        client.feed("3\n");
        let actual = (client.status(), server.value("SELECT group_concat(n) FROM t"));
        assert_eq!(actual, (Some(status), json!(rows)), "{meanwhile}");
    }
    await_message(&server, "VALUES(2); -- stdin:3\n");
}

#[test]
fn rows_that_a_restore_has_removed_are_reported() {
    let server = server();
    let run = |words: &[&str]| quorlite(&server, words).run().expect();
    run(&["backup", "empty.db"]);
    let mut client = import(&server, &["--follow", "--no-header", "--columns=n"]);
    client.feed("1\n");
    await_rows(&server, "1");
    run(&["backup", "one.db"]);
    client.feed("2\n");
    await_rows(&server, "1,2");
    for (file, line, rows) in [("one.db", 3, "1,3"), ("empty.db", 4, "4")] {
        run(&["restore", "--yes", file]);
        client.feed(&format!("{line}\n"));
        await_rows(&server, rows);
        await_message(&server, &format!("stdin:{}: the record that this line", line - 1));
    }
}

#[test]
fn an_import_rereads_its_password_file() {
    let mut server = server();
    let (users, file) = (server.temp_dir().join("users.json"), server.temp_dir().join("password"));
    server.change_flags(&["-auth", users.to_str().unwrap()]);
    let options = ["--follow", "--no-header", "--columns=n", "-u=a", "--password-file=password"];
    let mut client = None;
    for (password, rows) in [("1", "1"), ("2", "1,2")] {
        let writer = json!({ "username": "a", "password": password, "perms": ["all"] });
        let reader = json!({ "username": "*", "perms": ["query", "ready", "status"] });
        server.terminate(Signal::TERM);
        std::fs::write(&users, json!([writer, reader]).to_string()).unwrap();
        std::fs::write(&file, password).unwrap();
        server.start();
        client.get_or_insert_with(|| import(&server, &options)).feed(&format!("{password}\n"));
        await_rows(&server, rows);
    }
    assert_eq!(client.unwrap().status(), Some(0));
}

#[test]
fn each_line_is_read_by_itself_as_it_comes() {
    let server = server();
    let bare: &[&str] = &["--no-header", "--columns=note,n"];
    let cases: [(&[&str], &[u8], &str, i32); 17] = [
        (&[], b"n,note,at\n1,a,9\nn,note,a\n7,an,note,at\n2,at,9\n", "1,2", 7),
        (&[], b"n,note,at\n1,a,9\nnote,n\na,2\n", "1,2", 0),
        (bare, b"a;1\nb;<0,5\na;2.5\na;3.5\n", "1,2.5,3.5", 7),
        (&["--encoding=utf-16be"], b"\0n\0\n\x001\0\n", "1", 0),
        (bare, b"a;1\na;2\na;3\n5,4\na;5\n", "1,2,3,5", 7),
        (&["--misfits=keep"], b"n,note,at\n1,note,at\n2,a,9\n", "1,2", 0),
        (&[], b"n,note,at\n1,a,9\nx,n,note\n7,8,9\n", "1", 1),
        (bare, b"\xfe\xfeboot\n\0a,1\r\n", "1", 7),
        (&["--encoding=windows-1252"], b"n,note\n1,\xb0C\n", "1", 0),
        (&["--encoding=shift_jis"], b"n,note\n1,\x81\n2,a\n", "2", 7),
        (&["--encoding=utf-16le"], b"\xff\xfen\0\r\0\n\x001\0\r\0\n\0", "1", 0),
        (&["--encoding=utf-8"], b"\xff\xfe\x80\nn\n1\n", "1", 7),
        (bare, b"\xfe\xff\x80\na,1\n", "1", 7),
        (bare, b"x\0\xf8\0\na,1\n\0b\0,\x002\na,3\n", "1,3", 7),
        (&[], b"n,at\n1,9\n\xef\xbb\xbfn,at\n2,9\nat,n\n9,3\n", "1,2,3", 0),
        (&[], b"8,x\nMeter v1; ready\nn;note\n1;a\n{\"n\":5}\n2;a\n", "1,2", 7),
        (&[], b"boot\nready\n{\"n\":1}\nn\n{\"n\":2}\n", "1,2", 7),
    ];
    for (options, input, rows, status) in cases {
        server.execute(&["DROP TABLE t", "CREATE TABLE t(n INTEGER, note TEXT, at REAL)"]);
        let mut client = import(&server, &[&["--follow"], options].concat());
        client.0.stdin.as_mut().unwrap().write_all(input).unwrap();
        await_rows(&server, rows);
        assert_eq!(client.status(), Some(status), "{}", input.escape_ascii());
    }
}

#[test]
fn an_id_may_be_left_out_and_a_logger_ends_if_no_line_fits() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE t(n INTEGER PRIMARY KEY, at INT, sensor TEXT, value REAL)"]);
    let options = ["--follow", "--stamp=at", "--no-header"];
    let mut client = import(&server, &options);
    client.feed("attic,18.5\n7,attic,19\nshed,3\n");
    await_rows(&server, "1,2");
    await_message(&server, "stdin:2: a row of 3 fields among rows of 2");
    let mut client = import(&server, &options);
    client.feed("7,attic,19\n");
    await_rows(&server, "1,2,7");
    let mut client = import(&server, &options);
    client.feed(&"attic 18.5\n".repeat(100));
    let _open = client.0.stdin.take();
    await_message(&server, "no line of stdin fits the table t");
    assert_eq!(client.status(), Some(7));
}
