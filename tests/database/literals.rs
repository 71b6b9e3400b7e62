//! Tests the optimisation that turns the literals of an INSERT into parameters, so that many rows
//! share one compiled statement. The stored values and the errors must be those of plain SQLite.

use quorlite::replication::command::Stamp;
use rusqlite::Connection;
use rusqlite::types::ValueRef;

use crate::database::support::{Database, Random, show};

/// The CHECK keeps row ids below the maximum, after which SQLite would choose them at random.
const SCHEMA: &str = "
    CREATE TABLE t(i INTEGER, r REAL, n NUMERIC, x TEXT, b);
    CREATE TABLE seen(a, b);
    CREATE TRIGGER see BEFORE INSERT ON t BEGIN INSERT INTO seen VALUES(new.r, new.b); END;
    CREATE TABLE exact(id INTEGER PRIMARY KEY CHECK(id < 1e18),
        r REAL, i INT, x TEXT, a ANY) STRICT;";

/// Edge cases of literals, and texts that only resemble a literal.
const EDGES: &str = "0 -0 0.0 -0.0 007 1. 1.e2 .5 -.5 1e 1e+ 1e999 -9.0e+999 1e-999 -1e-999 1.2.3 \
    4.9406564584124654e-324 2.2250738585072011e-308 1.7976931348623158e308 9007199254740993.0 \
    9223372036854775807 9223372036854775808 -9223372036854775808 -9223372036854775809 +1 --1 1-1 \
    999999999999999999 1000000000000000000 000000000000000000001 \
    1_000 0x10 -0x10 1e1-1 12ab NULL null NULLL TRUE '' '''' 'a''b' '1' '1.50' '1e3' ';' '?' \
    '\u{feff}a' '\u{e9}\u{ffff}\u{1f600}' 'a\r\nb' 'a'||'b' x'' X'00fF' x'0' x'0g' x'ff''00' \"i\" 'open";

/// Fragments of strings, with complete, truncated and invalid escape sequences.
const PARTS: &str = "a n aa '' ; \u{e9} \u{feff} \u{ffff} \u{1f600} \\n \\r \\012 \\ \\\\ \\u000a \
    \\u000D \\u001f \\u0000 \\u0027 \\u00e9 \\ud800 \\u000 \\u000g \\000a 1 .5";

/// Returns a random call of `unistr` or `replace`, which dumps use to write text with line breaks.
/// Some calls differ slightly from the form that dumps use.
fn random_text_call(random: &mut Random) -> String {
    let parts: Vec<&str> = PARTS.split(' ').collect();
    let text: String = (0..random.below(6)).map(|_| random.pick(&parts)).collect();
    if random.below(2) == 0 {
        return format!("unistr('{text}')");
    }
    (0..=random.below(3)).fold(format!("'{text}'"), |inner, _| {
        let pattern = random.pick(&["\\n", "\\r", "\\012", "\\", "aa", "", "''", "\u{fffd}"]);
        format!("replace({inner},'{pattern}',char({}))", random.pick(&["10", "10", "13", "0"]))
    })
}

fn random_literal(random: &mut Random) -> String {
    let mut digits = |most: usize| -> String {
        (0..=random.below(most)).map(|_| random.below(10).to_string()).collect()
    };
    let (whole, long, fraction, exponent) = (digits(3), digits(24), digits(30), digits(3));
    let (sign, edges) = (random.pick(&["", "-"]), EDGES.split(' ').collect::<Vec<_>>());
    match random.below(9) {
        0 => format!("{sign}{long}"),
        1 => format!("{sign}{whole}.{fraction}"),
        2 => format!("{sign}{long}.{whole}e{}{exponent}", random.pick(&["", "-", "+"])),
        3 => format!("{sign}{whole}.{fraction}E-{exponent}"),
        4..=6 => random_text_call(random),
        _ => random.pick(&edges).to_owned(),
    }
}

