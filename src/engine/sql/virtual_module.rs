//! Parses `CREATE VIRTUAL TABLE` statements to determine a table's module, where its rows are
//! stored, and which shadow tables (the ordinary tables in which a module keeps its data) belong to
//! it.
//!
//! The dump uses this to choose between writing INSERTs and copying the shadow tables. The
//! authorizer and the file checks use it too.

use std::collections::BTreeSet;

use super::lexer::{Kind, Token, Tokens};
use super::scan;

/// FTS5 accepts any prefix of an option's name, and uses the first match in this order.
const FTS5_OPTIONS: &[&str] = &[
    "tokenize",
    "content",
    "contentless_delete",
    "contentless_unindexed",
    "columnsize",
    "locale",
    "tokendata",
];

/// A table with one of these options cannot be dumped as INSERTs: its rows do not show all stored
/// data, a load would need an application's function, or SQLite 3.40 cannot create it.
const OPTIONS_NOT_PORTABLE: &[&str] =
    &["content", "contentless_delete", "contentless_unindexed", "locale", "tokendata", "compress"];

/// The columns of the `_stat` table of FTS3 and FTS4.
const STAT_COLUMNS: &str = "(id INTEGER PRIMARY KEY, value BLOB)";

/// The lower-case names of the tables that virtual tables have created for their data.
/// `PRAGMA table_list` is not used, because it goes by name alone and so includes user tables with
/// such a name.
pub(crate) struct ShadowTables(BTreeSet<String>);

impl ShadowTables {
    /// Finds the shadow tables, given the name and SQL of every object in a schema.
    pub(crate) fn from_schema<'s>(
        schema: impl Iterator<Item = (&'s String, &'s String)> + Clone,
    ) -> Self {
        let mut names = BTreeSet::new();
        for (name, sql) in schema.clone().filter(|(_, sql)| scan::is_virtual_table(sql)) {
            let suffixes = VirtualModule::parse(sql).map(|module| module.shadow_suffixes());
            let shadow = |suffix| format!("{name}_{suffix}").to_ascii_lowercase();
            names.extend(suffixes.into_iter().flatten().map(shadow));
        }
        let shadows = schema
            .map(|(name, sql)| (name.to_ascii_lowercase(), sql))
            .filter(|(name, _)| names.contains(name))
            // `_stat` is created only if the name is free, and by FTS3 only on demand.
            .filter(|(name, sql)| !name.ends_with("_stat") || sql.ends_with(STAT_COLUMNS));
        Self(shadows.map(|(name, _)| name).collect())
    }

    pub(crate) fn has(&self, table: &str) -> bool {
        self.0.contains(&table.to_ascii_lowercase())
    }
}

/// A virtual table's module and arguments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct VirtualModule {
    /// In lower case.
    pub(crate) name: String,
    arguments: Vec<String>,
}

/// Where the rows of a virtual table are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RowStorage {
    /// In the table itself.
    Internal,
    /// In the named table, from which the index can be rebuilt.
    External(String),
    /// The table has an index but no rows (`content=''`), so there is nothing to insert.
    Contentless,
    /// The table stores no rows. It shows data kept elsewhere.
    None,
    /// The module comes from an extension, so its shadow tables are unknown.
    Unknown,
}

impl VirtualModule {
    /// Reads the text of a `CREATE VIRTUAL TABLE`.
    pub(crate) fn parse(sql: &str) -> Option<Self> {
        let mut tokens = Tokens::of(sql);
        tokens.find(|token| token.is_word("USING"))?;
        let name = tokens.find(|token| token.kind != Kind::Blank)?;
        let name = unquote(name.text).to_ascii_lowercase();
        let arguments = arguments(tokens.skip_while(|token| !token.is_sign("(")).skip(1));
        Some(Self { name, arguments })
    }

    pub(crate) fn storage(&self) -> RowStorage {
        match self.name.as_str() {
            "fts4" | "fts5" => match self.option("content") {
                None => RowStorage::Internal,
                Some(table) if table.is_empty() => RowStorage::Contentless,
                Some(table) => RowStorage::External(table),
            },
            // FTS3 reads `content=` as a column.
            "fts3" | "rtree" | "rtree_i32" | "geopoly" => RowStorage::Internal,
            "fts4aux" | "fts3tokenize" | "fts5vocab" | "dbstat" | "sqlite_dbpage" => {
                RowStorage::None
            }
            _ => RowStorage::Unknown,
        }
    }

    /// Whether CREATE and INSERT statements reproduce the table, even in an older `sqlite3`. The
    /// answer depends only on the SQL, and not on the extensions that a node has loaded.
    pub(in crate::engine) fn is_portable(&self) -> bool {
        match self.name.as_str() {
            "fts3" | "fts4" | "fts5" => {
                OPTIONS_NOT_PORTABLE.iter().all(|option| self.option(option).is_none())
                    && !self.arguments.iter().any(|argument| self.is_unportable_tokenizer(argument))
            }
            // Debian's `sqlite3` has no geopoly, and `fts3tokenize` may name any tokenizer.
            name => ["rtree", "rtree_i32", "fts4aux", "fts5vocab", "dbstat"].contains(&name),
        }
    }

