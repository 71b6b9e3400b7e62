//! `quorlited init`, `join` and `rekey`, which set up a cluster with TLS and passwords, and the
//! running node's support for them.
//!
//! `init` creates a certificate authority (CA), the first users and a secret, and prints a *join
//! token*. On another host, `join` presents the token to a member and receives the same files. Both
//! commands write only ordinary files for existing flags, and store those flags (the *remembered
//! flags*) next to them, in `setup` inside the data directory.
//!
//! The directory `setup` is created by a single rename, so it exists either completely or not at
//! all. Every member holds the CA's key and can admit a new host, so the cluster depends on no
//! particular member.
//!
//! | file | purpose |
//! |---|---|
//! | `commands` | the commands themselves |
//! | `requests` | the commands' requests to a node |
//! | `token` | the join token and its secret |
//! | `handler` | a running node's responses, and its stored list of members |
//! | `https` | additional host names, the operator's own certificate, the constrained CA |
//! | `secret` | how the members agree on the token's secret |
//! | `keys` | creating the shared files, and replacing them on one host |
//! | `rekey`, `key_steps`, `key_watch` | `quorlited rekey`, and the nodes' part in it |
//! | `inherited` | honouring the CA of a lost cluster after a restore |
//! | `spare` | a spare copy from which damaged setup files are repaired |
//! | `locator`, `sightings`, `address_book` | finding the members when addresses change |
//! | `contents` | what a data directory already holds, and which process runs in it |

mod address_book;
mod commands;
mod contents;
mod handler;
mod https;
mod inherited;
mod key_steps;
mod key_watch;
mod keys;
mod locator;
mod rekey;
mod requests;
mod secret;
mod sightings;
mod spare;
mod token;

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use serde_json::json;

use self::address_book::AddressBook;
use self::spare::Spare;
use crate::common::config::remembered::{AUTHORITY_KEY, CLIENT, FLAGS, MEMBERS, SETUP, normalised};
use crate::common::config::{Address, Config, Failure};
use crate::common::disk::durable;
use crate::common::os::fs;
use crate::common::util::advice::{Advice, absolute, advice};
use crate::common::util::hex;
use crate::common::{os, tls};
use crate::node;

pub(super) use commands::{rekey, set_up};
pub(super) use handler::SetupHandler;
pub(super) use key_watch::watch_keys;
pub(super) use locator::Locator;

/// The file with the CA's certificate.
const AUTHORITY: &str = "ca.pem";
/// The file with the node's certificate and its key.
const CERTIFICATE: &str = "node.pem";
const USERS: &str = "users.json";
const PASSWORD: &str = "admin.password";
/// The file with the join token's secret.
const SECRET: &str = "token.secret";
/// The file with the [`AddressBook`].
const ADDRESSES: &str = "addresses";

/// The file with a second password for the user [`ADMIN`], which user management commands cannot
/// change. The password is derived from the CA's key, so all members accept it, and it grants
/// nothing new to someone who can read the setup files.
const OWNER_PASSWORD: &str = "owner.password";
const ADMIN: &str = "admin";

/// The files that a joining host receives from a member.
const SHARED: [&str; 5] = [AUTHORITY, AUTHORITY_KEY, USERS, PASSWORD, SECRET];

/// A marker file that exists until the node first starts with this setup.
const FRESH: &str = "fresh";

/// A marker file on the host where `init` ran, until that host's backup targets and flags have been
/// copied into the replicated cluster state.
const FOUNDING: &str = "founding";

/// A permanent marker file on the host where `init` ran, the *founder*. The cluster follows that
/// host's backup targets and flags.
const FOUNDER: &str = "founder";

/// The name in every node's certificate. Nodes verify this name instead of an address, because
/// addresses may change.
const NODE_NAME: &str = "node.quorlite.internal";

/// The directory `setup` inside a data directory.
#[derive(Clone)]
pub(super) struct SetupDir(PathBuf);

impl SetupDir {
    /// Returns `None` unless `init` or `join` has run on this data directory.
    pub(super) fn find(directory: &Path) -> Option<Self> {
        let dir = directory.join(SETUP);
        [FLAGS, AUTHORITY_KEY, SECRET]
            .iter()
            .any(|name| dir.join(name).exists())
            .then_some(Self(dir))
    }

    pub(super) fn is_founder(directory: &Path) -> bool {
        directory.join(SETUP).join(FOUNDER).exists()
    }

    /// The remembered flags as they are stored now.
    pub(super) fn flags_in(directory: &Path) -> Option<String> {
        Self::find(directory)?.read(FLAGS).ok()
    }

