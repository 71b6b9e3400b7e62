//! Lends the committed database to the writer while SQL runs in the draft.
//!
//! A flush moves pages from the cache into the files, and changes none of them. The draft looks for
//! each page anew. So a snapshot can be pinned in the middle of a statement.

use super::apply::Applier;
use crate::db::run::fault::Fault;
use crate::db::run::meanwhile;
use crate::db::state_machine::StateMachine;
use crate::memory;

/// Work between the instructions of a statement. It runs thousands of times a second. It may pin
/// snapshots, but must not apply entries or run SQL.
pub(crate) type Pause<'p> = &'p mut dyn FnMut(&mut StateMachine);

impl StateMachine {
    /// Runs `work` in the draft. A fault discards the draft, because the partial changes of the
    /// failed request cannot be separated from the rest.
    pub(super) fn in_draft<T>(
        &mut self,
        pause: Pause<'_>,
        work: impl FnOnce(&mut Applier) -> Result<T, Fault>,
    ) -> Result<T, Fault> {
        self.drafting()?;
        let mut drafting = self.drafting.take().expect("it was just made");
        let mut pause = || memory::uncharged(|| pause(self));
        let done = meanwhile::with_pauses(&mut pause, || work(drafting.applier()))?;
        self.drafting = Some(drafting);
        Ok(done)
    }
}
