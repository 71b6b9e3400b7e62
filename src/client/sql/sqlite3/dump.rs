//! The dot-command `.dump`, with the same output as `sqlite3`. The server's own dump cannot be
//! used, because it has a different order and different literals.
//!
//! The command first reads the schema and plans one query for each table. It then runs all queries
//! in one transaction, whose first query checks that the schema has not changed since the planning.

use super::catalog::{columns_by_table, definition, definitions};
use super::context::DotContext;
use super::modes::push_insert;
use super::values::sql_name;
use super::words::{check_no_options, take_flag};
use crate::client::failure::Failure;
use crate::client::output::Printer;
use crate::client::sql::followed_tables;
use crate::client::terminal;
use crate::engine::export::dump::literal::literal_of;
use crate::engine::sql::schema_sql::{quote, quote_name};

const SCHEMA_VERSION: &str = "SELECT * FROM pragma_schema_version";

const HAS_COUNTERS: &str = "SELECT 1 FROM sqlite_schema WHERE sql LIKE '%AUTOINCREMENT%' LIMIT 1";

/// The queries of a dump, and the text around their rows.
#[derive(Default)]
struct DumpOutline {
    queries: Vec<String>,
    /// For each query except the first, which checks the schema version: the text to print before
    /// its rows, and its table's name as SQL.
    sections: Vec<(String, String)>,
    /// The names of those tables, without quotes.
    tables: Vec<String>,
    /// The text that has accumulated since the last section.
    rest: String,
    /// Whether the dump turns `writable_schema` on, which it does to insert virtual tables.
    writes_schema: bool,
}

pub(in crate::client::sql) fn dump(
    context: &mut DotContext<'_>,
    words: &[String],
) -> Result<(), Failure> {
    let mut patterns = words.to_vec();
    let has_schema = !take_flag(&mut patterns, "data-only");
    let has_system = !take_flag(&mut patterns, "nosys");
    check_no_options(&patterns)?;
    let version = context.texts(SCHEMA_VERSION)?.concat();
    let mut outline = DumpOutline::default();
    outline.queries.push(SCHEMA_VERSION.to_owned());
    outline.rest += "PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n";
    let mut objects = definitions(context, &objects_query(&patterns))?;
    // Without an AUTOINCREMENT table, `sqlite3` could not run the statements for this table.
    if context.texts(HAS_COUNTERS)?.is_empty() {
        objects.retain(|[_, name, _]| name != "sqlite_sequence");
    }
    let is_selected = |name: &str| has_system || !name.starts_with("sqlite_");
    let is_only_declared = |sql: &str| has_schema && sql.starts_with("CREATE VIRTUAL TABLE");
    let with_rows = objects
        .iter()
        .filter(|[kind, name, sql]| kind == "table" && is_selected(name) && !is_only_declared(sql));
    let with_rows: Vec<&str> = with_rows.map(|[_, name, _]| name.as_str()).collect();
    let columns = columns_by_table(context, &with_rows, Some("main"))?;
    for [kind, name, sql] in &objects {
        if kind != "table" {
            // Like `sqlite3`, end the line after anything that resembles a comment, but not in an
            // index, whose stored SQL would grow with each dump.
            let end = if sql.contains("--") && kind != "index" { "\n" } else { "" };
            outline.rest += &definition(&format!("{sql}{end}"));
        } else if is_selected(name) && is_only_declared(sql) {
            outline.add_virtual_table(name, sql);
        } else if is_selected(name) {
            outline.add_table(name, sql, columns.get(name).map_or(&[], Vec::as_slice));
        }
    }
    for table in followed_tables(context.session, &outline.tables) {
        terminal::print_error(format_args!(
            ".dump leaves out the position of import --follow for {table}, so after a restore the \
             file is stored twice: .backup and quorlite dump keep it"
        ));
    }
    let (mut sections, mut table, mut line) = (outline.sections.iter(), "", Vec::new());
    let (mut printer, mut is_checked) = (Printer::default(), false);
    context.query_together(&outline.queries, &mut |out, rows| {
        if !std::mem::replace(&mut is_checked, true) {
            let is_same = rows.values.iter().all(|row| row[0].get() == version);
            let text = "the schema has changed during .dump: run it again";
            return if is_same { Ok(()) } else { Err(Failure::refused(text)) };
        }
        if !rows.is_continued
            && let Some((before, name)) = sections.next()
        {
            table = name;
            if has_schema {
                out.write_all(before.as_bytes())?;
            }
        }
        printer.report_loss(rows);
        for row in rows.values.iter() {
            line.clear();
            push_insert(&mut line, table, row);
            out.write_all(&line)?;
        }
        Ok(())
    })?;
    if has_schema {
        let reset = if outline.writes_schema { "PRAGMA writable_schema=OFF;\n" } else { "" };
        writeln!(context.out(), "{}{reset}COMMIT;", outline.rest)?;
    }
    Ok(())
}

/// Returns a query for the objects that match the patterns, tables first. If a virtual table
/// matches, its shadow tables are included.
fn objects_query(patterns: &[String]) -> String {
    let mut filter = u8::from(patterns.is_empty()).to_string();
    for pattern in patterns {
        let is_named = format!("name LIKE {} ESCAPE '\\'", literal_of(pattern.as_str()));
        filter += &format!(
            " OR {is_named} OR (SELECT count(*) FROM sqlite_schema WHERE {is_named} \
             AND sql LIKE 'CREATE VIRTUAL %' AND instr(dumped.name, name || '_') = 1)"
        );
    }
    format!(
        "SELECT type, name, sql FROM sqlite_schema AS dumped WHERE sql NOT NULL AND ({filter}) \
         ORDER BY type <> 'table', name = 'sqlite_sequence', rowid"
    )
}

impl DumpOutline {
    fn add_table(&mut self, name: &str, sql: &str, columns: &[String]) {
        match name.strip_prefix("sqlite_") {
            None => self.rest += &definition(sql),
            Some("sequence") => self.rest += "DELETE FROM sqlite_sequence;\n",
            Some("stat1") => self.rest += "ANALYZE sqlite_schema;\n",
            // Other internal tables are skipped. A typical build of `sqlite3` has no
            // `sqlite_stat4`, and could not load its rows.
            Some(_) => return,
        }
        let columns: Vec<String> = columns.iter().map(|column| quote_name(column)).collect();
        self.queries.push(format!("SELECT {} FROM main.{}", columns.join(","), quote_name(name)));
        self.tables.push(name.to_owned());
        self.sections.push((std::mem::take(&mut self.rest), sql_name(name)));
    }

    fn add_virtual_table(&mut self, name: &str, sql: &str) {
        if !std::mem::replace(&mut self.writes_schema, true) {
            self.rest += "PRAGMA writable_schema=ON;\n";
        }
        let (name, sql) = (quote(name), quote(sql));
        self.rest += &format!(
            "INSERT INTO sqlite_schema(type,name,tbl_name,rootpage,sql)\
             VALUES('table',{name},{name},0,{sql});\n"
        );
    }
}