    /// At the first start with this setup, moves aside the data of a single-node cluster that was
    /// never written to. Otherwise a joining host would serve that data while the other members are
    /// unreachable, and a founder would skip `-auto-restore` because of it.
    pub(super) fn set_unused_data_aside(directory: &Path) -> Result<(), SetupError> {
        let fresh = directory.join(SETUP).join(FRESH);
        if Self::find(directory).is_none() || !fresh.exists() {
            return Ok(());
        }
        if contents::is_unused(directory)? {
            node::forget(directory)?;
            log::info!("this node was never written to, so it starts afresh with its setup");
        }
        Ok(durable::remove(&fresh)?)
    }

    /// Updates the node's certificate and `client.conf` for the node's current addresses.
    pub(super) fn refresh(&self, config: &Config) -> Result<(), SetupError> {
        let hosts =
            [&config.http_address, &config.http_advertised].map(|address| address.host.clone());
        self.certify(&https::extra_host_names(config).chain(hosts).collect::<Vec<_>>())?;
        self.write_client_config(&config.http_address)
    }

    /// Issues the node's certificate for `hosts` and this host's own names and addresses, unless
    /// the stored certificate already has exactly these.
    fn certify(&self, hosts: &[String]) -> Result<(), SetupError> {
        let host = host_name();
        let fixed = [NODE_NAME, "localhost", "127.0.0.1", "::1", &host, &format!("{host}.local")];
        let mut names: BTreeSet<String> = fixed.map(str::to_owned).into();
        names.extend(hosts.iter().cloned());
        names.extend(
            if_addrs::get_if_addrs()
                .into_iter()
                .flatten()
                .map(|interface| interface.ip().to_string()),
        );
        let is_name = |name: &String| name.is_ascii() && !name.is_empty() && !name.starts_with('.');
        let names: Vec<String> = names.into_iter().filter(is_name).collect();
        let keys = self.issuing_keys()?;
        let head = format!("# For {}\n", names.join(" ")) + &"# Inherited\n".repeat(keys.len() - 1);
        if !self.read(CERTIFICATE).is_ok_and(|text| text.starts_with(&head)) {
            self.write(CERTIFICATE, &(head + &tls::issue(&keys, &names)?))?;
        }
        self.certify_lan(&names)
    }

    /// Returns the command that connects to this node with its certificate authority and login.
    pub(super) fn client_command(&self) -> Advice {
        advice!("QUORLITE_CONFIG={} quorlite", absolute(&self.0.with_file_name(CLIENT)))
    }

    /// Creates `client.conf`, or updates its `--host` and keeps what the operator has added.
    fn write_client_config(&self, listener: &Address) -> Result<(), SetupError> {
        let mut address = listener.clone();
        if address.is_wildcard() || os::network::is_absent(&address.host) {
            "localhost".clone_into(&mut address.host);
        }
        let path = self.0.with_file_name(CLIENT);
        // An SD card may return zeros for a file that it has lost.
        let old = fs::read_to_string(&path).ok().filter(|text| !text.contains('\0'));
        let old = old.unwrap_or_else(|| {
            format!(
                "# Options of quorlite for the node on this box. Each start sets --host.\n\
                 # curl:        curl --cacert {SETUP}/{AUTHORITY} -u \"admin:$(cat {SETUP}/{PASSWORD})\" URL\n\
                 # application: trust {SETUP}/{AUTHORITY}, and get a login by quorlite users add\n\
                 # More:        quorlite help cluster\n\
                 --scheme=https\n--ca-cert={SETUP}/{AUTHORITY}\n\
                 --user=admin\n--password-file={SETUP}/{PASSWORD}\n"
            )
        });
        let kept = old.lines().filter(|line| !line.starts_with("--host="));
        let new = kept.flat_map(|line| [line, "\n"]).collect::<String>();
        let new = self.with_own_password(&format!("{new}--host={address}\n"));
        Ok(if new == old { Ok(()) } else { durable::replace(&path, new.as_bytes()) }?)
    }

    /// Derives the owner password (see `OWNER_PASSWORD`) from the CA's key.
    fn owner_password(&self) -> Result<String, SetupError> {
        Ok(owner_password(&self.read(AUTHORITY_KEY)?))
    }

