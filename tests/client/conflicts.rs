//! Tests of `--conflicts FILE` for `revert` and for restores of tables.
//!
//! A row conflicts if later writes prevent it from being reverted safely, and the plain command
//! then refuses. With `--conflicts` the command must exit with status 14, and each row must be
//! either restored or listed in the file.

use std::sync::atomic::{AtomicBool, Ordering};

use rusqlite::Connection;
use serde_json::json;

use super::program::{RunOutput, quorlite};
use crate::promises::terminal::enter;
use crate::support::server::{Options, Server};

const SHOP: &str = "DROP TABLE IF EXISTS o; DROP TABLE IF EXISTS c; DROP TABLE IF EXISTS log;
    CREATE TABLE c(id INTEGER PRIMARY KEY, name UNIQUE, spent DEFAULT 0);
    CREATE TABLE o(id INTEGER PRIMARY KEY, c INTEGER REFERENCES c ON DELETE CASCADE, n);
    CREATE TABLE log(what);
    CREATE TRIGGER i AFTER INSERT ON o BEGIN UPDATE c SET spent = spent + new.n WHERE id = new.c; END;
    CREATE TRIGGER d AFTER DELETE ON o BEGIN UPDATE c SET spent = spent - old.n WHERE id = old.c; END;
    CREATE TRIGGER u AFTER UPDATE OF n ON o
        BEGIN UPDATE c SET spent = spent + (new.n - old.n) WHERE id = new.c; END;
    INSERT INTO c(name) VALUES('a'), ('b'), ('c');
    INSERT INTO o VALUES(1, 1, 1), (2, 1, 2), (3, 2, 3), (4, 3, 4);
    INSERT INTO log VALUES('x'), ('y')";

/// Summarises `SHOP` as one string: the customers with their sums, the orders with their customers,
/// and the table `log`.
const STATE: &str = "SELECT concat((SELECT group_concat(name || spent ORDER BY id) FROM c), ' ',
    (SELECT group_concat(concat(name, n) ORDER BY o.id) FROM o LEFT JOIN c ON c.id = o.c), ' ',
    (SELECT group_concat(what) FROM log))";

/// Lists the table and key of each row in a conflicts file.
const LISTED: &str =
    "SELECT concat(group_concat(table_name || key, '' ORDER BY table_name, key)) FROM conflicts";

/// Each case is a mistaken write, the later writes, the expected `STATE` after the revert, and the
/// expected `LISTED` rows.
const CASES: &[[&str; 4]] = &[
    ["DELETE FROM o", "DELETE FROM c WHERE id = 2", "a3,c4 a1,a2,c4 x,y", "o[3]"],
    [
        "DELETE FROM o",
        "INSERT INTO o(c, n) VALUES(2, 7)",
        "a0,b7,c4 b7,c4 x,y",
        "c[1]c[2]o[1]o[2]o[3]",
    ],
    [
        "DELETE FROM c WHERE id > 1",
        "INSERT INTO c(name) VALUES('z')",
        "a3,z0,c4 a1,a2,c4 x,y",
        "c[2]o[3]",
    ],
    [
        "DELETE FROM c WHERE id < 3",
        "INSERT INTO c(name) VALUES('b')",
        "a3,c4,b0 a1,a2,c4 x,y",
        "c[2]o[3]",
    ],
    [
        "DELETE FROM o",
        "DELETE FROM c WHERE id = 3; INSERT INTO c(name) VALUES('z')",
        "a3,b3,z0 a1,a2,b3 x,y",
        "c[3]o[4]",
    ],
    [
        "UPDATE o SET n = 9",
        "UPDATE o SET n = 5 WHERE id = 1",
        "a14,b3,c4 a5,a9,b3,c4 x,y",
        "c[1]o[1]o[2]",
    ],
    [
        "UPDATE c SET name = upper(name)",
        "UPDATE c SET name = 'B', spent = 0 WHERE id = 2",
        "a3,B0,c4 a1,a2,B3,c4 x,y",
        "c[2]",
    ],
    [
        "INSERT INTO c(name) VALUES('d'), ('e')",
        "INSERT INTO o(c, n) VALUES(4, 0)",
        "a3,b3,c4,d0 a1,a2,b3,c4,d0 x,y",
        "c[4]",
    ],
    [
        "UPDATE log SET what = upper(what)",
        "UPDATE log SET what = 'z' WHERE rowid = 2",
        "a3,b3,c4 a1,a2,b3,c4 x,z",
        "log[2]",
    ],
    [
        "UPDATE o SET id = id + 10 WHERE id > 2",
        "UPDATE o SET n = 5 WHERE id = 14",
        "a3,b3,c5 a1,a2,b3,c5 x,y",
        "o[13]o[14]o[3]o[4]",
    ],
];

