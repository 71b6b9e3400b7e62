//! Promise 5: a read, a dry run or a failed operation changes nothing. In particular, it must not
//! shorten the undo log, from which a node reconstructs its earlier states.

mod crowded;
mod headroom;
mod looks;
mod reach;
mod warnings;
mod writes;
