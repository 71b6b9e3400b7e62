//! Decides who may open a restored file, and gives it that owner, group and mode.
//!
//! | the file | its owner, group and mode |
//! |---|---|
//! | is put in place, and its target records them | the recorded ones |
//! | replaces another one, without such a record | those of the replaced file |
//! | is anything else that was protected or is put in place | private to its directory's owner |
//!
//! A replaced file always passes on its access control list and its SELinux label.
//!
//! A restore never makes data readable to more users than before. The original may have relied on a
//! closed directory, so a file that is put in another place loses the permissions which only that
//! directory had withheld. The records are not authenticated, so no file gets a set-user-ID or
//! set-group-ID bit.

use std::io;
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::Path;

use rustix::fs::{XattrFlags, fgetxattr, fremovexattr, fsetxattr};

use crate::common::os::fs::{self, File, Metadata};
use crate::common::util::advice::advice;
use crate::common::util::hex;
use crate::engine::export::stored_record::FilePlace;
use crate::engine::follow::record::Access;
use crate::replication::storage::copies;

const ACL: &str = "system.posix_acl_access";

/// The extended attributes that decide, together with the mode, who may open a file.
const ACCESS_ATTRIBUTES: [&str; 2] = [ACL, "security.selinux"];

/// Enough for an access control list with 500 entries.
const ATTRIBUTE_BYTES_MAX: usize = 4096;

const FILE_BITS: u32 = 0o777;

/// On a directory, the set-group-ID bit only chooses the group of new files, such as a WAL.
const DIRECTORY_BITS: u32 = 0o3777;

const GROUP_BITS: u32 = 0o070;
const OTHER_BITS: u32 = 0o007;

/// Leaves out the access control list.
fn access_of(metadata: &Metadata) -> Access {
    Access {
        owner: metadata.uid(),
        group: metadata.gid(),
        mode: metadata.mode() & 0o7777,
        acl: None,
    }
}

fn describe(Access { owner, group, mode, .. }: &Access) -> String {
    format!("owner {owner}:{group} and mode {mode:o}")
}

/// Makes `file` private to the owner of `dir`, or to this user if only root could do that.
pub(super) fn make_private(file: &File, dir: &Path) -> io::Result<()> {
    let dir = fs::metadata(dir)?;
    copies::set_mode(file, 0o600)?;
    fchown(file, Some(dir.uid()), Some(dir.gid())).ok();
    Ok(())
}

/// Gives `new` the owner and the permissions of `old`.
pub(super) fn copy(old: &File, new: &File) -> io::Result<()> {
    let (wanted, actual) = (old.metadata()?, new.metadata()?);
    if (wanted.uid(), wanted.gid()) != (actual.uid(), actual.gid()) {
        fchown(new, Some(wanted.uid()), Some(wanted.gid())).map_err(|error| {
            let text = format!("its owner and group cannot be kept ({error}): run this as root");
            io::Error::new(error.kind(), text)
        })?;
    }
    copies::set_mode(new, wanted.mode() & FILE_BITS)?;
    for name in ACCESS_ATTRIBUTES {
        let value = attribute(old, name);
        if let Some(value) = value.filter(|value| attribute(new, name).as_ref() != Some(value)) {
            fsetxattr(new, name, &value, XattrFlags::empty())?;
        }
    }
    Ok(())
}

fn attribute(file: &File, name: &str) -> Option<Vec<u8>> {
    let mut value = [0; ATTRIBUTE_BYTES_MAX];
    fgetxattr(file, name, &mut value).ok().map(|bytes| value[..bytes].to_vec())
}

