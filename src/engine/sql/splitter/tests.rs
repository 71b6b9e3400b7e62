//! Tests of splitting SQL into statements, from a text and from a stream.

use super::*;

#[test]
fn find_end_agrees_with_bytewise_splitting() {
    let parts = ["a ", ";", "'", "[", "]", "-", "/", "*", "\n", ".", "CREATE TRIGGER ", "END"];
    let mut seed = 1_usize;
    let mut part = |_| {
        seed = seed.wrapping_mul(1_103_515_245).wrapping_add(12_345);
        parts[(seed >> 16) % parts.len()]
    };
    for chunk_bytes in (1..40).cycle().take(5000) {
        let text: String = (0..24).map(&mut part).collect();
        let (mut single, mut skipping) = (Splitter::new(), Splitter::new());
        for mut chunk in text.as_bytes().chunks(chunk_bytes) {
            while !chunk.is_empty() {
                let end = chunk.iter().position(|byte| single.ends_at(*byte));
                assert_eq!(skipping.find_end(chunk), end, "{text:?}");
                chunk = &chunk[end.map_or(chunk.len(), |at| at + 1)..];
            }
        }
    }
}

#[test]
fn statements_end_where_sqlite_ends_them() {
    let statements = [
        "CREATE TABLE \"a;b\"(c DEFAULT ';', [d;e]) -- x;\n;",
        "/*;*/ INSERT INTO t VALUES('it''s; fine', 1 -- 2;\n /2/*/;*/);",
        " CREATE TEMP TRIGGER x AFTER INSERT ON t BEGIN SELECT CASE 1 WHEN 1 THEN 2 END; \
             DELETE FROM t; END;",
        "EXPLAIN QUERY PLAN CREATE TRIGGER y DELETE ON t BEGIN SELECT 1; END ;",
        " SELECT `;`, 1-1; ",
        "SELECT 'no end",
    ];
    let text = statements.concat().replace("; SELECT 'no", ";;-- ;\n SELECT 'no");
    let pieces: Vec<String> =
        Splitter::pieces(&text).into_iter().map(|piece| piece.trim().to_owned()).collect();
    let wanted: Vec<&str> = statements.iter().map(|piece| piece.trim()).collect();
    assert_eq!(pieces[..5], wanted[..5]);
    assert!(pieces[5].ends_with(wanted[5]));
    assert_eq!(pieces.len(), wanted.len());
}

#[test]
fn a_stream_is_split_like_a_text() {
    let text = "SELECT 1;; SELECT '\u{e4}\n;';\n;\n-- two\nSELECT 3";
    let mut source = text.as_bytes();
    let mut statements = Statements::new(&mut source);
    let mut parsed = Vec::new();
    while let Some(statement) = statements.next().unwrap() {
        parsed.push((statements.line(), statement.trim().to_owned()));
    }
    let parsed: Vec<_> = parsed.iter().map(|(line, text)| (*line, text.as_str())).collect();
    let last = "-- two\nSELECT 3";
    assert_eq!(parsed, [(1, "SELECT 1;"), (1, "SELECT '\u{e4}\n;';"), (5, last)]);
}

#[test]
fn settings_of_the_sqlite3_shell_are_skipped() {
    let read = |text: &str| {
        let mut source = text.as_bytes();
        let mut statements = Statements::new(&mut source);
        let mut parsed = Vec::new();
        while let Some(statement) = statements.next()? {
            parsed.push((statements.line(), statement));
        }
        io::Result::Ok(parsed)
    };
    let text = ".dbconfig defensive off\r\n-- it's\n.print it's;\nSELECT 1;\n.timer on";
    assert_eq!(read(text).unwrap(), [(4, "SELECT 1;".to_owned())]);
    let error = read("SELECT 1;\n.read more.sql\nSELECT 2;").unwrap_err().to_string();
    assert!(error.contains(".read more.sql"), "{error}");
}

#[test]
fn byte_order_marks_and_utf16_are_decoded() {
    let text = "\u{feff}SELECT 'K\u{fc}che';\r\n";
    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [text.as_bytes(), &utf16] {
        let mut source = bytes;
        let parsed = Statements::new(&mut source).next().unwrap();
        assert_eq!(parsed.as_deref(), Some("SELECT 'K\u{fc}che';"));
    }
}

#[test]
fn text_that_sqlite_would_ignore_is_an_error() {
    let read = |text: &str| {
        let mut source = text.as_bytes();
        let mut statements = Statements::new(&mut source);
        let parsed = std::iter::from_fn(|| statements.next().transpose());
        parsed.collect::<io::Result<Vec<String>>>().map_err(|error| error.to_string())
    };
    assert!(read("SELECT 1;\0\nSELECT 2;").unwrap_err().contains("NUL"));
    assert!(read("-- one\rSELECT 1;\rSELECT 2;").unwrap_err().contains("carriage return"));
    assert_eq!(read("-- one\r\r\nSELECT 1;\rSELECT 2;").unwrap().len(), 2);
}

#[test]
fn unterminated_constructs_are_open() {
    let trigger = "CREATE TRIGGER a AFTER INSERT ON t BEGIN SELECT 1;";
    for text in ["SELECT 'a", "SELECT \"a;", "/* x", "SELECT [a", trigger] {
        assert!(is_open(text), "{text}");
    }
    for text in ["", "SELECT 1", "SELECT 'a';", "-- x", &format!("{trigger} END;")] {
        assert!(!is_open(text), "{text}");
    }
}
