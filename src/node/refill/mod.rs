//! A *refill*: before a member starts, it fetches from its peers the files without which it cannot
//! run.
//!
//! Those are its identity file, and a database with a checkpoint record (`db/mark`). The database
//! arrives as a *delta* (only the blocks that differ), which is written over the old file. A
//! running member that has no free space for a Raft snapshot therefore also restarts to refill. The
//! log and the vote are left to `directory`, which can determine whether they are intact.
//!
//! | lost | what the member does |
//! |---|---|
//! | `identity` and its copy | finds its own record in the membership |
//! | `db/mark` and its copy | writes a peer's delta over its database |
//! | the database or its WAL | moves them aside, and fetches the leader's database |
//! | the same, without enough free space | restarts, and writes a delta over the old file |
//!
//! A member at a new Raft address finds its peers through `-join`, discovery or `setup/members`. It
//! uses these calls:
//!
//! | call | request | response |
//! |---|---|---|
//! | `offer` | empty | the peer's membership, its log position and whether it is healthy |
//! | `delta` | `node`, its `raft` address, a random `ticket` | a new snapshot's size and state |
//! | `delta` | the same, the next `offset`, its checksums | the delta of that window of the file |
//! | `ticket` | the ticket, sent back to the member's address | whether it is the member's |
//!
//! | file | purpose |
//! |---|---|
//! | `decide` | whether a node may overwrite its files, and from which peer |
//! | `fetch` | the starting node: what it has lost, and the transfer |
//! | `source` | the peer's side of the calls |
//! | `watch` | restarts a running node that has no free space for a snapshot |

mod decide;
pub(super) mod fetch;
pub(super) mod source;
pub(super) mod watch;
