//! Reads passwords from a file or the terminal, because a command line is visible to every local
//! user. Also removes passwords from messages.

use std::io::{self, BufRead as _, BufReader, IsTerminal as _, Read as _};
use std::path::Path;

use clap::error::{ContextKind, ContextValue};
use rustix::termios::{self, LocalModes, OptionalActions, Termios};

use super::settings::UserAndPassword;
use crate::client::failure::{Failure, Status};
use crate::client::signals::interrupt;
use crate::client::terminal::warn;
use crate::common::os::fs::{self, File};
use crate::common::text::Utf8;

/// Maximum length of a password line. A longer line suggests the wrong file.
const LINE_BYTES_MAX: u64 = 4096;

/// Strips `user:password@` from an address, for messages.
pub(in crate::client) fn without_user(text: &str) -> &str {
    text.rsplit_once('@').map_or(text, |(_, address)| address)
}

/// Strips credentials from the arguments quoted in a `clap` error.
pub(in crate::client) fn without_users(mut error: clap::Error) -> clap::Error {
    for kind in [ContextKind::InvalidArg, ContextKind::InvalidSubcommand, ContextKind::InvalidValue]
    {
        if let Some(ContextValue::String(text)) = error.get(kind) {
            let shown = without_user(text).to_owned();
            error.insert(kind, ContextValue::String(shown));
        }
    }
    error
}

/// Returns the name and password if a user is set. Reads the file or prompts as needed.
pub(super) fn complete(
    user: Option<UserAndPassword>,
    file: Option<&Path>,
) -> Result<Option<(String, String)>, Failure> {
    match (user, file) {
        (None, None) => Ok(None),
        (None, Some(_)) => Err(Failure::usage("--password-file needs a user, -u NAME")),
        (Some(user), Some(path)) => Ok(Some((user.name, read(path)?))),
        (Some(UserAndPassword { name, password: Some(password) }), None) => {
            Ok(Some((name, password)))
        }
        (Some(user), None) => {
            prompt_for_user(&user.name).map(|password| Some((user.name, password)))
        }
    }
}

fn read(path: &Path) -> Result<String, Failure> {
    let what = || format!("cannot read the password from {}", path.display());
    let read = File::open(path).and_then(first_line);
    if read.as_ref().is_ok_and(String::is_empty) {
        warn(format_args!("{} holds no password: its first line is empty", path.display()));
    }
    read.map_err(|error| Failure::local(what(), &error))
}

/// Reads the password file again. Returns `None` for a pipe, which cannot be read twice, and for an
/// empty line, because the file may be in the middle of being rewritten.
pub(super) fn read_again(path: &Path) -> Option<String> {
    let line = fs::is_file(path).then(|| File::open(path).and_then(first_line).ok())?;
    line.filter(|line| !line.is_empty())
}

/// Reads the first line, without its line ending.
pub(in crate::client) fn first_line(source: impl io::Read) -> io::Result<String> {
    let mut line = String::new();
    // Notepad and PowerShell write a byte order mark.
    BufReader::new(Utf8::new(source).take(LINE_BYTES_MAX + 1)).read_line(&mut line)?;
    if line.len() as u64 > LINE_BYTES_MAX {
        return Err(io::Error::other(format!("its first line has over {LINE_BYTES_MAX} bytes")));
    }
    Ok(line.split(['\n', '\r']).next().unwrap_or_default().to_owned())
}

/// Prompts on the terminal for the password of this user.
fn prompt_for_user(name: &str) -> Result<String, Failure> {
    let hint = "give it by --password-file FILE, by QUORLITE_USER=NAME:PASSWORD or in a file of \
                options";
    if !io::stdin().is_terminal() {
        return Err(Failure::usage(format!(
            "{name} has no password, and there is no terminal to ask on: {hint}"
        )));
    }
    prompt(&format!("Password of {name}: ")).map_err(|error| {
        if error.kind() == io::ErrorKind::Interrupted {
            return Failure::silent(Status::Interrupted);
        }
        Failure::usage(format!("{name} has no password ({error}): {hint}"))
    })
}

/// Prompts on the terminal, without echoing the input.
pub(in crate::client) fn prompt(text: &str) -> io::Result<String> {
    interrupt::restore_terminal_at_end();
    // Disable echo before prompting, or early input would be visible.
    let _echo_guard = EchoGuard::begin()?;
    rpassword::prompt_password(text)
}

/// Disables terminal echo until dropped.
struct EchoGuard(Termios);

impl EchoGuard {
    fn begin() -> io::Result<EchoGuard> {
        let before = termios::tcgetattr(io::stdin())?;
        let mut silent = before.clone();
        silent.local_modes.remove(LocalModes::ECHO | LocalModes::ECHONL);
        termios::tcsetattr(io::stdin(), OptionalActions::Now, &silent)?;
        Ok(EchoGuard(before))
    }
}

impl Drop for EchoGuard {
    fn drop(&mut self) {
        // A closed terminal needs no restoring.
        termios::tcsetattr(io::stdin(), OptionalActions::Now, &self.0).ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_the_first_line_as_it_was_typed() {
        let saved: [&[u8]; 5] = [
            b"open sesame\nand no more",
            b"open sesame\r\n",
            b"open sesame\rand no more",
            b"\xef\xbb\xbfopen sesame\r\n",
            b"\xff\xfeo\0p\0e\0n\0 \0s\0e\0s\0a\0m\0e\0\r\0\n\0",
        ];
        for bytes in saved {
            assert_eq!(first_line(bytes).unwrap(), "open sesame", "{bytes:?}");
        }
        assert!(first_line(io::repeat(b'a')).is_err());
    }
}
