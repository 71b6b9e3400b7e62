//! Converts whole columns as `import` does, and compares the results as SQL literals.

use clap::Parser;

use super::*;
use crate::engine::export::dump::literal::literal_of;

const COMMAS: Dialect = Dialect::Csv { separator: b',' };
const SEMICOLONS: Dialect = Dialect::Csv { separator: b';' };

#[derive(Parser)]
struct CommandLine {
    #[command(flatten)]
    values: ValueOptions,
}

/// An input in which `|` separates the rows and `~` the fields of a row.
#[derive(Clone, Copy)]
struct Input {
    dialect: Dialect,
    is_file: bool,
    options: &'static str,
    /// The declared types, separated by `~`.
    types: &'static str,
}

fn file(dialect: Dialect, types: &'static str) -> Input {
    Input { dialect, is_file: true, options: "", types }
}

fn stream(dialect: Dialect, types: &'static str) -> Input {
    Input { is_file: false, ..file(dialect, types) }
}

/// Yields the index, text, quoting and line of each field.
fn fields(rows: &str) -> impl Iterator<Item = (usize, &str, bool, u64)> {
    rows.split('|').zip(1..).flat_map(|(row, line)| {
        row.split('~').enumerate().map(move |(index, field)| {
            let inner = field.strip_circumfix('"', '"');
            (index, inner.unwrap_or(field), inner.is_some(), line)
        })
    })
}

fn shown(value: Value<'_>) -> String {
    match value.into_owned() {
        Value::Null => "NULL".to_owned(),
        Value::Integer(integer) => integer.to_string(),
        Value::Number(digits) => digits.to_owned(),
        Value::Real(real) => format!("{real:?}"),
        Value::Text(text) => format!("'{text}'"),
        Value::Bytes(bytes) => format!("text {}", literal_of(&bytes[..])),
        Value::Blob(bytes) => literal_of(&bytes[..]),
    }
}

impl Input {
    fn with(self, options: &'static str) -> Input {
        Input { options, ..self }
    }

    fn converter(self) -> Converter {
        let words = ["import"].into_iter().chain(self.options.split_whitespace());
        let mut converter =
            Converter::new(&CommandLine::parse_from(words).values, self.dialect, self.is_file);
        self.types.split('~').for_each(|declared| converter.push_column("c", declared));
        converter
    }

    fn import(self, rows: &str) -> Result<String, (u64, Misfit)> {
        let (mut converter, mut values) = (self.converter(), Vec::new());
        for ((index, field, is_quoted, line), raw) in fields(rows).zip(rows.split(['|', '~'])) {
            let convert = |converter: &mut Converter| match self.dialect {
                Dialect::Json => converter.convert_json(index, raw, line),
                Dialect::Csv { .. } | Dialect::Tsv => {
                    converter.convert(index, field, is_quoted, line)
                }
            };
            let mut value = convert(&mut converter);
            if value.as_ref().is_err_and(Misfit::is_undecided) {
                assert!(self.is_file, "a stream cannot be examined");
                for (index, field, is_quoted, line) in fields(rows) {
                    converter.examine(index, field, is_quoted, line);
                }
                converter.finish_examining();
                value = convert(&mut converter);
            }
            values.push(shown(value.map_err(|misfit| (line, misfit))?));
        }
        Ok(values.join(" "))
    }

    #[track_caller]
    fn stores(self, rows: &str, expected: &str) {
        assert_eq!(self.import(rows).unwrap(), expected, "{rows}");
    }

    #[track_caller]
    fn refuses(self, rows: &str, line: u64, words: &str) -> Misfit {
        let (actual_line, misfit) = self.import(rows).unwrap_err();
        assert!(misfit.to_string().contains(words), "{rows}: {misfit}");
        assert_eq!(actual_line, line, "{rows}");
        misfit
    }
}

