//! `Users` checks the credentials and permissions of each request, and reloads the users file when
//! it changes.
//!
//! A verified password is cached as a keyed digest while it stays in use. The cache saves a slow
//! hash per request, and prevents guesses from the same address from locking that user out. Any
//! other password is checked under `auth::limiter`, and a wrong one is delayed by `auth::throttle`.
//!
//! A reload evicts changed passwords from the cache. An invalid file leaves the previous users in
//! force and is reported in [`State`].

use std::collections::BTreeMap;
use std::fs::Metadata;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::sleep;
use std::time::{Duration, Instant};

use subtle::ConstantTimeEq as _;

use super::credentials::Credentials;
use super::denial::Denial;
use super::limiter::{AddressGuard, LoginLimiter};
use super::password::{DigestKey, KeyedDigest, StoredPassword};
use super::permission::{Needed, Permissions};
use super::sources::UserSources;
use super::throttle::LoginThrottle;
use super::users_file::{User, UsersFile, read_file};
use crate::common::findings::{Finding, FindingKind};
use crate::common::memory::{self, MemoryShortage};
use crate::common::os;
use crate::common::util::advice::{absolute, advice};

/// Shown to clients that waited too long for a password check.
const BUSY: &str = "too many passwords are being checked: try again later";

/// Explains [`Verdict::Closed`] to a client.
pub(crate) const CLOSED: &str =
    "too many wrong passwords have come from this address: try again later";

/// The read permission bits for group and others.
const READABLE_BY_OTHERS: u32 = 0o044;

/// How long a verified password stays cached after its last use. With eight days, a weekly job can
/// log in even while its address is throttled.
const CACHED_FOR: Duration = Duration::from_secs(8 * 24 * 60 * 60);

/// The result of an authorization check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The request may proceed.
    Allowed,
    /// Missing credentials, a wrong password or too few permissions.
    Refused,
    /// The check could not run. Holds a message for the client, which may retry.
    Busy(&'static str),
    /// The password was not checked: after too many failures, the address may use only cached
    /// passwords for this long.
    Closed(Duration),
}

/// The state of the users file, for `/status`.
#[derive(Clone, Debug)]
pub struct State {
    /// Path of the file.
    pub path: PathBuf,
    /// The number of users, excluding `*`.
    pub users: usize,
    /// Unix time of the last successful load.
    pub loaded: Duration,
    /// Unix time and error of the latest reload, if it failed.
    pub refused: Option<(Duration, String)>,
}

/// The users of this node.
pub struct Users {
    /// The path of the users file, which is empty if there is none.
    pub(super) path: PathBuf,
    /// The key for the digests of cached passwords.
    key: DigestKey,
    /// Lock order: `file_watch`, then `sources`, then `current`.
    pub(super) sources: Mutex<UserSources>,
    pub(super) current: Mutex<Arc<LoadedUsers>>,
    /// The name and password digest of the *owner* login, which is available to anyone who can read
    /// the set-up that `init` wrote to the data directory.
    owner: OnceLock<(&'static str, KeyedDigest)>,
    /// The digests of the owner passwords of the lost clusters that this one was restored from.
    former_owners: OnceLock<Vec<KeyedDigest>>,
    file_watch: Mutex<UsersFileWatch>,
    throttle: Mutex<LoginThrottle>,
    limiter: LoginLimiter,
}

/// Whether a password is correct, or the message for a client whose password cannot be checked now.
type PasswordCheck = Result<bool, &'static str>;

/// State for detecting changes to the file.
struct UsersFileWatch {
    /// The stamp at the last read.
    read: UsersFileStamp,
    /// The stamp at the last poll, if it differed from `read`.
    changed: Option<UsersFileStamp>,
    /// Unix time and error of the latest reload, if it failed.
    refused: Option<(Duration, String)>,
    /// False for a pipe, which can be read only once.
    is_regular: bool,
}

/// Device, inode, size and modification time; `None` if the file is missing.
type UsersFileStamp = Option<(u64, u64, u64, i64, i64)>;

impl Users {
    /// Loads the users file.
    pub fn load(path: &Path) -> Result<Self, String> {
        let (users_file, metadata) = read_file(path).map_err(|error| error.to_string())?;
        announce(path, &users_file, &metadata);
        Ok(Self::new(path, users_file, Some(&metadata)))
    }

