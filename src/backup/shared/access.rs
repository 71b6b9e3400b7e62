//! Tells why the server cannot keep backups in a folder, and which commands change that.

use std::path::Path;

use rustix::fs::{Access, StatVfsMountFlags, access, statvfs};
use rustix::process::geteuid;

use super::destination::real_path;
use crate::os::fs;
use crate::util::advice::shell_word;

const DROP_IN_FOLDER: &str = "/etc/systemd/system/quorlite.service.d";

#[derive(Debug, thiserror::Error)]
pub(super) enum FolderAccessError {
    #[error(
        "systemd gives the service a {0} of its own, and empties it at each stop. Choose another \
         folder, such as /var/backups/quorlite"
    )]
    Private(String),
    #[error(
        "the server may not enter {0}, and under systemd it sees no home folder. Choose another \
         folder, such as /var/backups/quorlite"
    )]
    Closed(String),
    #[error("the server's user may not write there. Once its disk is mounted, run on that box:{0}")]
    Owner(String),
    #[error(
        "it is read-only for the server. If its disk is mounted for writing, the cause is \
         systemd's sandbox. Run on that box:{0}"
    )]
    ReadOnly(String),
}

pub(super) fn check(folder: &Path) -> Result<(), FolderAccessError> {
    let real = real_path(folder);
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    if let Some(private) = private_mount(&mounts, &real) {
        return Err(FolderAccessError::Private(private.to_owned()));
    }
    let Some(nearest) = real.ancestors().find(|it| fs::is_present(it)).filter(|it| it.is_dir())
    else {
        return Ok(());
    };
    if nearest != real && access(nearest, Access::EXEC_OK).is_err() {
        return Err(FolderAccessError::Closed(nearest.display().to_string()));
    }
    let shown = real.display().to_string();
    let (user, path) = (geteuid().as_raw(), shell_word(&shown));
    let own = format!("\n  sudo install -d -o {user} {path}");
    if statvfs(nearest).is_ok_and(|it| it.f_flag.contains(StatVfsMountFlags::RDONLY)) {
        // With the minus, the service starts even if the disk is away (systemd.exec).
        let line = shell_word(&format!("ReadWritePaths=\"-{}\"", shown.replace('%', "%%")));
        return Err(FolderAccessError::ReadOnly(format!(
            "{own}\n  sudo mkdir -p {DROP_IN_FOLDER}\n  \
             printf '[Service]\\n%s\\n' {line} | sudo tee -a {DROP_IN_FOLDER}/backups.conf\n  \
             sudo systemctl daemon-reload && sudo systemctl restart quorlite"
        )));
    }
    access(nearest, Access::WRITE_OK | Access::EXEC_OK).or(Err(FolderAccessError::Owner(own)))
}

/// The mount point of `PrivateTmp` that holds this folder. The fourth field of a line of
/// `mountinfo` is the mounted folder, and the fifth is the mount point.
fn private_mount<'a>(mounts: &'a str, folder: &Path) -> Option<&'a str> {
    let fields = |line: &'a str| line.split(' ').nth(3).zip(line.split(' ').nth(4));
    let around = mounts.lines().filter_map(fields).filter(|(_, point)| folder.starts_with(point));
    let (root, point) = around.max_by_key(|(_, point)| point.len())?;
    root.contains("/systemd-private-").then_some(point)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_innermost_mount_makes_a_folder_private() {
        let mounts = "20 1 8:1 / / ro - ext4 /dev/sda1 rw\n\
            21 20 8:1 /tmp/systemd-private-1f-quorlite.service-a/tmp /tmp rw - ext4 /dev/sda1 rw\n\
            22 21 8:17 / /tmp/usb rw - ext4 /dev/sdb1 rw";
        let found =
            ["/tmp/db", "/tmp/usb/db", "/tmp2"].map(|it| private_mount(mounts, Path::new(it)));
        assert_eq!(found, [Some("/tmp"), None, None]);
    }
}