/// Every stored value with its type. Reals are compared by their bits.
fn stored_values(connection: &Connection) -> Vec<String> {
    let mut values = Vec::new();
    for table in ["t", "seen", "exact"] {
        let mut compiled =
            connection.prepare(&format!("SELECT * FROM {table}")).expect("it exists");
        let (count, mut rows) = (compiled.column_count(), compiled.raw_query());
        while let Some(row) = rows.next().expect("it can be read") {
            values.extend((0..count).map(|column| match row.get_ref_unwrap(column) {
                ValueRef::Real(real) => format!("{real:e} {:x}", real.to_bits()),
                other => format!("{other:?}"),
            }));
        }
    }
    values
}

#[test]
fn a_failed_row_among_similar_rows_is_reported_and_all_roll_back() {
    let mut db = Database::new();
    let rows: String = (1..9000).map(|id| format!("INSERT INTO u VALUES({id},'a;');\n")).collect();
    let dump = format!("CREATE TABLE u(id UNIQUE, x);\n{rows}INSERT INTO u VALUES(7,'b');\n{rows}");
    let applier = db.applier.as_mut().unwrap();
    let outcome = applier.apply_script(Stamp::default(), &mut dump.as_bytes()).unwrap();
    assert_eq!(show(&[outcome]), ["error: UNIQUE constraint failed: u.id (statement 9001)"]);
    assert_eq!(db.execute(&["DELETE FROM u"]), ["error: no such table: u"]);
}

/// Runs the statements one by one in plain SQLite, and as one script in Quorlite. Compares the
/// results and the stored values.
fn compare(schema: &str, statements: &[String]) {
    let plain = Connection::open_in_memory().expect("it opens");
    let schema = format!("{schema}; CREATE TABLE seen(a, b); CREATE TABLE exact(a);");
    plain.execute_batch(&schema).expect("it is valid");
    let mut expected = String::new();
    for (sql, number) in statements.iter().zip(schema.matches(';').count() + 1..) {
        match plain.execute(sql, []) {
            Ok(0) => {}
            Ok(rows) => expected = format!("id={} rows={rows}", plain.last_insert_rowid()),
            Err(error) => {
                expected = format!("error: {error} (statement {number})");
                break;
            }
        }
    }
    // A bare line feed after a statement shows that a CR LF inside it is data.
    let (mut db, script) = (Database::new(), schema.clone() + &statements.join("\n") + "\n");
    let applier = db.applier.as_mut().expect("it is open");
    let outcome = applier.apply_script(Stamp::default(), &mut script.as_bytes());
    assert_eq!(show(&[outcome.expect("no fault")]), [&*expected], "{schema} {}", statements[0]);
    if expected.starts_with("error") {
        assert_eq!(db.execute(&["DELETE FROM t"]), ["error: no such table: t"], "{schema}");
    } else {
        let actual = stored_values(&Connection::open(db.path()).expect("it opens"));
        assert!(actual == stored_values(&plain), "{schema} {}", statements[0]);
    }
}

#[test]
fn rows_merged_into_one_insert_match_plain_sqlite() {
    let (plain, mut random) = (Connection::open_in_memory().unwrap(), Random(3));
    let is_plain = |text: &String| {
        text.parse::<f64>().is_ok() && !text.contains("-.") && !text.starts_with(['+', '.'])
            || text.ends_with('\'') && !text.contains('|')
    };
    let values = std::iter::repeat_with(|| random_literal(&mut random)).filter(is_plain);
    let values = values.filter(|value| plain.prepare(&format!("VALUES({value})")).is_ok());
    let rows =
        values.map(|value| format!("INSERT INTO t VALUES({},NULL);", [&*value; 5].join(",")));
    let rows: Vec<String> = rows.take(4000).collect();
    for encoding in ["UTF-8", "UTF-16be"] {
        let table =
            "CREATE TABLE t(i INTEGER, r REAL, n NUMERIC, x TEXT, b, id INTEGER PRIMARY KEY)";
        compare(&format!("PRAGMA encoding='{encoding}'; {table}"), &rows);
    }
}