    pub(crate) fn without_file() -> Self {
        Self::new(Path::new(""), UsersFile::allow_all(), None)
    }

    fn new(path: &Path, users_file: UsersFile, metadata: Option<&Metadata>) -> Self {
        let (read, is_regular) =
            (metadata.and_then(stamp), metadata.is_some_and(Metadata::is_file));
        let users_file = Arc::new(users_file);
        Self {
            path: path.to_owned(),
            key: DigestKey::new(),
            sources: Mutex::new(UserSources::new(Arc::clone(&users_file))),
            current: Mutex::new(Arc::new(LoadedUsers::new(users_file))),
            owner: OnceLock::new(),
            former_owners: OnceLock::new(),
            file_watch: Mutex::new(UsersFileWatch {
                read,
                changed: None,
                refused: None,
                is_regular,
            }),
            throttle: Mutex::default(),
            limiter: LoginLimiter::new(),
        }
    }

    /// Grants all permissions to this login, regardless of what the file and the cluster state
    /// define for its name.
    pub(crate) fn admit_owner(&self, name: &'static str, password: &str) {
        self.owner.get_or_init(|| (name, self.key.digest(password.as_bytes())));
    }

    /// Accepts these passwords for the owner too.
    pub(crate) fn admit_former_owners(&self, passwords: &[String]) {
        let digest = |password: &String| self.key.digest(password.as_bytes());
        self.former_owners.get_or_init(|| passwords.iter().map(digest).collect());
    }

    /// Whether the users file was written by a person, as opposed to `quorlited init`.
    pub(super) fn has_handwritten_file(&self) -> bool {
        self.has_file() && self.owner.get().is_none()
    }

    /// The owner's name, if these are the owner's credentials.
    fn owner_in(&self, caller: &Credentials) -> Option<&'static str> {
        let (owner, digest) = self.owner.get()?;
        let in_token = caller.token().map(Credentials::from_token);
        let Credentials::Basic { name, password } = in_token.as_ref().unwrap_or(caller) else {
            return None;
        };
        let given = (name == owner.as_bytes()).then(|| self.key.digest(password))?;
        let mut known = self.former_owners.get().into_iter().flatten().chain([digest]);
        known.any(|digest| digest.matches(&given)).then_some(*owner)
    }

    /// Whether the caller logs in as a user whose own permissions satisfy `needed`, ignoring those
    /// of `*`.
    pub(crate) fn grants_by_name(
        &self,
        caller: &Credentials,
        address: IpAddr,
        needed: Needed<'_>,
    ) -> bool {
        let lookup = || self.in_effect().users_file.permissions_of(&self.name_of(caller)?);
        self.identify(caller, address) == Verdict::Allowed
            && (self.owner_in(caller).is_some()
                || lookup().is_some_and(|granted| granted.covers(needed)))
    }

    /// The most memory that checking one of the passwords takes.
    pub(crate) fn hash_bytes(&self) -> u64 {
        os::lock(&self.current).users_file.hash_bytes()
    }

    /// Authenticates and authorizes a caller. A wrong login is refused even if the request needs
    /// none, and the refusal may be delayed by seconds.
    pub fn check(&self, caller: &Credentials, address: IpAddr, needed: Needed<'_>) -> Verdict {
        self.check_with_reason(caller, address, needed).0
    }

