//! Tests that one executable is both server and client, depending on the name by which it is
//! called. Also tests `scripts/packaging/limits`, which bounds its size.

use std::fs;
use std::os::unix::fs::symlink;

use crate::server::installing::shell;
use crate::support::server::Server;
use crate::support::skipping::skip_if_missing;

#[test]
fn the_installed_client_is_a_link_and_does_all_its_work() {
    let (temp, server) = (tempfile::tempdir().unwrap(), Server::fresh());
    let root = temp.path();
    server.execute(&["CREATE TABLE t(a)"]);
    // Imitate an upgrade from a release in which the client was a separate file.
    let install = r#"
        mkdir -p bin && echo old >bin/quorlite
        "$scripts/install" --destdir $PWD --prefix / --init none --bindir-from "$programs""#;
    shell(root, install);
    assert_eq!(fs::read_link(root.join("bin/quorlite")).unwrap().to_str(), Some("quorlited"));
    for (name, target) in [("q", "quorlite"), ("rqlite", "quorlited"), ("rqlited", "quorlited")] {
        symlink(target, root.join("bin").join(name)).unwrap();
    }
    let names = "PATH=$PWD/bin; for name in quorlite q rqlite quorlited rqlited; do
        $name --version 2>&1; done";
    let output = shell(root, names);
    let names: Vec<_> = output.lines().filter_map(|line| line.split(' ').next()).collect();
    assert_eq!(names, ["quorlite", "quorlite", "quorlite", "quorlited", "quorlited"], "{output}");
    // Both commands start the program again: as the lock's guard, and to clean up a private
    // temporary directory.
    let work = format!(
        r#"export HOME=$PWD TMPDIR=$PWD/tmp; mkdir tmp out; client="bin/quorlite -q -H {}"
        $client lock x -- echo locked
        key=$($client keygen -o key)
        $client backup --recipient $key -o out/copy.age
        $client query --in out/copy.age --identity key -f list "{ENDLESS}" &
        trap "kill -9 $! || true" EXIT
        soon() {{ for _ in $(seq 600); do eval "$1" && return; sleep 0.1; done; false; }}
        soon 'grep -qs "$TMPDIR/[.]quorlite" /proc/[0-9]*/cmdline'
        kill -9 $!
        trap - EXIT
        soon 'rmdir tmp'"#,
        server.http()
    );
    assert!(shell(root, &work).starts_with("locked\n"));
}

const ENDLESS: &str =
    "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT max(i) FROM n";

#[test]
fn the_tarball_holds_the_program_once() {
    if skip_if_missing("dpkg-deb") {
        return;
    }
    let temp = tempfile::tempdir().unwrap();
    // Compression is the slow step, so a small program stands in for both server and client.
    let pack = r#"
        echo 'int main(int n, char **a) { printf("%s 1", strrchr(*a, 47) + 1); }' |
            cc -x c -include stdio.h -include string.h -o quorlited -
        cp quorlited quorlite
        "$scripts/package" --bindir-from . --output . >/dev/null 2>&1
        dpkg-deb --extract quorlite_*.deb deb
        tar -xzf *.tar.gz
        quorlite-*/install --destdir $PWD/board >/dev/null
        readlink deb/usr/bin/quorlite quorlite-*/bin/quorlite board/usr/local/bin/quorlite"#;
    assert_eq!(shell(temp.path(), pack), "quorlited\n".repeat(3));
}

#[test]
fn the_package_for_protect_has_no_server() {
    if skip_if_missing("dpkg-deb") {
        return;
    }
    let temp = tempfile::tempdir().unwrap();
    let pack = r#"
        echo 'int main(int n, char **a) { printf("%s 1", strrchr(*a, 47) + 1); }' |
            cc -x c -include stdio.h -include string.h -o quorlited -
        cp quorlited quorlite
        "$scripts/package" --bindir-from . --output . >/dev/null 2>&1
        dpkg-deb --raw-extract quorlite-protect_*.deb deb
        dpkg-deb --field quorlite-protect_*.deb Conflicts
        cd deb
        md5sum --quiet --check DEBIAN/md5sums
        test ! -L usr/bin/quorlite
        LC_ALL=C; export LC_ALL
        find etc lib usr/bin -type f | sort"#;
    let expected = "quorlite\nlib/systemd/system/quorlite-protect.service\n\
                    lib/systemd/system/quorlite-protect@.service\nusr/bin/quorlite\n";
    assert_eq!(shell(temp.path(), pack), expected);
}

#[test]
fn the_limits_script_reports_each_exceeded_limit() {
    if skip_if_missing("python3") {
        return;
    }
    let temp = tempfile::tempdir().unwrap();
    let checkout = r#"
        mkdir -p tools target/release
        cp -r "$scripts" scripts
        printf '#!/bin/sh\n[ $1 != tree ] || cat tree\n' >tools/cargo
        chmod +x tools/cargo
        printf '#!/bin/sh\necho "$PWD/target/release"\n' >scripts/build-static
        printf '#!/bin/sh\necho "${0##*/} 1"; exit\n' >target/release/quorlited
        chmod +x target/release/quorlited
        cp -r target/release target/small
        echo 'quorlite v1' >tree"#;
    let limits = "unset CARGO_TARGET_DIR; PATH=$PWD/tools:$PATH scripts/packaging/limits";
    shell(temp.path(), &format!("{checkout}\n{limits}"));
    let planted = "
        seq -f 'crate%g v1' 1000 >>tree
        truncate -s 40M target/*/quorlited";
    let output = shell(temp.path(), &format!("{planted}\n{limits} || echo status $?"));
    assert!(output.contains("status 1"), "{output}");
    assert!(output.contains("above the limit: crates, release, small"), "{output}");
}
