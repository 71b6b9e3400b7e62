//! The flags that `init` and `join` store in a data directory, one `-name=value` a line.

use std::ffi::OsString;
use std::path::Path;
use std::{fs, io};

use super::arguments::{Arguments, Failure, fatal};
use super::flags::{self, Kind};

/// The folder of the set-up in a data directory.
pub(crate) const SETUP: &str = "setup";

pub(crate) const FLAGS: &str = "flags";

/// The other members, each as a line with its Raft and its HTTP address.
pub(crate) const MEMBERS: &str = "members";

/// Flags of the kind `Text` whose values may be paths.
const MAY_NAME_FILES: [&str; 3] = ["extensions-path", "cdc-config", "cluster-secret-also"];

/// Puts the flags that the data directory remembers before the given ones, which so override them.
pub(crate) fn expand(given: Vec<OsString>) -> Result<Vec<OsString>, Failure> {
    let Ok(Arguments { rest, values, .. }) = Arguments::read(given.iter().cloned()) else {
        return Ok(given);
    };
    let [directory] = rest.as_slice() else { return Ok(given) };
    let folder = super::commands::absolute(directory)?.join(SETUP);
    let Some(text) = read(&folder.join(FLAGS))? else { return Ok(given) };
    let mut all: Vec<OsString> = lines(&text).map(|line| anchored(line, &folder)).collect();
    let bad = |why: &str| fatal(format!("{}: {}", folder.join(FLAGS).display(), why.trim_end()));
    if !Arguments::read(all.iter().cloned()).map_err(|why| bad(&why.text))?.rest.is_empty() {
        return Err(bad("each line must be -name=value"));
    }
    if values.is_given("auth") {
        // The remembered user is one of the remembered file.
        all.push("-join-as=".into());
    }
    let Arguments { values, .. } = Arguments::read(all.iter().chain(&given).cloned())?;
    let members = read(&folder.join(MEMBERS))?.unwrap_or_default();
    let others: Vec<_> = lines(&members).filter_map(|line| line.split(' ').next()).collect();
    let flags_end = all.len() + given.len() - 1;
    all.extend(given);
    let is_told = values.is_given("join") || !values.text("disco-mode").is_empty();
    // Others may join before the founder has loaded its copy. It still needs `-auto-restore` then.
    let restores = ["identity", "restore"].iter().all(|name| folder.with_file_name(name).exists());
    if !others.is_empty() && !is_told && !restores {
        // A member gets its data from the others, and must not begin a cluster with a backup.
        let end = flags_end - usize::from(all[..flags_end].last().is_some_and(|word| word == "--"));
        let join = format!("-join={}", others.join(","));
        all.splice(end..end, [join.into(), "-auto-restore=".into()]);
    }
    Ok(all)
}

/// The lines to remember, and the words after the flags.
type Split = (Vec<String>, Vec<OsString>);

/// Splits a command line, and makes its paths absolute. Returns `None` if it asks for help.
pub(crate) fn split(given: &[OsString]) -> Result<Option<Split>, Failure> {
    let Arguments { values, rest, wants_help } = Arguments::read(given.iter().cloned())?;
    let line = |(name, text): (&str, String)| {
        let absolute = |path: &str| match std::path::absolute(path) {
            Ok(found) if found.exists() || is_file(name) => found.display().to_string(),
            Ok(_) | Err(_) => path.to_owned(),
        };
        let text = match name {
            _ if is_file(name) => absolute(&text),
            "http-socket" => std::path::absolute(&text).map_or(text, |it| it.display().to_string()),
            _ if MAY_NAME_FILES.contains(&name) => {
                text.split(',').map(absolute).collect::<Vec<_>>().join(",")
            }
            // Only without a host may the advertised address be left to each start.
            "http-addr" | "raft-addr" => text.strip_prefix("0.0.0.0").unwrap_or(&text).to_owned(),
            _ => text,
        };
        format!("-{name}={text}")
    };
    Ok((!wants_help).then(|| (values.given.into_iter().map(line).collect(), rest)))
}

/// The lines that are neither empty nor comments.
pub(crate) fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'))
}

/// Makes a path relative to the folder of the set-up, so that a data directory can move.
pub(crate) fn anchored(line: &str, folder: &Path) -> OsString {
    match line.split_once('=') {
        Some((flag, path)) if !path.is_empty() && is_file(flag.trim_start_matches('-')) => {
            let mut whole = OsString::from(format!("{flag}="));
            whole.push(folder.join(path));
            whole
        }
        _ => line.into(),
    }
}

fn is_file(name: &str) -> bool {
    flags::all().any(|flag| flag.0 == name && matches!(flag.1, Kind::File))
}

fn read(path: &Path) -> Result<Option<String>, Failure> {
    let folder = path.parent().unwrap_or(path);
    let is_needed = |kind| path.ends_with(FLAGS) || kind != io::ErrorKind::NotFound;
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        // Without its flags, a node that was set up would start open to everybody.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied && folder.exists() => {
            let directory = folder.parent().unwrap_or(folder).display();
            Err(fatal(format!(
                "cannot read {}: {error}; give all files to the node's user: chown -R USER: \
                 {directory}",
                path.display()
            )))
        }
        Err(error) if path.with_file_name("ca.key").exists() && is_needed(error.kind()) => {
            Err(fatal(format!("cannot read {}: {error}", path.display())))
        }
        Err(_) => Ok(None),
    }
}
