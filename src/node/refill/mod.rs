//! Before a member starts, it takes from its peers what it cannot run without.
//!
//! That is its identity, and a database with a mark. The database comes as a delta that is written
//! over the old file. The log and the vote are left to `directory`, which knows whether they are
//! whole. A running member that has no room for a snapshot restarts to take this way.
//!
//! | call | request | response |
//! |---|---|---|
//! | `offer` | empty | the peer's members, its position and whether it is sound |
//! | `delta` | `node`, its `raft` address, a random `ticket` | `bytes` and `standing` of a new snapshot |
//! | `delta` | the same, the next `offset`, its `sums` | the `delta` of that window |
//! | `ticket` | the ticket, sent back to the member's address | whether it is the member's |
//!
//! | file | purpose |
//! |---|---|
//! | `decide` | whether a node may overwrite its files, and with whose |
//! | `fetch` | the starting node: what it has lost, and the transfer |
//! | `source` | the peer's answers |
//! | `watch` | the running node that has no room |
//!
//! | lost                          | the member                                |
//! |-------------------------------|-------------------------------------------|
//! | `identity` and its copy       | finds itself among the members            |
//! | `db/mark` and its copy        | writes a peer's delta over its database   |
//! | the database or its WAL       | sets them aside, and takes the leader's   |
//! | the same, without room for it | restarts, and writes a delta over the old |
//!
//! At a new Raft address it finds its peers through `-join`, discovery or `setup/members`.

mod decide;
pub(super) mod fetch;
pub(super) mod source;
pub(super) mod watch;
