//! Each rule is tried on text that breaks it.

use super::*;

fn lines(findings: &[Finding]) -> Vec<usize> {
    findings.iter().map(|(line, _)| *line).collect()
}

#[test]
fn the_rules_find_planted_faults() {
    assert_eq!(lines(&fences("api/x.rs", "use rusqlite::Connection;\n// rusqlite\n")), [1]);
    assert_eq!(lines(&fences("api/x.rs", "let a = \"by \\\" rusqlite\"; // rusqlite\n")), [0; 0]);
    assert_eq!(lines(&fences("api/x.rs", "let a = '\"'; rusqlite::open(\"a\");\n")), [1]);
    assert_eq!(lines(&fences("engine/x.rs", "use rusqlite::Connection;\n")), [0; 0]);
    assert_eq!(
        lines(&fences("replication/raft/x.rs", "a\nlet t = Instant::now();\nstruct Profile;\n")),
        [2]
    );
    assert_eq!(lines(&fences("common/http/x.rs", "unsafe { f() }\n#![deny(unsafe_code)]\n")), [1]);
    assert_eq!(lines(&fences("engine/run/raw.rs", "unsafe { f() }\n")), [0; 0]);
    assert_eq!(lines(&fences("node/x.rs", "println!(\"\");\nfile.sync_data()?;\n")), [1, 2]);
    assert_eq!(lines(&fences("node/writer/x.rs", "use crate::migrate::sidecars;\n")), [1]);
    assert_eq!(lines(&module_doc("use std::fs;\n")), [1]);
    assert_eq!(lines(&module_doc("//! What it is.\n")), [0; 0]);
    assert_eq!(lines(&ascii("a\n\u{2192}\n")), [2]);
    let machine = ["see /wo", "rk/notes\nfine\n// TO", "DO later\n"].concat();
    assert_eq!(lines(&private(&machine)), [1, 3]);
    let manifest = fs::read_to_string(root().join("Cargo.toml")).unwrap();
    let more = manifest.replace("[dependencies]\n", "[dependencies]\nleft-pad = \"1\"\n");
    assert_eq!(dependencies(&more).len(), dependencies(&manifest).len() + 1);
    let less = manifest.replace("crc32c = ", "# crc32c = ");
    assert!(dependencies(&less).iter().any(|(_, what)| what.contains("crc32c is listed")));
}
