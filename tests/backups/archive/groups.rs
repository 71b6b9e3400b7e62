//! Tests that if the target's directory is set up for a Unix group (setgid and group-readable), the
//! group can read all backups and the archive.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use super::{archive_fields, await_archived, start_archiving};
use crate::backups::test_target::TestTarget;

#[test]
fn the_group_of_the_directory_can_read_everything() {
    let target = TestTarget::new();
    fs::create_dir_all(target.dir()).unwrap();
    fs::set_permissions(target.dir(), Permissions::from_mode(0o2750)).unwrap();
    let mut server = start_archiving(&target.config(&archive_fields()));
    server.execute(&["INSERT INTO t DEFAULT VALUES"]);
    await_archived(&server);
    server.terminate(rustix::process::Signal::TERM);
    let (mut pending, mut dir_count) = (vec![target.dir()], 0);
    while let Some(path) = pending.pop() {
        let mode = fs::metadata(&path).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode, if path.is_dir() { 0o750 } else { 0o640 }, "{}", path.display());
        if let Ok(entries) = fs::read_dir(&path) {
            pending.extend(entries.map(|entry| entry.unwrap().path()));
            dir_count += 1;
        }
    }
    assert!(dir_count > 1, "the archive has a folder");
}
