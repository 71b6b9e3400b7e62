//! Quotes and escapes the fields of CSV and TSV, alike for the server and the client.

/// NULL in TSV.
pub(crate) const TSV_NULL: &str = "\\N";

/// Whether a CSV value needs quotes. They also keep text apart from NULL, which is written `null`.
pub(crate) fn needs_quotes(text: &str, null: &str) -> bool {
    text.is_empty() || text == null || text == TSV_NULL || text.contains([',', '"', '\n', '\r'])
}

/// The same for a column's name. Readers detect the separator from the header and trim its spaces.
pub(crate) fn name_needs_quotes(name: &str, null: &str) -> bool {
    let has_blank = name.starts_with(' ') || name.ends_with(' ');
    needs_quotes(name, null) || has_blank || name.contains([';', '\t', '|'])
}

/// What must stand before this text, so that a spreadsheet does not run it as a formula.
pub(crate) fn formula_guard(text: &str) -> &'static str {
    if text.starts_with(['=', '+', '-', '@', '\t', '\r', '\n']) { "'" } else { "" }
}

/// Text as it stands between the quotes of a CSV field.
pub(crate) fn within_quotes(text: &str) -> String {
    text.replace('"', "\"\"")
}

/// Text as a TSV field.
pub(crate) fn escaped(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for letter in text.chars() {
        match letter {
            '\\' => out.push_str("\\\\"),
            '\t' => out.push_str("\\t"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            _ => out.push(letter),
        }
    }
    out
}
