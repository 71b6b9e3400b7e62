//! Tests how each output format prints awkward values.

use super::*;
use crate::client::sender::results::{Results, StatementReply};

/// A response with awkward values of every type.
const ODD: &str = r#"{"results":[{"columns":["n","a","a","w\u003e"],"types":["integer","real","text","blob"],
"values":[[9223372036854775807,1,"it's \"q\", x",null],[-1,1e+30,"two\nlines\t\\",[0,255]],
[null,9.0e+999,"",{"$blob":"AP8="}],[0,-0.0," \u4e16\u754c\u003cb\u003e","\\x00"]]}]}"#;

const EMPTY: &str = r#"{"results":[{"columns":["id","name"],"types":["integer","text"]}]}"#;

fn style(format: RowFormat) -> RowStyle {
    RowStyle { format, table: "my t".to_owned(), ..RowStyle::default() }
}

fn rqlite(format: RowFormat) -> RowStyle {
    RowStyle { is_rqlite: true, ..style(format) }
}

fn written(style: &RowStyle, json: &str) -> String {
    String::from_utf8(written_bytes(style, json)).unwrap()
}

fn written_bytes(style: &RowStyle, json: &str) -> Vec<u8> {
    let results = Results::parse(json.as_bytes()).unwrap();
    let StatementReply::Rows(rows) = &results.results[0] else { panic!("{results:?}") };
    let mut out = Vec::new();
    Printer::default().write(&mut out, style, rows).unwrap();
    out
}

#[test]
fn tables_are_aligned_by_display_width() {
    let text = written(&style(RowFormat::Table), ODD);
    let expected = "\
+---------------------+----------+---------------+--------+
| n                   | a        | a             | w>     |
+---------------------+----------+---------------+--------+
| 9223372036854775807 | 1        | it's \"q\", x   | NULL   |
+---------------------+----------+---------------+--------+
| -1                  | 1e+30    | two\\nlines\\t\\ | \\x00ff |
+---------------------+----------+---------------+--------+
| NULL                | 9.0e+999 |               | \\x00ff |
+---------------------+----------+---------------+--------+
| 0                   | -0.0     |  \u{4e16}\u{754c}<b>      | \\x00   |
+---------------------+----------+---------------+--------+
";
    assert_eq!(text, expected);
    let coloured = RowStyle { has_colours: true, ..rqlite(RowFormat::Table) };
    let expected = "+----+------+\n| \u{fdd2}id\u{fdd0} | \u{fdd2}name\u{fdd0} |\n\
                    +----+------+\n";
    assert_eq!(written(&coloured, EMPTY), expected);
}

#[test]
fn csv_quotes_distinguish_text_from_null_and_blobs() {
    let expected = "n,a,a,w>\n9223372036854775807,1,\"it's \"\"q\"\", x\",\n\
                    -1,1e+30,\"two\nlines\t\\\",\\x00ff\n,9.0e+999,\"\",\\x00ff\n\
                    0,-0.0,\" \u{4e16}\u{754c}<b>\",\"\\x00\"\n";
    assert_eq!(written(&style(RowFormat::Csv), ODD), expected);
    assert_eq!(written(&rqlite(RowFormat::Csv), ODD), expected);
    let zero =
        RowStyle { null: Some("0".to_owned()), headers: Some(false), ..style(RowFormat::Csv) };
    let json = r#"{"results":[{"columns":["a","b"],"types":["",""],"values":[[null,"0"],[0,1]]}]}"#;
    assert_eq!(written(&zero, json), "0,\"0\"\n\"0\",1\n");
    assert_eq!(written(&rqlite(RowFormat::Csv), EMPTY), "id,name\n");
    let json = r#"{"results":[{"columns":["a||';'"," b"],"types":["",""],"values":[["x;"," \\N"],["\\N",1]]}]}"#;
    let expected = "\"a||';'\",\" b\"\nx;,\" \\N\"\n\"\\N\",1\n";
    assert_eq!(written(&style(RowFormat::Csv), json), expected);
}

#[test]
fn csv_quotes_text_that_its_column_would_convert() {
    let json = r#"{"results":[{"columns":["untyped","expression","b","d"],"untyped":[0],
        "types":["text","text","boolean","date"],
        "values":[["12","12","t","23.11.2024"],["Ann","1.50",-1,"2024-11-23"]]}]}"#;
    let expected =
        "untyped,expression,b,d\n\"12\",12,\"t\",\"23.11.2024\"\nAnn,1.50,-1,2024-11-23\n";
    assert_eq!(written(&style(RowFormat::Csv), json), expected);
}

