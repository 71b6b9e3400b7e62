//! Carries the cluster's settings to each encrypted target, and from there into a new cluster.
//!
//! | file | purpose |
//! |---|---|
//! | `writer` | the thread that keeps the file at a target current |
//! | `apply` | giving a cluster the settings of a lost one |
//! | `other_writer` | noticing that the old cluster still uses a target |

mod apply;
mod other_writer;
pub(super) mod writer;
