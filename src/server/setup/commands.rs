//! The commands `quorlited init`, `join` and `rekey`, which set up a data directory for a cluster
//! with TLS and passwords.
//!
//! `init` creates the keys and prints a join token. `join` uses that token to fetch the keys from a
//! member. Both check the given flags first and then store them in `setup/flags` (the *remembered
//! flags*), and both can be repeated to change flags. If a node already runs in the directory, they
//! send it SIGHUP and wait until it serves with the new setup. If it cannot, the old flags are
//! restored.
//!
//! The logic of `rekey` is in the module of that name.

use std::ffi::{OsStr, OsString};
use std::io::{self, Read as _, Write as _};
use std::net::{IpAddr, UdpSocket};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::fs::Mode;
use rustix::process::{Signal, geteuid, kill_process, umask};

use super::contents::{self, DirectoryContents, lock_holder};
use super::handler::{NEW_TOKEN_PATH, SetupGrant, TOKEN_PATH};
use super::https;
use super::keys::{RETIRED, SetupFiles, new_files, retired_line};
use super::rekey::{KeptIds, RekeyError, replace_keys};
use super::requests;
use super::token::{JoinToken, TOKEN_NAME, TokenSecret, digest};
use super::{
    AUTHORITY, AUTHORITY_KEY, CERTIFICATE, CLIENT, FLAGS, FOUNDER, FOUNDING, FRESH, MEMBERS,
    NODE_NAME, OWNER_PASSWORD, SECRET, SETUP, SHARED, SetupDir, SetupError, USERS,
};
use crate::common::config::{self, Config, Parsed, remembered};
use crate::common::disk::durable;
use crate::common::os;
use crate::common::os::fs::{self, File};
use crate::common::util::advice::advice;
use crate::server::components::Components;
use crate::server::data_disk::refuse_missing_disk;

const USAGE: &str = "\
Usage: quorlited init [-new-token] [flags] DIR
       quorlited join [flags] TOKEN DIR
       quorlited rekey -keep ID,ID... [-off ID,ID...] DIR
Flags come first. TOKEN is the join token that init prints, a file that contains it, or - to read it
from standard input.
quorlited help cluster explains init and join, and quorlited help disaster explains rekey.
";

/// Flags that are rejected, because they would undo the setup or keep other hosts from joining.
const RESERVED: &str = "-join -bootstrap-expect -disco-mode -auth -join-as \
                        -http-verify-client -node-cert -node-key -node-ca-cert -version";

/// How long a running node may take to restart and, after `join`, to become a member.
const RESTART_TIMEOUT: Duration = Duration::from_secs(60);

/// A node that has not held its directory's lock for this long is assumed to have failed to
/// restart.
const GONE_AFTER: Duration = Duration::from_secs(15);

const POLL_EVERY: Duration = Duration::from_millis(200);

/// Size limit of a token file, far more than the token of a hundred members needs.
const TOKEN_BYTES_MAX: u64 = 64 << 10;

/// Runs `init` or `join`. Returns the exit code and the text for standard error.
pub(in crate::server) fn set_up(command: &OsStr, arguments: &[OsString]) -> (u8, String) {
    let is_init = command == "init";
    let is_switch = |word: &OsString| is_init && (word == "-new-token" || word == "--new-token");
    let (switches, arguments): (Vec<_>, Vec<_>) = arguments.iter().cloned().partition(is_switch);
    let (flags, words) = match remembered::split(&arguments) {
        Ok(Some(split)) => split,
        Ok(None) => return (0, USAGE.to_owned()),
        Err(failure) => return (failure.code, failure.text),
    };
    umask(Mode::RWXG | Mode::RWXO);
    // Reject a token in the position of the directory, because it would become a directory name
    // that others can read.
    let is_directory = |word: &OsString| {
        config::is_path(word) && JoinToken::parse(&word.to_string_lossy()).is_err()
    };
    if let Some(Err(error)) = words.last().map(|last| refuse_missing_disk(Path::new(last))) {
        return (1, format!("{error}\n"));
    }
    let done = match words.as_slice() {
        [directory] if is_init && is_directory(directory) => {
            init(Path::new(directory), &flags, !switches.is_empty())
        }
        [token, directory] if !is_init && is_directory(directory) => {
            join(token, Path::new(directory), &flags)
        }
        _ => return (2, USAGE.to_owned()),
    };
    done.map_or_else(|error| (1, format!("{error}\n")), |text| (0, text))
}

