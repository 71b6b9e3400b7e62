//! Tests the SQL layer through its public API: outcomes, determinism, refusals, limits and reads.

mod batches;
mod determinism;
mod literals;
mod outcomes;
mod reads;
mod refusals;
mod scripts;
mod support;
