//! Generates the rows, the mistake and the later writes of a random case from templates.
//!
//! In a template, `;;` separates statements, and [`Generator::expand`] replaces `<name>`. A template
//! that begins with `SELECT` is a query that builds the statements from the present rows, as an
//! application does that reads a row and writes it back.

use std::slice::from_ref;

use rusqlite::Connection;
use serde_json::{Value, json};

use super::case::{CHOSEN_ID, Case, Repair, Request, Statement, apply};
use super::schema::{self, Key, pick};
use super::state::{State, column};
use crate::support::Random;

const OWNERS: u64 = 4;
const ITEMS: u64 = 7;

/// Any of these can be the mistake or a later write.
const WRITES: &[&str] = &[
    "UPDATE item SET n = <number> WHERE <item>",
    "UPDATE item SET n = <number> WHERE <items>",
    "UPDATE item SET n = n + <amount> WHERE <item>",
    "UPDATE item SET n = n - <amount> WHERE <item>",
    "UPDATE item SET n = n + <amount> WHERE <items>",
    "UPDATE item SET n = n * 2 WHERE <items>",
    "UPDATE item SET n = <amount> WHERE <items>",
    "UPDATE item SET note = <word> WHERE <item>",
    "UPDATE item SET note = <word> WHERE <items>",
    "UPDATE item SET flag = <flag> WHERE <item>",
    "UPDATE item SET flag = <flag> WHERE <items>",
    "UPDATE item SET code = <code> WHERE <item>",
    "UPDATE item SET owner = <owner> WHERE <item>",
    "UPDATE item SET (<key columns>) = (<other key>) WHERE <item>",
    "UPDATE owner SET credit = <number> WHERE <owners>",
    "UPDATE owner SET credit = credit + <amount> WHERE <owners>",
    "UPDATE owner SET name = <word> WHERE <owners>",
    "UPDATE owner SET total = <number> WHERE id = <owner>",
    "UPDATE owner SET id = <other owner> WHERE id = <owner>",
    "UPDATE report SET v = <number> WHERE id <= <owner>",
    "DELETE FROM item WHERE <item>",
    "DELETE FROM item WHERE <item>",
    "DELETE FROM item WHERE <items>",
    "DELETE FROM owner WHERE <owners>",
    "DELETE FROM report WHERE id >= <owner>",
    "INSERT INTO item(<columns>) VALUES(<new key>, <values>)",
    "INSERT INTO item(<columns>) VALUES(<new key>, <values>)",
    "INSERT INTO item(<columns>) VALUES(<other key>, <values>)",
    "INSERT INTO owner(id, name, credit) VALUES(<other owner>, <word>, <number>)",
    "REPLACE INTO item(<columns>) VALUES(<key>, <values>)",
    "REPLACE INTO owner(id, name, credit) VALUES(<owner>, <word>, <number>)",
    "UPDATE owner SET credit = credit - 5 WHERE id = <owner>;;
     UPDATE owner SET credit = credit + 5 WHERE id = <owner>",
    "SELECT 'INSERT INTO item(<columns>) VALUES(' || <row> || ')' FROM item <any>",
];

