//! Copies tables of random values with `query` and `import` in each format. Every value must arrive
//! unchanged or be refused, and a value that suits its column must not be refused.
//!
//! `COPY_SEEDS` sets the number of seeds.

use std::fmt::Write as _;
use std::fs::{self, File};

use crate::client::program::{RunOutput, command, quorlite};
use crate::support::server::Server;
use crate::support::{Random, environment_number};

const FORMATS: [&str; 4] = ["csv", "tsv", "json", "jsonl"];

const TYPES: [&str; 11] = [
    "INTEGER", "REAL", "NUMERIC", "TEXT", "BLOB", "BOOLEAN", "DATE", "DATETIME", "UUID", "ENUM", "",
];

const STRICT_TYPES: [&str; 5] = ["INT", "REAL", "TEXT", "BLOB", "ANY"];

const ROWS: usize = 150;

/// Pieces of text that mean something to a format, or to the conversion of some column.
#[rustfmt::skip]
const PIECES: [&str; 50] = [
    "", " ", "\t", "\n", "\r", "\r\n", "\"", "'", ",", ";", "|", "\\", "\\N", "\\t", "\0", "\u{feff}",
    "\u{fffd}", "\u{4e16}", "NULL", "null", "Ann", "=1", "7", "-7", "007", "2.0", "2.50", "1e5",
    "1e+30", "9.0e+999", "Infinity", "NaN", "2,50", "1,234.50", "1 234", "1.234.567", "t", "FALSE",
    "\\x", "\\x01ff", "x'01'", "0x01", "AP8=", "{\"$blob\":\"AP8=\"}", "[1]", "23.11.2024",
    "03/04/2024", "2024-11-23", "2024-11-23 9:05", "Nov 23, 2024",
];

const INTEGERS: [i64; 7] = [0, -1, 45619, 20_260_502, (1 << 53) + 1, i64::MAX, i64::MIN];

const REALS: [&str; 12] = [
    "0.0",
    "-0.0",
    "2.0",
    "1.234",
    "1e-6",
    "1e-7",
    "1e20",
    "1e21",
    "5e-324",
    "9e999",
    "-9e999",
    "9223372036854775808.0",
];

/// Generates SQL expressions for random values.
struct Values(Random);

impl Values {
    fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.0.index(items.len())]
    }

    fn integer(&mut self) -> String {
        let random = self.0.next().cast_signed() >> self.0.below(64);
        if self.0.below(3) == 0 { self.pick(&INTEGERS) } else { random }.to_string()
    }

    fn real(&mut self) -> String {
        let any = f64::from_bits(self.0.next());
        match self.0.below(3) {
            0 if any.is_finite() => format!("{any:e}"),
            1 => {
                let [whole, fraction] = [(); 2].map(|()| self.0.next() >> (30 + self.0.below(34)));
                format!("{whole}.{fraction}")
            }
            _ => self.pick(&REALS).to_owned(),
        }
    }

    fn plain_text(&mut self) -> String {
        let count = self.pick(&[1, 1, 1, 2, 4]);
        (0..count).map(|_| self.pick(&PIECES)).collect()
    }

    fn text(&mut self) -> String {
        text_literal(&self.plain_text())
    }

    fn blob(&mut self) -> String {
        blob_literal(&self.0.next().to_le_bytes()[..self.0.index(9)])
    }

    fn date(&mut self) -> String {
        let (month, day) = (1 + self.0.below(12), 1 + self.0.below(28));
        match self.pick(&["", " 10:11", "T10:11:12.500Z", "Unix", "Julian"]) {
            "Unix" => (1_000_000 + self.0.below(1 << 40)).to_string(),
            "Julian" => format!("24600{day:02}.{month}"),
            time => format!("'2024-{month:02}-{day:02}{time}'"),
        }
    }

    fn any(&mut self) -> String {
        let generators =
            [Self::integer, Self::real, Self::text, Self::text, Self::blob, Self::date];
        self.pick(&generators)(self)
    }

    /// Returns a value of the kind that the type is meant for.
    fn fitting(&mut self, declared: &str) -> String {
        match declared {
            _ if self.0.below(8) == 0 => "NULL".to_owned(),
            "INTEGER" | "INT" => self.integer(),
            "REAL" | "NUMERIC" => self.real(),
            "TEXT" => self.text(),
            "BLOB" => self.blob(),
            "BOOLEAN" => self.pick(&["0", "1", "-1"]).to_owned(),
            "DATE" | "DATETIME" => self.date(),
            "UUID" | "ENUM" => self.pick(&["'red'", "'0a-1b'", "x'0a1b'", "7"]).to_owned(),
            _ => self.any(),
        }
    }
}

