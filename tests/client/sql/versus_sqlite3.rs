//! Differential tests that make the same random calls to `quorlite sqlite3` and to the real
//! `sqlite3`, version 3.40 on x86-64. Both must print the same standard output, and both must
//! succeed or both fail.
//!
//! `SQLITE3_SEEDS` sets the number of databases, and `SQLITE3_FIRST` the first seed.

use std::fs::{self, File};
use std::process::{Command, Output};

use crate::client::program::{command, declare_placeholder, quorlite};
use crate::support::server::Server;
use crate::support::skipping::{skip, skip_if_missing};
use crate::support::{Random, environment_number};

const CALLS_PER_SEED: usize = 10;

// In these lists, `~` separates the choices.
const OPTIONS: &str = "-csv~-list~-tabs~-json~-line~-column~-quote~-ascii~-header~--header~\
    -noheader~-separator ;~-separator \\t~-separator ~-newline #~-nullvalue nil~-bail~-batch";

const MODES: &str = "list~csv~tabs~json~line~lines~column~col~column --wrap 7~quote~insert~\
    insert log~insert Order~insert 'a b'~ascii~~list a b";

const SETTINGS: &str = ".headers on~.header off~.headers~.separator ,~.separator \"\\t\" \"\\n\"~\
    .separator . ;~.separator ab~.separator~.nullvalue NULL~.nullvalue 'a, b'~.nullvalue~\
    .nullvalue 0123456789012345678901~.width 3 -9~.width 0 8, -1 30~.width~.print a 'b c'~BEGIN;~\
    COMMIT;~CREATE TEMP TABLE tt(a UNIQUE);~CREATE TEMP VIEW tv AS SELECT 1 AS \"to\";~SELECT x;";

const LISTINGS: &str =
    ".tables~.indexes~.schema~.schema --nosys~.dump~.dump~.dump --data-only~.dump --nosys";

/// Name patterns for `LISTINGS`. None matches a built-in virtual table, because only the real
/// `sqlite3` lists those.
const PATTERNS: &str = "~~~~t~T~t%~%ng%~_~v~i~n~box~'x y'~[tv]*~main.t~sqlite_master~none~t n";

const OBJECTS: &str = "CREATE INDEX i ON t(a) -- why\n~CREATE INDEX j ON t(b) /* why */~\
    CREATE VIEW v AS SELECT a AS key, 1 + 1, c AS _c FROM t~CREATE VIEW w AS SELECT * FROM gone~\
    CREATE TRIGGER r AFTER DELETE ON t BEGIN\n SELECT '--';\nEND~\
    CREATE TABLE \"x y\"(id INTEGER PRIMARY KEY AUTOINCREMENT, g AS (id + 1), at DATETIME, \
    ok BOOLEAN); INSERT INTO \"x y\" VALUES(7, 1700000000, 1)~\
    CREATE TABLE [group](k PRIMARY KEY, v) WITHOUT ROWID; INSERT INTO [group] VALUES(2, 1), (1, 2)~\
    CREATE TABLE the_long_name_of_a_caf\u{e9}(\n  a -- why\n)~\
    CREATE VIRTUAL TABLE box USING rtree(id, a, b); INSERT INTO box VALUES(1, 2, 3)";

const QUERIES: &str = "* FROM t~* FROM t~* FROM t LIMIT 1~* FROM t WHERE 0~* FROM u~* FROM \"x y\"~\
    a AS \"it's \"\"a\"\"\", b AS \"\u{e9}\", c AS \"select\", c AS \"\" FROM t~\
    a, a, typeof(a) AS \"two\nlines\" FROM t";

const TEXT_PIECES: &str = "a~b~word~ ~,~;~|~.~''~\"~\\~\\n~\\012~\\r~\u{e9}~\u{65e5}~\u{1f600}~12~\
    '||char(9)||'~'||char(10)||'~'||char(13)||'~'||char(13,10)||'~'||char(1)||'~'||char(8,12)||'~\
    '||char(127)||'~a sentence that is longer than half of a column";

const CONSTANTS: &str = "NULL~NULL~''~x''~x'41ff0042'~x'c3a90a22'~0~-0.0~1e999~-1e999~100.0~1e15~\
    1e14~1e20~9223372036854775807~-9223372036854775808~pow(2,63)~-pow(2,63)~1-pow(2,-53)";

const FIELDS: &str = "a~A~b~1~2~3~007~2.5~~ x ~\u{e9}~it's~\"\"~\"a,b|c\"~\"a\"\"b\"~\"a\nb\"~\
    \"a\"b\"~a\"b~\"a\"\"\"";

