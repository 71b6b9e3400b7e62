//! Guards that keep a row from getting another parent under the same key.
//!
//! Two files cannot tell a changed row from a new row that has taken a deleted one's key. So a
//! parent that differs must not get children from the other file, unless the user vouches for it.

use std::io::Write;

use rusqlite::types::ToSqlOutput;
use rusqlite::{Row, Statement};

use super::columns::Migration;
use super::comparison::{Change, Comparison, Purpose};
use super::error::DiffError;
use super::obstacle::Obstacle;
use super::rows::{self, has_values, literal, literal_of, literals};
use super::schema::{Element, Schema};
use super::table::Table;
use crate::db::copies::dump::literal::quote_name;

/// A foreign key whose parent table is in the first file. Columns are quoted.
struct Link<'c> {
    child: &'c Element,
    from: Vec<String>,
    parent: &'c Element,
    to: Vec<String>,
    /// The columns of the parent that both files have.
    shared: Vec<String>,
    /// Whether the parent's rows cannot be compared, so that all count as different.
    is_blind: bool,
    /// Whether the second file has the parent with the columns `to`.
    is_in_file: bool,
}

impl Comparison {
    pub(super) fn write_parent_guards(&self, out: &mut dyn Write) -> Result<(), DiffError> {
        let is_whole =
            |table: &str| self.purpose == Purpose::Restore && self.plan.tables.contains(table);
        let is_changed = |table: &Element| self.change_of("table", &table.name).is_some();
        for child in self.resulting().filter(|one| one.kind == "table") {
            for link in self.links(child)? {
                match (is_whole(&link.parent.owner), is_whole(&child.owner)) {
                    (false, _) if is_changed(child) => self.guard_returning(&link, out)?,
                    (true, false) if is_changed(link.parent) => self.guard_staying(&link, out)?,
                    _ => {}
                }
            }
        }
        Ok(())
    }

    fn links<'c>(&'c self, child: &'c Element) -> Result<Vec<Link<'c>>, DiffError> {
        let is_new = self.change_of("table", &child.name).is_some_and(|it| it != Change::Changed);
        let schema = if is_new { &self.new } else { &self.old };
        let sql = "SELECT seq, \"table\", \"from\", coalesce(\"to\",
                     (SELECT name FROM pragma_table_info(k.\"table\") WHERE pk = k.seq + 1), '')
                   FROM pragma_foreign_key_list(?1) k ORDER BY id, seq";
        let mut statement = schema.connection.prepare(sql)?;
        let (mut parts, mut links) = (statement.query([&child.name])?, Vec::new());
        while let Some(part) = parts.next()? {
            let name: String = part.get(1)?;
            let Some(parent) = self.old.find("table", &name) else { continue };
            if part.get::<_, i64>(0)? == 0 {
                let (from, to, shared) = (Vec::new(), Vec::new(), Vec::new());
                links.push(Link {
                    child,
                    from,
                    parent,
                    to,
                    shared,
                    is_blind: true,
                    is_in_file: false,
                });
            }
            if let Some(link) = links.last_mut() {
                link.from.push(quote_name(&part.get::<_, String>(2)?));
                link.to.push(quote_name(&part.get::<_, String>(3)?));
            }
        }
        links.retain(|link| {
            !self.plan.trusted.contains(&link.parent.owner)
                && self.old.has_columns(link.parent, &link.to)
        });
        for link in &mut links {
            let in_file = self.new.find("table", &link.parent.name);
            let Some(in_file) = in_file.filter(|it| self.new.has_columns(it, &link.to)) else {
                continue;
            };
            let live = Table::read(&self.old, link.parent)?;
            link.shared = Table::read(&self.new, in_file)?.shared_with(&live);
            link.is_in_file = !link.shared.is_empty();
            link.is_blind = !link.is_in_file
                || Migration::read([(&self.new, in_file), (&self.old, link.parent)])?.hides_rows();
        }
        Ok(links)
    }

    /// The parents stay. Each that gets a child from the file must be as it is in the file.
    fn guard_returning(&self, link: &Link<'_>, out: &mut dyn Write) -> Result<(), DiffError> {
        let name = &link.child.name;
        let sides = self.read_pair(self.old.find("table", name), self.new.find("table", name))?;
        let (old, Some(new)) = sides else { return Ok(()) };
        if !self.new.has_columns(link.child, &link.from) {
            return Ok(());
        }
        let in_file = (!link.is_blind).then(|| self.new.connection.prepare(&link.lookup()));
        let mut in_file = in_file.transpose()?;
        let (parent, mut last) = (quote_name(&link.parent.name), Vec::new());
        let with_changed = self.purpose == Purpose::Restore;
        rows::visit_returning(old.as_ref(), &new, &link.from, with_changed, |row, at| {
            let key = literals(row, at..at + link.from.len());
            if key == last || key.iter().any(|value| value == "NULL") {
                return Ok(());
            }
            let found = in_file.as_mut().map(|lookup| find(lookup, row, at)).transpose()?;
            let differs = match found.flatten() {
                Some(values) => format!("NOT {}", has_values(&link.shared, &values)),
                None => "1".to_owned(),
            };
            writeln!(
                out,
                "INSERT INTO quorlite_refusals SELECT {} FROM {parent} \
                 WHERE ({})=({}) AND {differs};",
                literal_of(link.complaint(&key.join(",")).as_str()),
                link.to.join(","),
                key.join(",")
            )?;
            last = key;
            Ok(())
        })
    }

    /// The children stay. Each whose parent is overwritten must be in the file too.
    fn guard_staying(&self, link: &Link<'_>, out: &mut dyn Write) -> Result<(), DiffError> {
        let (parent, child) = (quote_name(&link.parent.name), quote_name(&link.child.name));
        if !link.is_in_file {
            let (why, from) = (literal_of(link.complaint(KEY).as_str()), of("c", &link.from));
            let rows = format!("{child} c WHERE ({from})=({from})");
            return Ok(writeln!(out, "INSERT INTO quorlite_refusals SELECT {why} FROM {rows};")?);
        }
        let (to, width) = (link.to.join(","), link.to.len());
        let mut live = self.old.connection.prepare(&link.lookup())?;
        let mut differs = |row: &Row<'_>| -> Result<bool, DiffError> {
            let in_file = || literals(row, width..width + link.shared.len());
            Ok(find(&mut live, row, 0)?.is_some_and(|values| link.is_blind || values != in_file()))
        };
        writeln!(out, "CREATE TEMP TABLE quorlite_keys AS SELECT {to} FROM {parent} WHERE 0;")?;
        let of_parent = format!("{},{}", of("p", &link.to), of("p", &link.shared));
        self.new.each(&format!("SELECT {of_parent} FROM {parent} p"), |row| {
            if differs(row)? {
                let key = literals(row, 0..width).join(",");
                writeln!(out, "INSERT INTO quorlite_keys VALUES({key});")?;
            }
            Ok(())
        })?;
        let in_file = self.new.find("table", &link.child.name);
        let in_file = in_file.filter(|it| self.new.has_columns(it, &link.from));
        let mut columns = link.from.clone();
        if let Some(in_file) = in_file {
            let live = Table::read(&self.old, link.child)?;
            columns.extend(Table::read(&self.new, in_file)?.shared_with(&live));
        }
        let (names, list) = (numbered(columns.len()), of("c", &columns));
        writeln!(out, "CREATE TEMP TABLE quorlite_known({});", names.join(","))?;
        let joined = format!(
            "FROM {child} c JOIN {parent} p ON ({})=({})",
            of("p", &link.to),
            of("c", &link.from)
        );
        if in_file.is_some() {
            let start = width + link.shared.len();
            self.new.each(&format!("SELECT {of_parent},{list} {joined}"), |row| {
                if differs(row)? {
                    let values = literals(row, start..start + columns.len()).join(",");
                    writeln!(out, "INSERT INTO quorlite_known VALUES({values});")?;
                }
                Ok(())
            })?;
        }
        let key: Vec<_> = names[..width].iter().map(|name| format!("quote({name})")).collect();
        Ok(writeln!(
            out,
            "WITH quorlite_newer({}) AS (SELECT {list} {joined} WHERE ({}) IN quorlite_keys \
             EXCEPT SELECT * FROM quorlite_known) \
             INSERT INTO quorlite_refusals SELECT replace({},'{KEY}',{}) FROM quorlite_newer;\n\
             DROP TABLE temp.quorlite_keys;\nDROP TABLE temp.quorlite_known;",
            names.join(","),
            of("p", &link.to),
            literal_of(link.complaint(KEY).as_str()),
            key.join("||','||")
        )?)
    }
}

/// Stands in a complaint for the key, which only the running script knows.
const KEY: &str = "{key}";

impl Link<'_> {
    /// Selects the shared columns of the parent that has a key.
    fn lookup(&self) -> String {
        let (parent, marks) = (quote_name(&self.parent.name), vec!["?"; self.to.len()].join(","));
        let (shared, to) = (self.shared.join(","), self.to.join(","));
        format!("SELECT {shared} FROM {parent} WHERE ({to})=({marks})")
    }

