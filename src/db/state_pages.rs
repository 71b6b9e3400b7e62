//! One state of a database, as its pages.

use std::io;

/// The pages of a database that does not change.
pub(crate) trait StatePages: Send + Sync {
    fn page_bytes(&self) -> u32;

    /// How many pages it has; at least 1.
    fn pages(&self) -> u32;

    /// Fills `into` with one whole page, counted from 1. A page is exact, or the call fails.
    fn read(&self, number: u32, into: &mut [u8]) -> io::Result<()>;
}
