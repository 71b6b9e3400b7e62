//! Generates a random schema around two tables: `owner` and its child `item`.

use super::case::Case;
use crate::support::Random;

/// The kind of key that `item` has.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Key {
    RowId,
    /// An integer key of a table without row ids.
    Integer,
    Text,
    CaseInsensitive,
    Composite,
    None,
}

const KEYS: [(Key, &str, &str); 11] = [
    (Key::RowId, "id INTEGER PRIMARY KEY", ")"),
    (Key::RowId, "id INTEGER PRIMARY KEY", ")"),
    (Key::RowId, "id INTEGER PRIMARY KEY AUTOINCREMENT", ")"),
    (Key::Integer, "id INTEGER PRIMARY KEY", ") WITHOUT ROWID"),
    (Key::Text, "id TEXT PRIMARY KEY", ")"),
    (Key::CaseInsensitive, "id TEXT COLLATE NOCASE PRIMARY KEY", ")"),
    (Key::CaseInsensitive, "id TEXT COLLATE NOCASE PRIMARY KEY", ") WITHOUT ROWID"),
    (Key::Composite, "id INTEGER, part TEXT", ", PRIMARY KEY(id, part))"),
    (Key::Composite, "id INTEGER, part TEXT", ", PRIMARY KEY(part, id)) WITHOUT ROWID"),
    (Key::None, "id INTEGER", ")"),
    (Key::None, "id INTEGER", ")"),
];

const OWNER_KEYS: [&str; 4] = [
    "INTEGER PRIMARY KEY",
    "INTEGER PRIMARY KEY",
    "INTEGER PRIMARY KEY AUTOINCREMENT",
    "TEXT PRIMARY KEY",
];

const ACTIONS: [&str; 6] =
    ["CASCADE", "CASCADE", "SET NULL", "SET DEFAULT", "RESTRICT", "NO ACTION"];

const GENERATED: [&str; 6] = [
    "",
    "",
    "",
    ", twice AS (n * 2)",
    ", twice AS (n * 2) STORED",
    ", twice AS (n * 2 + flag) STORED CHECK (twice IS NOT 14)",
];

const VIEWS: [&str; 2] = [
    "CREATE VIEW active AS SELECT * FROM item WHERE flag = 1",
    "CREATE VIEW rich AS SELECT owner.id, name, sum(n) AS amount
        FROM owner JOIN item ON item.owner = owner.id WHERE credit > 20 GROUP BY owner.id",
];

const SUM_BY_ADDITION: &[&str] = &[
    "CREATE TRIGGER sum_insert AFTER INSERT ON item BEGIN
        UPDATE owner SET total = total + new.n WHERE id = new.owner; END",
    "CREATE TRIGGER sum_delete AFTER DELETE ON item BEGIN
        UPDATE owner SET total = total - old.n WHERE id = old.owner; END",
    "CREATE TRIGGER sum_update AFTER UPDATE OF n, owner ON item BEGIN
        UPDATE owner SET total = total - old.n WHERE id = old.owner;
        UPDATE owner SET total = total + new.n WHERE id = new.owner; END",
];

const SUM_BY_SUBQUERY: &[&str] = &[
    "CREATE TRIGGER sum_insert AFTER INSERT ON item BEGIN UPDATE owner
        SET total = (SELECT total(n) FROM item WHERE owner = owner.id) WHERE id = new.owner; END",
    "CREATE TRIGGER sum_delete AFTER DELETE ON item BEGIN UPDATE owner
        SET total = (SELECT total(n) FROM item WHERE owner = owner.id) WHERE id = old.owner; END",
    "CREATE TRIGGER sum_update AFTER UPDATE OF n, owner ON item BEGIN UPDATE owner
        SET total = (SELECT total(n) FROM item WHERE owner = owner.id)
        WHERE id IN (old.owner, new.owner); END",
];

