//! Tests the scripts that install, package and start the server, in temporary directories.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use crate::support::programs::server_program;
use crate::support::server::{Options, free_port};
use crate::support::skipping::skip_if_missing;

/// Limit for the unit's `systemd-analyze security` exposure score.
const EXPOSURE_MAX: f64 = 2.0;

fn script(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts").join(name)
}

fn run(program: &Path, arguments: &[&str]) -> Output {
    let run = Command::new(program).args(arguments).stdin(Stdio::null()).output();
    run.unwrap_or_else(|error| panic!("{program:?}: {error}"))
}

fn text(output: &Output) -> String {
    let (out, err) = (&output.stdout, &output.stderr);
    format!("{}{}", String::from_utf8_lossy(out), String::from_utf8_lossy(err))
}

/// Runs a script, asserts success and returns its output.
fn succeed(program: &Path, arguments: &[&str]) -> String {
    let output = run(program, arguments);
    assert!(output.status.success(), "{program:?} {arguments:?}: {}", text(&output));
    text(&output)
}

/// Lists all files under `dir` as relative paths.
fn files(dir: &Path) -> Vec<String> {
    let mut names = Vec::new();
    let mut pending = vec![dir.to_owned()];
    while let Some(next) = pending.pop() {
        for entry in fs::read_dir(next).expect("the folder can be read") {
            let path = entry.expect("the folder can be read").path();
            if path.is_dir() {
                pending.push(path);
            } else {
                let name = path.strip_prefix(dir).expect("it is below");
                names.push(name.display().to_string());
            }
        }
    }
    names.sort();
    names
}

/// Returns the directory of the programs under test.
fn programs() -> &'static str {
    Path::new(server_program()).parent().and_then(Path::to_str).expect("programs are in a folder")
}

#[test]
fn an_installation_is_complete_and_is_removed_completely() {
    let temp = tempfile::tempdir().unwrap();
    let root = temp.path();
    let destdir = root.to_str().unwrap();
    let install_flags = [
        "--destdir",
        destdir,
        "--prefix",
        "/usr",
        "--bindir-from",
        programs(),
        "--init",
        "systemd",
    ];
    let mut dry = install_flags.to_vec();
    dry.push("--dry-run");
    let printed = succeed(&script("install"), &dry);
    assert!(printed.contains("/usr/bin/quorlited"), "{printed}");
    assert_eq!(files(root), [""; 0], "a dry run did something");
    succeed(&script("install"), &install_flags);
    let expected = [
        "etc/quorlite/quorlited.conf",
        "usr/bin/quorlite",
        "usr/bin/quorlited",
        "usr/lib/systemd/system/mount.d/quorlite.conf",
        "usr/lib/systemd/system/quorlite-disks.target",
        "usr/lib/systemd/system/quorlite-protect.service",
        "usr/lib/systemd/system/quorlite-protect@.service",
        "usr/lib/systemd/system/quorlite.service",
        "usr/libexec/quorlite/prepare",
        "usr/share/bash-completion/completions/quorlite",
        "usr/share/fish/vendor_completions.d/quorlite.fish",
        "usr/share/man/man1/quorlite.1",
        "usr/share/quorlite/alerts.yml",
        "usr/share/quorlite/installed",
        "usr/share/zsh/site-functions/_quorlite",
    ];
    assert_eq!(files(root), expected);
    let data = root.join("var/lib/quorlite");
    assert_eq!(fs::metadata(&data).unwrap().permissions().mode() & 0o777, 0o700);
    let unit = fs::read_to_string(root.join(expected[7])).unwrap();
    assert!(unit.contains("\nExecStart=/usr/bin/quorlited "), "{unit}");
    assert!(fs::read_to_string(root.join(expected[11])).unwrap().contains(".TH quorlite"));
    // A reinstall keeps the administrator's settings.
    fs::write(root.join(expected[0]), "QUORLITED_ARGS=\"-fk\"\n").unwrap();
    let printed = succeed(&script("install"), &install_flags);
    assert!(printed.contains("was not changed"), "{printed}");
    assert_eq!(files(root), expected);
    assert_eq!(fs::read_to_string(root.join(expected[0])).unwrap(), "QUORLITED_ARGS=\"-fk\"\n");
    // Uninstalling keeps the data unless `--purge` is given.
    fs::write(data.join("lock"), "").unwrap();
    fs::write(data.join("precious"), "").unwrap();
    let uninstall_flags = ["--destdir", destdir, "--prefix", "/usr"];
    succeed(&script("uninstall"), &uninstall_flags);
    let kept = [expected[0], expected[13], "var/lib/quorlite/lock", "var/lib/quorlite/precious"];
    assert_eq!(files(root), kept);
    succeed(&script("install"), &install_flags);
    // A purge must not delete foreign files, such as backups, in the data directory.
    let purge = [&uninstall_flags[..], &["--purge"]].concat();
    let output = run(&script("uninstall"), &purge);
    let printed = text(&output);
    assert!(
        !output.status.success() && printed.contains("/var/lib/quorlite/precious"),
        "{printed}"
    );
    assert!(root.join("usr/bin/quorlited").exists(), "nothing is removed then");
    fs::remove_file(data.join("precious")).unwrap();
    succeed(&script("uninstall"), &purge);
    assert_eq!(files(root), [""; 0]);
    let output = run(&script("uninstall"), &uninstall_flags);
    assert!(!output.status.success() && text(&output).contains("does not exist"));
}