#[test]
fn spreadsheet_formulas_can_be_escaped() {
    let json = r#"{"results":[{"columns":["@a","b"],"types":["",""],
        "values":[["=HYPERLINK(\"x\")",-5],["-5","a=b"],["\t=1","a;=1"]]}]}"#;
    let safe = RowStyle { has_no_formulas: true, ..style(RowFormat::Csv) };
    let expected = "'@a,b\n\"'=HYPERLINK(\"\"x\"\")\",-5\n'-5,a=b\n\"'\t'=1\",a;'=1\n";
    assert_eq!(written(&safe, json), expected);
}

#[test]
fn tsv_escapes_and_list_does_not() {
    let expected = "n\ta\ta\tw>\n9223372036854775807\t1\tit's \"q\", x\t\\N\n\
                    -1\t1e+30\ttwo\\nlines\\t\\\\\t\\x00ff\n\\N\t9.0e+999\t\t\\x00ff\n\
                    0\t-0.0\t \u{4e16}\u{754c}<b>\t\\\\x00\n";
    assert_eq!(written(&style(RowFormat::Tsv), ODD), expected);
    let expected = "9223372036854775807|1|it's \"q\", x|\n-1|1e+30|two\nlines\t\\|\\x00ff\n\
                    |9.0e+999||\\x00ff\n0|-0.0| \u{4e16}\u{754c}<b>|\\x00\n";
    assert_eq!(written(&style(RowFormat::List), ODD), expected);
}

#[test]
fn objects_keep_every_column_and_digit() {
    let rows = [
        "{\"n\":9223372036854775807,\"a\":1,\"a:1\":\"it's \\\"q\\\", x\",\"w>\":null}",
        "{\"n\":-1,\"a\":1e+30,\"a:1\":\"two\\nlines\\t\\\\\",\"w>\":{\"$blob\":\"AP8=\"}}",
        "{\"n\":null,\"a\":9.0e+999,\"a:1\":\"\",\"w>\":{\"$blob\":\"AP8=\"}}",
        "{\"n\":0,\"a\":-0.0,\"a:1\":\" \u{4e16}\u{754c}<b>\",\"w>\":\"\\\\x00\"}",
    ];
    assert_eq!(written(&style(RowFormat::Jsonl), ODD), rows.join("\n") + "\n");
    assert_eq!(written(&style(RowFormat::Json), ODD), format!("[{}]\n", rows.join(",\n")));
    assert_eq!(written(&style(RowFormat::Json), EMPTY), "[]\n");
    let json = r#"{"results":[{"columns":["a","a","a:1","a"],"types":[],"values":[[1,2,3,4]]}]}"#;
    let expected = "{\"a\":1,\"a:2\":2,\"a:1\":3,\"a:3\":4}\n";
    assert_eq!(written(&style(RowFormat::Jsonl), json), expected);
}

#[test]
fn text_that_is_not_utf8_keeps_its_bytes() {
    let json = r#"{"results":[{"columns":["a"],"values":[[{"$text":"SvYs"}]]}]}"#;
    let bytes = |format| written_bytes(&style(format), json);
    assert_eq!(bytes(RowFormat::Csv), b"a\n\"J\xf6,\"\n");
    assert_eq!(bytes(RowFormat::List), b"J\xf6,\n");
    assert_eq!(bytes(RowFormat::Line), b"a = J\xf6,\n");
    assert_eq!(bytes(RowFormat::Jsonl), b"{\"a\":{\"$text\":\"SvYs\"}}\n");
    assert!(written(&style(RowFormat::Table), json).contains("| J\\xf6, |"));
}

#[test]
fn the_json_of_the_shell_has_sorted_keys_and_every_column() {
    let text = written(&rqlite(RowFormat::Json), ODD);
    let first = "[\n  {\n    \"a\": 1,\n    \"a:1\": \"it's \\\"q\\\", x\",\n    \
                 \"n\": 9223372036854775807,\n    \"w>\": null\n  },\n  {\n";
    assert!(text.starts_with(first), "{text}");
    assert!(text.contains("\"w>\": {\"$blob\":\"AP8=\"}\n  },\n"), "{text}");
    assert!(text.ends_with("\n  }\n]\n"), "{text}");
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
INSERT INTO \"my t\" VALUES(NULL,9.0e+999,'',X'00FF');
INSERT INTO \"my t\" VALUES(0,-0.0,' \u{4e16}\u{754c}<b>','\\x00');
";
    assert_eq!(written(&style(RowFormat::Insert), ODD), expected);
    let named = RowStyle { headers: Some(true), ..style(RowFormat::Insert) };
    let json = r#"{"results":[{"columns":["a\"b"],"types":["text"],"values":[["x\u0000y"]]}]}"#;
    let expected = "INSERT INTO \"my t\"(\"a\"\"b\") VALUES(replace('x<0>y','<0>',char(0)));\n";
    assert_eq!(written(&named, json), expected);
}
