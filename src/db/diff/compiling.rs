//! Finds the views and triggers that a restore breaks.
//!
//! SQLite checks their names only when it compiles a statement that uses them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use rusqlite::Connection;
use rusqlite::config::DbConfig;

use super::comparison::Comparison;
use super::error::DiffError;
use super::obstacle::Obstacle;
use super::schema::Element;
use super::trigger::Trigger;
use crate::db::copies::dump::literal::quote_name;
use crate::db::run::{extensions, fault};

/// A table or view in lower case, and the kind of statement.
type Use = (String, &'static str);

/// What must compile after a restore, with the names of the views and triggers that it runs.
pub(crate) struct Uses(BTreeMap<Use, Vec<String>>);

impl Comparison {
    /// Lists the uses of views and triggers, without those that fail already.
    pub(crate) fn uses(&self) -> Result<Uses, DiffError> {
        let mut all = Uses::of(self.resulting());
        for (schema, is_file) in [(&self.old, false), (&self.new, true)] {
            let connection = &schema.connection;
            connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, true)?;
            connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_VIEW, true)?;
            let failing: BTreeSet<Use> = Uses::of(schema.elements.iter())
                .0
                .into_keys()
                .filter(|used| !is_file || self.plan.tables.contains(&used.0))
                .filter(|used| compile(connection, used).is_err())
                .collect();
            connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, false)?;
            connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_VIEW, false)?;
            all.0.retain(|used, _| !failing.contains(used));
        }
        Ok(all)
    }
}

impl Uses {
    fn of<'e>(elements: impl Iterator<Item = &'e Element>) -> Self {
        let mut uses = BTreeMap::<Use, Vec<String>>::new();
        for element in elements {
            let verb = match Trigger::of(element) {
                Some(trigger) => trigger.event,
                None if element.kind == "view" => "SELECT",
                None => continue,
            };
            let name = format!("{} {}", element.kind, element.name);
            uses.entry((element.owner.clone(), verb)).or_default().push(name);
        }
        Self(uses)
    }

    /// Compiles each use in the scratch copy on which the restore has run.
    pub(crate) fn find_broken(&self, copy: &Path) -> Result<Option<Obstacle>, DiffError> {
        let connection = Connection::open(copy)?;
        extensions::add_to(&connection)?;
        Ok(self.0.iter().find_map(|(used, names)| {
            let why = fault::message(&compile(&connection, used).err()?);
            Some(Obstacle::Broken { what: names.join(" or "), why })
        }))
    }
}

fn compile(connection: &Connection, (owner, verb): &Use) -> rusqlite::Result<()> {
    // Foreign keys would draw in the triggers of other tables.
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, false)?;
    let table = quote_name(owner);
    let sql = match *verb {
        "INSERT" => format!("INSERT INTO {table} DEFAULT VALUES"),
        "UPDATE" => {
            let mut columns = connection.prepare("SELECT name FROM pragma_table_info(?1)")?;
            let set = |row: &rusqlite::Row<'_>| Ok(quote_name(&row.get::<_, String>(0)?) + "=NULL");
            let sets: Vec<String> = columns.query_map([owner], set)?.collect::<Result<_, _>>()?;
            format!("UPDATE {table} SET {}", sets.join(","))
        }
        "DELETE" => format!("DELETE FROM {table}"),
        _ => format!("SELECT * FROM {table}"),
    };
    connection.prepare(&sql).map(drop)
}
