//! Tests that reverting a few rows reads only a few pages of a large database.

use std::sync::atomic::Ordering;

use super::{RevertOptions, RevertScenario};
use crate::engine::compare::Comparison;
use crate::engine::db::virtual_file::VirtualDatabase;
use crate::engine::db::virtual_file::tests::MemoryState;

/// Each table has about 500 pages.
const LARGE: &str = "
    CREATE TABLE user(id INTEGER PRIMARY KEY, mail TEXT UNIQUE, spent, pad);
    CREATE TABLE sale(id INTEGER PRIMARY KEY, user INT REFERENCES user ON DELETE CASCADE, sum, pad);
    CREATE TABLE line(sale INT REFERENCES sale ON DELETE CASCADE, n, pad, PRIMARY KEY(sale, n));
    CREATE TABLE tag(mail TEXT REFERENCES user(mail) ON DELETE CASCADE, n COLLATE NOCASE, pad,
      PRIMARY KEY(mail, n)) WITHOUT ROWID;
    CREATE INDEX of_user ON sale(user);
    CREATE VIRTUAL TABLE mails USING fts5(mail, content=user, content_rowid=id);
    CREATE TRIGGER u1 AFTER INSERT ON user BEGIN
      INSERT INTO mails(rowid, mail) VALUES(new.id, new.mail); END;
    CREATE TRIGGER u2 AFTER DELETE ON user BEGIN
      INSERT INTO mails(mails, rowid, mail) VALUES('delete', old.id, old.mail); END;
    CREATE TRIGGER u3 AFTER UPDATE ON user BEGIN
      INSERT INTO mails(mails, rowid, mail) VALUES('delete', old.id, old.mail);
      INSERT INTO mails(rowid, mail) VALUES(new.id, new.mail); END;
    WITH s(k) AS (SELECT 1 UNION ALL SELECT k + 1 FROM s WHERE k < 2000)
      INSERT INTO user SELECT k, 'm' || k, 5, zeroblob(900) FROM s;
    INSERT INTO sale SELECT id, id, 5, pad FROM user;
    INSERT INTO line SELECT id, hex(zeroblob(350)), 0 FROM user;
    INSERT INTO tag SELECT mail, 1, pad FROM user;
    INSERT INTO notes SELECT pad FROM user;
    CREATE TRIGGER sold AFTER INSERT ON sale BEGIN
      UPDATE user SET spent = spent + new.sum WHERE id = new.user; END;";

/// The limit on page reads per revert. The interior pages of all b-trees account for about 250.
const READS_MAX: u32 = 700;

const LATER: &str = "UPDATE sale SET pad = 1 WHERE id = 900";

#[test]
fn no_table_is_scanned() {
    let scenario = RevertScenario::new(LARGE, "", "");
    scenario.branch("before", "expected", LATER);
    let [before, expected] =
        ["before", "expected"].map(|name| MemoryState::from_file(&scenario.file(name)));
    let mut costs = Vec::new();
    for mistake in [
        "DELETE FROM user WHERE id = 7",
        "INSERT INTO user VALUES(9000, 'new', 0, 0)",
        "UPDATE user SET pad = 1 WHERE id = 7",
        "INSERT INTO sale VALUES(9000, 7, 3, 0)",
        "UPDATE sale SET user = 8 WHERE id = 7",
        "UPDATE line SET pad = 1 WHERE sale = 7",
        "UPDATE tag SET pad = 1 WHERE mail = 'm7'",
        "UPDATE notes SET body = 'x' WHERE rowid = 7",
    ] {
        scenario.branch("before", "after", mistake);
        scenario.branch("after", "live", LATER);
        let [after, live] =
            ["after", "live"].map(|name| MemoryState::from_file(&scenario.file(name)));
        let states = MemoryState::related([&before, &after]);
        let paths = states.each_ref().map(VirtualDatabase::path);
        let copy = VirtualDatabase::writable(live.shared(), scenario.0.path());
        scenario.dry_run(paths, copy.path(), RevertOptions::default(), Some(LATER)).unwrap();
        let reads = [&before, &after, &live].map(|state| state.reads.swap(0, Ordering::Relaxed));
        costs.push((mistake, reads));
        super::run(copy.path(), "INSERT INTO mails(mails, rank) VALUES('integrity-check', 1)");
        let expected = VirtualDatabase::read_only(expected.shared());
        let left = Comparison::exact([copy.path(), expected.path()], &[]).unwrap().differences;
        assert_eq!(left, [], "{mistake}");
    }
    assert!(costs.iter().all(|(_, reads)| reads.iter().sum::<u32>() < READS_MAX), "{costs:?}");
}
