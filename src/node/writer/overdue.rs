//! Drops the writes that have waited for their whole timeout, and those whose client has gone.
//!
//! A request in the queue has had no effect, and only the writer thread takes it from there. So one
//! that is dropped here is never applied.

use std::time::{Duration, Instant};

use super::saving::Saver;
use crate::node::proposals::Terms;
use crate::node::requests::ProposeError;
use crate::os;

const OVERDUE: &str = "nothing was written: earlier writes kept this one from beginning within its \
                       timeout; send it again, or raise the parameter timeout";

const ABANDONED: &str = "nothing was written: the client had gone before this write could begin";

impl Saver {
    /// How long the writer may sleep before a waiting request is overdue.
    pub(super) fn until_overdue(&self) -> Duration {
        self.overdue_at().map_or(Duration::MAX, |at| at.saturating_duration_since(os::now()))
    }

    fn overdue_at(&self) -> Option<Instant> {
        self.requests.iter().filter_map(|request| request.terms.begin_by).min()
    }

    pub(super) fn drop_overdue(&mut self) {
        // Each check is a system call, so the other requests are checked when their turn comes.
        while let Some(first) = self.requests.pop_front_if(|first| first.terms.is_abandoned()) {
            first.refuse(&self.board, ProposeError::NotReady(ABANDONED.to_owned()));
        }
        let Some(first) = self.overdue_at() else { return };
        let now = os::now();
        if first <= now {
            self.drop_all(|terms| terms.begin_by.is_some_and(|by| by <= now));
        }
    }

    pub(super) fn drop_old_looks(&mut self) {
        if self.requests.iter().any(|request| request.terms.is_old_look()) {
            self.drop_all(Terms::is_old_look);
        }
    }

    fn drop_all(&mut self, is_dropped: impl Fn(&Terms) -> bool) {
        for request in std::mem::take(&mut self.requests) {
            if is_dropped(&request.terms) {
                request.refuse(&self.board, ProposeError::NotReady(OVERDUE.to_owned()));
            } else {
                self.requests.push_back(request);
            }
        }
    }
}
