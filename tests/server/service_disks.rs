//! Tests how the installed service handles mounted and unmounted disks. `scripts/testing/try-systemd` tests
//! the same on real systemd.

use std::process::Command;

use super::installing::shell;
use crate::support::server::free_port;
use crate::support::skipping::{skip, skip_if_missing};

/// Runs a shell script in its own mount namespace. In the script, `start` launches a server,
/// optionally through the wrapper command in its arguments, and waits until it is ready. `fails`
/// asserts that a command fails, and saves its output in the file `said`.
fn run_with_own_mounts(script: &str) {
    let unshared = Command::new("unshare").args(["-m", "true"]).output();
    if !unshared.is_ok_and(|output| output.status.success()) {
        return skip("a mount namespace needs root");
    }
    let (temp, http, raft) =
        (tempfile::tempdir().expect("a directory can be made"), free_port(), free_port());
    let functions = format!(
        r#"exec 2>&1; set -x; chmod 755 .; raft=127.0.0.1:{raft}
        export PATH=$programs:$PATH QUORLITE_HOST=127.0.0.1:{http} QUORLITE_CONFIG=
        fails() {{ if "$@" >said 2>&1; then cat said; exit 1; fi; cat said; }}
        start() {{
            "$@" quorlited -http-addr $QUORLITE_HOST -raft-addr $raft data >log 2>&1 &
            trap "kill -9 $!; wait" EXIT
            quorlite ready --wait 2m
            quorlite execute 'CREATE TABLE t(v)'
        }}"#
    );
    std::fs::write(temp.path().join("script"), format!("{functions}\n{script}"))
        .expect("the script can be written");
    shell(temp.path(), "unshare -m sh -e script");
}

const INSTALL_PREPARE: &str = r#"
    mkdir etc data
    sed "s|/etc/quorlite|$PWD/etc|" "$scripts/packaging/quorlite.prepare" >prepare
    sudo() { "$@"; }"#;

#[test]
fn the_unit_neither_pins_disks_nor_gives_up() {
    let unit = include_str!("../../scripts/packaging/quorlite.service");
    let has = |start: &str| unit.lines().any(|line| line.starts_with(start));
    for wanted in ["ProtectSystem=full", "ReadWritePaths=/ ", "StartLimitIntervalSec=0"] {
        assert!(has(wanted), "{wanted}");
    }
    assert!(!has("StateDirectory="), "it refuses a link");
    // If the boot included `quorlite-disks.target`, it would wait for every disk.
    let naming: Vec<_> = unit.lines().filter(|line| line.contains("disks.target")).collect();
    assert!(matches!(naming[..], [line] if line.contains("=ignore-dependencies ")), "{naming:?}");
    let (init, openrc) = (
        include_str!("../../scripts/packaging/quorlite.init"),
        include_str!("../../scripts/packaging/quorlite.openrc"),
    );
    for service in [unit, init, openrc] {
        assert!(service.contains("/usr/local/libexec/quorlite/prepare"), "{service}");
    }
}

#[test]
fn the_service_needs_the_disk_that_held_its_data() {
    let script = r#"
        sh prepare $PWD/data root
        # The node of the first start stays below the mount point.
        touch data/lock
        mount -t tmpfs none data
        sh prepare $PWD/data root
        umount data
        fails sh prepare $PWD/data root
        grep "disk at $(pwd -P)/data, which is not mounted" said
        # A new disk in the same place needs no further step.
        mount -t tmpfs -o uid=4242,mode=755 none data
        sh prepare $PWD/data root
        test "$(stat -c '%u %a' data)" = '0 700'
        umount data
        fails sh prepare $PWD/data root
        eval "$(grep -o 'sudo .*' said)"
        sh prepare $PWD/data root
        rm -r data
        sh prepare $PWD/data root
        test -d data"#;
    run_with_own_mounts(&format!("{INSTALL_PREPARE}{script}"));
}

#[test]
fn an_application_waits_for_the_disk_of_its_protected_file() {
    let unit = include_str!("../../scripts/packaging/quorlite.protect");
    for line in ["ExecStartPre=+PREPARE --protect %i ", "ExecStartPost=+PREPARE --protected %i "] {
        assert!(unit.contains(&line.replace("PREPARE", "/usr/local/libexec/quorlite/prepare")));
    }
    let script = r#"
        sed -i "s|/run/quorlite-protect|$PWD/run|; s|/var/lib/quorlite-protect|$PWD/state|" prepare
        mkdir state nas
        ln -s data/app.db link.db
        protect() { quorlite protect --once --state state/app link.db "file://$PWD/nas?same_disk=true"; }
        # An outdated file stays below the mount point.
        touch data/app.db
        mount -t tmpfs none data
        sh prepare --protect app $PWD/data/app.db
        test ! -e run/app.ready
        sh prepare --protected app $PWD/data/app.db
        test -e run/app.ready
        # Even a start that finds an empty file records the disk.
        : >data/app.db
        fails protect
        umount data
        fails protect
        grep "which is not mounted" said
        for remedy in 'mount -t tmpfs none data' 'eval "$(grep -o "sudo .*" said)"'; do
            : >said
            timeout 120 sh prepare --protect app $PWD/data/app.db 2>said &
            timeout 120 sh -c 'until grep "which is not mounted" said; do sleep 0.1; done'
            test ! -e run/app.ready
            eval "$remedy"
            wait $!
            umount data || test -e run/app.ready
        done"#;
    run_with_own_mounts(&format!("{INSTALL_PREPARE}{script}"));
}