fn run(server: &Server, words: &[&str]) -> RunOutput {
    quorlite(server, words).run()
}

fn run_with_conflicts(server: &Server, words: &[&str]) {
    let output = run(server, words);
    assert_eq!(output.status, Some(14), "{output:?}");
}

/// Runs the setup SQL, the mistake and the later writes. Returns the Raft index of the mistake.
fn run_scenario(server: &Server, start: &str, mistake: &str, later: &str) -> String {
    server.execute(&[start]);
    let entry =
        server.post("/db/execute?raft_index", &json!([mistake])).json()["raft_index"].to_string();
    later.split_terminator(';').for_each(|sql| server.execute(&[sql]));
    entry
}

fn file_for(server: &Server, name: &str) -> String {
    server.temp_dir().join(format!("{name}.db")).display().to_string()
}

fn query_file(file: &str, sql: &str) -> String {
    Connection::open(file).unwrap().query_row(sql, [], |row| row.get(0)).unwrap()
}

#[test]
fn conflict_free_rows_are_restored_unless_they_share_a_sum_with_a_conflict() {
    let server = Options::default().flags(&["-fk"]).start();
    for [mistake, later, state, listed] in CASES {
        let entry = run_scenario(&server, SHOP, mistake, later);
        let (wrong, file) = (server.value(STATE), file_for(&server, &entry));
        let refused = run(&server, &["revert", &entry]);
        let count = format!("conflict-free, {} conflicting", listed.matches('[').count());
        assert!(
            refused.status == Some(1) && refused.stderr.contains(&count),
            "{later}: {refused:?}"
        );
        let offers = refused.stderr.matches("--conflicts").count();
        assert_eq!(offers, usize::from(wrong != *state), "{refused:?}");
        assert_eq!(server.value(STATE), wrong);
        run_with_conflicts(&server, &["revert", &entry, "--conflicts", &file]);
        assert_eq!(
            (server.value(STATE), query_file(&file, LISTED).as_str()),
            (json!(state), *listed),
            "{later}"
        );
    }
}

#[test]
fn a_refusal_prints_only_a_command_that_helps() {
    let server = Server::fresh();
    let start = "DROP TABLE IF EXISTS t; CREATE TABLE t(id INTEGER PRIMARY KEY, v, w);
        INSERT INTO t VALUES(1, 'a', 1), (2, 'b', 2)";
    let (rows, set) = ("SELECT group_concat(concat(id, v, w)) FROM t", "UPDATE t SET v = 'z'");
    let (insert, edit) = ("INSERT INTO t(v) VALUES('c')", "UPDATE t SET w = 9 WHERE id = 3");
    let (set_one, set_both) =
        ("UPDATE t SET v = 0 WHERE id = 2", "UPDATE t SET v = 0, w = 0 WHERE id = 2");
    let delete = "DELETE FROM t WHERE id = 2";
    for (mistake, later, option, state) in [
        (delete, insert, "--new-ids", "1a1,2b2,3c"),
        (insert, edit, "--overwrite", "1a1,2b2"),
        (set_both, set, "--keep-later", "1z1,2z2"),
        (set_one, set, "--overwrite", "1z1,2b2"),
        (delete, "INSERT INTO t VALUES(2, 'c', 3)", "--new-ids", "1a1,2b2,3c3"),
    ] {
        let entry = run_scenario(&server, start, mistake, later);
        let preview = server.post_bytes(&format!("/db/archive/preview?index={entry}"), b"").json();
        assert_eq!(preview["can_revert_part"], false, "{preview}");
        let refusal = enter(&server, &format!("quorlite revert {entry}")).stderr;
        let commands: Vec<_> =
            refusal.lines().filter(|line| line.starts_with("  quorlite")).collect();
        assert!(commands[0].contains(option) && !refusal.contains("--conflicts"), "{refusal}");
        enter(&server, commands[0]).expect();
        assert_eq!(server.value(rows), state, "{refusal}");
        enter(&server, commands.last().unwrap()).expect();
        assert_eq!(server.value("SELECT group_concat(v) FROM t_old"), "a,b", "{refusal}");
        server.execute(&["DROP TABLE t_old"]);
    }
    let entry =
        run_scenario(&server, SHOP, "DELETE FROM o WHERE id = 3", "DELETE FROM c WHERE id = 2");
    let refused = run(&server, &["restore", "--before", &entry, "--table=o", "--only-missing"]);
    assert!(refused.stderr.contains("--as o_old") && !refused.stderr.contains("--conflicts"));
}

