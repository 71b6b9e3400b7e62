//! Compares two database files, and writes the SQL that turns the first into the second.

pub use crate::engine::compare::{
    Change, Comparison, Counts, DiffError, Difference, Number, Purpose, Tally,
};