/// A pre-existing user may also run other services.
#[test]
fn a_purge_leaves_a_user_that_the_installation_has_not_made() {
    let temp = tempfile::tempdir().unwrap();
    let path_in_temp = |name: &str| temp.path().join(name).display().to_string();
    let user = text(&run(Path::new("id"), &["-un"]));
    let (prefix, etc, data) = (path_in_temp("usr"), path_in_temp("etc"), path_in_temp("data"));
    let path_flags = ["--prefix", &prefix, "--sysconfdir", &etc, "--datadir", &data];
    let user_flags = [&path_flags[..], &["--user", user.trim()]].concat();
    let install_flags =
        [&user_flags[..], &["--init", "none", "--bindir-from", programs()]].concat();
    succeed(&script("install"), &install_flags);
    let manifest = Path::new(&prefix).join("share/quorlite/installed");
    let listed = fs::read_to_string(&manifest).unwrap();
    assert!(!listed.contains("user "), "{listed}");
    let dry = [&path_flags[..], &["--user", "daemon", "--purge", "--dry-run"]].concat();
    let printed = succeed(&script("uninstall"), &dry);
    let removes =
        |printed: &str| printed.contains("userdel daemon") || printed.contains("deluser daemon");
    assert!(printed.contains("the user daemon was kept") && !removes(&printed), "{printed}");
    fs::write(&manifest, format!("user daemon\n{listed}")).unwrap();
    let printed = succeed(&script("uninstall"), &dry);
    assert!(removes(&printed), "{printed}");
    succeed(&script("uninstall"), &[&user_flags[..], &["--purge"]].concat());
    assert!(!Path::new(&data).exists(), "the data goes");
}

#[test]
fn a_purge_of_the_wrong_directory_is_refused() {
    let temp = tempfile::tempdir().unwrap();
    let destdir = temp.path().to_str().unwrap();
    succeed(&script("install"), &["--destdir", destdir, "--bindir-from", programs()]);
    fs::create_dir_all(temp.path().join("srv")).unwrap();
    fs::write(temp.path().join("srv/photo"), "").unwrap();
    let printed =
        succeed(&script("uninstall"), &["--destdir", destdir, "--datadir", "/srv", "--purge"]);
    assert!(printed.contains("/srv was kept because it is not the data directory"), "{printed}");
    assert!(temp.path().join("srv/photo").exists());
    for bad in [&["--prefix", "relative"][..], &["--user", "a b"], &["--init", "upstart"], &["-x"]]
    {
        let output = run(&script("install"), &[&["--dry-run"], bad].concat());
        assert!(!output.status.success(), "{bad:?}: {}", text(&output));
    }
}

#[test]
fn the_unit_lets_the_node_read_the_memory_of_its_container() {
    let unit = fs::read_to_string(script("packaging/quorlite.service")).unwrap();
    assert!(!unit.contains("\nProcSubset=pid"), "that hides /proc/meminfo");
}

#[test]
fn the_unit_waits_for_the_disk_of_the_chosen_data_directory() {
    let temp = tempfile::tempdir().unwrap();
    let path_flags = ["--destdir", temp.path().to_str().unwrap(), "--datadir", "/srv/disk/db"];
    let rest = ["--init", "systemd", "--bindir-from", programs()];
    succeed(&script("install"), &[path_flags, rest].concat());
    let unit = files(temp.path()).into_iter().find(|name| name.ends_with("/quorlite.service"));
    let unit = fs::read_to_string(temp.path().join(unit.unwrap())).unwrap();
    assert!(unit.contains("\nRequiresMountsFor=/srv/disk/db\n"), "{unit}");
}