    /// Whether an argument specifies a tokenizer that SQLite 3.40 does not have.
    fn is_unportable_tokenizer(&self, argument: &str) -> bool {
        let argument = argument.to_ascii_lowercase();
        let words = argument.split(|sign: char| !sign.is_alphanumeric() && sign != '_');
        let mut words = words.filter(|word| !word.is_empty());
        // FTS3 needs no `=`, and FTS5 accepts a prefix.
        let is_key =
            |key| key == "tokenize" || (argument.contains('=') && "tokenize".starts_with(key));
        if !words.next().is_some_and(is_key) {
            return false;
        }
        let is_fts5 = self.name == "fts5";
        match words.find(|word| *word != "porter") {
            None | Some("unicode61") => false,
            Some("ascii") => !is_fts5,
            Some("simple") => is_fts5,
            Some("trigram") if is_fts5 => words.any(|word| word == "remove_diacritics"),
            Some(_) => true,
        }
    }

    pub(crate) fn shadow_suffixes(&self) -> Vec<&'static str> {
        let (mut suffixes, has_sizes) = match self.name.as_str() {
            "fts3" => (vec!["segments", "segdir", "stat"], false),
            "fts4" => (vec!["segments", "segdir", "stat"], self.option("matchinfo").is_none()),
            "fts5" => (vec!["data", "idx", "config"], !self.is_set("columnsize", "0")),
            "rtree" | "rtree_i32" | "geopoly" => return vec!["node", "parent", "rowid"],
            _ => return Vec::new(),
        };
        let has_content = self.storage() == RowStorage::Internal || self.keeps_unindexed();
        suffixes.extend(has_content.then_some("content"));
        suffixes.extend(has_sizes.then_some("docsize"));
        suffixes
    }

    /// Whether a contentless FTS5 table stores the values of UNINDEXED columns.
    fn keeps_unindexed(&self) -> bool {
        let is_unindexed = |column: &String| {
            column
                .trim_end_matches([' ', '\'', '"', '`', ']'])
                .to_ascii_lowercase()
                .ends_with("unindexed")
        };
        self.is_set("contentless_unindexed", "1") && self.arguments.iter().any(is_unindexed)
    }

    fn is_set(&self, option: &str, value: &str) -> bool {
        self.option(option).as_deref() == Some(value)
    }

    /// The value of an option. If it is repeated, the last one counts.
    fn option(&self, wanted: &str) -> Option<String> {
        self.arguments.iter().rev().find_map(|argument| {
            let (key, value) = argument.split_once('=')?;
            let key = key.trim().to_ascii_lowercase();
            let full = FTS5_OPTIONS.iter().find(|option| option.starts_with(&key));
            (full.copied().unwrap_or(&key) == wanted).then(|| unquote(value.trim()))
        })
    }
}

/// Groups tokens into arguments, splitting at top-level commas.
fn arguments<'s>(tokens: impl Iterator<Item = Token<'s>>) -> Vec<String> {
    let mut arguments = vec![String::new()];
    let mut depth = 0_usize;
    for token in tokens {
        let token = if token.kind == Kind::Blank { " " } else { token.text };
        match token {
            "(" => depth += 1,
            ")" if depth == 0 => break,
            ")" => depth -= 1,
            "," if depth == 0 => {
                arguments.push(String::new());
                continue;
            }
            _ => {}
        }
        arguments.last_mut().expect("there is always one").push_str(token);
    }
    arguments
}

fn unquote(token: &str) -> String {
    let Some(quote) = token.chars().next().filter(|first| "'\"`[".contains(*first)) else {
        return token.to_owned();
    };
    let end = if quote == '[' { ']' } else { quote };
    let inner = &token[1..];
    let inner = inner.trim_suffix(end);
    inner.replace(&format!("{quote}{quote}"), &quote.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows(sql: &str) -> RowStorage {
        VirtualModule::parse(sql).unwrap().storage()
    }

    #[test]
    fn finds_the_module_and_its_content() {
        assert_eq!(rows("CREATE VIRTUAL TABLE a USING fts5(x, y)"), RowStorage::Internal);
        assert_eq!(
            rows("create virtual table [using, it] /* using */ using FTS5 (x, content = 'o''k')"),
            RowStorage::External("o'k".to_owned())
        );
        assert_eq!(
            rows("CREATE VIRTUAL TABLE a USING fts4(content=\"\", x)"),
            RowStorage::Contentless
        );
        assert_eq!(
            rows("CREATE VIRTUAL TABLE a USING fts5(tokenize='a,content=b',x)"),
            RowStorage::Internal
        );
        assert_eq!(rows("CREATE VIRTUAL TABLE a USING fts5vocab(ft, row)"), RowStorage::None);
        assert_eq!(rows("CREATE VIRTUAL TABLE a USING \"mine\""), RowStorage::Unknown);
    }

    #[test]
    fn only_tables_that_every_sqlite_can_recreate_are_portable() {
        let is_portable = |module: &str| {
            VirtualModule::parse(&format!("CREATE VIRTUAL TABLE a USING {module}"))
                .unwrap()
                .is_portable()
        };
        for module in [
            "fts5(t, title, tokenize = 'porter unicode61 remove_diacritics 2', prefix=2)",
            "fts5(a, tokenize=trigram)",
            "fts4(a, tokenize=simple, languageid=l)",
            "fts3(a, tokenize porter)",
            "dbstat",
        ] {
            assert!(is_portable(module), "{module}");
        }
        for module in [
            "fts5(a, tokenize=simple)",
            "fts5(a, tok='porter mine')",
            "fts5(a, tokenize='trigram remove_diacritics 1')",
            "fts5(a, loc=1)",
            "fts4(a, compress=zip, uncompress=unzip)",
            "fts3(a, tokenize icu en)",
        ] {
            assert!(!is_portable(module), "{module}");
        }
    }
}
