//! Tests imports of what data loggers really write: locale-specific numbers, new JSON keys, NaN,
//! NUL bytes and stray quotes.

use std::fs;
use std::process::{Command, Stdio};

use serde_json::json;

use super::pipes::{await_message, await_rows};
use crate::client::program::{RunOutput, Running, declare_placeholder, quorlite};
use crate::support::programs::client_program;
use crate::support::server::Server;

/// The options of the three ways to import from a pipe.
const MODES: [&[&str]; 3] = [&[], &["--batch=100"], &["--follow"]];

fn server() -> Server {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE t(note TEXT, n NUMERIC, x REAL)"]);
    server
}

/// Imports `input` into the emptied table.
fn import(server: &Server, options: &[&str], input: &str) -> RunOutput {
    server.execute(&["DELETE FROM t"]);
    quorlite(server, &[&["import", "-", "t"], options].concat()).input(input).run()
}

fn follow(server: &Server, options: &[&str]) -> Running {
    quorlite(server, &[&["import", "--follow", "-", "t"], options].concat()).start_piped()
}

/// Builds a shell that runs `line` in the server's temporary directory, with the client in its
/// `PATH`.
fn shell(server: &Server, line: &str) -> Command {
    let programs = std::path::Path::new(client_program()).parent().unwrap().display();
    let mut shell = Command::new("sh");
    shell.args(["-c", line]).current_dir(server.temp_dir()).stdin(Stdio::null());
    shell.env("PATH", format!("{programs}:{}", std::env::var("PATH").unwrap()));
    shell.env("HOME", server.temp_dir()).env("QUORLITE_HOST", server.http().to_string());
    declare_placeholder(&mut shell, line.split(' '));
    shell
}

#[test]
fn a_file_shows_its_decimal_separator_and_a_pipe_needs_the_option() {
    let server = server();
    for (input, decimal, rows) in [
        ("note;n\na;1.234\nb;1.987,5\nc;1.002\n", "--decimal=comma", "1234,1987.5,1002"),
        ("note\tn\r\na\t1,234\r\nb\t2,5\r\n", "--decimal=comma", "1.234,2.5"),
        ("note|n\na|1,002.5\nb|1,234\n", "--decimal=point", "1002.5,1234"),
        ("n;x\n1,234;2,5\n", "--decimal=comma", "1.234"),
    ] {
        fs::write(server.temp_dir().join("file"), input).unwrap();
        for mode in MODES {
            import(&server, mode, input).fails(7, "--decimal comma or --decimal point");
            assert_eq!(server.value("SELECT count(*) FROM t"), 0, "{mode:?}");
            let line = format!("quorlite import {} - t <file", mode.join(" "));
            assert!(shell(&server, &line).output().unwrap().status.success(), "{line}");
            assert_eq!(server.value("SELECT group_concat(n) FROM t"), rows, "{mode:?}");
            import(&server, &[mode, &[decimal]].concat(), input).expect();
            assert_eq!(server.value("SELECT group_concat(n) FROM t"), rows, "{mode:?}");
        }
    }
    fs::write(server.temp_dir().join("log"), "note;n\na;2,345\nb;1,5\n").unwrap();
    let _client = quorlite(&server, &["import", "--follow", "log", "t"]).start();
    await_rows(&server, "1.234,2.345,1.5");
    await_message(&server, "waiting for more lines in log");
}

#[test]
fn one_garbled_line_does_not_multiply_the_other_readings() {
    let (server, readings) = (server(), "a;3.301\n".repeat(20));
    let input = format!("note;n\n{readings}a;3,3\n{readings}");
    fs::write(server.temp_dir().join("file"), &input).unwrap();
    for mode in MODES {
        import(&server, mode, &input).fails(7, "stdin:2: the number \"3.301\" may have decimals");
        let ran = quorlite(&server, &[&["import", "file", "t"], mode].concat()).run();
        ran.fails(7, "line 22 has another decimal separator");
        assert_eq!(server.value("SELECT count(*) FROM t"), 0, "{mode:?}");
    }
    // Once the separator is given or shown, only the garbled line is left out.
    let shown = input.replacen("3.301", "3.25", 1);
    for (options, input) in [(&["--follow", "--decimal=point"][..], &input), (MODES[2], &shown)] {
        import(&server, options, input).fails(7, "stdin:22: the number \"3,3\"");
        assert_eq!(server.query("SELECT count(*), max(n) FROM t"), json!([[40, 3.301]]));
    }
}