#[test]
fn the_unit_is_confined() {
    if skip_if_missing("systemd-analyze") {
        return;
    }
    let unit = script("packaging/quorlite.service");
    let unit = unit.to_str().unwrap();
    let analyze = Path::new("systemd-analyze");
    let printed = succeed(analyze, &["security", "--offline=true", "--no-pager", unit]);
    let line = printed.lines().find(|line| line.contains("Overall exposure level")).unwrap();
    let level = line.split_whitespace().find_map(|word| word.parse::<f64>().ok()).unwrap();
    assert!(level < EXPOSURE_MAX, "{line}");
    // The only acceptable complaint is that the program is not installed here.
    let output = text(&run(analyze, &["verify", "--man=no", unit]));
    for line in output.lines() {
        assert!(line.contains("is not executable"), "{line}");
    }
}

#[test]
fn the_init_script_starts_and_stops() {
    let temp = tempfile::tempdir().unwrap();
    let root = temp.path();
    let path_in_temp = |name: &str| root.join(name).display().to_string();
    let user = text(&run(Path::new("id"), &["-un"]));
    let (prefix, etc, data) = (path_in_temp("usr"), path_in_temp("etc"), path_in_temp("data"));
    let path_flags = ["--prefix", &prefix, "--sysconfdir", &etc, "--datadir", &data];
    let base = [&path_flags[..], &["--user", user.trim()]].concat();
    let install_flags = [&base[..], &["--init", "sysv", "--bindir-from", programs()]].concat();
    succeed(&script("install"), &install_flags);
    let (http, raft) = (free_port(), free_port());
    let conf = format!(
        "QUORLITED_ARGS=\"-http-addr 127.0.0.1:{http} -raft-addr 127.0.0.1:{raft}\"\n\
         pidfile={}\nlog={}\n",
        path_in_temp("pid"),
        path_in_temp("log")
    );
    fs::write(root.join("etc/quorlite/quorlited.conf"), conf).unwrap();
    let init = root.join("etc/init.d/quorlite");
    let is_up = || std::net::TcpStream::connect(("127.0.0.1", http)).is_ok();
    assert_eq!(run(&init, &["status"]).status.code(), Some(3));
    succeed(&init, &["start"]);
    crate::support::eventually("it serves", Duration::from_secs(60), || is_up().then_some(()));
    let pid = fs::read_to_string(root.join("pid")).unwrap();
    assert!(succeed(&init, &["status"]).contains(pid.trim()));
    assert!(succeed(&init, &["start"]).contains("is already running"), "twice");
    assert_eq!(fs::metadata(root.join("data")).unwrap().permissions().mode() & 0o777, 0o700);
    // OpenRC calls a script in this way.
    succeed(&init, &["--lockfd", "4", "restart"]);
    let next = fs::read_to_string(root.join("pid")).unwrap();
    assert_ne!(pid, next);
    let printed = succeed(&init, &["stop"]);
    assert!(printed.contains("has stopped"), "{printed}");
    assert!(!is_up() && run(&init, &["status"]).status.code() == Some(3));
    // A stale pid file may name another process, in this case the test itself.
    fs::write(root.join("pid"), std::process::id().to_string()).unwrap();
    assert_eq!(run(&init, &["status"]).status.code(), Some(1));
    succeed(&init, &["stop"]);
    // The init script reports why the server failed to start.
    let taken = std::net::TcpListener::bind(("127.0.0.1", http)).unwrap();
    let output = run(&init, &["start"]);
    assert!(!output.status.success() && text(&output).contains("failed to listen"), "{output:?}");
    drop(taken);
    succeed(&script("uninstall"), &base);
    assert_eq!(files(&root.join("usr")), ["share/quorlite/installed"]);
    assert!(root.join("data/lock").exists(), "the data stays");
}

#[test]
fn a_purge_may_come_later_and_leaves_lost_and_found() {
    let temp = tempfile::tempdir().unwrap();
    let destdir = temp.path().to_str().unwrap();
    succeed(&script("install"), &["--destdir", destdir, "--bindir-from", programs()]);
    let data = temp.path().join("var/lib/quorlite");
    fs::create_dir(data.join("lost+found")).unwrap();
    for name in ["lock", "backup-places.json", "lost+found/1"] {
        fs::write(data.join(name), "").unwrap();
    }
    succeed(&script("uninstall"), &["--destdir", destdir]);
    succeed(&script("uninstall"), &["--destdir", destdir, "--purge"]);
    assert_eq!(files(temp.path()), ["var/lib/quorlite/lost+found/1"]);
}