    /// The name of the password file with which clients on this host log in.
    fn password_file(&self) -> &'static str {
        if self.0.join(OWNER_PASSWORD).exists() { OWNER_PASSWORD } else { PASSWORD }
    }

    /// Returns the text of `client.conf`, changed to use `password_file`. The text is unchanged if
    /// the operator has chosen another user.
    fn with_own_password(&self, client: &str) -> String {
        if !client.contains(&format!("\n--user={ADMIN}\n")) {
            return client.to_owned();
        }
        client.replace(&format!("{SETUP}/{PASSWORD}"), &format!("{SETUP}/{}", self.password_file()))
    }

    /// Switches `client.conf` to the owner password, so that it keeps working whatever commands do
    /// to the user [`ADMIN`].
    fn use_owner_password(&self) -> Result<(), SetupError> {
        self.write(OWNER_PASSWORD, &(self.owner_password()? + "\n"))?;
        let path = self.0.with_file_name(CLIENT);
        let old = fs::read_to_string(&path).unwrap_or_default();
        let new = self.with_own_password(&old);
        Ok(if new == old { Ok(()) } else { durable::replace(&path, new.as_bytes()) }?)
    }

    /// The address at which this host reaches its own node, according to `client.conf`.
    fn local_address(&self) -> Option<String> {
        let text = fs::read_to_string(self.0.with_file_name(CLIENT)).ok()?;
        text.lines().find_map(|line| line.strip_prefix("--host=")).map(str::to_owned)
    }

    fn read(&self, name: &str) -> Result<String, SetupError> {
        let path = self.0.join(name);
        let text = match fs::read(&path) {
            Err(error) if durable::is_bad_block(&error) => None,
            read => spare::text_of(read.map_err(|error| durable::at(&path, &error))?),
        };
        // Treat an empty CA key as damaged, because passwords derived from it could be guessed by
        // anyone.
        text.filter(|text| name != AUTHORITY_KEY || !text.is_empty())
            .ok_or(SetupError::Damaged(path))
    }

    /// Atomically replaces a setup file if its contents differ, and removes the spare copy first.
    fn write(&self, name: &str, text: &str) -> Result<(), SetupError> {
        if self.read(name).is_ok_and(|old| old == text) {
            return Ok(());
        }
        Ok(self.spare().remove_before(|| durable::replace(&self.0.join(name), text.as_bytes()))?)
    }

    /// Returns an error if a file that the node needs is damaged or missing, so that only `join`
    /// can restore it.
    pub(super) fn lost_file_error(&self) -> Option<SetupError> {
        let names_users = |line: &str| normalised(line.trim()).contains(&format!("={USERS}"));
        let has_own_users = self.read(FLAGS).is_ok_and(|flags| !flags.lines().any(names_users));
        let is_lost = |name: &&str| match self.read(name) {
            Err(SetupError::Damaged(_)) => true,
            _ if [PASSWORD, SECRET].contains(name) || (*name == USERS && has_own_users) => false,
            Ok(text) => text.is_empty(),
            Err(error) => {
                matches!(error, SetupError::Io(io_error) if io_error.kind() == io::ErrorKind::NotFound)
            }
        };
        SHARED.into_iter().find(is_lost).map(|name| SetupError::Damaged(self.0.join(name)))
    }

    /// The other members as last seen, one per line with their Raft and HTTP addresses.
    fn members(&self) -> String {
        self.read(MEMBERS).unwrap_or_default()
    }

    /// The book is empty if its file is missing or damaged.
    pub(super) fn address_book(&self) -> AddressBook {
        serde_json::from_str(&self.read(ADDRESSES).unwrap_or_default()).unwrap_or_default()
    }

    fn store_address_book(&self, book: &AddressBook) -> Result<(), SetupError> {
        self.write(ADDRESSES, &format!("{}\n", json!(book)))
    }

    pub(super) fn spare(&self) -> Spare<'_> {
        Spare::new(&self.0)
    }
}

fn owner_password(authority_key: &str) -> String {
    hex::encode(&token::digest(&format!("owner {authority_key}")))
}

pub(super) fn host_name() -> String {
    let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
    name.replace(|letter: char| !letter.is_ascii_alphanumeric() && !"-.".contains(letter), "")
}

