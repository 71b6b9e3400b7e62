//! For `restore --table` from an earlier state of the database: checks with the node whether
//! primary keys have been reused since that state.
//!
//! If a row was deleted and its key given to a new row, matching rows by key would mix up the two.
//! `--assume-unaffected` is the user's assertion that this has not happened. A node can often establish the
//! same from its undo log, so that the user need not be asked. Concurrent writes can invalidate the
//! result, so it is checked again just before and after the restore.

use std::collections::BTreeSet;

use serde_json::json;

use crate::client::connection::{CallBody, ClientCall, SideEffect, TimeoutPolicy};
use crate::client::point_in_time::live_cluster;
use crate::client::session::Session;
use crate::recovery::restore::Point;
use crate::recovery::revert::{SameRowsRequest, SameRowsResponse};

/// The node's findings on key reuse in the restored tables and their foreign key parents, since the
/// state `since`.
pub(super) struct SameRows<'s> {
    since: Option<Point>,
    /// The names of the tables that are being restored.
    restored: &'s [String],
    /// The names, in lower case, of the tables in which no key was reused.
    pub(super) tables: BTreeSet<String>,
}

impl<'s> SameRows<'s> {
    /// Queries the node. The result lists no table if the node cannot determine it; the restore
    /// then requires the user's confirmation where it matters.
    pub(super) fn fetch(
        since: Option<Point>,
        restored: &'s [String],
        session: &mut Session,
    ) -> Self {
        Self::fetch_until(since, restored, 0, session)
    }

    /// Like `fetch`, but considers only the entries before `end`, or all entries if `end` is 0.
    fn fetch_until(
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
            let answer: SameRowsResponse = serde_json::from_value(response.json().ok()?).ok()?;
            // Compare the states, because `since` may come from the archive of another cluster.
            (answer.since == since).then_some(answer.same_rows)
        });
        Self { since, restored, tables: answer.unwrap_or_default() }
    }

    /// Queries the node again. Returns a table in which a key may have been reused in the meantime.
    pub(super) fn recheck(&self, session: &mut Session) -> Option<String> {
        // Without any earlier finding there is nothing to check again.
        self.tables.first()?;
        let now = Self::fetch(self.since, self.restored, session);
        self.tables.difference(&now.tables).next().cloned()
    }

    /// Like `recheck`, for the parent tables just after the restore. The restore's own entry is
    /// excluded, because its statements are not known.
    pub(super) fn recheck_parents(&self, session: &mut Session) -> Option<String> {
        let is_parent =
            |name: &&String| !self.restored.iter().any(|table| table.eq_ignore_ascii_case(name));
        self.tables.iter().find(is_parent)?;
        let changes = live_cluster::history_page(0, &mut session.client).map(|page| page.changes);
        let restore = changes.iter().flatten().find(|change| change.script_comment().is_some());
        let end = restore.map_or(0, |change| change.entry);
        let now = Self::fetch_until(self.since, self.restored, end, session);
        self.tables.difference(&now.tables).find(is_parent).cloned()
    }
}
