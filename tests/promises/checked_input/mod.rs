//! Promise 2: what is loaded has been checked.

mod account;
mod files;
mod on_node;
mod settings;
mod targets;