/// Runs `rekey`. Returns the exit code and the text for standard error.
pub(in crate::server) fn rekey(arguments: &[OsString]) -> (u8, String) {
    let words: Vec<_> = arguments.iter().map(|word| word.to_str().unwrap_or_default()).collect();
    let kept = match words[..] {
        ["-h" | "-help" | "--help"] => return (0, USAGE.to_owned()),
        [ref flags @ .., _] => KeptIds::parse(flags),
        [] => None,
    };
    let Some((kept, directory)) = kept.zip(arguments.last().filter(|word| config::is_path(word)))
    else {
        return (2, USAGE.to_owned());
    };
    umask(Mode::RWXG | Mode::RWXO);
    let run = || -> Result<String, RekeyError> {
        let directory = SetupJob::begin(Path::new(directory), &[])?.directory;
        let setup = SetupDir::find(&directory).ok_or(SetupError::NotSetUp(directory.clone()))?;
        let text = replace_keys(&setup, &kept)?;
        Ok(match init(&directory, &[], false) {
            Ok(_) => text,
            Err(error) => format!("{text}warning: run quorlited init DIR for the token: {error}\n"),
        })
    };
    run().map_or_else(|error| (1, format!("{error}\n")), |text| (0, text))
}

/// Runs `init`: prints the token on stdout and returns the remaining text. `renews` is set by
/// `-new-token`.
fn init(directory: &Path, flags: &[String], renews: bool) -> Result<String, SetupError> {
    let job = SetupJob::begin(directory, flags)?;
    install_if_stopped(&job.directory)?;
    let is_new = SetupDir::find(&job.directory).is_none();
    if renews && is_new {
        return Err(SetupError::NotSetUp(job.directory));
    }
    if renews && lock_holder(&job.directory).is_none() {
        return Err(SetupError::NotRunning(job.directory));
    }
    if is_new && DirectoryContents::read(&job.directory)?.has_peers {
        return Err(SetupError::HasPeers(job.directory));
    }
    let setup = job.write(|| new_files([&os::random_name(), &os::random_name()], None), None)?;
    let mut notes = job.repair_note();
    let mut grant = None;
    if lock_holder(&job.directory).is_some() {
        // A refusal, like a successful response, shows that the node is serving with the setup.
        let answer = job.await_node(&setup, |answer| match answer {
            Ok(_) | Err(SetupError::Refused(_) | SetupError::Removed) => Ok(answer),
            Err(error) => Err(error),
        })?;
        match if renews { requests::call_local_node(&setup, NEW_TOKEN_PATH) } else { answer } {
            Ok(answer) => {
                notes += &pending_notes(&answer, flags)?;
                grant = Some(answer);
            }
            Err(error @ SetupError::Removed) => return Err(error),
            Err(error) if renews => return Err(SetupError::NotReplaced(Box::new(error))),
            Err(error) => {
                notes += &format!(
                    "warning: this token may be out of date: {error}\n\
                     warning: the node has not confirmed its settings; repeat this command later\n"
                );
            }
        }
    }
    let reported = grant.map(|grant| [grant.members, grant.further].concat());
    let addresses = setup.address_book().token_addresses(&job.config, reported, &setup.members());
    let secret = TokenSecret::parse(&setup.read(SECRET)?);
    let secret = secret.ok_or_else(|| SetupError::Damaged(setup.0.join(SECRET)))?;
    let pass = secret.pass(&setup.read(AUTHORITY_KEY)?, os::wall_clock());
    let token = JoinToken { authority: digest(&setup.read(AUTHORITY)?), pass, addresses };
    writeln!(io::stdout(), "{}", token.text())?;
    if !setup.members().is_empty() && flags.iter().any(|flag| flag == "-fk=true") {
        notes += "-fk takes effect when this node becomes the leader; to enforce foreign keys now, \
                  run: quorlite settings set fk true\n";
    }
    if job.config.http_address.is_loopback() || job.config.raft_address.is_loopback() {
        notes += "warning: this node listens on loopback, so no other machine can join it\n";
    } else if os::network::LocalAddress::all().is_empty() {
        notes += "warning: this machine has no network; connect it, and repeat this command to get \
                  a token\n";
    }
    Ok(format!(
        "{notes}{}On each of the other machines, run: quorlited join TOKEN DIR\n\
         Anyone who has the token can read and change all data. It expires in 24 hours.\n",
        job.report(&setup)
    ))
}

