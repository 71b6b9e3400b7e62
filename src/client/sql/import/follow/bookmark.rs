//! The progress record that lets `import --follow` store each line of a pipe exactly once.
//!
//! The *bookmark* is a row in the cluster's table of idempotency keys. It has a random key, and its
//! `answer` column holds the number of the last stored line. Each request begins with three
//! *guards*, which are statements that abort the transaction when their check fails:
//!
//! | guard | action                                | fails if the bookmark                     |
//! |-------|---------------------------------------|-------------------------------------------|
//! | 0     | checks that the bookmark exists       | has expired, or was removed by a restore  |
//! | 1     | compares it with the last stored line | was set back by a restore or a takeover   |
//! | 2     | moves it to the request's last line   | has reached the request's first line      |
//!
//! A failure of guard 1 causes a warning, and a failure of guard 2 means that the request is a
//! repeat whose rows are already stored.
//!
//! An idempotency key for each request would not work: a dozen sensors would fill the table of
//! keys, and a repeated request whose key had expired would run again.

use std::ops::RangeInclusive;

use super::requests::{add_record, change_record, require_record};
use super::sender::{Delivery, ProgressRecord};
use crate::client::failure::Failure;
use crate::client::session::Session;
use crate::client::sql::import::wire::RowPlace;
use crate::client::terminal;
use crate::common::os;

pub(super) struct PipeBookmark<'n> {
    /// The name of the input for messages.
    name: &'n str,
    /// The key of the bookmark's row. `None` if the next request must create a new bookmark.
    key: Option<String>,
    /// The last line that was stored under this key, or 0.
    recorded: u64,
}

impl<'n> PipeBookmark<'n> {
    pub(super) fn new(name: &'n str) -> Self {
        Self { name, key: None, recorded: 0 }
    }
}

impl ProgressRecord for PipeBookmark<'_> {
    fn guards(
        &mut self,
        session: &mut Session,
        lines: RangeInclusive<u64>,
        _: &[RowPlace],
    ) -> Result<Vec<String>, Failure> {
        let key = if let Some(key) = &self.key {
            key
        } else {
            let key = format!("import {}", os::random_name());
            add_record(session, &key, "x'', 0")?;
            &*self.key.insert(key)
        };
        let (first, last) = lines.into_inner();
        let is_current = format!("answer + 0 >= {}", self.recorded);
        let checks = [require_record(key, "1"), require_record(key, &is_current)];
        let change = format!("answer = CASE WHEN answer + 0 < {first} THEN {last} END");
        Ok([checks, change_record(key, &change)].concat())
    }

    fn explain(&mut self, guard: usize, may_be_stored: bool) -> Option<Delivery> {
        if guard > 1 {
            return Some(Delivery::Stored);
        }
        let line = std::mem::take(&mut self.recorded);
        if line > 0 {
            terminal::print_error(format_args!(
                "{}:{line}: the record that this line was stored is gone. After a restore or a \
                 takeover, rows up to here may be missing, and they are not sent again",
                self.name
            ));
        }
        if guard == 1 && line > 0 {
            None
        } else if may_be_stored {
            Some(Delivery::Unknown)
        } else {
            self.key = None;
            None
        }
    }

    fn advance(&mut self, line: u64) {
        self.recorded = line;
    }
}