    /// Like `check`, but also returns the reason to report if the verdict is [`Verdict::Refused`].
    pub(crate) fn check_with_reason(
        &self,
        caller: &Credentials,
        address: IpAddr,
        needed: Needed<'_>,
    ) -> (Verdict, Denial) {
        let loaded_users = self.in_effect();
        let users = &loaded_users.users_file;
        // A node without users has nothing to check a login against, and some clients always send
        // one.
        if users.is_open() || *caller == Credentials::None && users.everybody.covers(needed) {
            return (Verdict::Allowed, Denial::Login);
        }
        let everybody = users.shared();
        match self.log_in(&loaded_users, caller, address) {
            Ok(granted) if granted.union(everybody).covers(needed) => {
                (Verdict::Allowed, Denial::Login)
            }
            // The password is correct, so a missing permission is not throttled.
            Ok(granted) => (Verdict::Refused, Denial::for_permissions(granted, everybody, needed)),
            Err(verdict) => (verdict, Denial::Login),
        }
    }

    /// Allows any user with the correct password, ignoring the permissions of `*`. May sleep like
    /// `check`.
    pub fn identify(&self, caller: &Credentials, address: IpAddr) -> Verdict {
        self.log_in(&self.in_effect(), caller, address).err().unwrap_or(Verdict::Allowed)
    }

    /// Returns the name of the user that the credentials claim to be. This does not verify them.
    pub(crate) fn name_of(&self, caller: &Credentials) -> Option<String> {
        let users_file = &self.in_effect().users_file;
        let by_name = |caller: &Credentials| match caller {
            Credentials::Basic { name, .. } => users_file.find(name),
            Credentials::None | Credentials::Malformed => None,
        };
        let user = if let Some((name, _)) = caller.voucher() {
            users_file.find(name)
        } else if let Some(token) = caller.token() {
            users_file.owner_of(token).or_else(|| by_name(&Credentials::from_token(token)))
        } else {
            by_name(caller)
        };
        user.map(|(name, _)| name).or_else(|| self.owner_in(caller)).map(str::to_owned)
    }

    /// Builds an `Authorization` header value with which this node asserts the user's identity to
    /// another node.
    pub(crate) fn voucher(&self, name: &str) -> Option<String> {
        let proof = self.in_effect().users_file.find(name.as_bytes())?.1.password.proof();
        Some(Credentials::header(name, &proof).replacen("Basic", "Voucher", 1))
    }

    /// Verifies the credentials, and returns the user's own permissions.
    fn log_in(
        &self,
        loaded_users: &LoadedUsers,
        caller: &Credentials,
        address: IpAddr,
    ) -> Result<Permissions, Verdict> {
        if self.owner_in(caller).is_some() {
            return Ok(Permissions::ALL);
        }
        let vouched = |(name, proof): (&[u8], &[u8])| {
            let user = loaded_users.users_file.find(name);
            user.filter(|(_, user)| user.password.proof().as_bytes().ct_eq(proof).into())
        };
        let by_token = caller.token().and_then(|token| loaded_users.users_file.owner_of(token));
        if let Some((_, user)) = by_token.or_else(|| caller.voucher().and_then(vouched)) {
            return Ok(user.permissions);
        }
        let in_token = caller.token().map(Credentials::from_token);
        let (name, password) = match in_token.as_ref().unwrap_or(caller) {
            Credentials::None => return Err(Verdict::Refused),
            Credentials::Malformed => return Err(self.refuse(address)),
            Credentials::Basic { name, password } => (name, password),
        };
        let user = loaded_users.users_file.find(name);
        let attempt = LoginAttempt { user, password, digest: self.key.digest(password) };
        if !loaded_users.is_cached(&attempt, Instant::now()) {
            self.verify_uncached(loaded_users, &attempt, address)?;
        }
        user.map(|(_, user)| user.permissions).ok_or(Verdict::Refused)
    }

