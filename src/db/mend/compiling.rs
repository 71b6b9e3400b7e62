//! Finds the views and triggers that the script breaks.
//!
//! SQLite checks their names only when it compiles a statement that uses them.

use std::collections::BTreeMap;
use std::path::Path;

use rusqlite::Connection;
use rusqlite::config::DbConfig;

use super::error::MendError;
use super::script::Script;
use crate::db::copies::dump::literal::quote_name;
use crate::db::run::{extensions, fault};
use crate::db::schema::{Element, Trigger};

/// A table or view in lower case, and the kind of statement.
type Use = (String, &'static str);

/// What must compile afterwards, with the names of the views and triggers that it runs.
pub(super) struct Uses(BTreeMap<Use, Vec<String>>);

impl Script<'_> {
    /// Lists the uses of views and triggers, without those that fail already.
    pub(super) fn uses(&self) -> Uses {
        let mut all = Uses::of(self.result().map(|(_, element)| element));
        let is_back = |owner: &str| {
            self.entry.is_some()
                || self.preview.differences.iter().any(|it| self.preview.owns(owner, it))
        };
        for (schema, is_live) in [(self.live, true), (self.wanted, false)] {
            for used in Uses::of(schema.elements.iter()).0.into_keys() {
                if (is_live || is_back(&used.0)) && compile(&schema.connection, &used).is_err() {
                    all.0.remove(&used);
                }
            }
        }
        all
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

    /// Compiles each use in the scratch copy on which the script has run.
    pub(super) fn check(&self, copy: &Path) -> Result<(), MendError> {
        let connection = Connection::open(copy)?;
        extensions::add_to(&connection)?;
        self.0.iter().try_for_each(|(used, names)| {
            let failed =
                |why| format!("{} would fail: {}", names.join(" or "), fault::message(&why));
            compile(&connection, used).map_err(|why| MendError::Failed(failed(why)))
        })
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
