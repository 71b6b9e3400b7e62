//! Tokenizes SQL by SQLite's rules (SQLite: lang_keywords.html, lang_comment.html).
//!
//! Tokens are only inspected. SQLite always runs the client's original text. Invalid input, such as
//! an open quote, also becomes a token, so the tokens always concatenate to the text. The lexer
//! does not allocate, because every write passes through it.

/// The kind of a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Whitespace or a comment.
    Blank,
    /// A keyword or a bare name.
    Word,
    /// A name in `""`, `` `` `` or `[]`. SQLite may treat one in `""` as a string literal.
    Quoted,
    /// A literal in `''`.
    Text,
    /// A number or a variable.
    Value,
    /// One character of anything else.
    Sign,
}

/// One SQL token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Token<'s> {
    /// The token's kind.
    pub kind: Kind,
    /// The source text, including quotes. Never empty.
    pub text: &'s str,
}

impl<'s> Token<'s> {
    /// The first token of `sql`, if it is a word that begins with an ASCII letter.
    #[inline]
    fn leading_word(sql: &'s str) -> Option<Self> {
        let is_word = sql.as_bytes().first()?.is_ascii_alphabetic();
        is_word.then(|| Self { kind: Kind::Word, text: &sql[..run(sql, is_name)] })
    }

    /// Whether this is the unquoted `word`, ignoring case.
    #[inline]
    pub fn is_word(&self, word: &str) -> bool {
        self.kind == Kind::Word && self.text.eq_ignore_ascii_case(word)
    }

    /// Whether this is the punctuation character `sign`.
    #[inline]
    pub fn is_sign(&self, sign: &str) -> bool {
        self.kind == Kind::Sign && self.text == sign
    }

    /// Returns the token without enclosing quotes, if it can be a name. Doubled quotes stay
    /// doubled, because the names that callers look for contain none.
    pub fn name(&self) -> Option<&'s str> {
        match self.kind {
            Kind::Word => Some(self.text),
            Kind::Quoted | Kind::Text => {
                Some(self.text.get(1..self.text.len() - 1).unwrap_or_default())
            }
            Kind::Blank | Kind::Value | Kind::Sign => None,
        }
    }

    /// Returns the name without quotes, and with doubled quotes unescaped.
    pub(crate) fn unquoted(&self) -> Option<String> {
        let name = self.name()?;
        Some(match self.text.get(..1) {
            Some(quote @ ("\"" | "'" | "`")) => name.replace(&quote.repeat(2), quote),
            _ => name.to_owned(),
        })
    }
}

/// Returns the non-blank tokens up to the first NUL, where SQLite stops reading.
pub(crate) fn non_blank(sql: &str) -> impl Iterator<Item = Token<'_>> + Clone {
    let before_nul = Tokens::of(sql).take_while(|token| !token.is_sign("\0"));
    before_nul.filter(|token| token.kind != Kind::Blank)
}

/// Returns the first token of the first statement.
pub(super) fn head(sql: &str) -> Option<Token<'_>> {
    // This fast path matters, because each statement of a bulk insert is classified many times, and
    // nearly all begin with a keyword.
    Token::leading_word(sql.trim_ascii_start())
        .or_else(|| non_blank(sql).find(|token| !token.is_sign(";")))
}

/// The tokens of a text, in order.
#[derive(Clone, Debug)]
pub struct Tokens<'s> {
    rest: &'s str,
}

impl<'s> Tokens<'s> {
    /// Tokenizes `sql`.
    pub fn of(sql: &'s str) -> Self {
        Self { rest: sql }
    }
}

impl<'s> Iterator for Tokens<'s> {
    type Item = Token<'s>;

    fn next(&mut self) -> Option<Token<'s>> {
        let first = *self.rest.as_bytes().first()?;
        let (kind, length) = measure(self.rest, first);
        let (text, rest) = self.rest.split_at(length);
        self.rest = rest;
        Some(Token { kind, text })
    }
}

/// SQLite treats the byte order mark as whitespace.
const BYTE_ORDER_MARK: &str = "\u{feff}";