#[test]
fn a_new_key_costs_no_row_and_is_stored_once_it_has_a_column() {
    let server = server();
    let mut client = follow(&server, &["--stamp=x"]);
    client.feed("{\"n\":1}\n{\"rssi\":-70,\"n\":2,\"note\":\"a,'b\",\"up\":[1]}\n{\"rssi\":1}\n");
    await_rows(&server, "1,2");
    client.feed("{\"n\":3,\"rssi\":-71}\n");
    await_rows(&server, "1,2,3");
    server.execute(&["ALTER TABLE t ADD rssi"]);
    client.feed("{\"n\":4,\"rssi\":-72}\n");
    assert_eq!(client.status(), Some(7));
    assert_eq!(
        server.query("SELECT n, note, rssi FROM t WHERE x > 0"),
        json!([[1, null, null], [2, "a,'b", null], [3, null, null], [4, null, -72]])
    );
    let errors = fs::read_to_string(server.temp_dir().join("errors")).unwrap();
    assert_eq!(errors.matches("named rssi, so rows are stored without").count(), 1, "{errors}");
    assert!(errors.contains("bad lines: 1; rows with values that have no column: 2"), "{errors}");

    let input = "{\"a\":1}\n{\"a\":2,\"b\":3}\n";
    let create = quorlite(&server, &["import", "--follow", "--create", "-", "new"]);
    create.input(input).run().expect();
    assert_eq!(server.query("SELECT a, b FROM new"), json!([[1, null], [2, 3]]));
}

#[test]
fn nan_becomes_null_and_infinity_is_stored() {
    let server = server();
    let lines =
        "{\"n\":1,\"x\":nan}\n{\"n\":2,\"x\":NaN,\"note\":\"nan\"}\n{\"x\":-Infinity,\"n\":3}\n";
    let array = format!("[{}]", lines.trim_end().replace('\n', ","));
    for (mode, input) in MODES.map(|mode| (mode, lines)).into_iter().chain([(MODES[0], &*array)]) {
        import(&server, mode, input).fails(0, "became NULL: 2");
        assert_eq!(
            server.query("SELECT n, note, x < -1e308 FROM t"),
            json!([[1, null, null], [2, "nan", null], [3, null, 1]])
        );
    }
}

#[test]
fn a_line_that_is_cut_by_nul_bytes_is_reported_and_the_next_is_kept() {
    let server = server();
    let hole = "\0".repeat(300);
    for input in [
        format!("note,n\na,1\ncut{hole}b,2\n"),
        format!("n,note\n1,a\n7,cut{hole}\n2,b\n"),
        format!("{{\"n\":1}}\n\n{{\"n\":7{hole}{{\"n\":2}}"),
    ] {
        for mode in &MODES[..2] {
            import(&server, mode, &input).fails(7, "stdin:3: the line is damaged by a run of NUL");
        }
        import(&server, &["--follow"], &input).fails(7, "stdin:3: a line has only");
        await_rows(&server, "1,2");
    }
    import(&server, &["--follow"], &format!("n\n1\n{hole}2\n")).fails(0, "NUL bytes");
    await_rows(&server, "1,2");
    for mode in MODES {
        import(&server, mode, "note,n\na\0b\0\0,1\n").fails(0, "line 2 contains NUL bytes");
        assert_eq!(server.value("SELECT hex(note) FROM t"), "6100620000");
    }
    server.execute(&["UPDATE t SET note = 'a' || char(0, 0, 0, 0, 0, 0, 0, 0) || 'b'"]);
    let exported = quorlite(&server, &["query", "-f", "csv", "SELECT * FROM t"]).run().expect();
    import(&server, &[], &exported).expect();
    assert_eq!(server.value("SELECT hex(note) FROM t"), "61000000000000000062");
}