#[test]
fn a_number_with_one_reading_is_converted() {
    for (text, expected) in [
        ("2,50", "2.5"),
        ("-1.234,5", "-1234.5"),
        ("1,234.50", "1234.5"),
        ("1,234,567", "1234567"),
        ("1.234.567", "1234567"),
        ("0,125", "0.125"),
        ("1234,567", "1234.567"),
        (" 2.5 ", "2.5"),
        ("+.5", "0.5"),
        ("007", "7"),
        ("1,23457E+12", "1234570000000.0"),
        ("-1,234e-5", "-1.234e-5"),
        ("1.234E5", "123400.0"),
        ("1 234,75", "1234.75"),
        ("-1\u{a0}234\u{a0}567", "-1234567"),
        ("1'234.50", "1234.5"),
        ("\u{2212}2,5", "-2.5"),
        ("\u{2212}2", "-2"),
        ("-9223372036854775808", "-9223372036854775808"),
        ("100000000000000000000", "1e20"),
        ("-Infinity", "-inf"),
        ("9.0e+999", "inf"),
        ("  ", "NULL"),
    ] {
        file(SEMICOLONS, "REAL").stores(text, expected);
    }
    for text in ["1,2E", "12 34", "030 123 456", "1,2,3", "31.12.2024", "5,", "$5", "NaN", ".", "-"]
    {
        file(SEMICOLONS, "REAL").refuses(text, 1, "holds numbers");
    }
    file(COMMAS, "INET").refuses("192.168.100.200", 1, "may be a number or text");
    file(COMMAS, "INET").with("--decimal as-is").stores("192.168.100.200", "'192.168.100.200'");
    file(COMMAS, "INT").refuses("9223372036854775809", 1, "more than 64 bits");
    file(COMMAS, "UUID").refuses("12e45678", 1, "into a number");
    file(COMMAS, "STRING").refuses("007", 1, "into a number");
    file(COMMAS, "INTEGER").refuses("950|1.200", 2, "may have decimals or thousands");
    file(COMMAS, "UUID").refuses("12345678901234567890123456789012", 1, "more than 64 bits");
}

#[test]
fn other_numbers_settle_an_ambiguous_one_in_any_order() {
    let reals = file(SEMICOLONS, "REAL~REAL");
    reals.stores("1,234|2,5", "1.234 2.5");
    reals.stores("2.5|1.234", "2.5 1.234");
    reals.stores("1.234|1.234,50", "1234 1234.5");
    reals.stores("1,234~1,234,567", "1234 1234567");
    file(SEMICOLONS, "INTEGER~REAL").stores("1.234~2,50", "1234 2.5");
    file(COMMAS, "REAL").stores("1.234", "1.234");
    file(COMMAS, "REAL").stores("\"1,234\"|2.50", "1234 2.5");
    file(COMMAS, "REAL").stores("\"1.234\"|\"1.234,50\"", "1234 1234.5");
}

#[test]
fn a_quoted_number_is_converted_only_if_it_cannot_be_exported_text() {
    let reals = file(COMMAS, "REAL");
    for rows in ["\"2,50\"", "\"1,234\"|3.5", "\"1,234.50\"|7"] {
        for options in ["", "--misfits keep", "--misfits null"] {
            assert!(reals.with(options).refuses(rows, 1, "--format jsonl").needs_option());
        }
    }
    reals.with("--decimal comma").stores("\"2,50\"", "2.5");
    reals.with("--decimal as-is --misfits keep").stores("\"2,50\"", "'2,50'");
    reals.stores("\"1,234.50\"|950.00", "1234.5 950.0");
    let mut converter = reals.converter();
    converter.see_carriage_return();
    assert_eq!(converter.convert(0, "2,50", true, 2).unwrap(), Value::Real(2.5));
}

#[test]
fn one_odd_number_never_multiplies_the_others() {
    for dialect in [COMMAS, SEMICOLONS] {
        for types in ["REAL", "INTEGER"] {
            file(dialect, types).refuses("3,3|3.301", 2, "line 1 has another decimal separator");
            file(dialect, types).refuses("3.301|3.299|3,3", 1, "line 3 has another");
        }
    }
    let reals = file(SEMICOLONS, "REAL~REAL");
    for (dialect, odd) in
        [(SEMICOLONS, "3.302.301"), (SEMICOLONS, "3.301,2"), (COMMAS, "3.302.301")]
    {
        file(dialect, "REAL").refuses(&("3.301|".repeat(9) + odd), 1, "line 10 has another");
    }
    reals.refuses("21,5~3.301", 1, "--decimal");
    reals.refuses("1799044300.25~1,234", 1, "--decimal");
    reals.refuses("1.000", 1, "may have decimals or thousands");
    reals.refuses("2,5|3.5", 2, "a number on line 1 fits --decimal comma");
    reals.with("--misfits null").refuses("1,234", 1, "--decimal");
    file(COMMAS, "REAL").refuses("\"1,234\"", 1, "may have decimals or thousands");
}

#[test]
fn a_comma_in_a_stream_needs_the_option() {
    let reals = stream(SEMICOLONS, "REAL");
    for text in ["2,5", "1,234", "1,234.50", "1.234.567"] {
        assert!(reals.refuses(text, 1, "cannot be examined in advance").needs_option());
    }
    assert!(reals.refuses("3.301", 1, "may have decimals or thousands").needs_option());
    assert!(!reals.refuses("2.5|3,3", 2, "--decimal").needs_option(), "one garbled line");
    reals.stores("2.5|3.301|1 234", "2.5 3.301 1234");
    stream(COMMAS, "REAL").stores("3.301", "3.301");
}

