//! Parses triggers, and finds the triggers that write to a given table.
//!
//! A revert or a table restore must know what the triggers of the live database do when it changes
//! rows. This module splits a `CREATE TRIGGER` statement into its event, condition and steps at the
//! level of tokens, and can assemble a definition with only some of the steps.

use std::collections::BTreeSet;

use super::{FileSchema, SchemaObject};
use crate::engine::db::dump::literal::quote_name;
use crate::engine::db::lexer::{Token, Tokens};
use crate::engine::db::statement::{VERBS, WriteStatement, WriteVerb};
use crate::engine::db::tokens::{is_any, name_of, top_level, words};

/// The value that replaces a RAISE call when a trigger's SELECT is run as an ordinary query, in
/// which SQLite does not allow RAISE.
const RAISED: &str = "'quorlite_raised'";

/// The parts of a `CREATE TRIGGER`.
pub(crate) struct Trigger<'e> {
    pub(crate) object: &'e SchemaObject,
    /// The kind of write that fires it.
    pub(crate) event: WriteVerb,
    /// The tokens up to and including BEGIN.
    head: Vec<Token<'e>>,
    /// The tokens after BEGIN.
    body: Vec<Token<'e>>,
    /// The tokens of `head` from WHEN onwards, without blanks.
    pub(crate) condition: Vec<Token<'e>>,
    /// The statements of the body that write.
    pub(crate) steps: Vec<WriteStatement<'e>>,
}

impl<'e> Trigger<'e> {
    /// Returns `None` if `object` is not a trigger, or cannot be parsed.
    pub(crate) fn parse(object: &'e SchemaObject) -> Option<Self> {
        if object.kind != "trigger" {
            return None;
        }
        let mut head: Vec<_> = Tokens::of(&object.sql).collect();
        // BEGIN can also be an identifier, so the keyword is recognised by its context.
        let begin = (0..head.len()).find(|&at| {
            head[at].is_word("BEGIN")
                && words(&head[at + 1..]).next().is_some_and(|next| is_any(&next, &VERBS))
                && words(&head[..at]).any(|token| token.is_word("ON"))
        })?;
        let body = head.split_off(begin + 1);
        let event = words(&head).find_map(|token| WriteVerb::from_token(&token))?;
        let condition = words(&head).skip_while(|token| !token.is_word("WHEN")).collect();
        let steps =
            body.split(|token| token.is_sign(";")).filter_map(WriteStatement::parse).collect();
        Some(Self { object, event, head, body, condition, steps })
    }

    pub(crate) fn steps_to(&self, target: &str) -> impl Iterator<Item = &WriteStatement<'e>> {
        self.steps.iter().filter(move |step| step.target == target)
    }

    /// Whether the condition or a statement that writes to `target` may read `table`.
    pub(crate) fn mentions(&self, target: &str, table: &str) -> bool {
        let mut tokens = self.steps_to(target).flat_map(|step| &step.rest).chain(&self.condition);
        tokens.any(|token| name_of(token).is_some_and(|name| name == table))
    }

    /// Returns the trigger's definition with only the statements that `keeps` selects.
    pub(crate) fn reduced(&self, keeps: impl Fn(&WriteStatement<'e>) -> bool) -> String {
        format!("{} {}", text_of(&self.head), self.ending(keeps))
    }

    /// Returns the `WHEN ... BEGIN ... END` part of a definition, with this trigger's condition and
    /// only those of its statements that write to `target`.
    pub(crate) fn action_on(&self, target: &str) -> String {
        format!("WHEN {} BEGIN {}", self.when(), self.ending(|step| step.target == target))
    }

    /// Returns the statements that `keeps` selects, followed by END.
    fn ending(&self, keeps: impl Fn(&WriteStatement<'e>) -> bool) -> String {
        let steps = self.steps.iter().filter(|step| keeps(step));
        steps.map(|step| step.text.clone() + ";").collect::<String>() + " END"
    }

    /// Returns the WHEN condition as an expression, or `1` if there is none.
    fn when(&self) -> String {
        let start = self.head.iter().position(|token| token.is_word("WHEN"));
        let tokens = start.and_then(|at| self.head.get(at + 1..self.head.len() - 1));
        tokens.map_or_else(|| "1".to_owned(), |when| format!("({})", text_of(when)))
    }

    /// The words before `ON table`, which include the trigger's timing and event.
    fn timing(&self) -> impl Iterator<Item = Token<'e>> {
        words(&self.head).take_while(|token| !token.is_word("ON"))
    }

    pub(crate) fn is_before(&self) -> bool {
        !self.timing().any(|token| token.is_word("AFTER"))
    }

    /// Returns the quoted columns after UPDATE OF, or `None` if there is no such clause.
    pub(crate) fn watched_columns(&self) -> Option<Vec<String>> {
        let list = self.timing().skip_while(|token| !token.is_word("OF")).skip(1);
        let names: Vec<_> =
            list.filter_map(|token| name_of(&token)).map(|id| quote_name(&id)).collect();
        (!names.is_empty()).then_some(names)
    }

    /// Returns an SQL condition on `old` and `new` that is true if one of the trigger's SELECT
    /// statements would raise an error. Returns `None` if none of them can.
    pub(crate) fn raises(&self) -> Option<String> {
        let queries = self.body.split(|token| token.is_sign(";"));
        let queries = queries.filter(|sql| WriteStatement::parse(sql).is_none()).map(without_raise);
        let tests: Vec<_> = queries
            .filter(|query| query.contains(RAISED))
            .map(|query| format!("{RAISED} IN ({query})"))
            .collect();
        let (when, any) = (self.when(), tests.join(" OR "));
        (!tests.is_empty()).then(|| format!("(CASE WHEN {when} THEN ({any}) IS 1 ELSE 0 END)"))
    }
}

fn text_of(tokens: &[Token<'_>]) -> String {
    tokens.iter().map(|token| token.text).collect()
}

/// Returns the text of a query in which each RAISE is replaced by [`RAISED`], or by NULL for
/// `RAISE(IGNORE)`.
fn without_raise(mut tokens: &[Token<'_>]) -> String {
    let mut text = String::new();
    while let Some(start) = tokens.iter().position(|token| token.is_word("RAISE")) {
        let (before, call) = tokens.split_at(start);
        let end = top_level(call).skip_while(|at| !call[*at].is_sign("(")).nth(1);
        let ignores = words(call).nth(2).is_some_and(|token| token.is_word("IGNORE"));
        text += &format!("{} {} ", text_of(before), if ignores { "NULL" } else { RAISED });
        tokens = &call[end.unwrap_or(call.len())..];
    }
    text + &text_of(tokens)
}

impl FileSchema {
    pub(crate) fn triggers(&self) -> impl Iterator<Item = Trigger<'_>> {
        self.objects.iter().filter_map(Trigger::parse)
    }

    pub(crate) fn triggers_writing_to(&self, target: &str) -> impl Iterator<Item = Trigger<'_>> {
        self.triggers().filter(move |trigger| trigger.steps_to(target).next().is_some())
    }

    /// The tables whose triggers write to `target`, directly or through views.
    pub(crate) fn sources_of(&self, target: &str) -> BTreeSet<String> {
        let (mut sources, mut pending) = (BTreeSet::new(), vec![target.to_owned()]);
        while let Some(target) = pending.pop() {
            for owner in self.triggers_writing_to(&target).map(|trigger| &trigger.object.owner) {
                if sources.insert(owner.clone()) && self.find("view", owner).is_some() {
                    pending.push(owner.clone());
                }
            }
        }
        sources.retain(|owner| self.find("view", owner).is_none());
        sources
    }
}