#[test]
fn an_unusual_row_among_similar_rows_behaves_as_in_plain_sqlite() {
    let mut random = Random(4);
    for table in [
        "(a INTEGER PRIMARY KEY AUTOINCREMENT, b NOT NULL DEFAULT 3 CHECK(b > 0))",
        "(a INTEGER PRIMARY KEY, b REFERENCES t)",
        "(a INT, b INT) STRICT",
        "(a, b, c DEFAULT (changes()))",
    ] {
        for conflict in ["", "OR IGNORE", "OR REPLACE", "OR FAIL"] {
            for odd in ["1,1", "NULL,1", "'x',1", "@,NULL", "@,0", "@,next"] {
                let row =
                    |values: String| format!("INSERT {conflict} INTO t(a,b) VALUES({values});");
                let mut rows: Vec<String> = (1..=801).map(|a| row(format!("{a},1"))).collect();
                let at = 1 + random.below(800);
                let odd = odd.replace("next", &(at + 2).to_string());
                rows[at] = row(odd.replace('@', &(at + 1).to_string()));
                if random.below(2) == 0 {
                    rows.push("INSERT INTO seen VALUES(changes(), last_insert_rowid());".into());
                } else if conflict == "OR IGNORE" {
                    rows.extend_from_within(..300);
                }
                for keys in ["ON", "OFF"] {
                    compare(&format!("PRAGMA foreign_keys={keys}; CREATE TABLE t{table}"), &rows);
                }
            }
        }
    }
}

#[test]
fn a_parent_table_accepts_rows_before_it_has_its_unique_index() {
    let rows: Vec<_> = (0..1000).map(|a| format!("INSERT INTO t VALUES({a},{a});")).collect();
    let tables = "CREATE TABLE t(a INTEGER PRIMARY KEY, b); CREATE TABLE c(x REFERENCES t(b))";
    compare(&format!("PRAGMA foreign_keys=ON; {tables}"), &rows);
}

#[test]
fn every_value_and_every_error_is_that_of_plain_sqlite() {
    for (seed, encoding) in [(1, "UTF-8"), (2, "UTF-16be")] {
        let schema = format!("PRAGMA encoding='{encoding}'; {SCHEMA}");
        let (plain, mut random) = (Connection::open_in_memory().unwrap(), Random(seed));
        plain.execute_batch(&schema).unwrap();
        let [mut executed, mut loaded] = [(); 2].map(|()| {
            let mut db = Database::new();
            drop(db.applier.take());
            std::fs::remove_file(db.path()).unwrap();
            std::fs::remove_file(db.path().with_extension("sqlite-wal")).ok();
            Connection::open(db.path()).unwrap().execute_batch(&schema).unwrap();
            db.reopen();
            db
        });
        let mut dump = String::new();
        for _ in 0..6000 {
            let (value, table) = (random_literal(&mut random), random.pick(&["t", "t", "exact"]));
            let sql = format!("INSERT INTO {table} VALUES({});\n", [&*value; 5].join(","));
            let answer = executed.execute(&[&sql]).remove(0);
            match plain.execute_batch(&sql) {
                Ok(()) => dump += &sql,
                Err(rusqlite::Error::SqlInputError { msg, .. }) => {
                    assert_eq!(answer, format!("error: {msg}"), "{sql}");
                }
                Err(error) => assert_eq!(answer, format!("error: {error}"), "{sql}"),
            }
        }
        let applier = loaded.applier.as_mut().unwrap();
        let outcome = applier.apply_script(Stamp::default(), &mut dump.as_bytes()).unwrap();
        assert!(show(&[outcome])[0].ends_with("rows=1"));
        let expected = stored_values(&plain);
        assert!(expected.len() > 15_000, "{}", expected.len());
        for db in [executed, loaded] {
            let actual = stored_values(&Connection::open(db.path()).unwrap());
            assert_eq!(
                actual.iter().zip(&expected).find(|(value, reference)| value != reference),
                None
            );
            assert_eq!(actual.len(), expected.len());
        }
    }
}