const LATER_WRITES: &[&str] = &[
    "UPDATE item SET n = n + <amount> WHERE <item>",
    "UPDATE item SET n = <amount> + n, note = <word> WHERE <item>",
    "UPDATE item SET n = n + 1 + <amount> WHERE <items>",
    "UPDATE item SET n = n - 3 WHERE <item> AND n >= <number>",
    "UPDATE item SET n = n + flag WHERE <item>",
    "UPDATE item SET n = n + n WHERE <item>",
    "UPDATE item SET n = max(n - <number>, 0) WHERE <item>",
    "UPDATE item SET n = n + 1, flag = n > 20 WHERE <item>",
    "UPDATE item SET note = note || n WHERE <item>",
    "UPDATE item SET flag = twice > 30 WHERE <item>",
    "UPDATE item SET note = <word> WHERE twice > <number>",
    "UPDATE item SET note = <word> WHERE n = 999",
    "UPDATE item SET n = 0 WHERE id = 999",
    "UPDATE item SET n = n + 1 WHERE id IN (SELECT id FROM active)",
    "UPDATE item SET n = <number> WHERE <item> AND EXISTS (SELECT 1 FROM rich WHERE id = owner)",
    "UPDATE item SET n = n + credit FROM owner o WHERE o.id = item.owner AND o.id = <owner>",
    "UPDATE item SET flag = 2 WHERE id IN (SELECT rowid FROM search WHERE search MATCH <word>)",
    "UPDATE OR IGNORE item SET code = <code> WHERE <item>",
    "UPDATE OR IGNORE item SET n = n - <number> WHERE <item>",
    "UPDATE OR REPLACE item SET code = <code> WHERE <item>",
    "UPDATE active SET n = n + <amount> WHERE owner = <owner>",
    "UPDATE active SET note = <word>",
    "UPDATE owner SET credit = credit - <amount> WHERE id = <owner>",
    "UPDATE owner SET total = total + <amount> WHERE id = <owner>",
    "UPDATE owner SET credit = credit + (SELECT count(*) FROM item) WHERE id = <owner>",
    "UPDATE owner SET name = <word> WHERE id IN (SELECT owner FROM active)",
    "UPDATE owner SET name = <word> WHERE id NOT IN (SELECT id FROM rich)",
    "UPDATE report SET v = v + <amount> WHERE id = <owner>",
    "UPDATE report SET v = (SELECT max(amount) FROM rich) WHERE id = <owner>",
    "UPDATE report SET v = (SELECT count(*) FROM item JOIN report r USING (id)) WHERE id = 1",
    "UPDATE latest SET seen = seen + 1 WHERE owner = <owner>",
    "DELETE FROM active WHERE owner = <owner>",
    "DELETE FROM item WHERE n < 0",
    "DELETE FROM item",
    "DELETE FROM owner WHERE NOT EXISTS (SELECT 1 FROM item WHERE item.owner = owner.id)",
    "INSERT INTO report VALUES({id}, <number>)",
    "INSERT INTO report SELECT <serial>, total(n) FROM item WHERE <items>",
    "INSERT INTO report SELECT <serial>, credit FROM owner WHERE id = <owner>",
    "INSERT OR IGNORE INTO item(<columns>) VALUES(<key>, <values>)",
    "INSERT OR IGNORE INTO item(<columns>) VALUES(<other key>, <values>)",
    "INSERT INTO item(<columns>) VALUES(<key>, <values>) ON CONFLICT DO NOTHING",
    "INSERT INTO item(<columns>) VALUES(<key>, <values>) ON CONFLICT DO UPDATE SET n = n + excluded.n",
    "INSERT INTO item(<columns>) VALUES(<key>, <values>) ON CONFLICT DO UPDATE SET note = excluded.note",
    "INSERT INTO report VALUES(<owner>, 1) ON CONFLICT DO UPDATE SET v = v + 1",
    "SELECT 'DELETE FROM item WHERE id = ' || quote(id)
        || ';;INSERT INTO item(<columns>) VALUES(' || <row> || ')' FROM item <any>",
    "SELECT 'REPLACE INTO item(<columns>) VALUES(' || <row> || ')' FROM item <any>",
    "SELECT 'UPDATE item SET n = ' || quote(n) || ' WHERE id = ' || quote(id) FROM item <any>",
    "SELECT 'DELETE FROM report WHERE id = ' || id
        || ';;INSERT INTO report VALUES(' || id || ', ' || quote(v) || ')' FROM report <any>",
    "VACUUM",
    "VACUUM",
];

const DROPPED_TABLES: &[&str] = &["DROP TABLE item", "DROP TABLE owner", "DROP TABLE report"];

const MIGRATIONS: &[&str] = &[
    "ALTER TABLE item ADD COLUMN extra DEFAULT 7",
    "ALTER TABLE item DROP COLUMN code",
    "ALTER TABLE item RENAME COLUMN code TO number",
    "ALTER TABLE owner DROP COLUMN version",
    "ALTER TABLE report RENAME TO summary",
    "ALTER TABLE report RENAME COLUMN v TO old_v;;ALTER TABLE report ADD COLUMN v",
    "DROP TABLE report;;CREATE TABLE report(id INTEGER PRIMARY KEY, v)",
    "CREATE TABLE IF NOT EXISTS report(id INTEGER PRIMARY KEY, v)",
    "CREATE TABLE snapshot AS SELECT id, n FROM item",
    "CREATE UNIQUE INDEX owner_credit ON owner(credit)",
    "CREATE INDEX item_owner ON item(owner)",
    "DROP INDEX item_n",
    "DROP VIEW active;;CREATE VIEW active AS SELECT * FROM item WHERE n > 20",
    "DROP TRIGGER sum_insert",
    "CREATE TRIGGER count_updates AFTER UPDATE ON item BEGIN
        UPDATE owner SET version = version + 1 WHERE id = new.owner; END",
];