/// Why `init` or `join` failed. No message includes any part of a token.
#[derive(Debug, thiserror::Error)]
pub(in crate::server) enum SetupError {
    #[error("{}", .0.text.trim_end())]
    Flags(Failure),
    #[error(
        "{0} cannot be used with init and join, which configure users, certificates and joining \
         themselves. To change those, edit the files in DIR/setup afterwards"
    )]
    Reserved(String),
    #[error("a value of {0} has a line break, so it cannot be remembered: pass it at each start")]
    Lines(String),
    #[error(
        "the token is truncated or mistyped: copy the whole line that quorlited init prints, or \
         specify a file that contains it"
    )]
    MalformedToken,
    #[error("the token is from a newer release: upgrade this machine")]
    Newer,
    #[error("cannot read the token file: {0}")]
    TokenFile(io::Error),
    #[error(
        "{0} holds data, and joining would replace it. To keep it, run {init} and let the other \
         machines join. To join anyway, stop the node and run {forget}, which moves the data aside",
        init = advice!("quorlited init {}", .0.display()),
        forget = advice!("quorlited forget {}", .0.display())
    )]
    HasData(PathBuf),
    #[error(
        "{0} belongs to a cluster of several nodes that was not created by init, and this node \
         would lose contact with them. To secure that cluster, see: quorlited help users"
    )]
    HasPeers(PathBuf),
    #[error(
        "{0} is set up for a different cluster from the token's. To leave that cluster, stop the \
         node, run {forget} if it has ever started, and rename {0}/setup",
        forget = advice!("quorlited forget {}", .0.display())
    )]
    OtherCluster(PathBuf),
    #[error(
        "{0} has the same keys as the token's cluster, but is a cluster of its own: an SD card or \
         directory was cloned after init. Nothing was changed. To join, stop this node, run \
         {forget} if it has ever started, remove {0}/setup, and repeat this command. forget moves \
         this node's data aside; it is not merged into the cluster",
        forget = advice!("quorlited forget {}", .0.display())
    )]
    Cloned(PathBuf),
    #[error(
        "the token points to this machine itself: run join on the other machines. If this SD card \
         was cloned after init, run quorlited init DIR on the original to get a current token"
    )]
    OwnToken,
    #[error("{0:?} in -http-allow-host is not a host name or IP address, such as node2.lan")]
    BadName(String),
    #[error(
        "no member has admitted this machine, and nothing was changed:\n\
         {0}\n\
         quorlited init DIR on a running member prints a new token"
    )]
    NotAdmitted(String),
    #[error(
        "this node was removed from its cluster. To make it a member again, stop it, run quorlited \
         forget DIR, which moves its data aside, and then quorlited join TOKEN DIR"
    )]
    Removed,
    #[error("the token is from before quorlited rekey: quorlited init DIR prints the current one")]
    RetiredToken,
    /// The node has already stored new keys, and has not yet restarted with them.
    #[error("it is restarting with other new keys")]
    KeysWait,
    #[error("{0} is damaged: remove it, and run quorlited join TOKEN DIR with a new token")]
    DamagedKeys(PathBuf),
    #[error("it runs an older release: upgrade and restart it")]
    OlderRelease,
    #[error("it does not answer ({0}): is its node running?")]
    Unreachable(ureq::Error),
    #[error("it is not a member of the token's cluster, so no secret was sent to it")]
    NotAMember,
    /// A member has refused the request with this message.
    #[error("{0}")]
    Refused(String),
    #[error("the token is wrong, or was replaced")]
    WrongSecret,
    #[error(
        "the token has expired by this node's clock: it is valid for 24 hours, and not at all if a \
         release before 0.8.0 printed it"
    )]
    ExpiredToken,
    #[error(
        "only {0} of {1} voters answer, and a majority must confirm the token: start the others"
    )]
    NoMajority(usize, usize),
    #[error("the token was not replaced on a majority; the local node reports: {0}")]
    NotReplaced(Box<SetupError>),
    #[error("only a running node can replace the token: start the one in {0}")]
    NotRunning(PathBuf),
    #[error(
        "{0} is set up, but its running node is not using the new setup yet. Read its log, and \
         restart it (systemctl restart quorlite). The reason: {1}"
    )]
    NotApplied(PathBuf, Box<SetupError>),
    #[error("the flags are remembered, but not in effect: {0}")]
    NotInEffect(String),
    #[error("it runs with other flags than the remembered ones")]
    OldFlags,
    #[error(
        "the node in {0} could not start with the new flags, so they are not remembered. Its log \
         says why. If it has stopped, start it again (systemctl restart quorlite)"
    )]
    FlagsRolledBack(PathBuf),
    #[error("a node could not start with these flags, so nothing was changed: {0}")]
    NoStart(String),
    #[error("{0} is not set up, so it has no token to replace: is the path correct?")]
    NotSetUp(PathBuf),
    #[error("{0}: run this with sudo, and give all files to the node's user: chown -R USER: DIR")]
    Denied(io::Error),
    #[error("it has not joined the others; can they reach its -raft-addr?")]
    Alone,
    #[error("this node has the id {0}, and an id never changes: omit -node-id")]
    OtherId(String),
    #[error(transparent)]
    Node(#[from] node::StartError),
    #[error(
        "{0} is damaged or missing. Run quorlited join TOKEN DIR, which keeps the data; quorlited \
         init DIR on another member prints the token. If the other members are not a majority, \
         copy ca.*, users.json, *.password and token.secret from one of them, and run quorlited \
         init DIR. A single node needs new keys: rename DIR/setup, and run quorlited init DIR"
    )]
    Damaged(PathBuf),
    #[error("{0} is not a valid list of users: correct it, or copy it from another member")]
    BadUsers(PathBuf),
    #[error(transparent)]
    Certificate(#[from] tls::CannotIssue),
    #[error(transparent)]
    Tls(#[from] tls::Unusable),
    #[error(transparent)]
    Io(io::Error),
}

impl From<io::Error> for SetupError {
    fn from(error: io::Error) -> Self {
        let is_denied = error.kind() == io::ErrorKind::PermissionDenied;
        if is_denied { Self::Denied(error) } else { Self::Io(error) }
    }
}