    /// Verifies a password that is not cached.
    fn verify_uncached(
        &self,
        loaded_users: &LoadedUsers,
        attempt: &LoginAttempt<'_>,
        address: IpAddr,
    ) -> Result<(), Verdict> {
        let guard = self.limiter.take(address).ok_or(Verdict::Busy(BUSY))?;
        // Another request may have verified it during the wait.
        if loaded_users.is_cached(attempt, Instant::now()) {
            return Ok(());
        }
        // Block before verifying. Quickly rejecting only wrong passwords would defeat the delay.
        if let Some(rest) = os::lock(&self.throttle).blocked_for(address, Instant::now()) {
            return Err(Verdict::Closed(rest));
        }
        if self.is_correct(loaded_users, attempt, &guard).map_err(Verdict::Busy)? {
            loaded_users.cache(attempt);
            return Ok(());
        }
        let delay = os::lock(&self.throttle).fail(address, Instant::now());
        drop(guard);
        sleep(delay);
        Err(Verdict::Refused)
    }

    /// Verifies a password. An unknown user takes as long as a wrong password.
    fn is_correct(
        &self,
        loaded_users: &LoadedUsers,
        attempt: &LoginAttempt<'_>,
        guard: &AddressGuard<'_>,
    ) -> PasswordCheck {
        let Some(decoy) = &loaded_users.users_file.decoy else { return Ok(false) };
        let stored = attempt.user.map_or(decoy, |(_, user)| &user.password);
        let is_same = self.compare(stored, attempt.password, guard)?;
        if is_same && attempt.user.is_some() {
            return Ok(true);
        }
        if stored.scheme().is_none() {
            // Take as long as a hashed password would, if the file has any.
            self.compare(decoy, attempt.password, guard)?;
        }
        Ok(false)
    }

    fn compare(
        &self,
        stored: &StoredPassword,
        password: &[u8],
        guard: &AddressGuard<'_>,
    ) -> PasswordCheck {
        let _permit =
            if stored.scheme().is_some() { Some(guard.hash().ok_or(BUSY)?) } else { None };
        let _memory = memory::reserve(stored.memory_bytes()).map_err(MemoryShortage::message)?;
        let compared = stored.verify(password, &self.key);
        compared.map_err(|_| "there is no memory to check a password: try again later")
    }

    /// Rejects malformed credentials after the throttle delay. As for a wrong password,
    /// disconnecting does not end the delay, because that would bypass it.
    fn refuse(&self, address: IpAddr) -> Verdict {
        let (mut throttle, now) = (os::lock(&self.throttle), Instant::now());
        if let Some(rest) = throttle.blocked_for(address, now) {
            return Verdict::Closed(rest);
        }
        let delay = throttle.fail(address, now);
        drop(throttle);
        sleep(delay);
        Verdict::Refused
    }

    /// Returns a user's plain-text password. Fails if the user is unknown or has only a hash.
    pub fn plain_password(&self, name: &str) -> Result<String, String> {
        let path = self.path.display();
        match self.file().find(name.as_bytes()).map(|(_, user)| &user.password) {
            None if name == "*" => Err("user * is everybody, and has no password".to_owned()),
            None => Err(format!("{path} has no user {name:?}")),
            Some(StoredPassword::Plain(text)) => Ok(text.as_ref().to_owned()),
            Some(_) => Err(format!(
                "{path} has only a hash of the password of {name:?}: store that user's plain \
                 password in this node's file"
            )),
        }
    }

    /// Reloads the file if it has changed and has been stable since the previous call.
    pub(crate) fn reload_if_changed(&self) {
        let current = std::fs::metadata(&self.path).ok().as_ref().and_then(stamp);
        let mut watch = os::lock(&self.file_watch);
        let is_changed = watch.is_regular && current != watch.read;
        let is_stable = watch.changed == Some(current);
        watch.changed = is_changed.then_some(current);
        drop(watch);
        if is_changed && is_stable {
            self.read_again();
        }
    }

    /// Reloads the file even if it appears unchanged.
    pub fn read_again(&self) {
        let mut watch = os::lock(&self.file_watch);
        if !watch.is_regular {
            log::warn!("{} is not a regular file and cannot be reloaded", self.path.display());
            return;
        }
        watch.changed = None;
        // Record the stamp even if reading fails, so that the error is logged only once.
        watch.read = std::fs::metadata(&self.path).ok().as_ref().and_then(stamp);
        match read_file(&self.path) {
            Ok((users_file, metadata)) => {
                announce(&self.path, &users_file, &metadata);
                watch.read = stamp(&metadata);
                watch.refused = None;
                self.replace_file(users_file);
            }
            Err(error) => {
                log::error!(
                    "the new users file was rejected, so the previous users remain: {error}"
                );
                watch.refused = Some((os::wall_clock(), error.to_string()));
            }
        }
    }