#[test]
fn the_decimal_option_decides() {
    let reals = stream(SEMICOLONS, "REAL");
    reals.with("--decimal comma").stores("1,234|1.234|2,5", "1.234 1234 2.5");
    reals.with("--decimal point").stores("1,234|1.234|2.5", "1234 1.234 2.5");
    reals.with("--decimal point").refuses("2,5", 1, "contradicts --decimal point");
    reals.with("--decimal point --misfits null").stores("3,3|3.301", "NULL 3.301");
    reals.with("--decimal as-is --misfits keep").stores("2,5|1.234|1 234", "'2,5' 1.234 '1 234'");
}

#[test]
fn booleans_and_blobs_are_converted() {
    file(COMMAS, "BOOLEAN").stores("t|f|TRUE|no| Yes |WAHR|-1|0|", "1 0 1 0 1 1 -1 0 NULL");
    file(COMMAS, "BOOLEAN").refuses("maybe", 1, "holds booleans");
    file(COMMAS, "BLOB").stores("\\x01ff|X'01FF'|0x01ff|\\x", "X'01FF' X'01FF' X'01FF' X''");
    for text in ["AP8=", "1234", "\\x1", "\\xzz"] {
        file(COMMAS, "BLOB").refuses(text, 1, "holds blobs");
    }
    file(COMMAS, "UUID~").stores("\\x01~\\x02", "X'01' X'02'");
    file(COMMAS, "TEXT").stores("\"\\x01\"|\\xyz|0x01", "'\\x01' '\\xyz' '0x01'");
    file(COMMAS, "TEXT").refuses("\\x01", 1, "may be a blob");
}

#[test]
fn a_date_with_one_reading_is_converted() {
    for (text, expected) in [
        ("23.11.2024", "'2024-11-23'"),
        ("3.4.2024", "'2024-04-03'"),
        ("2024/11/3", "'2024-11-03'"),
        ("23/11/2024", "'2024-11-23'"),
        ("11-23-2024", "'2024-11-23'"),
        ("04/04/2024", "'2024-04-04'"),
        ("3-Nov-2024", "'2024-11-03'"),
        ("November 3, 2024", "'2024-11-03'"),
        ("23.11.2024 9:05", "'2024-11-23 09:05:00'"),
        ("11/23/2024 12:05:06 AM", "'2024-11-23 00:05:06'"),
        ("11/23/2024 2:05\u{202f}pm", "'2024-11-23 14:05:00'"),
        ("2024-11-23 14:05:06.250+01", "'2024-11-23 14:05:06.250+01:00'"),
        ("2024-11-23T14:05:06-0330", "'2024-11-23 14:05:06-03:30'"),
        ("2024-11-23T14:05Z", "'2024-11-23T14:05Z'"),
        ("2024-11-23 14:05:06 +0000 UTC", "'2024-11-23 14:05:06 +0000 UTC'"),
        ("20260502", "20260502"),
        ("2458849.5", "2458849.5"),
        ("0", "0"),
    ] {
        stream(SEMICOLONS, "DATETIME").stores(text, expected);
    }
    for text in ["31.12.24", "30.02.2024", "2024-13-01", "11.23.2024", "23.11.2024 25:00", "soon"] {
        file(COMMAS, "DATE").refuses(text, 1, "holds dates");
    }
    file(COMMAS, "DATE").refuses("45619", 1, "count of days");
    for compact in ["04032024", "23112024", "040324"] {
        file(COMMAS, "DATE").refuses(compact, 1, "write it like 2024-11-23");
    }
    file(COMMAS, "DATE").stores("20241123", "20241123");
}

#[test]
fn a_column_or_the_option_shows_the_order_of_day_and_month() {
    let dates = file(COMMAS, "DATE~DATE");
    dates.stores("03/04/2024|23/04/2024", "'2024-04-03' '2024-04-23'");
    dates.stores("03/04/2024|04/23/2024", "'2024-03-04' '2024-04-23'");
    dates.refuses("03/04/2024~23/04/2024", 1, "--date-order");
    dates.refuses("23/04/2024|03/04/2024|04/23/2024", 2, "--date-order");
    dates.refuses("23/04/2024|04/23/2024", 2, "another order");
    dates.with("--date-order mdy").stores("03/04/2024|03.04.2024", "'2024-03-04' '2024-03-04'");
    dates.with("--date-order mdy").refuses("23/04/2024", 1, "holds dates");
    dates.with("--misfits keep").stores("03/04/2024", "'03/04/2024'");
    let dates = stream(COMMAS, "DATE");
    dates.stores("23/04/2024|03/04/2024", "'2024-04-23' '2024-04-03'");
    assert!(dates.refuses("03/04/2024|23/04/2024", 1, "--date-order").needs_option());
}

