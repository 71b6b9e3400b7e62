//! Turns results and errors into responses.

pub(super) mod dates;
pub(super) mod errors;
pub(super) mod json;
pub(super) mod pieces;
pub(super) mod reply;
pub(super) mod results;
pub(super) mod rows;
pub(super) mod table;
pub(super) mod tag;
pub(super) mod text;
