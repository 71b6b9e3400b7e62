//! Helpers that take a disk image of a node's data directory and later roll the node back to it, as
//! a user does who restores a VM snapshot or an SD card.

use std::fs;
use std::path::Path;
use std::process::Command;

use rustix::process::Signal;

use super::terminal::enter;
use crate::support::server::Server;

pub(super) const LOST: &str = "SELECT count(*) FROM t WHERE v = 'lost'";

pub(super) fn take(directory: &Path, image: &Path) {
    assert!(Command::new("cp").arg("-a").args([directory, image]).status().unwrap().success());
}

pub(super) fn put_back(directory: &Path, image: &Path) {
    fs::remove_dir_all(directory).unwrap();
    take(image, directory);
}

/// Takes an image, and then writes the row that [`set_back`] loses.
pub(super) fn ahead_of_its_image(mut server: Server) -> Server {
    fs::create_dir_all(server.temp_dir().join("my copies")).unwrap();
    server.execute(&["CREATE TABLE t(v)"]);
    server.terminate(Signal::TERM);
    take(server.directory(), &server.temp_dir().join("image"));
    server.start();
    server.execute(&["INSERT INTO t VALUES('early')"]);
    server.execute(&["INSERT INTO t VALUES('lost')"]);
    server
}

/// Rolls the node back to its image, and makes `writes` new writes. These reuse the term and the
/// entry numbers of the lost writes.
pub(super) fn set_back(server: &mut Server, writes: usize) {
    server.kill9();
    put_back(server.directory(), &server.temp_dir().join("image"));
    // A node that reaches its archive would refuse these requests.
    server.start_without_flags_first(|server| {
        assert_eq!(server.value(LOST), 0);
        (0..writes).for_each(|_| write(server));
    });
}

pub(super) fn write(server: &Server) {
    server.execute(&["INSERT INTO t VALUES('new')"]);
}

/// Runs a command line that must succeed, and returns its standard error, which cron would mail to
/// the user.
pub(super) fn cron(server: &Server, line: &str) -> String {
    let output = enter(server, &format!("cd 'my copies' && {line}"));
    assert_eq!(output.status, Some(0), "{line}: {output:?}");
    output.stderr
}

/// A backup command with `--keep`. It first renames the previous backup, as if that had been taken
/// in an earlier year.
pub(super) const WITH_KEEP: &str = r#"y=$(($(cat ../year 2>&- || echo 1900) + 1)); echo $y >../year
    for f in app-2*; do [ ! -e "$f" ] || mv "$f" "app-$y.${f#*.}"; done
    quorlite -q backup -o app-%Y.db --keep 1"#;