#[test]
fn a_column_without_a_type_gets_numbers_only_if_their_spelling_survives() {
    let untyped = file(COMMAS, "");
    untyped.stores("7|-2.5|2.0|-0.0|1e+30|1.5e-7|-9.0e+999", "7 -2.5 2.0 -0.0 1e30 1.5e-7 -inf");
    untyped.stores("7|\"7\"|\"007\"|Ann|inf|\"\"|", "7 '7' '007' 'Ann' 'inf' '' NULL");
    for odd in ["00501", "1.10", "1e5", "+49", "-0", " 7", "123456789012345678901"] {
        untyped.stores(&format!("7|{odd}"), &format!("'7' '{odd}'"));
    }
    untyped.with("--decimal as-is").stores("7", "'7'");
    untyped.with("--decimal comma").stores("2,50|007|Ann", "2.5 '007' 'Ann'");
    stream(Dialect::Tsv, "").refuses("7", 1, "--decimal point");
    stream(Dialect::Tsv, "").with("--decimal point").stores("7|Ann", "7 'Ann'");
}

#[test]
fn text_that_is_marked_as_text_is_never_converted() {
    for (types, text) in
        [("BOOLEAN", "t"), ("DATE", "23.11.2024"), ("REAL", "1 234"), ("BLOB", "0x01"), ("INT", "")]
    {
        let quoted = format!("\"{text}\"");
        for (dialect, field) in [(COMMAS, &*quoted), (Dialect::Json, &quoted), (Dialect::Tsv, text)]
        {
            file(dialect, types).refuses(field, 1, "--misfits keep");
            file(dialect, types).with("--misfits keep").stores(field, &format!("'{text}'"));
        }
    }
    file(Dialect::Json, "DATE").with("--date-order dmy").stores("\"3/4/2024\"", "'2024-04-03'");
}

#[test]
fn quotes_around_everything_mark_nothing() {
    let types = "INT~BOOLEAN~DATE~REAL~TEXT";
    let expected = "1 1 '2024-11-23' NULL ''";
    file(COMMAS, types).stores(r#""1"~"t"~"23.11.2024"~""~"""#, expected);
    file(SEMICOLONS, types).stores(r#"1~"t"~"23.11.2024"~""~"""#, expected);
    for (name, is_converted) in [("paid", true), ("paid, or not", false)] {
        let mut converter = file(COMMAS, "BOOLEAN").converter();
        converter.see_header([(name, true)].into_iter());
        assert_eq!(converter.convert(0, "t", true, 2).is_ok(), is_converted, "{name}");
    }
}

#[test]
fn null_and_escapes_follow_the_format() {
    file(COMMAS, "TEXT").with("--null NA").stores("NA|\"NA\"|", "NULL 'NA' ''");
    file(COMMAS, "TEXT").refuses("\\N", 1, "--null '\\N'");
    file(Dialect::Tsv, "TEXT")
        .stores(r"\N|\\N||a\tb|\x01|\\x01", "NULL '\\N' '' 'a\tb' X'01' '\\x01'");
}

#[test]
fn json_values_keep_their_types() {
    let untyped = file(Dialect::Json, "");
    untyped.stores(r#"2|2.0|-0|"2"|true|null|[1]|"a\"b""#, "2 2.0 -0.0 '2' 1 NULL '[1]' 'a\"b'");
    untyped.stores(r#"{"$blob":"AP8="}|{"$text":"9g=="}"#, "X'00FF' text X'F6'");
    untyped.stores(r#"{"$blob":"AP8=","a":1}"#, r#"'{"$blob":"AP8=","a":1}'"#);
    untyped.refuses("12345678901234567890123", 1, "more than 64 bits");
    untyped.refuses(r#""\ud800""#, 1, "surrogate");
    file(Dialect::Json, "TEXT").stores("1.10", "'1.10'");
    file(Dialect::Json, "BLOB").refuses("\"AP8=\"", 1, "$blob");
    file(Dialect::Json, "DATE").refuses("45619", 1, "count of days");
}

#[test]
fn misfits_are_counted() {
    let mut converter = file(COMMAS, "REAL~BOOLEAN").with("--misfits keep").converter();
    for (index, field, is_quoted, line) in fields("1~t|$2.50~maybe") {
        converter.convert(index, field, is_quoted, line).unwrap();
    }
    converter.count_nulls(1);
    assert_eq!(
        converter.notes(),
        [
            "values that did not fit and became NULL: 1",
            "2 values do not fit the type of the column, and went in as they stand; the first is \
             \"$2.50\" on line 2"
        ]
    );
}

#[test]
fn values_are_distinguished_from_headings() {
    let converter = file(COMMAS, "REAL~DATE~BOOLEAN~TEXT").converter();
    let are_values = |row| fields(row).map(|(index, text, ..)| converter.is_value(index, text));
    assert!(are_values("1,234~03/04/2024~TRUE").all(|is_value| is_value));
    assert!(!are_values("degC~day~t~12").any(|is_value| is_value));
}