fn join(token: &OsStr, directory: &Path, flags: &[String]) -> Result<String, SetupError> {
    let token = read_token(token)?;
    let job = SetupJob::begin(directory, flags)?;
    if job.config.auto_restore.is_some()
        && flags.iter().any(|flag| flag.starts_with("-auto-restore="))
    {
        return Err(SetupError::Reserved("-auto-restore".to_owned()));
    }
    let contents = DirectoryContents::read(&job.directory)?;
    let is_used = contents.has_data || contents.has_peers;
    match SetupDir::find(&job.directory) {
        Some(setup) if setup.has_retired(&token.authority) => {
            return Err(SetupError::RetiredToken);
        }
        // If `client.conf` exists, this may be a member that has lost its setup, which is checked
        // below.
        None if is_used && !job.directory.join(CLIENT).exists() => {
            return Err(SetupError::HasData(job.directory));
        }
        Some(_) | None => {}
    }
    let grant = requests::request_join(&token)?;
    let is_member = contents::is_member(&job.directory, grant.nodes.as_deref());
    if is_used && !is_member && SetupDir::find(&job.directory).is_none() {
        return Err(SetupError::HasData(job.directory));
    }
    readmit(&job.directory, &contents, &grant)?;
    let SetupGrant { members, further, files, .. } = grant;
    let members: String =
        further.iter().chain(&members).map(|(raft, http)| format!("{raft} {http}\n")).collect();
    let setup = job.write(|| Ok(files), Some(&members))?;
    let mut notes = job.repair_note();
    if lock_holder(&job.directory).is_some() {
        let has_joined = |grant: SetupGrant| (grant.members.len() > 1).then_some(grant);
        let own_grant =
            job.await_node(&setup, |answer| has_joined(answer?).ok_or(SetupError::Alone))?;
        notes += &pending_notes(&own_grant, flags)?;
    }
    Ok(notes + &job.report(&setup))
}

/// Fails on a founder (the host where `init` ran) that has never had a second member. No other host
/// was given its keys, so the member that has admitted it, the first of `members`, must be its own
/// node or a clone.
fn check_not_cloned(directory: &Path, members: &[(String, String)]) -> Result<(), SetupError> {
    let Some(setup) = SetupDir::find(directory) else { return Ok(()) };
    if !SetupDir::is_founder(directory) || !setup.members().is_empty() {
        return Ok(());
    }
    let is_itself = lock_holder(directory).is_some()
        && requests::call_local_node(&setup, TOKEN_PATH)
            .is_ok_and(|grant| grant.members == members);
    Err(if is_itself { SetupError::OwnToken } else { SetupError::Cloned(directory.to_owned()) })
}

/// For a host that already has a setup: checks that it still belongs to the cluster, and stores the
/// keys that it has lost, or has missed in a `rekey`.
fn readmit(
    directory: &Path,
    existing: &DirectoryContents,
    grant: &SetupGrant,
) -> Result<(), SetupError> {
    let Some(setup) = SetupDir::find(directory) else { return Ok(()) };
    let (own_ca, has_lost_file) =
        (setup.read(AUTHORITY).unwrap_or_default(), setup.lost_file_error().is_some());
    let is_known_member = has_lost_file && contents::is_member(directory, grant.nodes.as_deref());
    let is_stale = grant.files.get(RETIRED).is_some_and(|all| all.contains(&retired_line(&own_ca)));
    if !is_stale && !is_known_member && grant.files.get(AUTHORITY) != Some(&own_ca) {
        return Err(SetupError::OtherCluster(directory.to_owned()));
    }
    if !(existing.has_peers || (is_known_member && grant.members.len() > 1)) {
        check_not_cloned(directory, &grant.members)?;
    }
    if grant.nodes.as_ref().is_some_and(|nodes| contents::is_removed(directory, nodes)) {
        return Err(SetupError::Removed);
    }
    if is_stale || has_lost_file {
        setup.store_next_keys(&grant.files)?;
    }
    install_if_stopped(directory)
}

