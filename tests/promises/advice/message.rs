//! Extracts the suggested `quorlite` and `quorlited` commands from a message, as a human reader
//! would.

/// An unquoted command within a sentence ends before any of these words.
const PROSE: [&str; 35] = [
    "adds", "and", "brings", "can", "changes", "explains", "for", "gets", "goes", "if", "into",
    "lists", "makes", "numbers", "on", "or", "prints", "puts", "runs", "says", "sets", "shows",
    "takes", "there", "to", "until", "where", "with", "writes", "again", "first", "is", "does",
    "then", "in",
];

/// Returns each command in `text` as a pair of the preceding text and the command.
pub(in crate::promises) fn commands(text: &str) -> Vec<(&str, &str)> {
    let mut found = Vec::new();
    for (at, name) in text.match_indices("quorlite") {
        let (before, rest) = text.split_at(at);
        let is_word = before.is_empty() || before.ends_with([' ', '\n', '(', '`', '"', '\'']);
        let is_service = before.ends_with("start ") || before.ends_with("-u ");
        if is_word && !is_service && rest[name.len()..].trim_start_matches('d').starts_with(' ') {
            let command = rest[..command_length(rest, before.chars().next_back())].trim_end();
            found.extend(command.contains(' ').then_some((before, command)));
        }
    }
    found
}

/// Returns the length of the command at the start of `text`. `before` is the character that
/// precedes it.
fn command_length(text: &str, before: Option<char>) -> usize {
    if let Some(quote @ ('`' | '"' | '\'')) = before {
        return text.find(quote).unwrap_or(text.len());
    }
    let mut quote = None;
    for (at, letter) in text.char_indices() {
        let rest = &text[at + letter.len_utf8()..];
        match letter {
            _ if quote == Some(letter) => quote = None,
            _ if quote.is_some() => {}
            '\'' | '"' => quote = Some(letter),
            '\n' | ';' | '(' | ')' | '&' | '|' | '<' | '>' | '`' => return at,
            '.' if text[..at].ends_with('.') => {}
            '.' | ',' | ':' if rest.is_empty() || rest.starts_with([' ', '\n']) => return at,
            ' ' if PROSE.contains(&rest.split([' ', ',', '\n']).next().unwrap()) => return at,
            _ => {}
        }
    }
    text.len()
}

/// The first command in the message that begins with `start`.
pub(in crate::promises) fn advised(text: &str, start: &str) -> String {
    let found = commands(text).into_iter().find(|(_, command)| command.starts_with(start));
    found.unwrap_or_else(|| panic!("no {start} in: {text}")).1.to_owned()
}

#[test]
fn a_command_ends_where_the_sentence_goes_on() {
    let text = "run `quorlite a or b`, or quorlited b 'x, y' c.db. Then quorlite c --d lists it \
                (quorlite e). /etc/quorlite has it, and quorlite on a box";
    let found: Vec<_> = commands(text).into_iter().map(|pair| pair.1).collect();
    assert_eq!(
        found,
        ["quorlite a or b", "quorlited b 'x, y' c.db", "quorlite c --d", "quorlite e"]
    );
}