fn pick(random: &mut Random, choices: &'static str) -> &'static str {
    let all: Vec<&str> = choices.split('~').collect();
    all[random.index(all.len())]
}

fn several(random: &mut Random, bound: u64, choices: &'static str) -> Vec<&'static str> {
    (0..random.below(bound)).map(|_| pick(random, choices)).collect()
}

/// Returns an expression for a random real. It is computed rather than a literal, because the two
/// versions of SQLite parse some decimals differently.
fn real(random: &mut Random) -> String {
    let digits = random.next().cast_signed() >> (11 + random.below(50));
    match random.below(3) {
        0 => format!("{digits}*pow(2,{}-1074)", random.below(2040)),
        _ => format!("{digits}/1e{}", random.below(12)),
    }
}

fn value(random: &mut Random) -> String {
    match random.below(6) {
        0 => pick(random, CONSTANTS).to_owned(),
        1 => (random.next().cast_signed() >> random.below(64)).to_string(),
        2 => real(random),
        _ => format!("'{}'", several(random, 6, TEXT_PIECES).concat()),
    }
}

fn database(random: &mut Random) -> String {
    let mut sql = "BEGIN; CREATE TABLE t(a, b, c); CREATE TABLE u(a INT UNIQUE, b);\n".to_owned();
    for object in OBJECTS.split('~') {
        if random.below(2) == 0 {
            sql += &format!("{object};\n");
        }
    }
    for _ in 0..=random.below(8) {
        sql += &format!("INSERT INTO t VALUES({});\n", [(); 3].map(|()| value(random)).join(","));
    }
    sql + "COMMIT;"
}

/// Returns the contents of a random file for `.import`, in which every line begins with `start`.
fn rows_file(random: &mut Random, start: &str) -> String {
    let (between, after) = (pick(random, ",~,~|~\t"), pick(random, "\n~\r\n"));
    let bound = [4, 4, 13][random.index(3)];
    let lines: Vec<String> = (0..random.below(6))
        .map(|_| start.to_owned() + &several(random, bound, FIELDS).join(between))
        .collect();
    [pick(random, "~~\u{feff}"), &lines.join(after), pick(random, "~\n~\n~\n\"open")].concat()
}

fn script(random: &mut Random) -> Vec<String> {
    let mut lines = Vec::new();
    for _ in 0..=random.below(4) {
        if random.below(2) == 0 {
            lines.push(format!(".mode {}", pick(random, MODES)));
        }
        lines.extend(several(random, 3, SETTINGS).into_iter().map(str::to_owned));
        match random.below(5) {
            0 => lines.push(format!("{} {}", pick(random, LISTINGS), pick(random, PATTERNS))),
            1 => {
                let options = pick(random, "~~--csv~--csv --skip 1~-skip 2~--schema main");
                let file = pick(random, "rows~rows~rows~rows~'|cat rows'~missing");
                let table = pick(random, "n~u");
                lines.push("DROP TABLE IF EXISTS n;".to_owned());
                lines.push(format!(".import {options} {file} {table}"));
                lines.push(format!(".dump {table}"));
            }
            2 => lines.push(format!("SELECT {} a, {} b;", value(random), value(random))),
            _ => lines.push(format!("SELECT {};", pick(random, QUERIES))),
        }
    }
    lines
}

struct BothShells {
    server: Server,
    calls: usize,
    failures: usize,
    bytes: usize,
    differences: usize,
}

impl BothShells {
    fn start() -> Option<Self> {
        if skip_if_missing("sqlite3") {
            return None;
        }
        let version = Command::new("sqlite3").arg("-version").output().unwrap().stdout;
        if !version.starts_with(b"3.40.") || !cfg!(target_arch = "x86_64") {
            skip("sqlite3 is not version 3.40 on x86-64");
            return None;
        }
        Some(Self { server: Server::fresh(), calls: 0, failures: 0, bytes: 0, differences: 0 })
    }

    /// Runs both programs. Returns whether they agree in standard output and success.
    fn compare(&mut self, arguments: &[&str], input: &str) -> bool {
        let dir = self.server.temp_dir();
        fs::write(dir.join("input"), input).unwrap();
        let run = |program: &mut Command, file| {
            program.args(["-init", "/dev/null", file]).args(arguments).current_dir(dir);
            program.stdin(File::open(dir.join("input")).unwrap()).output().unwrap()
        };
        let real = run(&mut Command::new("sqlite3"), "plain.db");
        let host = self.server.http().to_string();
        let mut client = command(dir);
        declare_placeholder(&mut client, ["sqlite3", "a.db"].into_iter());
        let ours = run(client.env("QUORLITE_HOST", host).arg("sqlite3"), "a.db");
        let is_equal = ours.stdout == real.stdout && ours.status.success() == real.status.success();
        if !is_equal {
            let rows = fs::read_to_string(dir.join("rows")).unwrap_or_default();
            println!("arguments: {arguments:?}\nrows: {rows:?}\n{input:.2000}");
            print_difference(&real, &ours);
        }
        self.calls += 1;
        self.failures += usize::from(!real.status.success());
        self.bytes += real.stdout.len();
        self.differences += usize::from(!is_equal);
        is_equal
    }

    fn compare_random_call(&mut self, random: &mut Random) -> bool {
        let (options, lines) = (several(random, 4, OPTIONS), script(random));
        // In this mode `sqlite3` loses rows whose first field is empty.
        let is_ascii =
            options.contains(&"-ascii") || lines.iter().any(|line| line == ".mode ascii");
        let rows = rows_file(random, if is_ascii { "x" } else { "" });
        fs::write(self.server.temp_dir().join("rows"), rows).unwrap();
        let mut arguments: Vec<&str> =
            options.iter().flat_map(|option| option.split(' ')).collect();
        if random.below(4) > 0 {
            return self.compare(&arguments, &lines.join("\n"));
        }
        arguments.extend(lines.iter().map(String::as_str));
        self.compare(&arguments, "")
    }
}

fn print_difference(real: &Output, ours: &Output) {
    let equal = real.stdout.iter().zip(&ours.stdout).take_while(|(a, b)| a == b).count();
    for (name, Output { status, stdout, stderr }) in [("real", real), ("ours", ours)] {
        let near = &stdout[equal.saturating_sub(80)..stdout.len().min(equal + 80)];
        println!("{name}, {status}: {}\n  {}", near.escape_ascii(), stderr.escape_ascii());
    }
}

#[test]
fn random_calls_print_what_sqlite3_prints() {
    let Some(mut both) = BothShells::start() else { return };
    assert!(both.compare(&["CREATE TABLE first(a)", ".backup first.db"], ""));
    let first = environment_number("SQLITE3_FIRST", 0);
    for seed in first..first + environment_number("SQLITE3_SEEDS", 6) {
        let random = &mut Random(seed);
        let is_equal = both.compare(&["-cmd", ".restore first.db"], &database(random))
            && (0..CALLS_PER_SEED).all(|_| both.compare_random_call(random));
        if !is_equal {
            println!("seed {seed} differs\n");
        }
    }
    let BothShells { calls, failures, bytes, differences, .. } = both;
    println!("{calls} calls, {failures} fail in sqlite3, {bytes} bytes, {differences} differ");
    assert_eq!(differences, 0);
}

#[test]
fn reals_have_the_digits_of_sqlite3() {
    let Some(mut both) = BothShells::start() else { return };
    let random = &mut Random(environment_number("SQLITE3_FIRST", 0));
    for _ in 0..environment_number("SQLITE3_SEEDS", 6) {
        let rows: Vec<String> = (0..400).map(|_| real(random)).collect();
        let query = format!("VALUES({});", rows.join("),("));
        assert!(both.compare(&[&query, ".mode quote", &query, ".mode insert", &query], ""));
    }
}

#[test]
fn long_results_and_files_are_equal_too() {
    let Some(mut both) = BothShells::start() else { return };
    let rows: Vec<String> = (0..1500).map(|row| format!("{row}|{}", "x".repeat(row))).collect();
    fs::write(both.server.temp_dir().join("long"), rows.join("\n")).unwrap();
    // A dump differs for text that is not UTF-8, so only the query has some.
    let odd = "CREATE TABLE u AS SELECT x'61ff' AS a; ANALYZE u; SELECT CAST(a AS TEXT) FROM u";
    assert!(both.compare(&[".import long t", odd, ".dump"], ""));
    for mode in ["-csv", "-json", "-line", "-column"] {
        assert!(both.compare(&[mode, "-header", "SELECT * FROM t"], ""));
    }
    assert_eq!(both.failures, 0);
}

#[test]
fn rare_files_are_imported_as_in_sqlite3() {
    let Some(mut both) = BothShells::start() else { return };
    let input = "BEGIN;\n.import --csv rows c\n.import --ascii rows a\n.dump";
    for rows in ["\u{feff}", "a,a,a_1,a_01\n\n1", "a\x1fb\x1e\x1e\"1\x1f2"] {
        fs::write(both.server.temp_dir().join("rows"), rows).unwrap();
        assert!(both.compare(&[], input) && both.compare(&["-ascii"], input));
    }
}

#[test]
fn a_dump_keeps_the_text_after_a_nul() {
    let server = Server::fresh();
    server.execute(&["CREATE TABLE t AS SELECT char(97, 0, 98) AS a"]);
    let copy = ["sqlite3", "a.db", ".once d", ".dump", "DROP TABLE t", ".read d"];
    quorlite(&server, &copy).run().expect();
    assert_eq!(server.value("SELECT hex(a) FROM t"), "610062");
}

#[test]
fn other_modes_and_options_are_refused_by_name() {
    let server = Server::fresh();
    for line in [".mode box", ".mode column --ww", ".schema --indent", ".import a b -v"] {
        let name = line.rsplit(' ').next().unwrap();
        quorlite(&server, &["sqlite3", "a.db", line]).run().fails(2, name);
    }
    let script = quorlite(&server, &["script", "-"]).input(".import '|echo a' t\n");
    script.run().fails(2, "starts no programs");
}