const ITEM_FILTERS: [&str; 7] = [
    "true",
    "owner = <owner>",
    "n > <number>",
    "flag = <flag>",
    "note = <word>",
    "code < <code>",
    "owner IN (SELECT id FROM owner WHERE credit > <number>)",
];

struct Generator {
    random: Random,
    key: Key,
    serial: u64,
    /// Has run every write so far, including the mistake.
    database: Connection,
}

/// Generates a case for `revert`, or for `restore --table` if `restores` is set.
pub(super) fn generate(seed: u64, restores: bool) -> Case {
    let mut random = Random(seed);
    let (mut case, key) = schema::generate(&mut random);
    let database = Connection::open_in_memory().unwrap();
    case.set_up(&database).unwrap();
    let mut generator = Generator { random, key, serial: 100, database };
    case.setup.extend(generator.rows());
    let before = State::read(&generator.database, &[]);
    case.mistake = generator.mistake(&before, restores);
    for _ in 0..pick(&mut generator.random, &[0, 1, 1, 1, 2, 2, 2, 3, 3, 4, 5, 6, 7, 8]) {
        case.later.extend(generator.later_requests(restores));
    }
    if restores {
        case.repair = generator.restore(&before);
    }
    case
}

impl Generator {
    fn rows(&mut self) -> Vec<String> {
        let mut templates = Vec::new();
        for id in 1..=OWNERS {
            templates.push(format!("INSERT INTO owner VALUES({id}, <word>, <number>, 0, 0)"));
            templates.push(format!("INSERT INTO report VALUES({id}, <number>)"));
        }
        for id in 1..=ITEMS {
            let key = self.key_values(id);
            templates.push(format!(
                "INSERT INTO item(<columns>) VALUES({key}, <owner>, <number>, <word>, {id}, <flag>)"
            ));
        }
        let mut rows = Vec::new();
        for template in templates {
            let sql = self.fill(&template, &mut None);
            let is_duplicated =
                self.key == Key::None && sql.contains("item") && self.random.below(3) == 0;
            rows.extend(is_duplicated.then(|| sql.clone()));
            rows.push(sql);
        }
        rows.retain(|sql| self.database.execute_batch(sql).is_ok());
        rows
    }

    fn mistake(&mut self, before: &State, restores: bool) -> Request {
        loop {
            let lists: &[&[&str]] = match self.random.below(20) {
                0 => &[DROPPED_TABLES],
                1 if !restores => &[MIGRATIONS],
                2..=4 => &[WRITES, WRITES],
                5 => &[WRITES, WRITES, WRITES],
                _ => &[WRITES],
            };
            let request: Request = lists.iter().flat_map(|list| self.request(list)).collect();
            // A request without a visible effect could still advance a counter or a row id.
            self.database.execute_batch("SAVEPOINT attempt").unwrap();
            let is_mistake = request.iter().all(|one| apply(&self.database, from_ref(one)))
                && !State::read(&self.database, &[]).differences(before).is_empty();
            if is_mistake {
                self.database.execute_batch("RELEASE attempt").unwrap();
                return request;
            }
            self.database.execute_batch("ROLLBACK").unwrap();
        }
    }

    /// Returns one write, whose statements may be separate requests. Few of the writes fail.
    fn later_requests(&mut self, restores: bool) -> Vec<Request> {
        loop {
            let request = self.request_from_any_list(restores);
            let is_kept = apply(&self.database, &request) || self.random.below(10) == 0;
            if request.is_empty() || !is_kept {
                continue;
            }
            if self.random.below(2) == 0 {
                return vec![request];
            }
            return request.into_iter().map(|statement| vec![statement]).collect();
        }
    }

    fn request_from_any_list(&mut self, restores: bool) -> Request {
        match self.random.below(40) {
            0 if !restores => self.request(DROPPED_TABLES),
            1..=3 if !restores => self.request(MIGRATIONS),
            4..=19 => self.request(WRITES),
            _ => self.request(LATER_WRITES),
        }
    }

    /// Chooses mostly among the tables that differ from the backup.
    fn restore(&mut self, before: &State) -> Repair {
        let present = State::read(&self.database, &[]);
        let mut tables = Vec::new();
        for (name, rows) in &before.tables {
            let chance = if present.tables.get(name) == Some(rows) { 1 } else { 8 };
            if !before.full_text_tables.contains(name) && self.random.below(10) < chance {
                tables.push(name.clone());
            }
        }
        if tables.is_empty() {
            tables.push("item".to_owned());
        }
        let [from_backup, only_missing] = [(); 2].map(|()| self.random.below(2) == 0);
        Repair::Restore { tables, from_backup, only_missing }
    }

