//! Asks the node what `--same-rows` would vouch for, when tables come from a past state.

use std::collections::BTreeSet;

use serde_json::json;

use crate::client::connection::{CallBody, ClientCall, SideEffect, TimeoutPolicy};
use crate::client::live_cluster;
use crate::client::session::Session;
use crate::restore::Point;
use crate::revert::{ReusedParents, SameRowsAnswer, SameRowsRequest};

/// The tables and parents in which no key has passed to another row since a state.
pub(super) struct SameRows<'s> {
    since: Option<Point>,
    restored: &'s [String],
    /// In lower case.
    pub(super) tables: BTreeSet<String>,
    pub(super) reused: ReusedParents,
    /// Whether the node has read that from its past. The user knows no better then.
    pub(super) is_from_past: bool,
}

impl<'s> SameRows<'s> {
    /// Has no table if the node cannot tell. The restore then asks the user where it matters.
    pub(super) fn ask(since: Option<Point>, restored: &'s [String], session: &mut Session) -> Self {
        Self::ask_until(since, restored, 0, session)
    }

    /// Only the entries before `end` count, or all if that is 0.
    fn ask_until(
        since: Option<Point>,
        restored: &'s [String],
        end: u64,
        session: &mut Session,
    ) -> Self {
        let route = format!("db/archive/keys?index={end}");
        let answer = since.and_then(|since| {
            let request = SameRowsRequest { before: since.entry + 1, tables: restored.to_vec() };
            let body = json!(request).to_string();
            let body = CallBody::Json(body.as_bytes());
            let call = ClientCall::post(&route, body, SideEffect::None);
            let response = session.client.send(call.with_timeout(TimeoutPolicy::Idle)).ok()?;
            let answer: SameRowsAnswer = serde_json::from_value(response.json().ok()?).ok()?;
            // The state may come from the archive of another cluster.
            (answer.since == since).then_some((answer.same_rows, answer.reused))
        });
        let (is_from_past, (tables, reused)) = (answer.is_some(), answer.unwrap_or_default());
        Self { since, restored, tables, reused, is_from_past }
    }

    fn differs_from(&self, now: &Self) -> Option<String> {
        let other = self.reused.iter().find(|(name, keys)| now.reused.get(*name) != Some(keys));
        other.map(|it| it.0).or(self.tables.difference(&now.tables).next()).cloned()
    }

    /// Asks again. Returns a table for which the node no longer vouches.
    pub(super) fn outdated(&self, session: &mut Session) -> Option<String> {
        self.tables.first().or(self.reused.keys().next())?;
        let now = Self::ask(self.since, self.restored, session);
        self.differs_from(&now)
    }

    /// The same for the parents, just after the restore. Its own entry does not count, because its
    /// triggers may have written to them.
    pub(super) fn overtaken(mut self, session: &mut Session) -> Option<String> {
        self.tables.retain(|name| !self.restored.iter().any(|it| it.eq_ignore_ascii_case(name)));
        self.tables.first().or(self.reused.keys().next())?;
        let changes = live_cluster::history_page(0, &mut session.client).map(|page| page.changes);
        let own = changes.iter().flatten().find(|change| change.own_comment().is_some());
        let end = own.map_or(0, |it| it.entry);
        let now = Self::ask_until(self.since, self.restored, end, session);
        self.differs_from(&now)
    }
}
