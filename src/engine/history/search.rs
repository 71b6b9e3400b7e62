//! Searches the text of logged statements, for the filters of the history.
//!
//! The log has SQL as it was sent, and parameters as JSON. Both escape quotes, so a search also
//! looks for the escaped forms: the table `it's` may appear as `'it''s'`.

use super::LoggedStatement;

impl LoggedStatement {
    /// Whether the SQL or the parameters contain `text`, ignoring case.
    pub(crate) fn contains(&self, text: &str) -> bool {
        let mut all = self.sql.clone();
        if !self.parameters.is_empty() {
            all = format!("{all}  {}", self.parameters_text());
        }
        let (all, text) = (all.to_lowercase(), text.to_lowercase());
        let json = serde_json::Value::from(text.as_str()).to_string();
        spellings(&text).any(|spelling| all.contains(&spelling))
            || all.contains(&json[1..json.len() - 1])
    }

    /// Like [`Self::names_table`], but a load of a file, which replaces the database, matches every
    /// table.
    pub(crate) fn mentions_table(&self, table: &str) -> bool {
        self.sql.starts_with("-- a file ") || self.names_table(table)
    }

    /// Whether the SQL contains the table's name as a whole word, or has written the table
    /// indirectly.
    pub(crate) fn names_table(&self, table: &str) -> bool {
        let sql = self.sql.to_ascii_lowercase();
        let is_word = |letter: char| letter.is_alphanumeric() || letter == '_';
        let is_whole_word = |(start, name): (usize, &str)| {
            !sql[..start].ends_with(is_word) && !sql[start + name.len()..].starts_with(is_word)
        };
        self.indirect_tables.iter().any(|name| name.eq_ignore_ascii_case(table))
            || spellings(&table.to_ascii_lowercase())
                .any(|name| sql.match_indices(&name).any(is_whole_word))
    }
}

/// The forms that `text` has in SQL: as it is, and within each kind of quotes that it contains.
fn spellings(text: &str) -> impl Iterator<Item = String> {
    let quotes = ["\"", "'", "`"].into_iter().filter(|quote| text.contains(quote));
    quotes.map(|quote| text.replace(quote, &quote.repeat(2))).chain([text.to_owned()])
}
