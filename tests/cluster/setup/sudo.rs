//! Tests the setup commands when root runs them on a data directory that belongs to the service's
//! user.

use std::path::Path;
use std::process::Command;

use super::https::own_certificate;
use super::{SetupNode, expect_success, run_command};
use crate::support::programs::server_program;
use crate::support::skipping::skip;

fn can_mount() -> bool {
    Command::new("unshare")
        .args(["-m", "true"])
        .output()
        .is_ok_and(|output| output.status.success())
}

#[test]
fn no_node_is_created_on_an_unmounted_disk_from_fstab() {
    if !can_mount() || !Path::new("/etc/fstab").exists() {
        return skip("a mount namespace needs root, and /etc/fstab must exist");
    }
    let node = SetupNode::new();
    let script = r#"mkdir -p disk
        echo "none $(pwd -P)/disk tmpfs defaults 0 0" > fstab; mount --bind fstab /etc/fstab
        [ "$1" = missing ] || mount -t tmpfs none disk
        shift; exec timeout 120 "$0" "$@" disk/data"#;
    let run = |disk: &str, command: &[&str]| {
        let mut shell = Command::new("unshare");
        shell.args(["-m", "sh", "-ec", script]).arg(server_program()).arg(disk).args(command);
        shell.args(["-http-addr", &node.http, "-raft-addr", &node.raft]);
        run_command(shell.current_dir(node.temp_dir.path()))
    };
    for command in [&[][..], &["init"], &["join", "-"]] {
        let (code, _, err) = run("missing", command);
        assert!(code == Some(1) && err.contains("that is not mounted"), "{command:?}: {err}");
        assert!(!node.temp_dir.path().join("disk/data").exists(), "{command:?}");
    }
    expect_success(run("mounted", &["init"]));
}

#[test]
fn init_reads_a_key_through_a_group_of_the_user() {
    if !can_mount() {
        return skip("a mount namespace needs root");
    }
    let node = SetupNode::new();
    own_certificate(&node);
    let script = r#"chmod 755 .; chown 0:4243 own.pem; chmod 640 own.pem
        install -d -o 4242 -g 4242 data
        echo db:x:4242:4242::/:/bin/false > passwd; mount --bind passwd /etc/passwd
        echo "ssl-cert:x:4243:$1" > group; mount --bind group /etc/group
        exec "$0" init -http-cert own.pem -http-key own.pem data"#;
    let init = |members: &str| {
        let mut shell = Command::new("unshare");
        shell.args(["-m", "sh", "-ec", script]).arg(server_program()).arg(members);
        run_command(shell.current_dir(node.temp_dir.path()))
    };
    let (code, _, err) = init("www,db2");
    assert!(code == Some(1) && err.contains("own.pem: Permission denied"), "{err}");
    expect_success(init("www,db"));
}

#[test]
fn forget_leaves_no_lock_file_on_a_host_that_never_started() {
    let node = SetupNode::new();
    node.init();
    let (code, _, err) = run_command(&mut node.server(&["forget"]));
    assert!(code == Some(1) && err.contains("holds no node's data"), "{err}");
    assert!(!node.data().join("lock").exists());
}