/// Installs pending keys unless a node is running. A running node restarts by itself to install
/// them.
fn install_if_stopped(directory: &Path) -> Result<(), SetupError> {
    if lock_holder(directory).is_some() { Ok(()) } else { SetupDir::install_keys(directory) }
}

/// Fails if the running node has not applied one of the `given` flags. Otherwise returns warnings
/// about any other settings that are not in effect.
fn pending_notes(grant: &SetupGrant, given: &[String]) -> Result<String, SetupError> {
    let Some(pending) = &grant.pending else {
        let note = "warning: the node runs an older release, which reads an edited -auto-backup \
                    file only at startup: restart it\n";
        return Ok(note.to_owned());
    };
    match given.iter().find_map(|line| pending.get(remembered::name_of(line))) {
        Some(reason) => Err(SetupError::NotInEffect(reason.clone())),
        None => Ok(pending.values().flat_map(|reason| ["warning: ", reason, "\n"]).collect()),
    }
}

fn read_token(word: &OsStr) -> Result<JoinToken, SetupError> {
    let source: Box<dyn io::Read> = match File::open(word) {
        _ if word == "-" => Box::new(io::stdin()),
        Ok(file) => Box::new(file),
        Err(error) => {
            let text = word.to_string_lossy();
            let is_path = text.contains('/') && !text.starts_with(TOKEN_NAME);
            return if is_path {
                Err(SetupError::TokenFile(error))
            } else {
                JoinToken::parse(&text)
            };
        }
    };
    JoinToken::parse(
        &io::read_to_string(source.take(TOKEN_BYTES_MAX)).map_err(SetupError::TokenFile)?,
    )
}

/// Checks that a node could start: loads the files that the flags refer to, and tests that this
/// host has their addresses.
fn check_start(config: &Config) -> Result<(), SetupError> {
    https::check_names(config)?;
    Components::check(config.clone()).map_err(|error| SetupError::NoStart(error.to_string()))?;
    let hosts =
        [&config.http_address, &config.raft_address].map(|address| address.host.parse::<IpAddr>());
    hosts.into_iter().flatten().try_for_each(|host| {
        let refused = |error| SetupError::NoStart(format!("cannot listen on {host}: {error}"));
        UdpSocket::bind((host, 0)).map(drop).map_err(refused)
    })
}

/// The flags of a new setup. The node tries to join for an hour, because a host may boot long
/// before the others.
fn default_flags() -> String {
    format!(
        "# The flags of this node, one -name=value a line. Those of the command line override them.\n\
         -http-addr=:4001\n-raft-addr=:4002\n-auth={USERS}\n-join-as=node\n-join-attempts=1200\n\
         -http-cert={CERTIFICATE}\n-http-key={CERTIFICATE}\n\
         -node-cert={CERTIFICATE}\n-node-key={CERTIFICATE}\n-node-ca-cert={AUTHORITY}\n\
         -node-verify-client=true\n-node-verify-server-name={NODE_NAME}\n"
    )
}

