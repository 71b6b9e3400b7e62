//! Produces *findings* (reports of a problem, with its fix) about this node's own flags and files:
//! an unprotected Raft address, a data directory that others can read, certificate problems, and
//! overridden flags. Most are also logged at startup.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;

use super::components::Components;
use super::peer_access::PeerAccess;
use super::setup::SetupDir;
use crate::api::FindingSource;
use crate::common::config::{Config, remembered};
use crate::common::findings::{self, Finding, FindingKind};
use crate::common::os::{self, fs};
use crate::common::util::advice::{absolute, advice};

/// Returns a function that lists the current findings. The API calls it on demand.
pub(super) fn source(
    config: &Config,
    components: &Components,
    access: Arc<PeerAccess>,
) -> FindingSource {
    let (flag_findings, dir) = (overridden_flags(&config.folder), config.folder.clone());
    let open_raft = open_raft(config);
    let listeners = [components.api_tls.clone(), components.node_tls.clone()];
    Box::new(move || {
        let mut all = findings::start_warnings();
        all.extend(flag_findings.clone());
        if access.is_open() {
            all.extend(open_raft.clone());
        }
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

/// The finding for a Raft address that admits anybody. `None` if other hosts cannot reach it.
fn open_raft(config: &Config) -> Option<Finding> {
    let address = Some(&config.raft_address).filter(|address| !address.is_loopback())?;
    let fix = if config.cluster.secret.is_some() {
        "once all nodes have the secret, restart this one without -cluster-secret-also"
    } else {
        "require a login (quorlite help users), and upgrade any member that runs an older \
         release; or restart all nodes with the same -cluster-secret FILE"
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
