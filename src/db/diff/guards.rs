//! Statements that abort a restore if it would do more than its preview showed.
//!
//! Others write between the comparison and the script, so the checks run inside the script's
//! transaction. Only a trigger can raise an error in SQL. The checks therefore insert their
//! complaint into a temporary table that has such a trigger.

use std::io::Write;

use super::comparison::{Change, Comparison};
use super::error::DiffError;
use super::rows::literal_of;
use super::schema::Element;
use crate::db::check::inventory::count_sql;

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
        for table in self.tables() {
            let mut questions = vec![format!(
                "SELECT group_concat(sql, ';' ORDER BY sql) FROM main.sqlite_schema \
                 WHERE tbl_name={} COLLATE NOCASE",
                literal_of(table.name.as_str())
            )];
            // Dropping the table would take rows with it that the preview did not show.
            if table.change() == Change::Redefined && table.rows.is_some() {
                questions.push(count_sql(&table.name));
            }
            let why = format!("table {} has changed since the preview; try again", table.name);
            let refuse = format!("INSERT INTO quorlite_refusals SELECT {}", literal_of(&*why));
            for sql in questions {
                let seen = self
                    .old
                    .connection
                    .query_row(&sql, [], |row| row.get_ref(0).map(literal_of))?;
                writeln!(out, "{refuse} WHERE ({sql}) IS NOT {seen};")?;
            }
        }
        self.old.elements.iter().try_for_each(|element| self.weigh_orphans(element, -1, out))
    }

    pub(super) fn write_guards_after(&self, out: &mut dyn Write) -> Result<(), DiffError> {
        self.resulting().try_for_each(|element| self.weigh_orphans(element, 1, out))?;
        Ok(writeln!(out, "{END}")?)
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
