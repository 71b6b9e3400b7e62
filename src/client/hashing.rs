//! `hash-password` hashes a password locally for the server's user file.
//!
//! The password is typed twice on a terminal, or is the first line of standard input. It is never
//! an argument, because every local user can see a command line.

use std::io::{self, IsTerminal as _};

use super::connection::{first_line, prompt};
use super::failure::{Failure, Status};
use crate::auth::{Scheme, hash};

/// How a password is hashed.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Kind {
    Argon2id,
    Bcrypt,
}

#[derive(Debug, clap::Args)]
pub(super) struct HashPassword {
    /// argon2id, or bcrypt, which more programs can read
    #[arg(long, value_enum, default_value = "argon2id", value_name = "KIND")]
    #[arg(hide_possible_values = true)]
    kind: Kind,
}

impl HashPassword {
    /// Reads the password and returns its hash with a newline.
    pub(super) fn text(&self) -> Result<Vec<u8>, Failure> {
        let password = ask()?;
        if password.is_empty() {
            return Err(Failure::usage("an empty password lets everybody in: give one"));
        }
        let scheme = match self.kind {
            Kind::Argon2id => Scheme::Argon2id,
            Kind::Bcrypt => Scheme::Bcrypt,
        };
        let hashed = hash(&password, scheme).map_err(|why| Failure::usage(why.to_string()))?;
        Ok(format!("{hashed}\n").into_bytes())
    }
}

fn ask() -> Result<String, Failure> {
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
