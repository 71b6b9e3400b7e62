//! Diagnoses why the server cannot store backups in a directory, and suggests commands that fix it.
//! This is used when a target is added, and for warnings at startup.

use std::path::Path;

use rustix::fs::{Access, StatVfsMountFlags, access, statvfs};
use rustix::io::Errno;
use rustix::process::geteuid;

use super::destination::{TargetDestination, real_path};
use crate::common::os::{self, MountTable, fs};
use crate::common::util::advice::{Advice, advice};
use crate::recovery::backends::{BackendConfig, CATALOGUE, LOG, METADATA, VERSIONS};

#[derive(Debug, thiserror::Error)]
pub(in crate::recovery::backup) enum DirAccessError {
    #[error(
        "systemd gives the service a {0} of its own, and empties it at each stop. Choose another \
         directory, such as /var/backups/quorlite"
    )]
    Private(String),
    #[error(
        "the server may not enter {0}, and under systemd it cannot see home directories. Choose \
         another directory, such as /var/backups/quorlite"
    )]
    Closed(String),
    #[error("its disk is listed in /etc/fstab, but is not mounted. Mount that disk, and try again")]
    Unmounted,
    #[error(
        "the server's user may not write there. Once its disk is mounted, run on that machine:\n  \
         {0}"
    )]
    Owner(Advice),
    #[error(
        "the backups there belong to another user, probably the server's user on a previous \
         machine. To give them to this server, run on its machine:\n  {0}\n  {1}"
    )]
    OtherOwner(Advice, Advice),
    #[error(
        "it is read-only for the server. Mount its disk for writing, or choose a directory \
         outside /usr, /boot and /etc, which systemd protects. If you have given the service \
         ProtectSystem=strict, change that to ProtectSystem=full"
    )]
    ReadOnly,
}

/// Checks that the server can write backups with this `name` to `dir`.
pub(super) fn check(dir: &Path, name: &str) -> Result<(), DirAccessError> {
    let real = real_path(dir);
    if let Some(private) = MountTable::read().private_tmp(&real) {
        return Err(DirAccessError::Private(private.display().to_string()));
    }
    if os::is_unmounted(&real) {
        return Err(DirAccessError::Unmounted);
    }
    let nearest = real.ancestors().find(|above| fs::is_present(above));
    let Some(nearest) = nearest.filter(|above| above.is_dir()) else { return Ok(()) };
    if nearest != real && access(nearest, Access::EXEC_OK).is_err() {
        return Err(DirAccessError::Closed(nearest.display().to_string()));
    }
    if statvfs(nearest).is_ok_and(|stats| stats.f_flag.contains(StatVfsMountFlags::RDONLY)) {
        return Err(DirAccessError::ReadOnly);
    }
    check_readable(&real, name)?;
    access(nearest, Access::WRITE_OK | Access::EXEC_OK)
        .map_err(|_| DirAccessError::Owner(chown_dir_advice(&real)))
}

/// Logs the commands that fix the problem if the server is not allowed to read the backups at a
/// target.
pub(in crate::recovery) fn warn_of_other_owner(address: &BackendConfig) {
    if let TargetDestination::Directory { dir, name } = TargetDestination::from_address(address)
        && let Err(error) = check_readable(&real_path(&dir), &name)
    {
        log::warn!("cannot read {}: {error}", dir.display());
    }
}

/// Fails if the existing backups are unreadable. Backups are private to the user who wrote them,
/// and that user's id differs between machines.
///
/// The advice selects the files by name, because the directory may hold other files too, and
/// because systemd hides the ids of other users from the service.
fn check_readable(dir: &Path, name: &str) -> Result<(), DirAccessError> {
    let names = [CATALOGUE, LOG, VERSIONS].map(|ending| format!("{name}{ending}"));
    let is_denied = |file: &str| access(dir.join(file), Access::READ_OK) == Err(Errno::ACCESS);
    if !fs::is_dir(dir) || !names.iter().map(String::as_str).chain([METADATA]).any(is_denied) {
        return Ok(());
    }
    let chown_files = advice!(
        "sudo find {} -mindepth 1 -maxdepth 1 \\( -name {} -o -name {} \\) -exec chown -hR {} {} +",
        dir.display(),
        format!("*{name}*"),
        METADATA,
        geteuid().as_raw(),
        "{}"
    );
    Err(DirAccessError::OtherOwner(chown_dir_advice(dir), chown_files))
}

fn chown_dir_advice(dir: &Path) -> Advice {
    advice!("sudo install -d -o {} {}", geteuid().as_raw(), dir.display())
}