    /// Returns the problems with the users and their file that still apply, for health reports.
    pub(crate) fn file_findings(&self) -> Vec<Finding> {
        let (file, path) = (self.file(), absolute(&self.path));
        let mut findings = self.source_findings();
        // Do not include the notices, because they name users, which the permission `status` must
        // not reveal.
        if !file.notices.is_empty() || file.hash_bytes() > memory::shares().block_bytes_max {
            let text = format!("{path} has no user, or one who may be unable to log in");
            let fix = "fix the file on that machine; the node's log has the details: journalctl -u \
                       quorlite";
            findings.push(Finding::new(FindingKind::OddUser, &text, fix));
        }
        if std::fs::metadata(&self.path).is_ok_and(|metadata| reveals_passwords(&file, &metadata)) {
            let text = format!("other users of its machine can read the passwords in {path}");
            let fix = format!("on that machine: {}", advice!("chmod 600 {}", path));
            findings.push(Finding::new(FindingKind::ReadableFile, &text, &fix));
        }
        findings
    }

    /// Returns the state of the users file.
    pub fn state(&self) -> State {
        let users = self.file().len();
        let loaded = os::lock(&self.sources).loaded;
        let refused = os::lock(&self.file_watch).refused.clone();
        State { path: self.path.clone(), users, loaded, refused }
    }
}

impl std::fmt::Debug for Users {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Users").field("path", &self.path).finish_non_exhaustive()
    }
}

fn stamp(metadata: &Metadata) -> UsersFileStamp {
    let (seconds, nanoseconds) = (metadata.mtime(), metadata.mtime_nsec());
    Some((metadata.dev(), metadata.ino(), metadata.size(), seconds, nanoseconds))
}

/// Logs that the users file was read, and any warnings about it.
fn announce(path: &Path, users_file: &UsersFile, metadata: &Metadata) {
    let path = path.display();
    log::info!("{} users read from {path}", users_file.len());
    for notice in &users_file.notices {
        log::warn!("{path}: {notice}");
    }
    if users_file.hash_bytes() > memory::shares().block_bytes_max {
        log::warn!("{path} has a new hash that exceeds the memory budget: restart the node");
    }
    if reveals_passwords(users_file, metadata) {
        log::warn!(
            "{path} contains passwords and is readable by other users: chmod 600 it, or hash them \
             with `quorlite hash-password`"
        );
    }
}

fn reveals_passwords(users_file: &UsersFile, metadata: &Metadata) -> bool {
    users_file.holds_plain() && metadata.mode() & READABLE_BY_OTHERS != 0
}

/// A login attempt.
struct LoginAttempt<'g> {
    /// The user, if there is one of that name.
    user: Option<(&'g str, &'g User)>,
    password: &'g [u8],
    digest: KeyedDigest,
}

/// One version of the users in effect.
pub(super) struct LoadedUsers {
    pub(super) users_file: Arc<UsersFile>,
    /// Each user's verified password digest and the time of its last use.
    cached: Mutex<BTreeMap<String, (KeyedDigest, Instant)>>,
    /// The cached result of `Users::digests`.
    pub(super) digests: OnceLock<[String; 3]>,
}

impl LoadedUsers {
    fn new(users_file: Arc<UsersFile>) -> Self {
        Self { users_file, cached: Mutex::default(), digests: OnceLock::new() }
    }

    /// Builds the next generation, keeping the cache entries of unchanged passwords.
    pub(super) fn followed_by(&self, users_file: Arc<UsersFile>) -> Self {
        let mut cached = os::lock(&self.cached).clone();
        cached.retain(|name, _| {
            let password =
                |users_file: &UsersFile| Some(users_file.find(name.as_bytes())?.1.password.clone());
            password(&users_file) == password(&self.users_file)
        });
        Self { cached: Mutex::new(cached), ..Self::new(users_file) }
    }