fn blob_literal(bytes: &[u8]) -> String {
    let mut literal = "x'".to_owned();
    for byte in bytes {
        write!(literal, "{byte:02x}").expect("a String takes all");
    }
    literal + "'"
}

fn text_literal(text: &str) -> String {
    format!("CAST({} AS TEXT)", blob_literal(text.as_bytes()))
}

/// The table `original`, and the table `copy` into which it is imported.
struct Tables<'s> {
    server: &'s Server,
    types: Vec<&'static str>,
}

impl<'s> Tables<'s> {
    fn new(
        server: &'s Server,
        types: &[&'static str],
        rows: usize,
        mut value: impl FnMut(&str) -> String,
    ) -> Tables<'s> {
        let columns = types.iter().enumerate().map(|(index, name)| format!("c{index} {name}"));
        let columns = columns.collect::<Vec<_>>().join(",");
        let strict = if types.contains(&"ANY") { "STRICT" } else { "" };
        let row =
            |_| format!("({})", types.iter().map(|name| value(name)).collect::<Vec<_>>().join(","));
        let rows = (0..rows).map(row).collect::<Vec<_>>().join(",");
        server.execute(&[
            "DROP TABLE IF EXISTS original",
            "DROP TABLE IF EXISTS copy",
            &format!("CREATE TABLE original({columns}) {strict}"),
            &format!("CREATE TABLE copy({columns}) {strict}"),
            &format!("INSERT INTO original VALUES {rows}"),
        ]);
        Tables { server, types: types.to_vec() }
    }

    /// Exports `original` to a file, and imports `source`, which is that file or `-`.
    fn copy(&self, format: &str, source: &str, options: &[&str]) -> RunOutput {
        let path = self.server.temp_dir().join("export");
        let port = self.server.http().port().to_string();
        // The output need not be UTF-8.
        let mut export = command(self.server.temp_dir());
        export.args([
            "-H",
            "127.0.0.1",
            "-p",
            &port,
            "query",
            "-f",
            format,
            "SELECT * FROM original",
        ]);
        let exported = export.stdout(File::create(&path).expect("it can be created")).output();
        let exported = exported.expect("the client starts");
        assert!(exported.status.success(), "{exported:?}");
        let emptying =
            if options.contains(&"--create") { "DROP TABLE copy" } else { "DELETE FROM copy" };
        self.server.execute(&[emptying]);
        let tsv: &[&str] = if format == "tsv" { &["--tsv"] } else { &[] };
        let import = quorlite(self.server, &[&["import", source, "copy"], tsv, options].concat());
        import.input(fs::read(path).expect("it was written")).run()
    }

    /// Lists the values whose copy differs, except where the SQL condition `excuse` holds for `a`,
    /// the original value, and `b`, its copy.
    fn differences(&self, excuse: &str) -> String {
        let select = |(index, declared)| {
            format!(
                "SELECT '{declared}' AS declared, +o.c{index} AS a, +c.c{index} AS b \
                 FROM original o FULL JOIN copy c ON o.rowid = c.rowid"
            )
        };
        let pairs = self.types.iter().enumerate().map(select).collect::<Vec<_>>();
        // Only the quoted forms distinguish 0.0 from -0.0.
        let sql = format!(
            "SELECT declared, quote(a), hex(a), quote(b) FROM ({}) \
             WHERE NOT (a IS b AND quote(a) = quote(b) OR {excuse}) \
             UNION ALL SELECT 'rows', (SELECT count(*) FROM original) AS a, '', count(*) FROM copy \
             HAVING a <> count(*)",
            pairs.join(" UNION ALL ")
        );
        quorlite(self.server, &["query", "-f", "list", &sql]).run().expect()
    }
}

fn seeds() -> impl Iterator<Item = (u64, Values)> {
    (0..environment_number("COPY_SEEDS", 1)).map(|seed| (seed, Values(Random(seed))))
}

