//! The command line: its parser, its help, and the checks on it.

pub(super) mod arguments;
pub(super) mod help;
pub(super) mod ignored_options;
pub(super) mod manual;
pub(super) mod misread_help;
pub(super) mod values;
