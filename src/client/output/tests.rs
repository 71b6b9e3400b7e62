//! Tests how each output format prints awkward values.

use super::*;
use crate::client::results::{Results, StatementReply};

/// A response with awkward values of every type.
const ODD: &str = r#"{"results":[{"columns":["n","a","a","w\u003e"],"types":["integer","real","text","blob"],
"values":[[9223372036854775807,1,"it's \"q\", x",null],[-1,1e+30,"two\nlines\t\\",[0,255]],
[null,"Infinity","","AP8="],[0,-0," \u4e16\u754c\u003cb\u003e",true]]}]}"#;

const EMPTY: &str = r#"{"results":[{"columns":["id","name"],"types":["integer","text"]}]}"#;

fn style(format: RowFormat) -> RowStyle {
    let table = "my t".to_owned();
    RowStyle {
        format,
        headers: None,
        null: None,
        table,
        is_stored: false,
        has_no_formulas: false,
        is_rqlite: false,
        is_terminal: false,
        has_colours: false,
    }
}

fn rqlite(format: RowFormat) -> RowStyle {
    RowStyle { is_rqlite: true, ..style(format) }
}

fn written(style: &RowStyle, json: &str) -> String {
    let results = Results::parse(json.as_bytes()).unwrap();
    let StatementReply::Rows(rows) = &results.results[0] else { panic!("{results:?}") };
    let mut out = Vec::new();
    Printer::default().write(&mut out, style, rows).unwrap();
    String::from_utf8(out).unwrap()
}

#[test]
fn tables_are_aligned_by_display_width() {
    let text = written(&style(RowFormat::Table), ODD);
    let expected = "\
+---------------------+----------+---------------+---------+
| n                   | a        | a             | w>      |
+---------------------+----------+---------------+---------+
| 9223372036854775807 | 1        | it's \"q\", x   | NULL    |
+---------------------+----------+---------------+---------+
| -1                  | 1e+30    | two\\nlines\\t\\ | [0 255] |
+---------------------+----------+---------------+---------+
| NULL                | Infinity |               | AP8=    |
+---------------------+----------+---------------+---------+
| 0                   | -0       |  \u{4e16}\u{754c}<b>      | true    |
+---------------------+----------+---------------+---------+
";
    assert_eq!(text, expected);
    let coloured = RowStyle { has_colours: true, ..rqlite(RowFormat::Table) };
    let expected = "+----+------+\n| \u{fdd2}id\u{fdd0} | \u{fdd2}name\u{fdd0} |\n\
                    +----+------+\n";
    assert_eq!(written(&coloured, EMPTY), expected);
}

#[test]
fn csv_quoting_matches_go_or_distinguishes_null() {
    let expected = "n,a,a,w>\n9223372036854775807,1,\"it's \"\"q\"\", x\",NULL\n\
                    -1,1e+30,\"two\nlines\t\\\",[0 255]\nNULL,Infinity,,AP8=\n\
                    0,-0,\" \u{4e16}\u{754c}<b>\",true\n";
    assert_eq!(written(&rqlite(RowFormat::Csv), ODD), expected);
    let expected = "n,a,a,w>\n9223372036854775807,1,\"it's \"\"q\"\", x\",\n\
                    -1,1e+30,\"two\nlines\t\\\",[0 255]\n,Infinity,\"\",AP8=\n\
                    0,-0, \u{4e16}\u{754c}<b>,1\n";
    assert_eq!(written(&style(RowFormat::Csv), ODD), expected);
    let zero =
        RowStyle { null: Some("0".to_owned()), headers: Some(false), ..style(RowFormat::Csv) };
    let json = r#"{"results":[{"columns":["a","b"],"types":["",""],"values":[[null,"0"]]}]}"#;
    assert_eq!(written(&zero, json), "0,\"0\"\n");
    assert_eq!(written(&rqlite(RowFormat::Csv), EMPTY), "id,name\n");
    let json = r#"{"results":[{"columns":["a||';'"," b"],"types":["",""],"values":[["x;"," \\N"],["\\N",1]]}]}"#;
    let expected = "\"a||';'\",\" b\"\nx;, \\N\n\"\\N\",1\n";
    assert_eq!(written(&style(RowFormat::Csv), json), expected);
}

#[test]
fn spreadsheet_formulas_can_be_escaped() {
    let json = r#"{"results":[{"columns":["@a","b"],"types":["",""],
        "values":[["=HYPERLINK(\"x\")",-5],["-5","a=b"],["\t=1",null]]}]}"#;
    let safe = RowStyle { has_no_formulas: true, ..style(RowFormat::Csv) };
    let expected = "'@a,b\n\"'=HYPERLINK(\"\"x\"\")\",-5\n'-5,a=b\n'\t=1,\n";
    assert_eq!(written(&safe, json), expected);
}

