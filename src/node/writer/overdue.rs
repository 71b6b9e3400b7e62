//! Drops the writes that have waited for their whole timeout.
//!
//! A request in the queue has had no effect, and only the writer thread takes it from there. So one
//! that is dropped here is never applied.

use std::time::{Duration, Instant};

use super::saving::Saver;
use crate::node::proposals::Request;
use crate::node::requests::ProposeError;
use crate::os;

const OVERDUE: &str = "nothing was written: earlier writes kept this one from beginning within its \
                       timeout; send it again, or raise the parameter timeout";

impl Saver {
    /// How long the writer may sleep before a waiting request is overdue.
    pub(super) fn until_overdue(&self) -> Duration {
        self.overdue_at().map_or(Duration::MAX, |at| at.saturating_duration_since(os::now()))
    }

    fn overdue_at(&self) -> Option<Instant> {
        self.requests.iter().filter_map(|request| request.begin_by).min()
    }

    pub(super) fn drop_overdue(&mut self) {
        let Some(first) = self.overdue_at() else { return };
        let now = os::now();
        if first > now {
            return;
        }
        let is_overdue = |request: &Request| request.begin_by.is_some_and(|by| by <= now);
        for request in std::mem::take(&mut self.requests) {
            if is_overdue(&request) {
                request.refuse(&self.board, ProposeError::NotReady(OVERDUE.to_owned()));
            } else {
                self.requests.push_back(request);
            }
        }
    }
}