#[test]
fn the_rows_of_a_recreated_table_are_put_next_to_it() {
    let server = Server::fresh();
    let later = "CREATE TABLE log(what); INSERT INTO log VALUES('z')";
    let entry = run_scenario(&server, SHOP, "DROP TABLE log", later);
    let refused = run(&server, &["revert", &entry, "--conflicts", "left.db"]);
    assert_eq!(refused.status, Some(1), "{refused:?}");
    enter(&server, refused.stderr.lines().last().unwrap()).expect();
    let both = "SELECT group_concat(what) FROM (SELECT * FROM log_old UNION ALL SELECT * FROM log)";
    assert_eq!(server.value(both), "x,y,z");
}

#[test]
fn the_file_has_exact_values_and_can_be_written_again() {
    let (server, delete) = (Server::fresh(), "DELETE FROM t WHERE v = 2");
    let start =
        "CREATE TABLE t(k TEXT PRIMARY KEY, v); INSERT INTO t VALUES('a', x'00ff'), ('b', 2)";
    let entry = run_scenario(
        &server,
        start,
        "UPDATE t SET v = 0",
        &format!("UPDATE t SET v = 0.1 WHERE k = 'a'; {delete}"),
    );
    let [first, second] = ["first", "second"].map(|name| file_for(&server, name));
    let unusable = file_for(&server, "no/folder");
    for (file, option, status) in
        [(&first, "--dry-run", 14), (&unusable, "--dry-run", 8), (&unusable, "--yes", 8)]
    {
        let ran = run(&server, &["revert", &entry, "--conflicts", file, option]);
        assert_eq!(ran.status, Some(status), "{ran:?}");
    }
    assert_eq!(server.value("SELECT group_concat(v) FROM t"), "0.1,0");
    for file in [&first, &second] {
        run_with_conflicts(&server, &["revert", &entry, "--conflicts", file]);
        server.execute(&["UPDATE t SET v = v + 1 WHERE k = 'b'"]);
        let versions =
            "SELECT concat_ws(' ', quote(o.v), w.v, p.v) FROM old_t o, wrong_t w, present_t p";
        assert_eq!(query_file(file, versions), "X'00FF' 0 0.1");
        assert_eq!(
            query_file(file, "SELECT key || present FROM conflicts"),
            r#"["a"]{"k":"a","v":0.1}"#
        );
        assert_eq!(
            query_file(file, "SELECT group_concat(sql) FROM statements"),
            delete.replace('2', "?")
        );
    }
    assert_eq!(server.value("SELECT group_concat(v) FROM t"), "0.1,4");
    assert!(
        run(&server, &["revert", &entry, "--conflicts", &first]).stderr.contains("exists already")
    );
    let changes = server.get("/db/history").json()["changes"].take();
    let mut changes = changes.as_array().unwrap().iter();
    let revert_entry =
        changes.find(|change| change["sql"].to_string().contains("revert of")).unwrap()["entry"]
            .to_string();
    run(&server, &["revert", &revert_entry]).expect();
    assert_eq!(server.value("SELECT group_concat(v) FROM t"), "0.1,2");
    run_with_conflicts(&server, &["revert", &entry, "--conflicts", &file_for(&server, "third")]);
    assert_eq!(server.value("SELECT group_concat(v) FROM t"), "0.1,4");
}

