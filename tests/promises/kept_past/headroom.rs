//! Tests that the undo log leaves enough free disk space for backups and reverts, or else that the
//! refusal explains how to free it.

use super::crowded::{
    MIB, OVERWRITE, fill_table, leave_free, oldest, on_disk, overwrites_before, write,
};
use crate::promises::terminal::enter;
use crate::support::disk::Disk;
use crate::support::server::Server;

/// Returns a node whose database of 0.5 MB was overwritten twelve times, starting with `free` bytes
/// of free space. Also returns its disk and the entries of those writes.
fn after_ordinary_writes(free: u64) -> Option<(Server, Disk, Vec<u64>)> {
    let disk = Disk::mount(24)?;
    let server = on_disk(&disk).start();
    enter(&server, "quorlite settings set past-disk-percent 50").expect();
    fill_table(&server, 5);
    leave_free(&server, &disk, free);
    let entries = (0..12).map(|_| write(&server, OVERWRITE)).collect();
    Some((server, disk, entries))
}

#[test]
fn ordinary_writes_leave_room_for_a_revert() {
    let Some((server, _disk, entries)) = &after_ordinary_writes(7 * MIB) else { return };
    assert!((entries[3]..entries[9]).contains(&oldest(server)), "{}", server.log());
    enter(server, &format!("quorlite revert {} --yes", entries[11])).expect();
    assert_eq!(server.value("SELECT max(n) FROM t"), 11);
}

#[test]
fn a_scheduled_backup_takes_only_the_room_that_it_lacks() {
    let Some((server, disk, entries)) = &after_ordinary_writes(20 * MIB) else { return };
    leave_free(server, disk, MIB);
    assert_eq!(overwrites_before(server, entries[0]), "0");
    let target = server.temp_dir().join("nas").display().to_string();
    enter(server, &format!("mkdir nas && quorlite backups add file://{target}?same_disk=true"))
        .expect();
    assert!((entries[0]..entries[6]).contains(&oldest(server)), "{}", server.log());
}

#[test]
fn a_refusal_and_doctor_offer_a_smaller_past() {
    let Some((server, disk, entries)) = &after_ordinary_writes(20 * MIB) else { return };
    leave_free(server, disk, MIB);
    let revert = format!("quorlite revert {} --yes", entries[11]);
    let refusal = enter(server, &revert).stderr;
    let command = refusal[refusal.find("quorlite settings set").expect(&refusal)..].trim_end();
    for line in ["doctor", "backup --vacuum copy.db"] {
        let output = enter(server, &format!("quorlite {line} 2>&1")).stdout;
        assert!(
            output.contains("The undo log uses") && output.contains("past-size-max"),
            "{output}"
        );
    }
    enter(server, command).expect();
    enter(server, &revert).expect();
}

#[test]
fn a_small_revert_needs_no_share_of_the_disk() {
    let Some(disk) = Disk::mount(48) else { return };
    let server = on_disk(&disk).start();
    fill_table(&server, 1);
    let mistake = write(&server, "UPDATE t SET n = 1");
    leave_free(&server, &disk, 3 * MIB);
    enter(&server, &format!("quorlite revert {mistake} --yes")).expect();
    assert_eq!(server.value("SELECT n FROM t"), 0);
}

#[test]
fn a_backup_does_not_take_a_fresh_large_change() {
    let Some(disk) = Disk::mount(24) else { return };
    let server = &on_disk(&disk).start();
    enter(server, "quorlite settings set past-size-max 2M").expect();
    fill_table(server, 20);
    let mistake = write(server, OVERWRITE);
    leave_free(server, &disk, 2 * MIB);
    let target = server.temp_dir().join("nas").display().to_string();
    let output =
        enter(server, &format!("mkdir nas && quorlite backups add file://{target}?same_disk=true"));
    assert_eq!(overwrites_before(server, mistake), "0", "{output:?}");
}