    fn request(&mut self, templates: &[&str]) -> Request {
        let mut template = pick(&mut self.random, templates).to_owned();
        if template.starts_with("SELECT") {
            let query = self.fill(&template, &mut None);
            template = column(&self.database, &query).unwrap_or_default().concat();
        }
        let statements = template.split(";;").filter(|sql| !sql.is_empty()).map(|sql| {
            let mut parameters = (self.random.below(2) == 0).then(Vec::new);
            let sql = self.fill(sql.trim(), &mut parameters);
            Statement { sql, parameters: parameters.unwrap_or_default() }
        });
        statements.collect()
    }

    /// Replaces each `<name>`. Values become literals, unless there is a list for parameters.
    fn fill(&mut self, template: &str, parameters: &mut Option<Vec<Value>>) -> String {
        let mut pieces = template.split('<');
        let mut sql = pieces.next().unwrap().to_owned();
        for piece in pieces {
            let Some((name, rest)) =
                piece.split_once('>').filter(|_| !piece.starts_with([' ', '=']))
            else {
                sql.extend(["<", piece]);
                continue;
            };
            sql += &match (self.value(name), parameters.as_mut()) {
                (Some(value), Some(parameters)) => {
                    parameters.push(value);
                    "?".to_owned()
                }
                (Some(value), None) => value.to_string().replace('"', "'"),
                (None, _) => {
                    let expansion = self.expand(name);
                    self.fill(&expansion, parameters)
                }
            };
            sql += rest;
        }
        sql
    }

    fn value(&mut self, name: &str) -> Option<Value> {
        let random = &mut self.random;
        Some(match name {
            "number" => json!(5 * random.below(11)),
            "amount" => match random.below(12) {
                0 => json!(pick(random, &[1e14, 1e16, -1e17])),
                1 => json!(pick(random, &[100_000_000_000_000, (1 << 53) + 1, i64::MAX - 20])),
                2 | 3 => json!(pick(random, &[0.1, 0.5, 0.01, 1e-9, 19.99])),
                4 => pick(random, &[&Value::Null, &json!(0)]).clone(),
                _ => json!(1 + random.below(9)),
            },
            "word" => json!(pick(random, &["red", "green", "blue", "black"])),
            "flag" => json!(pick(random, &[0, 1, 1, 2])),
            "code" => json!(1 + random.below(3 * ITEMS)),
            "id" => json!(1 + random.below(ITEMS + 1)),
            "owner" => json!(1 + random.below(OWNERS)),
            "other owner" => json!(OWNERS + random.below(3)),
            "serial" => {
                self.serial += 100;
                json!(self.serial)
            }
            _ => return None,
        })
    }

    fn expand(&mut self, name: &str) -> String {
        let key_columns = if self.key == Key::Composite { "id, part" } else { "id" };
        let columns = format!("{key_columns}, owner, n, note, code, flag");
        let id = 1 + self.random.below(ITEMS + 1);
        match name {
            "key columns" => key_columns.to_owned(),
            "columns" => columns,
            "row" => format!("quote({})", columns.replace(", ", ") || ', ' || quote(")),
            "values" => "<owner>, <number>, <word>, <code>, <flag>".to_owned(),
            "key" => self.key_values(id),
            "other key" => self.key_values(ITEMS - 1 + id / 2),
            "new key" if self.key == Key::RowId => CHOSEN_ID.to_owned(),
            "new key" => self.key_values(ITEMS + id),
            "item" if matches!(self.key, Key::RowId | Key::Integer) => "id = <id>".to_owned(),
            "item" if self.key == Key::Composite => {
                format!("id = {} AND part = 'p{}'", id / 2, id % 2)
            }
            "item" => format!("id = {}", self.key_values(id)),
            "items" => pick(&mut self.random, &ITEM_FILTERS).to_owned(),
            "owners" => {
                let filters = ["id = <owner>", "id = <owner>", "true", "credit > <number>"];
                pick(&mut self.random, &filters).to_owned()
            }
            "any" => format!("LIMIT 1 OFFSET {}", id - 1),
            _ => panic!("no template has <{name}>"),
        }
    }

    fn key_values(&mut self, id: u64) -> String {
        match self.key {
            Key::RowId | Key::Integer | Key::None => id.to_string(),
            Key::Text => format!("'k{id}'"),
            Key::CaseInsensitive => format!("'{}{id}'", pick(&mut self.random, &['k', 'K'])),
            Key::Composite => format!("{}, 'p{}'", id / 2, id % 2),
        }
    }
}
