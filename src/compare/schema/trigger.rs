//! Parses triggers, and finds those that write to a table.

use std::collections::BTreeSet;

use super::{FileSchema, SchemaObject};
use crate::db::lexer::{Token, Tokens};
use crate::db::statement::{VERBS, WriteStatement, WriteVerb};
use crate::db::tokens::{is_any, name_of, words};

/// The parts of a `CREATE TRIGGER`.
pub(crate) struct Trigger<'e> {
    pub(crate) object: &'e SchemaObject,
    /// The kind of write that fires it.
    pub(crate) event: WriteVerb,
    /// The text up to and with BEGIN.
    head: String,
    /// The tokens from WHEN on, without blanks.
    pub(crate) condition: Vec<Token<'e>>,
    /// The statements that write.
    pub(crate) steps: Vec<WriteStatement<'e>>,
}

impl<'e> Trigger<'e> {
    pub(crate) fn of(object: &'e SchemaObject) -> Option<Self> {
        if object.kind != "trigger" {
            return None;
        }
        let mut head: Vec<_> = Tokens::of(&object.sql).collect();
        // BEGIN can also be a name.
        let begin = (0..head.len()).find(|&at| {
            head[at].is_word("BEGIN")
                && words(&head[at + 1..]).next().is_some_and(|next| is_any(&next, &VERBS))
                && words(&head[..at]).any(|token| token.is_word("ON"))
        })?;
        let body = head.split_off(begin + 1);
        Some(Self {
            object,
            event: words(&head).find_map(|token| WriteVerb::of(&token))?,
            head: head.iter().map(|token| token.text).collect(),
            condition: words(&head).skip_while(|token| !token.is_word("WHEN")).collect(),
            steps: body.split(|token| token.is_sign(";")).filter_map(WriteStatement::of).collect(),
        })
    }

    pub(crate) fn steps_to(&self, target: &str) -> impl Iterator<Item = &WriteStatement<'e>> {
        self.steps.iter().filter(move |step| step.target == target)
    }

    /// Whether the condition or a statement that writes to `target` may read `table`.
    pub(crate) fn mentions(&self, target: &str, table: &str) -> bool {
        let mut tokens = self.steps_to(target).flat_map(|step| &step.rest).chain(&self.condition);
        tokens.any(|token| name_of(token).is_some_and(|name| name == table))
    }

    /// The definition with only some of its statements.
    pub(crate) fn reduced(&self, keeps: impl Fn(&WriteStatement<'e>) -> bool) -> String {
        let steps = self.steps.iter().filter(|step| keeps(step));
        let body: String = steps.map(|step| step.text.clone() + ";").collect();
        format!("{}{body} END", self.head)
    }
}

impl FileSchema {
    pub(crate) fn triggers(&self) -> impl Iterator<Item = Trigger<'_>> {
        self.objects.iter().filter_map(Trigger::of)
    }

    pub(crate) fn triggers_writing_to(&self, target: &str) -> impl Iterator<Item = Trigger<'_>> {
        self.triggers().filter(move |trigger| trigger.steps_to(target).next().is_some())
    }

    /// The tables whose triggers write to `target`, directly or through views.
    pub(crate) fn sources_of(&self, target: &str) -> BTreeSet<String> {
        let (mut found, mut open) = (BTreeSet::new(), vec![target.to_owned()]);
        while let Some(target) = open.pop() {
            for owner in self.triggers_writing_to(&target).map(|trigger| &trigger.object.owner) {
                if found.insert(owner.clone()) && self.find("view", owner).is_some() {
                    open.push(owner.clone());
                }
            }
        }
        found.retain(|owner| self.find("view", owner).is_none());
        found
    }
}