/// Reads the flags file, tolerating damage. A missing or unreadable file counts as empty.
fn read_damaged(path: &Path) -> io::Result<String> {
    match fs::read(path) {
        Ok(bytes) => Ok(String::from_utf8_lossy_owned(bytes)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        Err(error) if durable::is_bad_block(&error) => Ok(String::new()),
        Err(error) => Err(durable::at(path, &error)),
    }
}

/// A run of one of the commands. `begin` checks the flags, and `write` then stores the setup.
struct SetupJob {
    directory: PathBuf,
    /// The new contents of the flags file.
    flags: String,
    /// The contents of the flags file before this command; `None` for a new setup.
    old_flags: Option<String>,
    /// The configuration that `flags` produce, without the flags that refer to the setup's own
    /// files.
    config: Config,
}

impl SetupJob {
    fn begin(directory: &Path, given: &[String]) -> Result<Self, SetupError> {
        let directory = std::path::absolute(directory)?;
        // As root, become the directory's owner. The node must be able to read the files, and root
        // must not follow that user's symlinks.
        if let Ok(metadata) = fs::metadata(&directory)
            && geteuid().is_root()
            && metadata.uid() != 0
        {
            os::become_user(metadata.uid(), metadata.gid())?;
        }
        let name = |line: &str| format!("-{}", remembered::name_of(line));
        let is_reserved = |line: &str| RESERVED.split(' ').any(|flag| flag == name(line));
        let path = directory.join(SETUP).join(FLAGS);
        path.try_exists().map_err(|error| durable::at(&path, &error))?;
        SetupDir::find(&directory).map(|setup| setup.spare().restore_damaged()).transpose()?;
        let old_flags =
            if SetupDir::find(&directory).is_some() { Some(read_damaged(&path)?) } else { None };
        let repaired = old_flags.as_ref().map(|old| remembered::repaired(old, &default_flags()));
        let mut flags = repaired.unwrap_or_else(default_flags);
        for new in given {
            let new = &https::default_to_issued(new);
            if is_reserved(new) {
                return Err(SetupError::Reserved(name(new)));
            } else if new.contains(['\n', '\r']) {
                return Err(SetupError::Lines(name(new)));
            } else if !flags.lines().any(|line| line == new) {
                flags = remembered::with_line(&flags, new);
            }
        }
        let is_checked = |line: &&str| {
            !is_reserved(line) && !https::uses_issued(line) && name(line) != "-node-verify-client"
        };
        let checked = remembered::lines(&flags).filter(is_checked);
        let checked = checked.map(|line| remembered::anchored(line, &directory.join(SETUP)));
        let arguments: Vec<_> = checked.chain([directory.clone().into()]).collect();
        let (parsed, _) = config::parse(&arguments).map_err(SetupError::Flags)?;
        let Parsed::Start(config) = parsed else {
            return Err(SetupError::Reserved("-help".into()));
        };
        contents::check_id(&directory, config.node_id.as_deref())?;
        // Check even if the given flags are unchanged, because a file that they refer to may have
        // changed.
        if old_flags.as_ref() != Some(&flags) || !given.is_empty() {
            // The Unix socket's user and directory are not checked, because they may be created
            // later. For example, systemd creates the directory at startup.
            check_start(&config)?;
        }
        Ok(Self { directory, flags, old_flags, config: *config })
    }

    /// Creates the setup with the files that `shared` returns, or updates an existing setup.
    /// `members` lists the other members for `join`, and is `None` for `init`.
    fn write(
        &self,
        shared: impl FnOnce() -> Result<SetupFiles, SetupError>,
        members: Option<&str>,
    ) -> Result<SetupDir, SetupError> {
        durable::create_folder(&self.directory)?;
        let old = SetupDir::find(&self.directory);
        // Concurrent commands each build their own staging directory, and only one rename succeeds.
        let staging = SetupDir(self.directory.join(format!("{SETUP}.{}.new", std::process::id())));
        if old.is_none() {
            durable::create_folder(&staging.0)?;
            let files = shared()?;
            for name in SHARED {
                staging.write(name, files.get(name).ok_or(SetupError::NotAMember)?)?;
            }
            for name in [OWNER_PASSWORD, RETIRED] {
                files.get(name).map(|text| staging.write(name, text)).transpose()?;
            }
            staging.certify(&[])?;
            staging.write(FRESH, "")?;
            if members.is_none() {
                staging.write(FOUNDER, "")?;
                staging.write(FOUNDING, "")?;
            }
        }
        let written = old.as_ref().unwrap_or(&staging);
        members.map(|lines| written.write(MEMBERS, lines)).transpose()?;
        written.write(FLAGS, &self.flags)?;
        let setup = SetupDir(self.directory.join(SETUP));
        if old.is_none() {
            durable::rename(&staging.0, &setup.0)?;
        }
        // Remove the staging directories of killed commands, because they contain keys.
        for entry in fs::read_dir(&self.directory)?.flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            let number = name.strip_circumfix("setup.", ".new");
            if number.is_some_and(|number| number.parse::<u32>().is_ok()) {
                fs::remove_dir_all(entry.path())?;
            }
        }
        // Leave the address to a running node, because its command line may override the stored
        // flags.
        if setup.local_address().is_none() || lock_holder(&self.directory).is_none() {
            setup.write_client_config(&self.config.http_address)?;
        }
        Ok(setup)
    }

    /// Makes the running node apply the setup, and polls it until `evaluate` accepts its response.
    /// If the node cannot start with the new flags, restores the old ones.
    fn await_node<T>(
        &self,
        setup: &SetupDir,
        evaluate: impl Fn(Result<SetupGrant, SetupError>) -> Result<T, SetupError>,
    ) -> Result<T, SetupError> {
        if let Some(process) = lock_holder(&self.directory) {
            // If we may not send the signal, the wait below times out with advice to restart the
            // node.
            kill_process(process, Signal::HUP).ok();
        }
        let (began, mut last_seen) = (Instant::now(), Instant::now());
        let error = loop {
            std::thread::sleep(POLL_EVERY);
            if lock_holder(&self.directory).is_some() {
                last_seen = Instant::now();
            }
            match evaluate(requests::call_local_node(setup, TOKEN_PATH)) {
                Ok(accepted) => return Ok(accepted),
                Err(_) if began.elapsed() < RESTART_TIMEOUT && last_seen.elapsed() < GONE_AFTER => {
                }
                Err(error) => break error,
            }
        };
        let has_failed =
            matches!(error, SetupError::OldFlags) || lock_holder(&self.directory).is_none();
        if let Some(old) = self.old_flags.as_ref().filter(|old| has_failed && **old != self.flags) {
            setup.write(FLAGS, old)?;
            return Err(SetupError::FlagsRolledBack(self.directory.clone()));
        }
        Err(SetupError::NotApplied(self.directory.clone(), Box::new(error)))
    }

    /// Returns a warning if the old flags file was missing security flags, and otherwise an empty
    /// string.
    fn repair_note(&self) -> String {
        if self
            .old_flags
            .as_ref()
            .is_none_or(|old| remembered::missing_security_flags(old).is_empty())
        {
            return String::new();
        }
        format!(
            "warning: {SETUP}/{FLAGS} was incomplete, so the flags for TLS and passwords were \
             restored. Check that it still has your own flags, such as -auto-backup\n"
        )
    }

    fn report(&self, setup: &SetupDir) -> String {
        let directory = self.directory.display();
        let client = setup.client_command().and([advice!("nodes")]);
        // A user who needed sudo for this command also needs it to read these files.
        let sudo = if std::env::var_os("SUDO_USER").is_some() { "sudo " } else { "" };
        let password = advice!("cat {}", setup.0.join(setup.password_file()).display());
        let curl = advice!("curl --cacert {}", setup.0.join(AUTHORITY).display());
        let curl = format!("{sudo}{curl} -u \"admin:$({sudo}{password})\"");
        let state = if lock_holder(&self.directory).is_some() {
            "its node is running".to_owned()
        } else {
            let start = advice!("quorlited {}", directory);
            format!("start its node with systemctl start quorlite, or: {start}")
        };
        format!(
            "{directory} is set up; {state}\n  \
             quorlite:    {sudo}{client}\n  \
             curl:        {curl} {}/nodes\n  \
             application: give it {AUTHORITY}, and a user of its own: \
             quorlite users add NAME --perms PERMS\n  \
             browser:     give it lan-ca.pem, never {AUTHORITY}: quorlite help users\n",
            setup.curl_target(&self.config)
        )
    }
}
