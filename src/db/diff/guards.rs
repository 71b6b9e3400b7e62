//! Statements that abort a restore if it would do more than its preview showed.
//!
//! Others write between the comparison and the script, so the checks run inside the script's
//! transaction. Only a trigger can raise an error in SQL. The checks therefore insert their
//! complaint into a temporary table that has such a trigger.

use std::io::Write;

use super::comparison::{Change, Comparison};
use super::error::DiffError;
use super::parents::numbered;
use super::rows::{self, literal_of, literals, write_outdated};
use super::schema::Element;
use crate::db::check::inventory::count_sql;
use crate::db::copies::dump::literal::quote_name;

/// All definitions count, because a new table, view or trigger may depend on a restored table.
const DEFINITIONS: &str = "SELECT group_concat(sql, ';' ORDER BY sql) FROM main.sqlite_schema \
                           WHERE substr(name, 1, 7) <> 'sqlite_'";

const BEGINNING: &str = "\
CREATE TEMP TABLE quorlite_orphans(child, id, parent, weight);
CREATE TEMP TABLE quorlite_refusals(why);
CREATE TEMP TRIGGER quorlite_refuse BEFORE INSERT ON quorlite_refusals
  BEGIN SELECT RAISE(ABORT, new.why); END;";

/// An orphan weighs -1 before the changes and 1 after them, so only new orphans count.
const END: &str = "\
INSERT INTO quorlite_refusals
  SELECT 'a foreign key would break: a row of ' || child || ' would have no parent in ' || parent
    || '; name both tables with --table, or change that row first'
  FROM quorlite_orphans GROUP BY child, id, parent HAVING sum(weight) > 0;
DROP TABLE temp.quorlite_orphans;
DROP TABLE temp.quorlite_refusals;";

impl Comparison {
    pub(super) fn write_guards_before(&self, out: &mut dyn Write) -> Result<(), DiffError> {
        writeln!(out, "{BEGINNING}")?;
        self.guard_answer("the schema", DEFINITIONS, out)?;
        for table in self.tables() {
            // Dropping the table would take rows with it that the preview did not show.
            if table.change() == Change::Redefined && table.rows.is_some() {
                self.guard_answer(&format!("table {}", table.name), &count_sql(&table.name), out)?;
            }
            self.guard_copies(&table.name, out)?;
        }
        self.write_parent_guards(out)?;
        self.old.elements.iter().try_for_each(|element| self.weigh_orphans(element, -1, out))
    }

    pub(super) fn write_guards_after(&self, out: &mut dyn Write) -> Result<(), DiffError> {
        self.resulting().try_for_each(|element| self.weigh_orphans(element, 1, out))?;
        Ok(writeln!(out, "{END}")?)
    }

    /// An index without content must hold what it held. Each write changes its structure record
    /// in FTS5, and its directory in FTS4.
    pub(super) fn guard_index(
        &self,
        index: &Element,
        out: &mut dyn Write,
    ) -> Result<(), DiffError> {
        let sql = if index.is_of_module("fts5") {
            format!("SELECT block FROM {} WHERE id=10", quote_name(&format!("{}_data", index.name)))
        } else {
            let directory = quote_name(&format!("{}_segdir", index.name));
            format!("SELECT group_concat(hex(root) ORDER BY level, idx) FROM {directory}")
        };
        self.guard_answer(&format!("table {}", index.name), &sql, out)
    }

    /// The query must give the answer that it gives in the first file.
    fn guard_answer(&self, what: &str, sql: &str, out: &mut dyn Write) -> Result<(), DiffError> {
        let seen = self.old.connection.query_row(sql, [], |row| row.get_ref(0).map(literal_of))?;
        write_outdated(what, &format!("({sql}) IS NOT {seen}"), out)
    }

    /// Without a key, nothing else stops a row that somebody has put back from coming twice.
    fn guard_copies(&self, name: &str, out: &mut dyn Write) -> Result<(), DiffError> {
        let Some(partners) = self.plan.partners.get(&name.to_ascii_lowercase()) else {
            return Ok(());
        };
        let sides = self.read_pair(self.old.find("table", name), self.new.find("table", name))?;
        let (Some(old), Some(new)) = sides else { return Ok(()) };
        let columns = new.shared_with(&old);
        let names = numbered(columns.len());
        writeln!(out, "CREATE TEMP TABLE quorlite_back({0}, UNIQUE({0}));", names.join(","))?;
        let types = columns.iter().map(|column| format!("typeof(t.{column})"));
        let values = columns.iter().map(|column| format!("+t.{column}")).chain(types);
        let types = names.iter().map(|name| format!("typeof(b.{name})"));
        let back = names.iter().map(|name| format!("b.{name}")).chain(types);
        rows::visit_returning(Some(&old), &new, &columns, false, |row, at| {
            let values = literals(row, at..at + columns.len()).join(",");
            Ok(writeln!(out, "INSERT OR IGNORE INTO quorlite_back VALUES({values});")?)
        })?;
        let condition = format!(
            "(SELECT count(*) FROM {} t WHERE EXISTS(SELECT 1 FROM quorlite_back b \
             WHERE ({}) IS ({}))) > {}",
            old.name,
            back.collect::<Vec<_>>().join(","),
            values.collect::<Vec<_>>().join(","),
            partners.copies_of_missing()?
        );
        write_outdated(&format!("table {name}"), &condition, out)?;
        Ok(writeln!(out, "DROP TABLE temp.quorlite_back;")?)
    }

    /// Records the rows of `child` that have no parent, if the script changes it or a parent.
    fn weigh_orphans(
        &self,
        child: &Element,
        weight: i8,
        out: &mut dyn Write,
    ) -> Result<(), DiffError> {
        if !child.has_word("references") {
            return Ok(());
        }
        let sql = "SELECT ?1 UNION SELECT \"table\" FROM pragma_foreign_key_list(?1)";
        let mut related = self.old.connection.prepare(sql)?;
        let related = related.query_map([&child.name], |row| row.get(0))?;
        let related: Vec<String> = related.collect::<Result<_, _>>()?;
        if related.iter().any(|table| self.change_of("table", table).is_some()) {
            writeln!(
                out,
                "INSERT INTO quorlite_orphans SELECT \"table\", rowid, parent, {weight} \
                 FROM pragma_foreign_key_check({});",
                literal_of(child.name.as_str())
            )?;
        }
        Ok(())
    }
}
