//! Produces *findings* (reports of a problem, with its fix) about this node's own flags and files:
//! an unprotected Raft address, a data directory that others can read, certificate problems, and
//! overridden flags. Most are also logged at startup.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use super::components::Components;
use super::setup::SetupDir;
use crate::api::FindingSource;
use crate::common::config::{Also, Config, remembered};
use crate::common::findings::{self, Finding, FindingKind};
use crate::common::os::{self, fs};
use crate::common::util::advice::{absolute, advice};

/// Returns a function that lists the current findings. The API calls it on demand.
pub(super) fn source(config: &Config, components: &Components) -> FindingSource {
    let (mut flag_findings, dir) = (overridden_flags(&config.folder), config.folder.clone());
    flag_findings.extend(open_raft(config));
    let listeners = [components.api_tls.clone(), components.node_tls.clone()];
    Box::new(move || {
        let mut all = findings::start_warnings();
        all.extend(flag_findings.clone());
        all.extend(readable_directory(&dir));
        for finding in
            listeners.iter().flatten().flat_map(|acceptor| acceptor.findings(os::wall_clock()))
        {
            // Both listeners may have the same files.
            if !all.contains(&finding) {
                all.push(finding);
            }
        }
        all
    })
}

/// Reports each flag in `setup/flags` that the command line overrides.
fn overridden_flags(dir: &Path) -> Vec<Finding> {
    let Some(flags) = SetupDir::flags_in(dir) else { return Vec::new() };
    let (given, mut all) = (Vec::from_iter(std::env::args_os().skip(1)), Vec::new());
    for flag in remembered::overridden(&flags, &given) {
        let text = format!("its command line overrides the remembered -{flag}");
        let fix = "remove the flag from the command line, and restart the node";
        all.push(Finding::new(FindingKind::FlagOverridden, &text, fix));
    }
    all
}

/// Reports a Raft address that is reachable from other hosts without a secret or a client
/// certificate.
fn open_raft(config: &Config) -> Option<Finding> {
    let (address, tls) = (&config.raft_address, &config.node_tls);
    if address.is_loopback() || tls.identity.is_some() && tls.verifies_clients {
        return None;
    }
    let fix = match &config.cluster.secret {
        None => {
            "restart all nodes with -cluster-secret FILE, using the same file on each machine; to \
             create it: (umask 077; head -c 24 /dev/urandom | base64 > FILE)"
        }
        Some(secret) if secret.also() == Some(&Also::Nothing) => {
            "once all nodes have the secret, restart this one without -cluster-secret-also"
        }
        Some(_) => return None,
    };
    let text = format!(
        "whoever reaches the Raft address {address} can pose as a node, and read or change all \
         data without a password"
    );
    Some(Finding::new(FindingKind::OpenRaft, &text, fix))
}

pub(super) fn readable_directory(dir: &Path) -> Option<Finding> {
    fs::metadata(dir).ok().filter(|metadata| metadata.permissions().mode() & 0o077 != 0)?;
    let text = "other users of this machine have access to the data";
    let fix = advice!("chmod 700 {}", absolute(dir)).to_string();
    Some(Finding::new(FindingKind::ReadableFile, text, &fix))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::config::Parsed;

    #[test]
    fn the_raft_address_is_open_until_it_demands_a_secret() {
        let secret = tempfile::NamedTempFile::new().unwrap();
        fs::write(secret.path(), "a secret that is long enough").unwrap();
        let lan = "-raft-addr=192.0.2.1:4002";
        let closed = format!("{lan} -cluster-secret={}", secret.path().display());
        let changing = format!("{closed} -cluster-secret-also=none");
        for (flags, is_open) in [("", false), (lan, true), (&closed, false), (&changing, true)] {
            let words = flags.split_whitespace().chain(["data"]).map(Into::into);
            let Ok(Parsed::Start(config)) = Config::from_arguments(words) else {
                panic!("{flags}")
            };
            assert_eq!(open_raft(&config).is_some(), is_open, "{flags}");
        }
    }
}