/// Gives `new`, which will be at `path` instead of `old`, the access that `place` records. Returns
/// a remark if that has failed, or differs from the access of `old`.
pub(super) fn restore_file(
    new: &File,
    old: Option<&File>,
    path: &Path,
    place: &FilePlace,
) -> io::Result<Option<String>> {
    let mut wanted = Access { mode: place.access.mode & FILE_BITS, ..place.access.clone() };
    if !place.is_at(path) {
        let dirs = path.ancestors().skip(1).map(|dir| fs::metadata(dir).map(|dir| access_of(&dir)));
        let dirs = dirs.collect::<io::Result<Vec<_>>>()?;
        // An access control list admits users outside the group.
        let old_group = wanted.acl.is_none().then_some(wanted.group);
        let withheld = !reachable(&place.directories, old_group);
        wanted.mode &= !(withheld & reachable(&dirs, Some(wanted.group)));
    }
    let previous = old.map(File::metadata).transpose()?.map(|old| access_of(&old));
    // The group's bits are the mask of an access control list, so they stay with it.
    if let Some((previous, acl)) = previous.as_ref().zip(old.and_then(|old| attribute(old, ACL))) {
        wanted.mode = wanted.mode & !GROUP_BITS | previous.mode & GROUP_BITS;
        wanted.acl = Some(hex::encode(&acl));
    }
    let (recorded, previous) = (describe(&wanted), previous.as_ref().map(describe));
    let changed = previous.filter(|previous| *previous != recorded).map(|previous| {
        let path = path.display();
        format!("{path} has its recorded {recorded}, whereas the previous file had {previous}")
    });
    Ok(set(new, &wanted, path)?.or(changed))
}

/// Like [`restore_file`], for a new directory.
pub(super) fn restore_dir(
    dir: &File,
    path: &Path,
    recorded: &Access,
) -> io::Result<Option<String>> {
    set(dir, &Access { mode: recorded.mode & DIRECTORY_BITS, ..recorded.clone() }, path)
}

/// The permission bits of a file of `group` that its users can make use of below all these `dirs`.
fn reachable(dirs: &[Access], group: Option<u32>) -> u32 {
    let bits = |dir: &Access| {
        let admits_others = dir.mode & 0o001 != 0;
        let admits_group =
            if Some(dir.group) == group { dir.mode & 0o010 != 0 } else { admits_others };
        (u32::from(admits_group) * GROUP_BITS) | (u32::from(admits_others) * OTHER_BITS)
    };
    dirs.iter().fold(GROUP_BITS | OTHER_BITS, |all, dir| all & bits(dir))
}

/// Sets as much of `wanted` as this user may. Returns a remark with the command for the rest.
fn set(file: &File, wanted: &Access, path: &Path) -> io::Result<Option<String>> {
    fchown(file, None, Some(wanted.group)).ok();
    let (before, mut mode) = (access_of(&file.metadata()?), wanted.mode);
    // A list that the file has inherited from its directory would admit further users.
    fremovexattr(file, ACL).ok();
    let set_acl = |acl: &String| {
        hex::decode(acl).is_some_and(|acl| fsetxattr(file, ACL, &acl, XattrFlags::empty()).is_ok())
    };
    if !wanted.acl.as_ref().is_none_or(set_acl) || before.group != wanted.group {
        // These bits were meant for other users. The group keeps what it has, or everybody gets.
        mode &= !GROUP_BITS | before.mode | (mode & OTHER_BITS) << 3;
    }
    copies::set_mode(file, mode)?;
    fchown(file, Some(wanted.owner), None).ok();
    let actual = access_of(&file.metadata()?);
    let Access { owner, group, mode, .. } = wanted;
    Ok((describe(&actual) != describe(wanted)).then(|| {
        format!(
            "{} has {}, because this user cannot give it its recorded {}. If its application \
             cannot open it, run: {}",
            path.display(),
            describe(&actual),
            describe(wanted),
            advice!(
                "sudo chown {} {} && sudo chmod {} {}",
                format!("{owner}:{group}"),
                path.display(),
                format!("{mode:o}"),
                path.display()
            )
        )
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closed_directory_withholds_permissions() {
        let dir = |group, mode| Access { owner: 0, group, mode, acl: None };
        for (inner, bits) in [
            (dir(0, 0o755), 0o077),
            (dir(33, 0o750), 0o070),
            (dir(0, 0o750), 0),
            (dir(33, 0o700), 0),
        ] {
            let name = describe(&inner);
            assert_eq!(reachable(&[inner, dir(0, 0o711)], Some(33)), bits, "{name}");
        }
    }
}