#[test]
fn a_revert_finishes_while_the_same_rows_are_updated() {
    let (server, is_done) = (Server::fresh(), AtomicBool::new(false));
    let start = "CREATE TABLE t(id INTEGER PRIMARY KEY, v); INSERT INTO t SELECT value, value FROM generate_series(1, 600)";
    let entry =
        run_scenario(&server, start, "UPDATE t SET v = 0", "UPDATE t SET v = -1 WHERE id = 1");
    let file = file_for(&server, "conflicts");
    let written = std::thread::scope(|scope| {
        let application = scope.spawn(|| {
            let ids = (2..500).take_while(|_| !is_done.load(Ordering::Relaxed));
            ids.inspect(|id| server.execute(&[&format!("UPDATE t SET v = -1 WHERE id = {id}")]))
                .last()
                .unwrap_or(1)
        });
        run_with_conflicts(&server, &["revert", &entry, "--conflicts", &file]);
        is_done.store(true, Ordering::Relaxed);
        application.join().unwrap()
    });
    assert_eq!(server.value(&format!("SELECT sum(v = iif(id > {written}, id, -1)) FROM t")), 600);
    assert_eq!(
        query_file(&file, "SELECT concat(max(v), max(id) = count(*)) FROM present_t"),
        "-11"
    );
}

#[test]
fn an_undone_restore_does_not_block_a_revert() {
    let server = Server::fresh();
    let entry = run_scenario(
        &server,
        SHOP,
        "DELETE FROM o WHERE id < 3",
        "INSERT INTO o(c, n) VALUES(1, 5)",
    );
    run(&server, &["restore", "--before", &entry]).expect();
    server.execute(&["DELETE FROM o"]);
    run(&server, &["revert", &entry]).fails(1, "replaced the whole database");
    let restore = server.get("/db/undo").json()["entry"].to_string();
    run(&server, &["undo", "--entry", &restore]).expect();
    run(&server, &["revert", &entry]).expect();
    assert_eq!(server.value(STATE), "a8,b3,c4 a1,a2,b3,c4,a5 x,y");
}

#[test]
fn a_table_restore_also_skips_conflicting_rows() {
    let server = Options::default().flags(&["-fk"]).start();
    let plain = format!("{SHOP}; DROP TRIGGER i; DROP TRIGGER u; DROP TRIGGER d");
    for ([mistake, later, ..], options, state, listed) in [
        (CASES[0], &[][..], "a3,c4 a1,a2,c4 x,y", "o[3]"),
        (CASES[0], &["--only-missing"], "a3,c4 a1,a2,c4 x,y", "o[3]"),
        (CASES[1], &["--only-missing"], "a3,b3,c4 b7,a2,b3,c4 x,y", "o[1]"),
        (CASES[4], &["--only-missing"], "a3,b3,z0 a1,a2,b3 x,y", "o[4]"),
    ] {
        for has_sums in [true, false] {
            let entry = run_scenario(&server, if has_sums { SHOP } else { &plain }, mistake, later);
            let restore = [&["restore", "--before", &entry, "--table", "o"], options].concat();
            let (refused, file) = (run(&server, &restore), file_for(&server, &entry));
            let offers = refused.stderr.contains("--conflicts");
            assert_eq!((refused.status, offers), (Some(1), !has_sums), "{refused:?}");
            let (wrong, in_part) =
                (server.value(STATE), [&restore[..], &["--conflicts", &file]].concat());
            if has_sums {
                run(&server, &in_part).fails(1, "c: it may no longer match o");
                assert_eq!(server.value(STATE), wrong);
            } else {
                run_with_conflicts(&server, &in_part);
                assert_eq!(
                    (server.value(STATE), query_file(&file, LISTED).as_str()),
                    (json!(state), listed),
                    "{later}"
                );
            }
        }
    }
}

