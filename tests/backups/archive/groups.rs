//! Tests that if the target's directory is set up for a Unix group (setgid and group-readable), the
//! group can read all backups and the archive.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use super::{archiving, await_archived, fields};
use crate::backups::test_target::TestTarget;

#[test]
fn the_group_of_the_folder_can_read_everything() {
    let target = TestTarget::new();
    fs::create_dir_all(target.folder()).unwrap();
    fs::set_permissions(target.folder(), Permissions::from_mode(0o2750)).unwrap();
    let mut server = archiving(&target.config(&fields()));
    server.execute(&["INSERT INTO t DEFAULT VALUES"]);
    await_archived(&server);
    server.terminate(rustix::process::Signal::TERM);
    let (mut left, mut folders) = (vec![target.folder()], 0);
    while let Some(path) = left.pop() {
        let mode = fs::metadata(&path).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode, if path.is_dir() { 0o750 } else { 0o640 }, "{}", path.display());
        if let Ok(entries) = fs::read_dir(&path) {
            left.extend(entries.map(|entry| entry.unwrap().path()));
            folders += 1;
        }
    }
    assert!(folders > 1, "the archive has a folder");
}
