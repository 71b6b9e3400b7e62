//! A time that fits into an atomic number.

use std::sync::OnceLock;
use std::time::Instant;

use crate::os;

/// Returns milliseconds since the first call, plus 1 so that the result is never 0.
pub(super) fn elapsed() -> u64 {
    static START: OnceLock<Instant> = OnceLock::new();
    let since = os::since(*START.get_or_init(os::now));
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX).saturating_add(1)
}
