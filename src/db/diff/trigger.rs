//! Reads from `CREATE TRIGGER` when it fires and which tables its statements write to.

use super::schema::Element;
use crate::db::sql::lexer::{Kind, Token, Tokens};

const EVENTS: [&str; 3] = ["INSERT", "UPDATE", "DELETE"];

/// The words that can begin a statement of a trigger.
const VERBS: [&str; 7] = ["INSERT", "UPDATE", "DELETE", "REPLACE", "SELECT", "WITH", "VALUES"];

pub(in crate::db) struct Trigger<'e> {
    pub(in crate::db) element: &'e Element,
    /// One of [`EVENTS`].
    pub(in crate::db) event: &'static str,
    /// The text up to and with BEGIN.
    head: Vec<Token<'e>>,
    /// The statements that write.
    pub(in crate::db) steps: Vec<Step<'e>>,
}

pub(in crate::db) struct Step<'e> {
    /// The table or view that it writes to, in lower case.
    pub(in crate::db) target: String,
    tokens: Vec<Token<'e>>,
}

impl<'e> Trigger<'e> {
    pub(super) fn of(element: &'e Element) -> Option<Self> {
        if element.kind != "trigger" {
            return None;
        }
        let mut head: Vec<_> = Tokens::of(&element.sql).collect();
        // BEGIN can also be a name.
        let begin = (0..head.len()).find(|&at| {
            let is_verb = |token: &Token<'_>| VERBS.iter().any(|verb| token.is_word(verb));
            head[at].is_word("BEGIN")
                && words(&head[at + 1..]).next().is_some_and(is_verb)
                && words(&head[..at]).any(|token| token.is_word("ON"))
        })?;
        let body = head.split_off(begin + 1);
        let event =
            head.iter().find_map(|token| EVENTS.into_iter().find(|event| token.is_word(event)))?;
        let steps = body.split(|token| token.is_sign(";")).filter_map(Step::of).collect();
        Some(Self { element, event, head, steps })
    }

    pub(in crate::db) fn steps_to(&self, target: &str) -> impl Iterator<Item = &Step<'e>> {
        self.steps.iter().filter(move |step| step.target == target)
    }

    pub(in crate::db) fn has_condition(&self) -> bool {
        self.head.iter().any(|token| token.is_word("WHEN"))
    }

    /// Whether the condition or a statement that writes to `target` may read `table`.
    pub(in crate::db) fn mentions(&self, target: &str, table: &str) -> bool {
        let condition = self.head.iter().skip_while(|token| !token.is_word("WHEN"));
        let mut tokens = self.steps_to(target).flat_map(|step| &step.tokens).chain(condition);
        tokens.any(|token| name_of(token).is_some_and(|name| name == table))
    }

    /// The definition with only some of its statements.
    pub(in crate::db) fn reduced(&self, keeps: impl Fn(&Step<'e>) -> bool) -> String {
        let text = |tokens: &[Token<'_>]| tokens.iter().map(|token| token.text).collect::<String>();
        let steps = self.steps.iter().filter(|step| keeps(step));
        let body: String = steps.map(|step| text(&step.tokens) + ";").collect();
        format!("{}{body} END", text(&self.head))
    }
}

impl<'e> Step<'e> {
    fn of(tokens: &[Token<'e>]) -> Option<Self> {
        let words: Vec<_> = words(tokens).collect();
        let mut at = if words.first()?.is_word("UPDATE") {
            if words.get(1)?.is_word("OR") { 3 } else { 1 }
        } else if words[0].is_word("DELETE") {
            2
        } else {
            words.iter().position(|token| token.is_word("INTO"))? + 1
        };
        if words.get(at + 1).is_some_and(|token| token.is_sign(".")) {
            at += 2;
        }
        Some(Self { target: name_of(words.get(at)?)?, tokens: tokens.to_vec() })
    }

    pub(super) fn is_update(&self) -> bool {
        words(&self.tokens).next().is_some_and(|token| token.is_word("UPDATE"))
    }

    /// Whether it holds only two lists of names, and so no function, operator or condition.
    pub(in crate::db) fn is_plain(&self) -> bool {
        let is_simple = |token: &Token<'_>| match token.kind {
            Kind::Sign => "(),.".contains(token.text),
            Kind::Word => !token.is_word("WHERE") && !token.is_word("CASE"),
            Kind::Blank | Kind::Quoted => true,
            Kind::Text | Kind::Value => false,
        };
        self.tokens.iter().all(is_simple)
            && self.tokens.iter().filter(|token| token.is_sign("(")).count() <= 2
    }
}

fn words<'t, 'e>(tokens: &'t [Token<'e>]) -> impl Iterator<Item = &'t Token<'e>> {
    tokens.iter().filter(|token| token.kind != Kind::Blank)
}

/// The name that a token stands for, in lower case.
fn name_of(token: &Token<'_>) -> Option<String> {
    let name = token.name()?.to_ascii_lowercase();
    let quote = token.text.get(..1).filter(|first| "\"'`".contains(first));
    Some(quote.map_or_else(|| name.clone(), |quote| name.replace(&quote.repeat(2), quote)))
}
