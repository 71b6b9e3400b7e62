//! Small utilities that every layer may use. They depend on no other part of the crate.

pub(crate) mod advice;
pub(crate) mod build;
pub(crate) mod clock_record;
pub(crate) mod clock_steps;
pub(crate) mod column_kind;
pub(crate) mod compact_bytes;
pub(crate) mod error_code;
pub(crate) mod hex;
pub(crate) mod holes;
pub(crate) mod injected_bug;
pub(crate) mod interner;
pub(crate) mod packed;
pub(crate) mod separated;
pub(crate) mod short_search;
pub(crate) mod sql_cause;
pub(crate) mod stop;
pub(crate) mod streams;
pub(crate) mod target_url;
pub(crate) mod utc;
pub(crate) mod words;