const WRONG_SUMS: &str =
    "SELECT 'the total of owner ' || id || ' differs from its items' FROM owner
    WHERE (abs(total - (SELECT total(n) FROM item WHERE owner = owner.id)) < 1e-6) IS NOT 1";

const OWN_CONTENT: &[&str] = &[
    "CREATE VIRTUAL TABLE search USING fts5(note)",
    "CREATE TRIGGER search_insert AFTER INSERT ON item BEGIN
        INSERT INTO search(rowid, note) VALUES(new.id, new.note); END",
    "CREATE TRIGGER search_delete AFTER DELETE ON item BEGIN
        DELETE FROM search WHERE rowid = old.id; END",
    "CREATE TRIGGER search_update AFTER UPDATE OF id, note ON item BEGIN
        UPDATE search SET rowid = new.id, note = new.note WHERE rowid = old.id; END",
];

const WRONG_ENTRIES: &str = "SELECT 'the index differs from item ' || coalesce(id, search.rowid)
    FROM item FULL JOIN search ON search.rowid = id WHERE item.note IS NOT search.note";

const EXTERNAL_CONTENT: &[&str] = &[
    "CREATE VIRTUAL TABLE search USING fts5(note, content=item, content_rowid=id)",
    "CREATE TRIGGER search_insert AFTER INSERT ON item BEGIN
        INSERT INTO search(rowid, note) VALUES(new.id, new.note); END",
    "CREATE TRIGGER search_delete AFTER DELETE ON item BEGIN
        INSERT INTO search(search, rowid, note) VALUES('delete', old.id, old.note); END",
    "CREATE TRIGGER search_update AFTER UPDATE ON item BEGIN
        INSERT INTO search(search, rowid, note) VALUES('delete', old.id, old.note);
        INSERT INTO search(rowid, note) VALUES(new.id, new.note); END",
];

