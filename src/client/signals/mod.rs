//! What the client does when a signal, such as Ctrl-C, arrives.

pub(super) mod cancel;
pub(super) mod ctrl_c;
pub(super) mod interrupt;
