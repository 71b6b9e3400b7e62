//! Authentication and authorisation of requests. The API calls `Users` to check each request's
//! credentials against the permissions that it needs.
//!
//! Each user comes from one of two sources: the node's users file, or a *record* in the cluster
//! state (the replicated map of users and settings), which commands change. The users file has
//! rqlite's format: an array of `{"username": .., "password": .., "perms": [..]}`, where the user
//! `*` applies to everyone. A file with any error is rejected as a whole, both at startup and on
//! reload.
//!
//! | file | purpose |
//! |---|---|
//! | `permission` | permissions and their rqlite names |
//! | `users_file` | parses and validates the users file |
//! | `record` | a user as stored in the cluster state, and changes to it |
//! | `sources` | combines the file with the cluster's users |
//! | `anonymous` | what is allowed without a login, as backup targets record it |
//! | `restored` | exports users to an encrypted backup target, and restores them |
//! | `password` | plain and hashed passwords |
//! | `credentials` | parses the `Authorization` header |
//! | `denial` | reports to a client why it was refused |
//! | `limiter` | limits concurrent password checks |
//! | `throttle` | delays responses to wrong passwords |
//! | `users` | checks requests and reloads the file; caches verified passwords |
//!
//! Invariants:
//! * Once there are users, a request with a login is allowed only if that login is correct.
//! * No password, and nothing derived from one, appears in an error, a log line or `Debug`.
//! * Timing does not reveal whether a user exists, if all hashes in the file cost the same.
//! * Attempts from one address are checked against the file one at a time. Sending them in parallel
//!   does not raise the long-term rate of those checks.
//! * A cached password is accepted immediately. Any other password waits behind attempts from the
//!   same address, and is rejected unchecked while that address is blocked. Other addresses delay
//!   it only by competing for hashing slots.
//!
//! Guesses at a cached password are therefore not slowed: anything but an immediate success means
//! "wrong". A right guess looks like an honest client at the same address, so slowing it would let
//! anyone behind a shared proxy lock out all users.

mod anonymous;
mod credentials;
mod denial;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
mod limiter;
mod password;
mod permission;
mod record;
mod restored;
mod sources;
mod throttle;
mod users;
mod users_file;

pub(crate) use anonymous::AnonymousAccess;
pub use credentials::Credentials;
pub(crate) use denial::Denial;
pub use password::{HashError, Scheme, hash};
pub(crate) use password::{NewSecret, hash_chosen};
pub(crate) use permission::{CDC, DEMOTE, KILL, OWN_WORK, PROMOTE, SETTINGS, SETTINGS_OR_BACKUP};
pub use permission::{Needed, Permission};
pub(crate) use record::{ClusterUser, MemberUsers, UserChange, UserError, UsersImport};
pub(crate) use users::CLOSED;
pub use users::{State, Users, Verdict};
pub(crate) use users_file::EVERYBODY;
