//! The grammar of the SQL that the differential test generates, as rules with alternatives.
//!
//! `{name}` stands for one alternative of that rule. `{T}` is the same table throughout one
//! expansion, and `{?name}` binds a value as a parameter. `;;` separates statements that are sent
//! individually. An alternative that is listed twice is twice as likely.
//!
//! There are few distinct values, so that they collide and many statements fail after they have
//! already changed some rows.

#[rustfmt::skip]
pub(super) const RULES: &[(&str, &[&str])] = &[
    ("table", &["t0", "t0", "t1", "t1", "t2", "t3"]),
    ("column", &["a", "b", "c"]),
    ("digit", &["0", "1", "2", "3", "4", "5", "6", "7", "8", "9"]),
    ("integer", &["{digit}", "{digit}", "1{digit}", "{digit}{digit}{digit}", "-{digit}"]),
    ("word", &["red", "green", "Red", "cat", "catalog", "dog", "gr\u{fc}n"]),
    ("text", &["'{word}'", "'{word}'", "'{word} {word}'", "'{digit}'", "''", "'it''s'"]),
    ("pattern", &["'ca%'", "'re_'", "'%og'", "'gr%'"]),
    ("value", &["{integer}", "{integer}", "{text}", "{text}", "{digit}.5", "2.0", "NULL", "x'6162'"]),
    ("a", &["{integer}", "{integer}", "{integer}", "{?integer}", "{?integer}", "{value}"]),
    ("b", &["{text}", "{text}", "{text}", "{?text}", "{?text}", "{?value}"]),
    ("c", &["{integer}", "{value}", "{?value}"]),
    ("id", &["{digit}", "{digit}{digit}", "{digit}{digit}", "{digit}{digit}{digit}", "NULL"]),
    ("switch", &["ON", "OFF"]),
    ("conflict", &["ROLLBACK", "ABORT", "FAIL", "IGNORE", "REPLACE"]),
    ("or", &["", "", "", "OR REPLACE", "OR {conflict}"]),
    ("on", &["", "", "ON CONFLICT {conflict}"]),
    ("action", &["CASCADE", "SET NULL", "SET DEFAULT", "RESTRICT", "NO ACTION"]),
    ("deferred", &["", "", "DEFERRABLE INITIALLY DEFERRED"]),
    ("constraint", &[
        "", "", "", "", "", "", "NOT NULL {on}", "UNIQUE {on}", "DEFAULT 1",
        "CHECK({column} IS NOT {digit})",
    ]),
    ("reference", &["", "", "REFERENCES {table}(id) ON DELETE {action} ON UPDATE {action} {deferred}"]),
    ("generated", &["", "", ", g ANY AS (a + 1) STORED", ", g TEXT AS (upper(b))"]),
    ("collation", &["", "", "COLLATE NOCASE", "COLLATE RTRIM"]),
    ("columns", &[
        "a INTEGER {constraint}, b TEXT {collation} {constraint}, c ANY {reference} {generated}",
        "a INT {reference}, b TEXT {collation}, c REAL {constraint} {generated}",
    ]),
    ("body", &[
        "(id INTEGER PRIMARY KEY {on}, {columns})",
        "(id INTEGER PRIMARY KEY, {columns}) STRICT",
        "(id INTEGER PRIMARY KEY, a INTEGER, b TEXT {collation}, c ANY) STRICT",
        "(id INTEGER PRIMARY KEY AUTOINCREMENT, {columns})",
        "(id INT PRIMARY KEY {on}, {columns}) WITHOUT ROWID",
        "(id INT UNIQUE, {columns})",
    ]),
    ("create", &["CREATE TABLE IF NOT EXISTS {T}{body}"]),
    ("index", &[
        "CREATE INDEX i{digit} ON {T}({column})",
        "CREATE INDEX i{digit} ON {T}(b COLLATE NOCASE)",
        "CREATE INDEX i{digit} ON {T}({column} DESC, {column})",
        "CREATE INDEX i{digit} ON {T}(a) WHERE b = 'red'",
        "CREATE INDEX i{digit} ON {T}(instr(b, 'a'), a + 1)",
        "CREATE UNIQUE INDEX i{digit} ON {T}({column}, {column})",
    ]),
    ("time", &["BEFORE", "AFTER", "AFTER"]),
    ("raise", &["ABORT, 'no'", "FAIL, 'not this'", "ROLLBACK, 'never'", "IGNORE"]),
    ("trigger", &[
        "CREATE TRIGGER g{digit} AFTER UPDATE ON {T} BEGIN UPDATE {T} SET c = 7 WHERE id = new.id; END",
        "CREATE TRIGGER g{digit} {time} DELETE ON {T} BEGIN DELETE FROM {table} WHERE a = old.id; END",
        "CREATE TRIGGER g{digit} AFTER DELETE ON {T} BEGIN INSERT INTO audit VALUES('gone', old.id); END",
        "CREATE TRIGGER g{digit} AFTER INSERT ON {T} WHEN new.a < 5 BEGIN
           INSERT INTO {T}(id, a, b) VALUES(new.id + 100, new.a + 1, new.b); END",
        "CREATE TRIGGER g{digit} {time} INSERT ON {T} WHEN new.a = {digit} BEGIN SELECT RAISE({raise}); END",
        "CREATE TRIGGER g{digit} {time} UPDATE ON {T} WHEN old.a > {digit} BEGIN SELECT RAISE({raise}); END",
        "CREATE TRIGGER g{digit} AFTER INSERT ON {T} BEGIN INSERT INTO audit VALUES(changes(), new.b); END",
    ]),
    ("view", &[
        "CREATE VIEW v AS SELECT id, a, b FROM {T} WHERE a > {digit};;
         CREATE TRIGGER into_v INSTEAD OF INSERT ON v BEGIN
           INSERT INTO {T}(id, a, b) VALUES(new.id, new.a, new.b); END",
        "DROP VIEW IF EXISTS v;; CREATE VIEW v AS SELECT {integer} AS id, {value} AS a",
    ]),
    ("change_schema", &[
        "{create}", "{create}", "{index}", "{index}", "{trigger}", "{trigger}", "{view}",
        "DROP INDEX i{digit}", "DROP TRIGGER g{digit}", "DROP TABLE {T};; {create}",
        "ALTER TABLE {T} ADD COLUMN d{digit} TEXT DEFAULT {text}",
        "ALTER TABLE {T} ADD COLUMN d{digit} INT NOT NULL CHECK(a > 3) DEFAULT 0",
        "ALTER TABLE {T} DROP COLUMN d{digit}",
        "ALTER TABLE {T} RENAME COLUMN c TO e;; ALTER TABLE {T} RENAME COLUMN e TO c",
        "ALTER TABLE {T} RENAME TO moved;; ALTER TABLE moved RENAME TO {T}",
        "CREATE TABLE IF NOT EXISTS if(a)",
    ]),
    ("where", &[
        "", "WHERE a > {digit}", "WHERE id = {?digit}", "WHERE id % 3 = 1", "WHERE {column} = {?value}",
        "WHERE b LIKE {?pattern}", "WHERE b LIKE {pattern}", "WHERE b = {?text} AND a > {?digit}",
        "WHERE a IN (SELECT id FROM {table})", "WHERE c IS NULL OR a BETWEEN {?digit} AND 9",
    ]),
    ("expression", &[
        "{column}", "a + 1", "a / 4.0", "a * 2", "10 - id", "b || 'x'", "{value}", "{?value}",
        "nullif(a, {digit})", "instr({column}, {value})", "replace({column}, {value}, {value})",
        "abs(-9223372036854775807 - (a = {digit}))", "json_extract(iif(a > 5, '[1]', b), '$[0]')",
        "length(json_array({many}))", "changes()", "last_insert_rowid()",
    ]),
    ("ten", &["a, 1, 2, 3, 4, 5, 6, 7, 8, 9"]),
    ("many", &["{ten}, {ten}, {ten}, {ten}, {ten}, {ten}, {ten}, {ten}, {ten}, {ten}, {ten}, {ten}, {ten}"]),
    ("row", &["({id}, {a}, {b}, {c})"]),
    ("rows", &["{row}", "{row}, {row}", "{row}, {row}, {row}, {row}"]),
    ("upsert", &["", "", "", "ON CONFLICT DO NOTHING", "ON CONFLICT(id) DO UPDATE SET a = excluded.a + a"]),
    ("returning", &["", "", "", "RETURNING *", "RETURNING id, {expression}"]),
    ("insert", &["INSERT {or} INTO {T}(id, a, b, c) VALUES {rows} {upsert} {returning}"]),
    ("change_rows", &[
        "{insert}", "{insert}", "{insert}", "{insert}", "{insert}",
        "INSERT {or} INTO {T}(id, a, b) SELECT id + {integer}, {expression}, b FROM {table} {where} LIMIT 9",
        "REPLACE INTO {T}(id, a, b) SELECT id, a, {text} FROM {T} LIMIT 2",
        "UPDATE {or} {T} SET {column} = {expression} {where} {returning}",
        "UPDATE {or} {T} SET {column} = {expression} {where} {returning}",
        "UPDATE {T} SET a = a / {digit}.0",
        "UPDATE {or} {T} SET id = id + {digit} {where}",
        "DELETE FROM {T} WHERE id % 5 = {digit} {returning}",
        "DELETE FROM {T} {where} {returning}",
        "INSERT INTO v(id, a, b) VALUES({id}, {a}, {b})",
        "INSERT INTO audit VALUES('large', printf('%.*c', {digit}{digit}00, 'x'))",
        "DELETE FROM audit WHERE rowid % 2 = {digit} % 2",
        "INSERT INTO audit VALUES(total_changes(), last_insert_rowid())",
    ]),
    ("select", &[
        "SELECT * FROM {T} {where}",
        "SELECT id, {expression} FROM {T} {where} ORDER BY {column} LIMIT {?digit}",
        "SELECT {column}, count(*), sum(a), group_concat(b) FROM {T} {where} GROUP BY 1",
        "SELECT x.id, y.id FROM {T} x JOIN {table} y ON x.{column} = y.{column} LIMIT 20",
        "SELECT id, rank() OVER (ORDER BY a) FROM {T} {where}",
        "SELECT id FROM {T} WHERE b LIKE {?pattern}",
        "SELECT * FROM v",
    ]),
    ("read", &[
        "{select}", "{select}", "{select}", "EXPLAIN QUERY PLAN {select}", "EXPLAIN QUERY PLAN {select}",
        "EXPLAIN QUERY PLAN SELECT * FROM t0 WHERE a = 1 AND b = 'red' AND c = 2",
        "EXPLAIN UPDATE t0 SET a = 1", "EXPLAIN {change_rows}",
        "PRAGMA table_xinfo({T})", "PRAGMA index_list({T})", "PRAGMA foreign_key_check",
        "PRAGMA integrity_check", "SELECT * FROM pragma_quick_check",
        "PRAGMA case_sensitive_like={switch};; {select}",
        "PRAGMA reverse_unordered_selects={switch};; {select}",
        "PRAGMA {asked}",
    ]),
    ("asked", &[
        "page_size", "auto_vacuum", "encoding", "user_version", "foreign_keys", "recursive_triggers",
        "trusted_schema", "automatic_index", "secure_delete", "analysis_limit", "no_such_pragma",
    ]),
    ("setting", &[
        "recursive_triggers", "case_sensitive_like", "legacy_alter_table", "defer_foreign_keys",
        "automatic_index", "trusted_schema", "secure_delete", "no_such_pragma",
    ]),
    ("statement", &[
        "{change_rows}", "{change_rows}", "{change_rows}", "{change_rows}", "{change_rows}",
        "{change_rows}", "{change_rows}", "{change_rows}", "{change_rows}", "{select}", "{change_schema}",
    ]),
    ("page_size", &["512", "1024", "2048", "4096", "8192", "16384", "32768", "65536"]),
    ("auto_vacuum", &["NONE", "FULL", "INCREMENTAL"]),
    // Requests that do not share a transaction.
    ("alone", &[
        "BEGIN;; {statement};; {statement};; COMMIT;; ROLLBACK",
        "SAVEPOINT s;; {statement};; ROLLBACK TO s;; {statement};; RELEASE s;; ROLLBACK",
        "PRAGMA {setting}={switch};; {statement};; {statement}",
        "PRAGMA foreign_keys={switch}", "PRAGMA foreign_keys=OFF", "PRAGMA user_version={digit}",
        "CREATE TEMP TABLE mine AS {select};; SELECT * FROM mine;; {statement}",
        "{statement};; {read}", "ANALYZE", "PRAGMA analysis_limit=2;; ANALYZE {T}", "REINDEX",
        "VACUUM", "PRAGMA incremental_vacuum({digit})",
        "PRAGMA page_size={page_size};; PRAGMA auto_vacuum={auto_vacuum};; VACUUM;; {statement}",
    ]),
    // Only some seeds use the rules below, because requests never share a transaction in a database
    // that has a virtual table.
    ("full_text", &[
        "fts5(b)", "fts5(b, tokenize=porter, prefix=2)", "fts5(b, content='')", "fts4(b)", "fts3(b)",
        "fts5(b, content='', columnsize=0)", "fts5(b, content='', contentless_delete=1)",
    ]),
    ("create_virtual", &[
        "CREATE VIRTUAL TABLE IF NOT EXISTS find USING {full_text};;
         CREATE VIRTUAL TABLE IF NOT EXISTS area USING rtree(id, x, y, +b);;
         CREATE VIRTUAL TABLE IF NOT EXISTS docs USING fts5(b, content=docs_content, content_rowid=id);;
         CREATE TABLE IF NOT EXISTS docs_content(id INTEGER PRIMARY KEY, b TEXT, is_public);;
         CREATE TRIGGER IF NOT EXISTS publish AFTER INSERT ON docs_content WHEN new.is_public BEGIN
           INSERT INTO docs(rowid, b) VALUES(new.id, new.b); END;;
         CREATE VIEW IF NOT EXISTS hits AS
           SELECT rowid AS id, bm25(docs), snippet(docs, 0, '[', ']', '', 2) FROM docs WHERE docs MATCH 'cat'",
    ]),
    ("change_virtual", &[
        "INSERT INTO find(rowid, b) SELECT coalesce(max(rowid), 0) + 1, {b} FROM audit;;
         INSERT INTO audit VALUES('indexed', NULL)",
        "INSERT INTO find(b) SELECT b FROM {T} LIMIT 3",
        "DELETE FROM find WHERE rowid = {?digit}",
        "INSERT INTO find(find) VALUES('optimize')",
        "INSERT {or} INTO area VALUES({id}, {digit}, 1{digit}, {b}), ({id}, {digit}, {digit}, {b})",
        "DELETE FROM area WHERE x > {digit}",
        "INSERT INTO docs_content(b, is_public) VALUES({text}, {digit} % 2), ({text}, 1)",
        "INSERT INTO docs_content(b, is_public) VALUES({text}, {digit} % 2), ({text}, 1)",
        "CREATE TRIGGER g{digit} AFTER INSERT ON {T} BEGIN
           INSERT INTO audit SELECT 'found', rowid FROM docs WHERE docs MATCH 'red' LIMIT 1; END",
        "DROP TABLE find;; {create_virtual}",
    ]),
    ("read_virtual", &[
        "SELECT rowid, b FROM find WHERE find MATCH '{word}'",
        "SELECT rowid, highlight(docs, 0, '[', ']') FROM docs('{word}') ORDER BY rank",
        "SELECT * FROM hits", "SELECT * FROM area WHERE x < {?digit}",
    ]),
];

/// The tables that every database has. `turn` records the order in which requests have run.
pub(super) const FIXED: &str =
    "CREATE TABLE audit(what, value);; CREATE TABLE turn(n);; INSERT INTO turn VALUES(0)";

/// Queries that show what the virtual tables hold.
pub(super) const SEARCHES: &[&str] = &[
    "SELECT rowid, b FROM find WHERE find MATCH 'red OR cat OR dog'",
    "SELECT rowid, bm25(docs) FROM docs('red OR cat OR dog')",
    "SELECT * FROM area WHERE x < 100",
];