#[test]
fn a_purge_removes_what_init_and_a_node_have_written() {
    let temp = tempfile::tempdir().unwrap();
    let root = temp.path();
    let install = r#""$scripts/install" --destdir $PWD --init none --bindir-from "$programs""#;
    let purge = r#""$scripts/uninstall" --destdir $PWD --purge"#;
    let (http, raft) = (free_port(), free_port());
    let init = format!("init -http-addr 127.0.0.1:{http} -raft-addr 127.0.0.1:{raft}");
    shell(root, &format!("{install}; usr/local/bin/quorlited {init} var/lib/quorlite; {purge}"));
    assert_eq!(files(root), [""; 0]);

    shell(root, install);
    let mut server = Options::default().directory(&root.join("var/lib/quorlite")).start();
    server.execute(&["CREATE TABLE t (a)"]);
    server.kill9();
    let copy = "var/lib/quorlite/db.old";
    let printed = shell(root, &format!("mkdir {copy}; ! {purge}"));
    assert!(
        printed.ends_with("/db.old\n") && printed.matches("/var/lib/").count() == 1,
        "{printed}"
    );
    shell(root, &format!("rmdir {copy}; {purge}"));
    assert_eq!(files(root), [""; 0]);
}

/// Runs shell commands in `dir`, with the variables `$scripts` and `$programs` set to those
/// directories. Asserts success.
pub(super) fn shell(dir: &Path, commands: &str) -> String {
    let mut shell = Command::new("sh");
    shell.args(["-ec", commands]).current_dir(dir).stdin(Stdio::null());
    shell.env("scripts", script("")).env("programs", programs());
    let output = shell.output().expect("there is a shell");
    assert!(output.status.success(), "{commands}: {}", text(&output));
    text(&output)
}

/// A shell command that fills the directory `tools` with links to the commands of busybox.
const LINK_BUSYBOX: &str = "mkdir tools; $(command -v busybox) --install -s tools";

#[test]
fn uninstall_removes_the_services_of_all_earlier_runs() {
    let temp = tempfile::tempdir().unwrap();
    let commands = r#"
        for init in systemd openrc none; do
            "$scripts/install" --destdir $PWD --prefix /opt --bindir-from "$programs" --init $init
        done
        grep -x command=/opt/bin/quorlited etc/init.d/quorlite
        "$scripts/uninstall" --destdir $PWD --prefix /opt --purge"#;
    shell(temp.path(), commands);
    assert_eq!(files(temp.path()), [""; 0]);
}

