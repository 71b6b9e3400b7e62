//! Parses triggers, and finds the triggers that write to a given table.
//!
//! A revert must know what triggers have done for later statements. This module splits a
//! `CREATE TRIGGER` statement into its event, condition and steps at the level of tokens.

use std::collections::BTreeSet;

use super::{FileSchema, SchemaObject};
use crate::engine::sql::lexer::{Token, Tokens};
use crate::engine::sql::statement::{VERBS, WriteStatement, WriteVerb};
use crate::engine::sql::tokens::{is_any, name_of, words};

/// The parts of a `CREATE TRIGGER`.
pub(crate) struct Trigger<'e> {
    pub(crate) object: &'e SchemaObject,
    /// The kind of write that fires it.
    pub(crate) event: WriteVerb,
    /// The tokens up to and including BEGIN.
    head: Vec<Token<'e>>,
    /// The statements of the body, with their blanks.
    pub(crate) body: Vec<Vec<Token<'e>>>,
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
        let body: Vec<_> = body.split(|token| token.is_sign(";")).map(<[_]>::to_vec).collect();
        let event = words(&head).find_map(|token| WriteVerb::from_token(&token))?;
        let condition = words(&head).skip_while(|token| !token.is_word("WHEN")).collect();
        let steps = body.iter().filter_map(|tokens| WriteStatement::parse(tokens)).collect();
        Some(Self { object, event, head, body, condition, steps })
    }

    pub(crate) fn steps_to(&self, target: &str) -> impl Iterator<Item = &WriteStatement<'e>> {
        self.steps.iter().filter(move |step| step.target == target)
    }

    pub(crate) fn runs_after(&self) -> bool {
        words(&self.head)
            .take_while(|token| WriteVerb::from_token(token).is_none())
            .last()
            .is_some_and(|token| token.is_word("AFTER"))
    }

    /// Returns the lower-case columns after UPDATE OF. Empty if there is no such clause.
    pub(crate) fn watched_columns(&self) -> Vec<String> {
        let timing = words(&self.head).take_while(|token| !token.is_word("ON"));
        // INSTEAD OF comes before the event.
        let list = timing.skip_while(|token| !token.is_word("UPDATE")).skip(2);
        list.filter_map(|token| name_of(&token)).collect()
    }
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