/// Kind and length in bytes of the token that begins with `first`.
fn measure(rest: &str, first: u8) -> (Kind, usize) {
    match first {
        _ if is_blank(first) => (Kind::Blank, run(rest, is_blank)),
        b'-' if rest.starts_with("--") => (Kind::Blank, through(rest, 2, "\n")),
        b'/' if rest.starts_with("/*") => (Kind::Blank, through(rest, 2, "*/")),
        b'\'' => (Kind::Text, quoted_length(rest, '\'')),
        b'"' | b'`' => (Kind::Quoted, quoted_length(rest, char::from(first))),
        b'[' => (Kind::Quoted, through(rest, 1, "]")),
        b'0'..=b'9' => (Kind::Value, run(rest, |byte| is_name(byte) || byte == b'.')),
        b':' | b'@' | b'$' | b'#' | b'?' => (Kind::Value, 1 + run(&rest[1..], is_name)),
        0xef if rest.starts_with(BYTE_ORDER_MARK) => (Kind::Blank, BYTE_ORDER_MARK.len()),
        _ if is_name(first) => (Kind::Word, run(rest, is_name)),
        _ => (Kind::Sign, 1),
    }
}

fn is_blank(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\n' | b'\r' | b'\x0c')
}

/// Whether SQLite allows `byte` in an identifier.
fn is_name(byte: u8) -> bool {
    const IS_NAME: [bool; 256] = {
        let (mut table, mut byte) = ([true; 256], 0_u8);
        while byte.is_ascii() {
            table[byte as usize] = byte.is_ascii_alphanumeric() || byte == b'_' || byte == b'$';
            byte += 1;
        }
        table
    };
    IS_NAME[usize::from(byte)]
}

/// Length of the prefix whose bytes all satisfy `is_part`.
fn run(text: &str, is_part: impl Fn(u8) -> bool) -> usize {
    text.bytes().position(|byte| !is_part(byte)).unwrap_or(text.len())
}

/// Length through the first `end` at or after `from`, or the whole length if there is none.
fn through(text: &str, from: usize, end: &str) -> usize {
    text[from..].find(end).map_or(text.len(), |at| from + at + end.len())
}

/// Length through the closing quote, skipping doubled quotes.
fn quoted_length(text: &str, quote: char) -> usize {
    let mut at = 1;
    while let Some(offset) = text[at..].find(quote) {
        at += offset + 1;
        if !text[at..].starts_with(quote) {
            return at;
        }
        at += 1;
    }
    text.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_concatenate_to_the_text() {
        let sql = "SELECT 'it''s', \"a\"\"b\", [c d],`e` -- x\n/* y */, 1.5e3, f_$\u{e9}<>?1;'open";
        let tokens: Vec<_> = Tokens::of(sql).collect();
        assert_eq!(tokens.iter().map(|token| token.text).collect::<String>(), sql);
        let texts = |kind| -> Vec<&str> {
            tokens.iter().filter(|token| token.kind == kind).map(|token| token.text).collect()
        };
        assert_eq!(texts(Kind::Text), ["'it''s'", "'open"]);
        assert_eq!(texts(Kind::Quoted), ["\"a\"\"b\"", "[c d]", "`e`"]);
        assert_eq!(texts(Kind::Word), ["SELECT", "f_$\u{e9}"]);
        assert_eq!(texts(Kind::Value), ["1.5e3", "?1"]);
        assert!(texts(Kind::Blank).contains(&"-- x\n") && texts(Kind::Blank).contains(&"/* y */"));
    }

    #[test]
    fn a_byte_order_mark_is_a_blank_and_hides_no_word() {
        let words: Vec<_> =
            Tokens::of("\u{feff}COMMIT \u{feff}a\u{feff}").filter_map(|t| t.name()).collect();
        assert_eq!(words, ["COMMIT", "a\u{feff}"]);
    }

    #[test]
    fn open_quotes_and_comments_end_with_the_text() {
        for sql in ["'", "\"", "[", "`", "--", "/*", "'a''", "/* a", "$"] {
            assert_eq!(Tokens::of(sql).count(), 1, "{sql}");
            let mut names = Tokens::of(sql).filter_map(|token| token.name());
            assert!(names.all(|name| name.len() <= sql.len()), "{sql}");
        }
    }
}
