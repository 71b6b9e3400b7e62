//! The commands of an `ssh` target. The host needs only a POSIX shell and its basic utilities.
//!
//! `ssh` joins its arguments into one line for a shell, so each of them is quoted, and the scripts
//! get the names only as parameters.

use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::sync::LazyLock;

use super::{Operation, RemoteProgram};
use crate::common::fields::{ConfigError, forbid};
use crate::common::os::fs;
use crate::common::util::advice::{Advice, advice, shell_word};
use crate::recovery::backends::ListedFile;

/// Nobody could answer a prompt, and a dead connection must fail.
const OPTIONS: [&str; 4] =
    ["BatchMode=yes", "ConnectTimeout=20", "ServerAliveInterval=15", "LogLevel=ERROR"];

/// The fields of `ls -ln` before the name, and the position of the size among them.
const FIELDS_BEFORE_NAME: usize = 8;
const SIZE_FIELD: usize = 4;

/// The options that let the commands share one connection, if there is a private place for its socket.
static SHARING: LazyLock<Vec<String>> = LazyLock::new(|| {
    let user = rustix::process::geteuid().as_raw();
    // The path of a socket must be short, so `TMPDIR` does not apply.
    let dir = format!("/tmp/quorlite-ssh-{user}");
    fs::DirBuilder::new().mode(0o700).create(&dir).ok();
    let is_private = fs::symlink_metadata(&dir)
        .is_ok_and(|dir| dir.is_dir() && dir.uid() == user && dir.mode() & 0o077 == 0);
    let path = format!("ControlPath={dir}/%C");
    let options = ["ControlMaster=auto".to_owned(), "ControlPersist=30".to_owned(), path];
    if is_private { options.into() } else { Vec::new() }
});

pub(super) struct Ssh {
    /// `[USER@]HOST[:PORT]`
    host: String,
    /// As in the URL, where `/~/` stands for the home directory.
    dir: String,
}

impl Ssh {
    pub(super) fn new(host: &str, dir: String) -> Result<Self, ConfigError> {
        let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "-._@:[]".contains(letter);
        let is_host = host.chars().all(is_plain) && !host.starts_with('-') && !host.contains("@-");
        forbid(!is_host, "the host must be like USER@HOST:PORT")?;
        forbid(!dir.starts_with('/'), "dir must begin with /, or with /~/ for the home directory")?;
        Ok(Self { host: host.to_owned(), dir })
    }

    /// A login begins in the home directory.
    fn remote_dir(&self) -> String {
        let in_home =
            self.dir.strip_prefix("/~").filter(|rest| rest.is_empty() || rest.starts_with('/'));
        in_home.map_or_else(|| self.dir.clone(), |rest| format!(".{rest}"))
    }
}

impl RemoteProgram for Ssh {
    fn url(&self) -> String {
        format!("ssh://{}{}", self.host, self.dir)
    }

    fn command(&self, operation: Operation<'_>) -> Vec<String> {
        // `ls -d` and `test` cannot tell a missing file from one in a closed directory.
        const FIND: &str = r#"if ! [ -e "$2" ]; then
            ls -d "$2" 2>&1 | grep -q "No such file" && exit 4; ls -d "$2" >&2; exit 1; fi"#;
        let (script, paths) = match operation {
            Operation::Stat(path) => (format!(r#"{FIND}; ls -ldnL "$2""#), vec![path]),
            Operation::List(dir) => (format!(r#"{FIND}; ls -lnA "$2""#), vec![dir]),
            Operation::Read(path) => (format!(r#"{FIND}; cat "$2""#), vec![path]),
            Operation::Write(path) => {
                (r#"mkdir -p "${2%/*}" && cat >"$2" && sync "$2""#.to_owned(), vec![path])
            }
            Operation::Rename(from, to) => {
                let script = r#"mkdir -p "${3%/*}" && mv -f "$2" "$3" && sync "${3%/*}" "${2%/*}""#;
                (script.to_owned(), vec![from, to])
            }
            Operation::Remove(path) => (r#"rm -f "$2""#.to_owned(), vec![path]),
            Operation::CreateRoot => (String::new(), Vec::new()),
        };
        let script = match operation {
            Operation::CreateRoot => r#"umask 077; mkdir -p "$1""#.to_owned(),
            _ => format!(
                r#"umask 077; export LC_ALL=C; [ -d "$1" ] || exit 3; cd "$1" || exit 1; {script}"#
            ),
        };
        let words =
            ["sh", "-c", &script.replace('\n', " "), "sh", &self.remote_dir()].map(str::to_owned);
        let words = words.into_iter().chain(paths.iter().map(|path| format!("./{path}")));
        let line = Vec::from_iter(words.map(|word| shell_word(&word))).join(" ");
        let options = OPTIONS.into_iter().chain(SHARING.iter().map(String::as_str));
        let start = ["ssh".to_owned(), "-T".to_owned()].into_iter();
        let options = options.map(|option| format!("-o{option}"));
        start.chain(options).chain([format!("ssh://{}", self.host), line]).collect()
    }

    fn reports_missing_root(&self) -> bool {
        true
    }

    fn parse_listing(&self, output: &str) -> Option<Vec<ListedFile>> {
        let mut files = Vec::new();
        for line in output.lines().filter(|line| !line.starts_with("total ")) {
            let (mut rest, mut fields) = (line, Vec::new());
            while fields.len() < FIELDS_BEFORE_NAME {
                let field;
                (field, rest) = rest.trim_start().split_once(' ')?;
                fields.push(field);
            }
            if line.starts_with('d') {
                files.push(ListedFile::named(format!("{rest}/")));
            } else if line.starts_with('-') {
                let bytes = Some(fields[SIZE_FIELD].parse().ok()?);
                files.push(ListedFile { bytes, ..ListedFile::named(rest) });
            }
        }
        Some(files)
    }

    fn create_advice(&self) -> Advice {
        let command = advice!("mkdir -p {}", self.remote_dir());
        advice!("ssh {} {}", format!("ssh://{}", self.host), command)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listings_of_gnu_busybox_and_bsd_are_read() {
        let listing = "total 8\n\
            -rw------- 1 0 0 12 Jan  9 19:41 a b\n\
            drwx------    2 1000     1000          4096 Dec 31  2026  c\n\
            lrwxrwxrwx 1 0 0 1 Jan  9 19:41 link -> a\n\
            -rw-r--r--@ 1 501  20  0 Jan 10 01:02 $(d)\n";
        let ssh = Ssh::new("u@h:22", "/~/x".to_owned()).unwrap();
        let files = ssh.parse_listing(listing).unwrap();
        let files = Vec::from_iter(files.iter().map(|file| (file.name.as_str(), file.bytes)));
        assert_eq!(files, [("a b", Some(12)), (" c/", None), ("$(d)", Some(0))]);
        assert_eq!((ssh.parse_listing("Welcome!\n"), ssh.remote_dir().as_str()), (None, "./x"));
        assert!(Ssh::new("-oProxyCommand", "/".to_owned()).is_err());
    }
}
