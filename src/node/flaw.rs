//! Bugs that tests inject to check that the node simulation finds them. Other builds omit them.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flaw {
    /// Requests are acknowledged although their entry came from an outdated draft and had no
    /// effect.
    AnswersForVoid,
    /// A body that has become the database is reused when the same file is loaded again.
    UsedFileStaysBody,
}

/// Always false outside unit tests.
#[cfg(not(test))]
pub(super) const fn planted(_: Flaw) -> bool {
    false
}

#[cfg(test)]
pub(super) use planting::{plant, planted};

#[cfg(test)]
mod planting {
    use std::cell::Cell;

    use super::Flaw;

    std::thread_local! {
        static PLANTED: Cell<Option<Flaw>> = const { Cell::new(None) };
    }

    /// Whether this bug is enabled on the current thread.
    pub(in crate::node) fn planted(flaw: Flaw) -> bool {
        PLANTED.get() == Some(flaw)
    }

    /// Enables one bug, or none, on the current thread.
    pub(in crate::node) fn plant(flaw: Option<Flaw>) {
        PLANTED.set(flaw);
    }
}
