//! The commands `keygen` and `hash-password`, which create secrets locally, without a server.
//!
//! `keygen` generates a key for encrypted backups, in the format of `age-keygen`.
//!
//! `hash-password` hashes a password for the server's user file. The password is typed twice on a
//! terminal, or is the first line of standard input. It is never an argument, because every local
//! user can see a command line.

use std::io::{self, IsTerminal as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use rustix::fs::{FileType, Mode, fstat};

use crate::client::connection::{first_line, prompt};
use crate::client::failure::{Failure, Status};
use crate::client::input::sidecar::format_time;
use crate::client::signals::interrupt::TempPath;
use crate::client::terminal::{Terminal, warn};
use crate::common::auth::{Scheme, hash};
use crate::common::disk::durable;
use crate::common::os::fs::File;
use crate::common::{encrypt, os};
use crate::replication::storage::copies;

/// Help text below the options.
const DETAILS: &str = "\
With -o FILE, only the public key is printed. Taking a backup needs only the public key, and
restoring one needs the secret key.

  key=$(quorlite keygen -o backup.key)
  quorlite backup --recipient \"$key\" app.db.age
  quorlite restore --identity backup.key app.db.age";

const ADVICE: &str = "\
Without the secret key, nobody can open the backups. Keep it in two safe places.
Do not keep it only on the machine that is backed up: it would be lost with that machine.
Do not keep it next to the backups: whoever finds them could open them.";

#[derive(Debug, clap::Args)]
#[command(after_help = DETAILS)]
pub(crate) struct Keygen {
    /// The new file for the secret key; - is standard output
    #[arg(short, long, value_name = "FILE|-", default_value = "-")]
    output: PathBuf,
    /// Generate a post-quantum key; the age program supports these from version 1.3
    #[arg(long)]
    post_quantum: bool,
}

impl Keygen {
    /// Generates the key, and returns the text for standard output.
    pub(crate) fn generate(&self, terminal: Terminal) -> Result<Vec<u8>, Failure> {
        let key = encrypt::generate(self.post_quantum);
        let created =
            format_time(Timestamp::UNIX_EPOCH.checked_add(os::wall_clock()).unwrap_or_default());
        let text = format!("# created: {created}\n# public key: {}\n{}\n", key.public, key.secret);
        if self.output == Path::new("-") {
            warn_if_output_readable();
            terminal.remark(format_args!("Public key: {}", key.public));
            advise(terminal);
            return Ok(text.into_bytes());
        }
        let shown = self.output.display();
        save(&self.output, &text).map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => Failure::local_file(format!(
                "{shown} exists, and may be the only key to old backups: use another name"
            )),
            _ => Failure::local(format!("cannot write {shown}"), &error),
        })?;
        terminal.remark(format_args!("The secret key is in {shown}."));
        advise(terminal);
        Ok(format!("{}\n", key.public).into_bytes())
    }
}

fn advise(terminal: Terminal) {
    ADVICE.lines().for_each(|line| terminal.remark(line));
}

/// Writes `text` durably to a new file that only its owner can read. An error or a signal removes
/// the file.
fn save(path: &Path, text: &str) -> io::Result<()> {
    let create = || File::options().write(true).create_new(true).mode(0o600).open(path);
    let (temp_path, mut file) = TempPath::create(path, create)?;
    file.write_all(text.as_bytes())?;
    durable::sync(&file, path)?;
    copies::sync_folder_of(path)?;
    // The file is complete, so keep it.
    temp_path.forget();
    Ok(())
}

fn warn_if_output_readable() {
    let Ok(stat) = fstat(io::stdout()) else { return };
    let is_shared = Mode::from_raw_mode(stat.st_mode).intersects(Mode::RGRP | Mode::ROTH);
    if is_shared && FileType::from_raw_mode(stat.st_mode) == FileType::RegularFile {
        warn("others can read the file that gets the secret key: chmod 600 it, or use -o FILE");
    }
}

/// How a password is hashed.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum HashAlgorithm {
    Argon2id,
    Bcrypt,
}

#[derive(Debug, clap::Args)]
pub(crate) struct HashPassword {
    /// argon2id, or bcrypt, which more programs can read
    #[arg(long, value_enum, default_value = "argon2id", value_name = "KIND")]
    #[arg(hide_possible_values = true)]
    kind: HashAlgorithm,
}

impl HashPassword {
    /// Reads the password and returns its hash with a newline.
    pub(crate) fn prompt_and_hash(&self) -> Result<Vec<u8>, Failure> {
        let password = read_new_password()?;
        if password.is_empty() {
            return Err(Failure::usage(
                "an empty password would let anybody log in: specify a password",
            ));
        }
        let scheme = match self.kind {
            HashAlgorithm::Argon2id => Scheme::Argon2id,
            HashAlgorithm::Bcrypt => Scheme::Bcrypt,
        };
        let hashed = hash(&password, scheme).map_err(|error| Failure::usage(error.to_string()))?;
        Ok(format!("{hashed}\n").into_bytes())
    }
}

/// Reads a new password: twice from the terminal, or else from the first line of standard input.
pub(crate) fn read_new_password() -> Result<String, Failure> {
    let failed = |error: io::Error| match error.kind() {
        io::ErrorKind::Interrupted => Failure::silent(Status::Interrupted),
        _ => Failure::local("cannot read the password", &error),
    };
    if !io::stdin().is_terminal() {
        return first_line(io::stdin()).map_err(failed);
    }
    let password = prompt("Password: ").map_err(failed)?;
    if prompt("The same again: ").map_err(failed)? != password {
        return Err(Failure::usage("the second one differs from the first"));
    }
    Ok(password)
}
