//! The members of the cluster: who they are, which changes are allowed, and where they are stored.

pub(super) mod changes;
pub(super) mod describe;
pub(super) mod identity_file;
pub(super) mod membership;
pub(super) mod peers_file;
pub(super) mod ranking;
pub(super) mod routes;