/// Each of these is in about one schema in eight.
const EXTRAS: [&[&str]; 13] = [
    &[
        "CREATE TABLE audit(id INTEGER PRIMARY KEY, item, old_n, new_n)",
        "CREATE TRIGGER audit_update AFTER UPDATE ON item BEGIN
            INSERT INTO audit(item, old_n, new_n) VALUES(new.id, old.n, new.n); END",
    ],
    &[
        "CREATE TABLE owner_audit(id INTEGER PRIMARY KEY AUTOINCREMENT, owner)",
        "CREATE TRIGGER audit_owner AFTER UPDATE OF credit ON owner
            WHEN new.credit IS NOT old.credit BEGIN
            INSERT INTO owner_audit(owner) VALUES(new.id); END",
    ],
    &[
        "CREATE TABLE trash(id, n, note)",
        "CREATE TRIGGER copy_deleted BEFORE DELETE ON item BEGIN
            INSERT INTO trash VALUES(old.id, old.n, old.note); END",
    ],
    &["CREATE TRIGGER copy_name AFTER UPDATE OF name ON owner BEGIN
        UPDATE item SET note = new.name WHERE owner = new.id; END"],
    &["CREATE TRIGGER guard_credit BEFORE INSERT ON item BEGIN SELECT RAISE(ABORT, 'no credit')
        WHERE (SELECT credit FROM owner WHERE id = new.owner) < 5; END"],
    &["CREATE TRIGGER guard_flag BEFORE UPDATE OF n ON item WHEN old.flag = 2 BEGIN
        SELECT RAISE(IGNORE); END"],
    &["CREATE TRIGGER guard_delete BEFORE DELETE ON item WHEN old.n > 40 BEGIN
        SELECT RAISE(ABORT, 'too valuable'); END"],
    &[
        "CREATE TABLE latest(owner INTEGER PRIMARY KEY, n, seen INTEGER DEFAULT 0)",
        "CREATE TRIGGER reuse_by_replace AFTER INSERT ON item WHEN new.owner NOT NULL BEGIN
            REPLACE INTO latest(owner, n) VALUES(new.owner, new.n); END",
    ],
    &["CREATE TRIGGER reuse_by_delete AFTER UPDATE OF name ON owner BEGIN
        DELETE FROM report WHERE id = new.id; INSERT INTO report VALUES(new.id, 0); END"],
    &[
        "CREATE TABLE tally(word TEXT PRIMARY KEY, uses INTEGER)",
        "CREATE TRIGGER tally_insert AFTER INSERT ON item BEGIN
            INSERT INTO tally VALUES(new.note, 1) ON CONFLICT DO UPDATE SET uses = uses + 1; END",
    ],
    &[
        "CREATE TRIGGER active_update INSTEAD OF UPDATE ON active BEGIN
            UPDATE item SET n = new.n, note = new.note WHERE id = old.id; END",
        "CREATE TRIGGER active_delete INSTEAD OF DELETE ON active BEGIN
            UPDATE item SET flag = 0 WHERE id = old.id; END",
    ],
    &["CREATE TRIGGER owner_version AFTER UPDATE OF name, credit ON owner BEGIN
        UPDATE owner SET version = version + 1 WHERE id = new.id; END"],
    &["CREATE INDEX item_n ON item(n, lower(note)) WHERE flag"],
];

pub(super) fn pick<T: Copy>(random: &mut Random, choices: &[T]) -> T {
    choices[random.index(choices.len())]
}

/// Returns a case that has only a schema.
pub(super) fn generate(random: &mut Random) -> (Case, Key) {
    let (key, key_columns, ending) = pick(random, &KEYS);
    let owner_key = pick(random, &OWNER_KEYS);
    let owner_type = owner_key.split(' ').next().unwrap();
    let (on_delete, on_update) = (pick(random, &ACTIONS), pick(random, &ACTIONS));
    let reference = format!(" REFERENCES owner(id) ON DELETE {on_delete} ON UPDATE {on_update}");
    let reference = pick(random, &[&reference, &reference, &reference, ""]);
    let number = pick(random, &["INTEGER", "INTEGER", "REAL", "NUMERIC", "BLOB"]);
    let check = pick(random, &["", "", "", " CHECK (n >= 0)", " NOT NULL"]);
    let unique = if key == Key::None { "" } else { pick(random, &["", " UNIQUE"]) };
    let credit = pick(random, &["INTEGER", "REAL", "INTEGER CHECK (credit >= 0)"]);
    let generated = pick(random, &GENERATED);
    let mut case = Case { enforces_foreign_keys: random.below(3) > 0, ..Case::default() };
    case.setup = vec![
        format!(
            "CREATE TABLE owner(id {owner_key}, name TEXT, credit {credit}, \
             total {number} DEFAULT 0, version INTEGER DEFAULT 0)"
        ),
        format!(
            "CREATE TABLE item({key_columns}, owner {owner_type} DEFAULT 1{reference}, \
             n {number}{check}, note TEXT, code INTEGER{unique}, flag INTEGER{generated}{ending}"
        ),
        "CREATE TABLE report(id INTEGER PRIMARY KEY, v)".to_owned(),
    ];
    let mut parts = VIEWS.to_vec();
    let sums = pick(random, &[&[], &[], SUM_BY_ADDITION, SUM_BY_ADDITION, SUM_BY_SUBQUERY]);
    parts.extend(sums);
    case.invariants.extend((!sums.is_empty()).then(|| WRONG_SUMS.to_owned()));
    if matches!(key, Key::RowId | Key::Integer) {
        let index = pick(random, &[&[], &[], OWN_CONTENT, EXTERNAL_CONTENT]);
        parts.extend(index);
        case.invariants.extend((index == OWN_CONTENT).then(|| WRONG_ENTRIES.to_owned()));
    }
    parts.extend(EXTRAS.into_iter().filter(|_| random.below(8) == 0).flatten());
    case.setup.extend(parts.into_iter().map(str::to_owned));
    (case, key)
}