#[test]
fn an_upgrade_records_the_disk_behind_a_link() {
    let script = r#"
        mkdir 'my disk'
        ln -s "$PWD/my disk/node" link
        sh prepare --record $PWD/link
        test ! -e etc/data-mount
        fails sh prepare $PWD/link root
        advice=$(grep -o 'sudo .*' said)
        mount -t tmpfs none 'my disk'
        eval "$advice"
        touch link/lock
        sh prepare --record $PWD/link
        umount 'my disk'
        mkdir 'my disk/node' && touch link/lock
        sh prepare --record $PWD/link
        fails sh prepare $PWD/link root
        grep 'my disk, which is not mounted' said"#;
    run_with_own_mounts(&format!("{INSTALL_PREPARE}{script}"));
}

#[test]
fn a_link_to_a_shared_directory_does_not_change_its_owner() {
    let script = r#"
        install -d -o 4242 -m 755 shared shared/photos shared/lock
        ln -s shared link
        fails sh prepare $PWD/link root
        test "$(stat -c '%u %a' shared)" = '4242 755'
        eval "$(grep -o 'sudo .*' said)"
        sh prepare $PWD/link root
        test "$(stat -c %u shared/photos)" = 4242"#;
    run_with_own_mounts(&format!("{INSTALL_PREPARE}{script}"));
}

#[test]
fn doctor_reports_a_sandbox_that_pins_an_unmounted_disk() {
    run_with_own_mounts(
        r#"
        mkdir -p mnt/usb
        mount --bind mnt mnt && mount --make-shared mnt
        mount -t tmpfs none mnt/usb && mkdir mnt/usb/db
        start unshare -m --propagation slave sh -c 'mount --bind $0 $0; exec "$@"' mnt/usb/db
        quorlite backups add file://$PWD/mnt/usb/db
        if quorlite doctor | grep 'has been unmounted'; then exit 1; fi
        umount mnt/usb
        fails quorlite doctor
        grep 'has been unmounted' said"#,
    );
}

#[test]
fn the_advice_for_backups_of_another_user_id_works() {
    run_with_own_mounts(
        r#"
        mkdir bin && cp $programs/quorlited bin && PATH=$PWD/bin:$PATH
        install -d -o 4242 data usb
        start setpriv --reuid 4242 --regid 4242 --clear-groups
        quorlite backups add file://$PWD/usb?same_disk=true
        quorlite backups remove file://$PWD/usb
        cp -a usb old && touch old/photo && chown -R 4243 old
        fails quorlite backups add file://$PWD/old?same_disk=true
        sed -n 's/^ *sudo //p' said | sh -ex
        quorlite backups add file://$PWD/old?same_disk=true
        test "$(find old -user 4243 ! -name .quorlite-disk)" = old/photo"#,
    );
}

#[test]
fn no_target_is_added_on_a_listed_disk_that_is_not_mounted() {
    if !std::path::Path::new("/etc/fstab").exists() {
        return skip("/etc/fstab must exist");
    }
    run_with_own_mounts(
        r#"
        mkdir usb
        echo "none $(pwd -P)/usb tmpfs nofail" >fstab && mount --bind fstab /etc/fstab
        mount --bind usb usb
        start
        fails quorlite backups add file://$PWD/usb/db
        grep 'is not mounted' said
        test ! -e usb/db"#,
    );
}

/// Symbolic links are resolved only outside file systems that may block. A test of `os::mounts`
/// covers that part.
#[test]
fn the_main_thread_only_reads_the_links_of_a_target() {
    if skip_if_missing("strace") {
        return;
    }
    run_with_own_mounts(
        r#"
        start
        quorlite backups add file://$PWD/usb/db?same_disk=true
        kill $!; wait
        start_again="quorlited -http-addr $QUORLITE_HOST -raft-addr $raft data"
        strace -D -o calls -e trace=%file $start_again >log 2>&1 &
        trap "kill -9 $!; wait" EXIT
        quorlite ready --wait 2m
        until grep 'HTTP API available' log; do sleep 0.1; done
        grep 'readlink.*/usb/db' calls
        test -z "$(grep /usb calls | grep -v ^readlink)""#,
    );
}