#[test]
fn an_installation_for_protect_never_gets_a_server_by_an_upgrade() {
    let temp = tempfile::tempdir().unwrap();
    let root = temp.path();
    let install =
        r#""$scripts/install" --destdir $PWD --prefix / --init systemd --bindir-from "$programs""#;
    let expected = [
        "bin/quorlite",
        "lib/systemd/system/quorlite-protect.service",
        "lib/systemd/system/quorlite-protect@.service",
        "libexec/quorlite/prepare",
    ];
    for option in ["--protect-only", "--restart"] {
        shell(root, &format!("{install} {option}"));
        let mut installed = files(root);
        installed.retain(|name| !name.starts_with("share/"));
        assert_eq!(installed, expected, "{option}");
        assert!(!root.join("var").exists(), "there is no data directory");
        assert!(shell(root, "bin/quorlite --version").starts_with("quorlite "));
    }
    shell(root, r#""$scripts/uninstall" --destdir $PWD --prefix /"#);
    assert_eq!(files(root), ["share/quorlite/installed"]);
    let printed = shell(root, &format!("{install}; ! {install} --protect-only"));
    assert!(printed.contains("the server is installed too"), "{printed}");
}

#[test]
fn the_services_of_protect_keep_their_user_and_their_directory() {
    let temp = tempfile::tempdir().unwrap();
    let commands = r#"
        "$scripts/install" --destdir $PWD --prefix / --init systemd --bindir-from "$programs" \
            --user db --datadir /srv/db
        cd lib/systemd/system
        grep -x User=db quorlite.service
        grep -x RequiresMountsFor=/srv/db quorlite.service
        grep -x User=root quorlite-protect.service
        grep /var/lib/quorlite-protect/ ../../../libexec/quorlite/prepare"#;
    shell(temp.path(), commands);
}

#[test]
fn programs_that_do_not_run_are_not_installed() {
    let temp = tempfile::tempdir().unwrap();
    let commands = r#"
        echo 'exit 126' >quorlited
        chmod +x quorlited
        ! "$scripts/install" --destdir $PWD --bindir-from ."#;
    let printed = shell(temp.path(), commands);
    assert!(printed.contains("quorlited does not run on this machine"), "{printed}");
    assert_eq!(files(temp.path()), ["quorlited"]);
}

#[test]
fn programs_older_than_the_source_are_built_again() {
    if skip_if_missing("busybox") {
        return;
    }
    let temp = tempfile::tempdir().unwrap();
    let root = temp.path();
    shell(root, LINK_BUSYBOX);
    let checkout = r#"
        mkdir -p src target/release
        cp -r "$scripts" scripts
        touch -t 202001010000 src/lib.rs scripts/* target/release/quorlite target/release/quorlited
        chmod +x target/release/*"#;
    shell(root, checkout);
    let install = "PATH=$PWD/tools scripts/install --dry-run --destdir $PWD";
    assert!(!shell(root, install).contains("cargo"));
    shell(root, "touch -t 202001020000 src/lib.rs");
    let printed = shell(root, &format!("! {install}"));
    assert!(printed.contains("older than the source"), "{printed}");
    symlink("true", root.join("tools/cargo")).unwrap();
    let printed = shell(root, install);
    assert!(printed.starts_with("+ cargo build --profile dist"), "{printed}");
}

#[test]
fn stop_gives_up_on_a_process_that_cannot_be_killed() {
    let temp = tempfile::tempdir().unwrap();
    // The shell stands in for the server. The configuration replaces `kill` and `sleep` with
    // functions that only print.
    let commands = r#"
        sed 's|^config=.*|config=./conf|' "$scripts/packaging/quorlite.init" >init
        echo $$ >pid
        echo 'program=sh pidfile=pid stop_max=2 kill_max=1
            kill() { [ $1 = -0 ] || echo kill $1; }
            sleep() { echo sleep $1; }' >conf
        sh init restart || echo status $?"#;
    let printed = shell(temp.path(), commands);
    let steps = "kill -TERM\nsleep 1\nsleep 1\nkill -KILL\nsleep 1\nstatus 1\n";
    assert!(printed.starts_with(steps) && printed.contains("cannot be killed"), "{printed}");
    assert!(temp.path().join("pid").exists(), "the next start must know the process");
}

#[test]
fn the_deb_is_complete_and_the_tarball_installs_with_busybox() {
    if skip_if_missing("busybox") || skip_if_missing("dpkg-deb") {
        return;
    }
    let temp = tempfile::tempdir().unwrap();
    let root = temp.path();
    // Compression is the slow step, so the client is stripped and a small program stands in for the
    // server.
    let pack = r#"
        strip -o quorlite "$programs/quorlite"
        cp /bin/true quorlited
        DPKG_DEB_COMPRESSOR_LEVEL=0 "$scripts/package" --bindir-from . --output .
        dpkg-deb --raw-extract quorlite_*.deb deb
        cd deb
        md5sum --check DEBIAN/md5sums
        test -f usr/lib/python3/dist-packages/quorlite/__init__.py
        grep '^sqlite.quorlite = ' usr/lib/python3/dist-packages/*/entry_points.txt
        grep '^ExecStart=/usr/bin/quorlited ' lib/systemd/system/quorlite.service"#;
    shell(root, pack);
    let version = shell(root, "dpkg-deb --field quorlite_*.deb Version");
    assert_eq!(version.trim(), env!("CARGO_PKG_VERSION"));
    let control = ["conffiles", "control", "md5sums", "postinst", "postrm", "prerm"];
    assert_eq!(files(&root.join("deb/DEBIAN")), control);
    let kept = fs::read_to_string(root.join("deb/DEBIAN/conffiles")).unwrap();
    assert_eq!(kept, "/etc/init.d/quorlite\n/etc/quorlite/quorlited.conf\n");
    assert!(!root.join("deb/var").exists(), "dpkg must not own the data directory");

    let other = if cfg!(target_arch = "arm") { "i386" } else { "armhf" };
    let printed =
        shell(root, &format!(r#"! "$scripts/package" --bindir-from . --output . {other}"#));
    assert!(printed.contains("is not a program for"), "{printed}");

    shell(root, LINK_BUSYBOX);
    let life = "
        PATH=$PWD/tools
        tar -xzf *.tar.gz
        sh quorlite-*/install --destdir $PWD/board
        board/usr/local/bin/quorlite --version
        sh quorlite-*/uninstall --destdir $PWD/board --purge";
    shell(root, life);
    assert_eq!(files(&root.join("board")), [""; 0]);
}