#[test]
fn a_long_greeting_or_noise_does_not_end_the_import() {
    let server = server();
    let mut client = follow(&server, &["--no-header", "--columns=note,n"]);
    client.feed(&format!("{}a,1\n", "boot\n".repeat(1000)));
    await_rows(&server, "1");
    assert_eq!(client.status(), Some(7));

    fs::write(server.temp_dir().join("log"), b"\xff\xfe\nx\0y\0\nn\n1\x0034\n2\n").unwrap();
    let words = ["import", "--follow", "log", "t", "--encoding=utf-8"];
    quorlite(&server, &words[..4]).run().fails(7, "add --encoding utf-8");
    let _client = quorlite(&server, &words).start();
    await_rows(&server, "1,2");

    let line = r"printf '\377\376n\0\n\0\024\004\n\0' | quorlite import --follow - t";
    let errors = shell(&server, line).output().unwrap().stderr;
    assert!(String::from_utf8_lossy(&errors).contains("UTF-16: add --encoding utf-16le"));
}

#[test]
fn the_printed_command_outlasts_the_writers_of_a_named_pipe() {
    let server = server();
    let write = |number: u32| format!("printf 'n\\n{number}\\n' >'my feed'");
    assert!(shell(&server, "mkfifo 'my feed'").status().unwrap().success());
    let line = format!("{} & quorlite import --follow - t <'my feed'", write(1));
    let ended = shell(&server, &line).output().unwrap();
    let errors = String::from_utf8_lossy(&ended.stderr);
    assert!(ended.status.success(), "{errors}");
    let advice = errors.split_once("run: ").unwrap().1.lines().next().unwrap();
    let _client = Running(shell(&server, &format!("exec {advice}")).spawn().unwrap());
    for (number, rows) in [(2, "1,2"), (3, "1,2,3")] {
        let _writer = Running(shell(&server, &write(number)).spawn().unwrap());
        await_rows(&server, rows);
    }
    assert!(!import(&server, &["--follow"], "n\n1\n").stderr.contains("writer"));
}

#[test]
fn a_named_pipe_is_followed_across_writers_until_it_is_removed() {
    let server = server();
    assert!(shell(&server, "mkfifo feed").status().unwrap().success());
    let mut client = quorlite(&server, &["import", "--follow", "feed", "t"]).start_piped();
    for (text, rows) in [("n\n1\n", "1"), ("2", "1,2"), ("n\n3\n", "1,2,3")] {
        let _writer = Running(shell(&server, &format!("printf '{text}' >feed")).spawn().unwrap());
        await_rows(&server, rows);
    }
    fs::remove_file(server.temp_dir().join("feed")).unwrap();
    await_message(&server, "the named pipe was removed");
    assert_ne!(client.status(), Some(0));
}

#[test]
fn a_stray_quote_is_refused_with_its_line_when_memory_is_limited() {
    let server = server();
    for (start, arguments, status, location) in [
        ("note\\n\"cut", "import - t", 7, "stdin:2: "),
        ("note\\n\"cut", "import --batch 100 - t", 7, "stdin:2: "),
        ("{}\\n{\"note\":\"cut", "import --batch 100 - t", 7, "stdin:2: "),
        ("[{},\\n{\"note\":\"cut", "import - t", 7, "stdin:2: "),
        ("a,1,1\\n\"cut", "sqlite3 a.db '.import --csv /dev/stdin t'", 1, "line 2: "),
    ] {
        let line = format!(
            "(printf '{start}'; tr '\\0' x </dev/zero) | (ulimit -v 150000; quorlite {arguments})"
        );
        let ran = shell(&server, &line).output().unwrap();
        let errors = String::from_utf8_lossy(&ran.stderr);
        assert_eq!(ran.status.code(), Some(status), "{arguments}: {errors}");
        assert!(errors.contains(&format!("{location}the record that begins here")), "{errors}");
    }
    fs::write(server.temp_dir().join("large"), format!("note\n\"{}\"\n", "x".repeat(3 << 20)))
        .unwrap();
    assert!(
        shell(&server, "ulimit -v 150000; quorlite import large t").status().unwrap().success()
    );
    assert_eq!(server.value("SELECT max(length(note)) FROM t"), 3 << 20);
}