/// TSV does not distinguish 7 from '7', so `import` refuses numbers for a column without a type.
fn types_for(format: &str, types: &[&'static str]) -> Vec<&'static str> {
    let is_typed = |declared: &&str| !matches!(*declared, "" | "ANY");
    types.iter().copied().filter(|declared| format != "tsv" || is_typed(declared)).collect()
}

#[test]
fn values_that_suit_their_columns_are_copied_exactly() {
    let server = Server::fresh();
    for (seed, mut values) in seeds() {
        for format in FORMATS {
            for types in [&TYPES[..], &STRICT_TYPES] {
                let types = types_for(format, types);
                let tables =
                    Tables::new(&server, &types, ROWS, |declared| values.fitting(declared));
                for source in ["export", "-"] {
                    tables.copy(format, source, &[]).expect();
                    assert_eq!(tables.differences("0"), "", "seed {seed}, {format}, {source}");
                }
            }
        }
    }
}

#[test]
fn json_copies_any_value_of_any_column() {
    let server = Server::fresh();
    for (seed, mut values) in seeds() {
        for format in ["json", "jsonl"] {
            let value = |_: &str| match values.0.below(20) {
                0 => format!("CAST({} AS TEXT)", values.blob()),
                _ => values.any(),
            };
            let tables = Tables::new(&server, &TYPES, ROWS, value);
            for options in [&["--misfits", "keep"][..], &["--create"]] {
                tables.copy(format, "export", options).expect();
                assert_eq!(tables.differences("0"), "", "seed {seed}, {format}, {options:?}");
            }
        }
    }
}

/// `--misfits null` shows the verdict on each value, where a plain import would stop at the first.
#[test]
fn a_value_in_the_wrong_column_is_copied_exactly_or_is_a_misfit() {
    let server = Server::fresh();
    for (seed, mut values) in seeds() {
        for format in FORMATS {
            let value = |declared: &str| {
                let text = values.plain_text();
                // In CSV, such text may be a spreadsheet's number, so it stops the import.
                let may_be_number = text.contains(',')
                    && matches!(declared, "INTEGER" | "REAL" | "NUMERIC" | "ENUM");
                let others = [Values::integer, Values::real, Values::blob, Values::date];
                if values.0.below(3) == 0 || (format == "csv" && may_be_number) {
                    values.pick(&others)(&mut values)
                } else {
                    text_literal(&text)
                }
            };
            let tables = Tables::new(&server, &types_for(format, &TYPES), ROWS, value);
            tables.copy(format, "export", &["--misfits", "null"]).expect();
            assert_eq!(tables.differences("b IS NULL"), "", "seed {seed}, {format}");
        }
    }
}

/// In a narrow table, values can also be mistaken for a title, a separator or an empty row.
#[test]
fn a_small_table_in_a_pipe_is_copied_exactly_or_refused() {
    let server = Server::fresh();
    for (seed, mut values) in seeds() {
        for round in 0..24 {
            let format = values.pick(&["csv", "csv", "tsv"]);
            let types = [(); 2].map(|()| values.pick(&["TEXT", "TEXT", "", "", "REAL", "DATE"]));
            let (width, rows) = (1 + values.0.index(2), 1 + values.0.index(3));
            let value = |_: &str| match values.0.below(12) {
                0 => "NULL".to_owned(),
                1 => "CAST(x'4af6' AS TEXT)".to_owned(),
                2..6 => values.any(),
                _ => values.text(),
            };
            let tables = Tables::new(&server, &types[..width], rows, value);
            let ran = tables.copy(format, "-", &[]);
            if ran.status == Some(0) {
                assert_eq!(tables.differences("0"), "", "seed {seed}, round {round}, {format}");
            } else {
                ran.fails(7, "stdin");
                assert_eq!(server.value("SELECT count(*) FROM copy"), 0);
            }
        }
    }
}

#[test]
fn a_table_created_from_csv_keeps_the_text_of_each_value() {
    let server = Server::fresh();
    for (seed, mut values) in seeds() {
        for format in ["csv", "tsv"] {
            let types = ["INTEGER", "TEXT", "DATE", "BOOLEAN"];
            let tables = Tables::new(&server, &types, ROWS, |declared| values.fitting(declared));
            tables.copy(format, "export", &["--create"]).expect();
            let is_spelled = "typeof(a) IN ('integer', 'real') AND b IS CAST(a AS TEXT)";
            assert_eq!(tables.differences(is_spelled), "", "seed {seed}, {format}");
        }
    }
}