    fn complaint(&self, key: &str) -> String {
        let (child, parent) = (self.child.name.clone(), self.parent.name.clone());
        if self.is_blind {
            return Obstacle::UnknownParent { child, parent }.to_string();
        }
        Obstacle::OtherParent { child, parent, key: key.to_owned() }.to_string()
    }
}

impl Schema {
    pub(in crate::db) fn has_columns(&self, table: &Element, columns: &[String]) -> bool {
        let sql = format!("SELECT {} FROM main.{} t", of("t", columns), quote_name(&table.name));
        self.connection.prepare(&sql).is_ok()
    }

    fn each(
        &self,
        sql: &str,
        mut visit: impl FnMut(&Row<'_>) -> Result<(), DiffError>,
    ) -> Result<(), DiffError> {
        let mut statement = self.connection.prepare(sql)?;
        let mut rows = statement.query([])?;
        while let Some(row) = rows.next()? {
            visit(row)?;
        }
        Ok(())
    }
}

/// Runs a lookup with the key that begins at `start` in `row`. Returns the values as SQL.
fn find(
    lookup: &mut Statement<'_>,
    row: &Row<'_>,
    start: usize,
) -> Result<Option<Vec<String>>, DiffError> {
    for at in 0..lookup.parameter_count() {
        lookup.raw_bind_parameter(at + 1, ToSqlOutput::Borrowed(row.get_ref(start + at)?))?;
    }
    let width = lookup.column_count();
    Ok(lookup.raw_query().next()?.map(|found| (0..width).map(|at| literal(found, at)).collect()))
}

fn of(alias: &str, columns: &[String]) -> String {
    columns.iter().map(|column| format!("{alias}.{column}")).collect::<Vec<_>>().join(",")
}

/// Names for the columns of a temporary table.
pub(super) fn numbered(count: usize) -> Vec<String> {
    (0..count).map(|at| format!("c{at}")).collect()
}