    /// Whether the password is in the cache. A hit renews the entry.
    fn is_cached(&self, attempt: &LoginAttempt<'_>, now: Instant) -> bool {
        let Some((name, _)) = attempt.user else { return false };
        let mut cached = os::lock(&self.cached);
        let Some((digest, used)) = cached.get_mut(name) else { return false };
        let age = now.saturating_duration_since(*used);
        let is_known = age < CACHED_FOR && digest.matches(&attempt.digest);
        if is_known {
            *used = now;
        }
        is_known
    }

    fn cache(&self, attempt: &LoginAttempt<'_>) {
        if let Some((name, _)) = attempt.user {
            let entry = (attempt.digest, Instant::now());
            os::lock(&self.cached).insert(name.to_owned(), entry);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::auth::{Permission, Scheme, hash};

    const HERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    fn basic(name: &str, password: &str) -> Credentials {
        Credentials::read([Credentials::header(name, password).as_str()].into_iter())
    }

    #[test]
    fn verified_password_is_cached_until_it_changes() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("users.json");
        let write = |password: &str| {
            let hashed = hash(password, Scheme::Argon2id).unwrap();
            let text =
                format!("[{{\"username\":\"a\",\"password\":\"{hashed}\",\"perms\":[\"query\"]}}]");
            std::fs::write(&path, text).unwrap();
        };
        write("one");
        let users = Users::load(&path).unwrap();
        let may = |password: &str, needed| {
            users.check(&basic("a", password), HERE, Needed::All(&[needed])) == Verdict::Allowed
        };
        let is_cached = || os::lock(&os::lock(&users.current).cached).contains_key("a");
        assert!(!may("two", Permission::Query) && !is_cached());
        assert!(may("one", Permission::Query) && is_cached());
        assert!(!may("two", Permission::Query) && !may("one", Permission::Execute));
        write("two");
        users.read_again();
        assert!(!is_cached() && !may("one", Permission::Query) && may("two", Permission::Query));
        assert!(users.plain_password("a").unwrap_err().contains("only a hash"));
    }

    #[test]
    fn blocked_address_can_still_use_cached_passwords() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("users.json");
        let users = ["a", "b"].map(|name| {
            format!("{{\"username\":\"{name}\",\"password\":\"right\",\"perms\":[\"query\"]}}")
        });
        std::fs::write(&path, format!("[{}]", users.join(","))).unwrap();
        let users = Users::load(&path).unwrap();
        let check = |name: &str, password: &str, address| {
            users.check(&basic(name, password), address, Needed::All(&[Permission::Query]))
        };
        assert_eq!(check("a", "right", HERE), Verdict::Allowed);
        for _ in 0..100 {
            os::lock(&users.throttle).fail(HERE, Instant::now());
        }
        // With nothing cached for the user, right and wrong passwords get the same response.
        for password in ["right", "wrong"] {
            assert!(matches!(check("b", password, HERE), Verdict::Closed(_)), "{password}");
        }
        let malformed = Credentials::read(["Basic"].into_iter());
        let verdict = users.check(&malformed, HERE, Needed::All(&[Permission::Query]));
        assert!(matches!(verdict, Verdict::Closed(_)));
        assert_eq!(check("a", "right", HERE), Verdict::Allowed, "known to be right");
        let elsewhere = IpAddr::from([127, 0, 0, 2]);
        assert_eq!(check("b", "right", elsewhere), Verdict::Allowed, "another address");
        assert_eq!(check("b", "right", HERE), Verdict::Allowed, "known by now");
    }