#[test]
fn a_large_revert_keeps_the_indexes_and_their_statistics() {
    let server = Server::fresh();
    let start =
        "DROP TABLE IF EXISTS t; CREATE TABLE t(id INTEGER PRIMARY KEY, v); CREATE INDEX i ON t(v);
        INSERT INTO t SELECT value, value FROM generate_series(1, 20001); ANALYZE";
    for mistake in ["DELETE FROM t", "UPDATE t SET v = 0", "INSERT INTO t(v) SELECT v FROM t"] {
        run(&server, &["revert", &run_scenario(&server, start, mistake, "")]).expect();
        let sql = "SELECT concat_ws(' ', count(*), min(v = id), (SELECT stat FROM sqlite_stat1)) FROM t INDEXED BY i";
        assert_eq!(server.value(sql), "20001 1 20001 1", "{mistake}");
    }
}

#[test]
fn trigger_effects_stay_consistent_with_their_rows() {
    let server = Options::default().flags(&["-fk"]).start();
    let moves = "DROP TRIGGER u;
        CREATE TRIGGER u AFTER UPDATE ON o BEGIN INSERT INTO log VALUES(new.n - old.n); END;
        CREATE TRIGGER m AFTER INSERT ON log BEGIN UPDATE c SET spent = spent + new.what WHERE id = 1; END";
    let cascade = "UPDATE log SET what = rowid + 1;
        CREATE TRIGGER x AFTER DELETE ON c BEGIN DELETE FROM log WHERE what = old.id; END";
    let reload = "DELETE FROM o WHERE id > 2; INSERT INTO o VALUES(3, 2, 30), (4, 3, 40)";
    let replace = "REPLACE INTO c VALUES(2, 'x', 3), (3, 'y', 4)";
    for [more, mistake, later, state] in [
        [
            moves,
            "UPDATE o SET n = 9 WHERE c = 1",
            "UPDATE o SET n = 5 WHERE id = 1",
            "a14,b3,c4 a5,a9,b3,c4 x,y,8,7,-4",
        ],
        [
            "DROP TRIGGER u",
            "DELETE FROM o WHERE id > 2; INSERT INTO o VALUES(3, 3, 4), (4, 2, 3)",
            "DELETE FROM o WHERE id = 3",
            "a3,b3,c0 a1,a2,b3 x,y",
        ],
        [cascade, CASES[2][0], CASES[2][1], "a3,z0,c4 a1,a2,c4 3"],
        ["DROP TRIGGER u", reload, "DELETE FROM o WHERE id = 3", "a3,b0,c4 a1,a2,c4 x,y"],
        [
            "DROP TRIGGER i; DROP TRIGGER u; DROP TRIGGER d",
            replace,
            "UPDATE c SET name = 'z' WHERE id = 2",
            "a3,z3,c4 a1,a2,z3,c4 x,y",
        ],
    ] {
        let entry = run_scenario(&server, &format!("{SHOP}; {more}"), mistake, later);
        run_with_conflicts(&server, &["revert", &entry, "--conflicts", &file_for(&server, &entry)]);
        assert_eq!(server.value(STATE), state, "{mistake}");
    }
}

#[test]
fn a_parent_is_not_restored_with_the_sum_of_lost_children() {
    let server = Options::default().flags(&["-fk"]).start();
    let entry = run_scenario(
        &server,
        &SHOP.replace("CASCADE", "SET NULL"),
        "DELETE FROM c WHERE id = 1",
        "",
    );
    let ran =
        run(&server, &["restore", "--before", &entry, "--table=c", "--table=o", "--only-missing"]);
    assert!(ran.status == Some(1) && ran.stderr.contains("c: it may no longer match o"), "{ran:?}");
}

