//! Quotes and escapes CSV and TSV fields, so that the server and the client produce the same
//! output.

/// NULL in TSV.
pub(crate) const TSV_NULL: &str = "\\N";

/// Whether a CSV value needs quotes. Quotes also distinguish text from NULL, which is written as
/// the string `null`.
pub(crate) fn needs_quotes(text: &str, null: &str) -> bool {
    text.is_empty() || text == null || text == TSV_NULL || text.contains([',', '"', '\n', '\r'])
}

/// Like `needs_quotes`, for a column name. More names need quotes, because readers detect the
/// separator from the header and trim its spaces.
pub(crate) fn name_needs_quotes(name: &str, null: &str) -> bool {
    let has_blank = name.starts_with(' ') || name.ends_with(' ');
    needs_quotes(name, null) || has_blank || name.contains([';', '\t', '|'])
}

/// Returns the prefix that prevents a spreadsheet from running this text as a formula, or an empty
/// string.
pub(crate) fn formula_guard(text: &str) -> &'static str {
    if text.starts_with(['=', '+', '-', '@', '\t', '\r', '\n']) { "'" } else { "" }
}

/// Escapes text for use between the quotes of a CSV field.
pub(crate) fn within_quotes(text: &str) -> String {
    text.replace('"', "\"\"")
}

/// Escapes text as a TSV field.
pub(crate) fn escaped(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '\\' => out.push_str("\\\\"),
            '\t' => out.push_str("\\t"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            _ => out.push(character),
        }
    }
    out
}