    #[test]
    fn file_is_read_in_utf8_and_utf16() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("users.json");
        let text =
            "\u{feff}[{\"username\":\"J\u{fc}rg\",\"password\":\"one\",\"perms\":[\"query\"]}]\r\n";
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [text.as_bytes(), &utf16] {
            std::fs::write(&path, bytes).unwrap();
            let users = Users::load(&path).unwrap();
            let verdict =
                users.check(&basic("J\u{fc}rg", "one"), HERE, Needed::All(&[Permission::Query]));
            assert_eq!(verdict, Verdict::Allowed);
        }
    }

    #[test]
    fn cached_password_survives_a_week_and_other_users_changes() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("users.json");
        let write = |other: &str| {
            let user = |name, password| {
                format!(
                    "{{\"username\":\"{name}\",\"password\":\"{password}\",\"perms\":[\"query\"]}}"
                )
            };
            std::fs::write(&path, format!("[{},{}]", user("job", "right"), user("b", other)))
                .unwrap();
        };
        write("one");
        let users = Users::load(&path).unwrap();
        let check = |name: &str, password: &str| {
            users.check(&basic(name, password), HERE, Needed::All(&[Permission::Query]))
        };
        assert_eq!(
            [check("job", "right"), check("b", "one")],
            [Verdict::Allowed, Verdict::Allowed]
        );
        write("two");
        users.read_again();
        let loaded_users = Arc::clone(&os::lock(&users.current));
        let is_cached = |name: &str, password: &str, days: u64| {
            let user = loaded_users.users_file.find(name.as_bytes());
            let password = password.as_bytes();
            let attempt = LoginAttempt { user, password, digest: users.key.digest(password) };
            loaded_users.is_cached(&attempt, Instant::now() + Duration::from_secs(days * 24 * 3600))
        };
        assert!(!is_cached("b", "one", 0) && !is_cached("job", "wrong", 0));
        assert!(
            is_cached("job", "right", 7)
                && is_cached("job", "right", 14)
                && !is_cached("job", "right", 23)
        );
    }

    #[test]
    fn timing_does_not_reveal_which_users_exist() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("users.json");
        let hashed = hash("right", Scheme::Argon2id).unwrap();
        let entry = |name, password: &str| {
            format!("{{\"username\":\"{name}\",\"password\":\"{password}\"}}")
        };
        let plain = ["a", "b", "c"].map(|name| entry(name, "plain")).join(",");
        std::fs::write(&path, format!("[{plain},{}]", entry("hashed", &hashed))).unwrap();
        let users = Users::load(&path).unwrap();
        let (mut times, needed) = (Vec::new(), Needed::All(&[Permission::Query]));
        for (number, name) in ["a", "nobody", "hashed"].into_iter().enumerate() {
            let address = IpAddr::from([127, 0, 1, u8::try_from(number).unwrap()]);
            let begin = Instant::now();
            let verdict = users.check(&basic(name, "wrong"), address, needed);
            assert_eq!(verdict, Verdict::Refused, "{name}");
            times.push(begin.elapsed());
        }
        let hash_takes = *times.iter().max().unwrap();
        assert!(times.iter().all(|took| *took > hash_takes / 20), "{times:?}");
    }

    #[test]
    fn file_is_reloaded_once_stable_and_ignored_if_invalid() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("users.json");
        std::fs::write(&path, r#"[{"username":"a","password":"one","perms":["query"]}]"#).unwrap();
        let users = Users::load(&path).unwrap();
        let may = || users.check(&basic("a", "one"), HERE, Needed::All(&[Permission::Query]));
        std::fs::write(&path, "[{").unwrap();
        users.reload_if_changed();
        assert!(users.state().refused.is_none(), "it may still be written");
        users.reload_if_changed();
        assert!(users.state().refused.is_some() && may() == Verdict::Allowed);
        std::fs::remove_file(&path).unwrap();
        (0..2).for_each(|_| users.reload_if_changed());
        assert!(users.state().refused.unwrap().1.contains("cannot read"));
        std::fs::write(&path, "[]").unwrap();
        (0..2).for_each(|_| users.reload_if_changed());
        assert!(users.state().refused.is_none() && may() == Verdict::Refused);
    }
}