#[test]
fn a_child_deleted_by_a_trigger_is_not_given_to_a_new_parent() {
    let server = Server::fresh();
    let start =
        "CREATE TABLE p(id INTEGER PRIMARY KEY, v); CREATE TABLE k(id INTEGER PRIMARY KEY, p);
        CREATE TRIGGER x AFTER DELETE ON p BEGIN DELETE FROM k WHERE p = old.id; END;
        INSERT INTO p VALUES(1, 'old'); INSERT INTO k VALUES(1, 1)";
    let (entry, file) = (
        run_scenario(&server, start, "DELETE FROM p", "INSERT INTO p(v) VALUES('new')"),
        file_for(&server, "conflicts"),
    );
    let restore = ["restore", "--before", &entry, "--table=p", "--table=k", "--only-missing"];
    run(&server, &restore).fails(1, "k: it may no longer match p");
    run_with_conflicts(&server, &["revert", &entry, "--conflicts", &file]);
    assert_eq!(
        (server.value("SELECT count(*) FROM k"), query_file(&file, LISTED).as_str()),
        (json!(0), "k[1]p[1]")
    );
}

const INVOICES: &str = "DROP TABLE IF EXISTS line; DROP TABLE IF EXISTS invoice;
    DROP TABLE IF EXISTS product; CREATE TABLE product(code PRIMARY KEY);
    CREATE TABLE invoice(id INTEGER PRIMARY KEY AUTOINCREMENT, total DEFAULT 0);
    CREATE TABLE line(id INTEGER PRIMARY KEY, invoice REFERENCES invoice ON DELETE CASCADE,
        cents, product REFERENCES product)";

const INVOICE_ROWS: &str = "INSERT INTO invoice(id) VALUES(1), (2), (3);
    INSERT INTO product VALUES('a'), ('b'), ('c'), ('d'), ('e'), ('f'), ('x');
    INSERT INTO line(invoice, cents, product) VALUES
        (1, 10, 'a'), (1, 20, 'b'), (2, 100, 'c'), (2, 200, 'd'), (2, 400, 'e'), (3, 1000, 'f')";

/// Sets of triggers that maintain `invoice.total`, and whether they plainly name the invoice.
fn total_triggers() -> Vec<(String, bool)> {
    let trigger = |event: &str, body: &str| {
        format!("CREATE TRIGGER [{event}] AFTER {event} ON line BEGIN {body} END;")
    };
    let add = "UPDATE invoice SET total = total + new.cents WHERE id = new.invoice;";
    let subtract = "UPDATE invoice SET total = total - old.cents WHERE id = old.invoice;";
    let adjust = "UPDATE invoice SET total = total + new.cents - old.cents WHERE id = new.invoice;";
    let recount = "UPDATE invoice SET total = (SELECT ifnull(sum(cents), 0) FROM line WHERE invoice = invoice.id)";
    let both = trigger("INSERT", add) + &trigger("DELETE", subtract);
    vec![
        (both.clone(), true),
        (both.clone() + &trigger("UPDATE OF cents", adjust), true),
        (both.clone() + &trigger("UPDATE", &format!("{subtract}{add}")), true),
        (both.replace("id = new.", "id = 0 + new.").replace("id = old.", "id = 0 + old."), false),
        (
            trigger("INSERT", &format!("{recount} WHERE id = new.invoice;"))
                + &trigger("DELETE", &format!("{recount} WHERE id = old.invoice;")),
            true,
        ),
        (trigger("INSERT", add), true),
    ]
}