#[test]
fn tsv_escapes_and_list_does_not() {
    let expected = "n\ta\ta\tw>\n9223372036854775807\t1\tit's \"q\", x\t\\N\n\
                    -1\t1e+30\ttwo\\nlines\\t\\\\\t[0 255]\n\\N\tInfinity\t\tAP8=\n\
                    0\t-0\t \u{4e16}\u{754c}<b>\t1\n";
    assert_eq!(written(&style(RowFormat::Tsv), ODD), expected);
    let expected = "9223372036854775807|1|it's \"q\", x|\n-1|1e+30|two\nlines\t\\|[0 255]\n\
                    |Infinity||AP8=\n0|-0| \u{4e16}\u{754c}<b>|true\n";
    assert_eq!(written(&style(RowFormat::List), ODD), expected);
}

#[test]
fn objects_keep_every_column_and_digit() {
    let rows = [
        "{\"n\":9223372036854775807,\"a\":1,\"a:1\":\"it's \\\"q\\\", x\",\"w>\":null}",
        "{\"n\":-1,\"a\":1e+30,\"a:1\":\"two\\nlines\\t\\\\\",\"w>\":{\"$blob\":\"AP8=\"}}",
        "{\"n\":null,\"a\":\"Infinity\",\"a:1\":\"\",\"w>\":\"AP8=\"}",
        "{\"n\":0,\"a\":-0,\"a:1\":\" \u{4e16}\u{754c}<b>\",\"w>\":true}",
    ];
    assert_eq!(written(&style(RowFormat::Jsonl), ODD), rows.join("\n") + "\n");
    assert_eq!(written(&style(RowFormat::Json), ODD), format!("[{}]\n", rows.join(",\n")));
    assert_eq!(written(&style(RowFormat::Json), EMPTY), "[]\n");
    let json = r#"{"results":[{"columns":["a","a","a:1","a"],"types":[],"values":[[1,2,3,4]]}]}"#;
    let expected = "{\"a\":1,\"a:2\":2,\"a:1\":3,\"a:3\":4}\n";
    assert_eq!(written(&style(RowFormat::Jsonl), json), expected);
}

#[test]
fn rqlite_json_matches_go_formatting() {
    let text = written(&rqlite(RowFormat::Json), ODD);
    let first = "[\n  {\n    \"a\": \"it's \\\"q\\\", x\",\n    \"n\": 9223372036854775807,\n    \
                 \"w\\u003e\": null\n  },\n  {\n";
    assert!(text.starts_with(first), "{text}");
    assert!(text.contains("\"w\\u003e\": [\n      0,\n      255\n    ]\n  },\n"), "{text}");
    let last = "    \"a\": \" \u{4e16}\u{754c}\\u003cb\\u003e\",\n    \"n\": 0,\n    \
                \"w\\u003e\": true\n  }\n]\n";
    assert!(text.ends_with(last), "{text}");
    assert_eq!(written(&rqlite(RowFormat::Json), EMPTY), "[]\n");
}

#[test]
fn lines_are_aligned_at_the_equals_sign() {
    let json = r#"{"results":[{"columns":["id","name"],"types":[],"values":[[1,"x"],[2,null]]}]}"#;
    let expected = "  id = 1\nname = x\n\n  id = 2\nname = NULL\n";
    assert_eq!(written(&rqlite(RowFormat::Line), json), expected);
    assert_eq!(written(&rqlite(RowFormat::Line), EMPTY), "");
}

#[test]
fn inserts_reproduce_the_values() {
    let expected = "\
INSERT INTO \"my t\" VALUES(9223372036854775807,1,'it''s \"q\", x',NULL);
INSERT INTO \"my t\" VALUES(-1,1.0e30,'two
lines\t\\',X'00FF');
INSERT INTO \"my t\" VALUES(NULL,9.0e+999,'','AP8=');
INSERT INTO \"my t\" VALUES(0,-0.0,' \u{4e16}\u{754c}<b>',1);
";
    let lossless = ODD.replace("\"Infinity\"", "9.0e+999");
    assert_eq!(written(&style(RowFormat::Insert), &lossless), expected);
    let named = RowStyle { headers: Some(true), ..style(RowFormat::Insert) };
    let json = r#"{"results":[{"columns":["a\"b"],"types":["text"],"values":[["x\u0000y"]]}]}"#;
    let expected = "INSERT INTO \"my t\"(\"a\"\"b\") VALUES(replace('x<0>y','<0>',char(0)));\n";
    assert_eq!(written(&named, json), expected);
}