#[test]
fn a_restored_total_equals_the_lines_that_are_restored_with_it() {
    let server = Options::default().flags(&["-fk"]).start();
    let new_invoice = "INSERT INTO invoice DEFAULT VALUES";
    let totals = "SELECT group_concat(concat(id, ':', total, '=', (SELECT ifnull(sum(cents), 0)
        FROM line WHERE invoice = i.id)), ' ') FROM invoice i";
    // The later writes, and the totals afterwards unless the restore is refused.
    let cases = [
        ("INSERT INTO line VALUES(9, 4, 7, 'x')", Some((0, "1:30=30 2:700=700 3:1000=1000 4:7=7"))),
        ("INSERT INTO line VALUES(9, 1, 7, 'x')", Some((0, "1:37=37 2:700=700 3:1000=1000 4:0=0"))),
        ("DELETE FROM product WHERE code = 'd'", Some((14, "1:30=30 3:1000=1000 4:0=0"))),
        ("INSERT INTO line VALUES(3, 4, 7, 'x')", None),
        ("INSERT INTO line VALUES(3, 4, 7, 'x'); DELETE FROM product WHERE code = 'd'", None),
        ("INSERT INTO line VALUES(3, 1, 7, 'x')", None),
    ];
    for (triggers, is_linked) in total_triggers() {
        for (later, expected) in cases {
            let start = format!("{INVOICES}; {triggers} {INVOICE_ROWS}");
            let mistake = "DELETE FROM invoice WHERE id > 1";
            let entry = run_scenario(&server, &start, mistake, &format!("{new_invoice}; {later}"));
            let (file, wrong) = (file_for(&server, &entry), server.value(totals));
            let tables = ["--table=invoice", "--table=line", "--only-missing"];
            let options = ["restore", "--before", &entry, "--conflicts", &file];
            let ran = run(&server, &[&options[..], &tables].concat());
            let (status, state) =
                expected.filter(|_| is_linked).unwrap_or((1, wrong.as_str().unwrap()));
            assert_eq!(
                (ran.status, server.value(totals)),
                (Some(status), json!(state)),
                "{triggers}\n{later}\n{ran:?}"
            );
            if status == 14 {
                assert_eq!(query_file(&file, "SELECT concat(sum(cents)) FROM old_line"), "700");
            }
        }
    }
}

#[test]
fn a_restore_of_whole_tables_leaves_out_the_total_of_a_line_whose_key_is_in_use() {
    let server = Options::default().flags(&["-fk"]).start();
    let start = format!(
        "{INVOICES}; {} {INVOICE_ROWS}; CREATE TABLE note(line REFERENCES line)",
        total_triggers()[0].0
    );
    let later = "INSERT INTO invoice DEFAULT VALUES; INSERT INTO line VALUES(3, 4, 7, 'x');
        INSERT INTO note VALUES(3)";
    let entry = run_scenario(&server, &start, "DELETE FROM invoice WHERE id > 1", later);
    let file = file_for(&server, &entry);
    let tables = ["--table=invoice", "--table=line"];
    let options = ["restore", "--before", &entry, "--conflicts", &file];
    run_with_conflicts(&server, &[&options[..], &tables].concat());
    assert_eq!(server.value("SELECT group_concat(total) FROM invoice"), "30,1000,7");
    assert_eq!(server.value("SELECT group_concat(cents) FROM line"), "10,20,7,1000");
    assert_eq!(query_file(&file, "SELECT group_concat(cents) FROM old_line"), "100,200,400");
}

#[test]
fn a_revert_leaves_out_the_total_of_a_line_whose_key_is_in_use() {
    let server = Options::default().flags(&["-fk"]).start();
    let start = "CREATE TABLE invoice(id INTEGER PRIMARY KEY, total DEFAULT 0);
        CREATE TABLE line(id INTEGER PRIMARY KEY, invoice REFERENCES invoice ON DELETE CASCADE, n);
        CREATE TRIGGER more AFTER INSERT ON line BEGIN
            UPDATE invoice SET total = total + new.n WHERE id = new.invoice;
        END;
        INSERT INTO invoice(id) VALUES(1), (2), (3);
        INSERT INTO line VALUES(1, 1, 1), (3, 2, 10), (4, 2, 20), (5, 3, 7)";
    let mistake = "DELETE FROM invoice WHERE id > 1";
    let entry = run_scenario(&server, start, mistake, "INSERT INTO line VALUES(3, 1, 5)");
    run_with_conflicts(&server, &["revert", &entry, "--conflicts", "left.db"]);
    let totals = "SELECT group_concat(concat_ws('|', id, total,
        (SELECT sum(n) FROM line WHERE invoice = invoice.id)), ' ') FROM invoice";
    assert_eq!(server.value(totals), "1|6|6 3|7|7");
}
