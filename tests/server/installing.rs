//! Tests the scripts that install, package and start the server, in temporary directories.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use crate::support::programs::server_program;
use crate::support::server::{Options, free_port};
use crate::support::skipping::lacks;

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
fn files(folder: &Path) -> Vec<String> {
    let mut found = Vec::new();
    let mut folders = vec![folder.to_owned()];
    while let Some(next) = folders.pop() {
        for entry in fs::read_dir(next).expect("the folder can be read") {
            let path = entry.expect("the folder can be read").path();
            if path.is_dir() {
                folders.push(path);
            } else {
                let name = path.strip_prefix(folder).expect("it is below");
                found.push(name.display().to_string());
            }
        }
    }
    found.sort();
    found
}

/// Returns the directory of the programs under test.
fn programs() -> &'static str {
    Path::new(server_program()).parent().and_then(Path::to_str).expect("programs are in a folder")
}

#[test]
fn a_package_is_whole_and_goes_away_whole() {
    let scratch = tempfile::tempdir().unwrap();
    let root = scratch.path();
    let destdir = root.to_str().unwrap();
    let given = [
        "--destdir",
        destdir,
        "--prefix",
        "/usr",
        "--bindir-from",
        programs(),
        "--init",
        "systemd",
    ];
    let mut dry = given.to_vec();
    dry.push("--dry-run");
    let said = succeed(&script("install"), &dry);
    assert!(said.contains("/usr/bin/quorlited"), "{said}");
    assert_eq!(files(root), [""; 0], "a dry run did something");
    succeed(&script("install"), &given);
    let expected = [
        "etc/quorlite/quorlited.conf",
        "usr/bin/quorlite",
        "usr/bin/quorlited",
        "usr/lib/systemd/system/mount.d/quorlite.conf",
        "usr/lib/systemd/system/quorlite-disks.target",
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
    let unit = fs::read_to_string(root.join(expected[5])).unwrap();
    assert!(unit.contains("\nExecStart=/usr/bin/quorlited "), "{unit}");
    assert!(fs::read_to_string(root.join(expected[9])).unwrap().contains(".TH quorlite"));
    // A reinstall keeps the administrator's settings.
    fs::write(root.join(expected[0]), "QUORLITED_ARGS=\"-fk\"\n").unwrap();
    let said = succeed(&script("install"), &given);
    assert!(said.contains("stays as it is"), "{said}");
    assert_eq!(files(root), expected);
    assert_eq!(fs::read_to_string(root.join(expected[0])).unwrap(), "QUORLITED_ARGS=\"-fk\"\n");
    // Uninstalling keeps the data unless `--purge` is given.
    fs::write(data.join("lock"), "").unwrap();
    fs::write(data.join("precious"), "").unwrap();
    let away = ["--destdir", destdir, "--prefix", "/usr"];
    succeed(&script("uninstall"), &away);
    let kept = [expected[0], expected[11], "var/lib/quorlite/lock", "var/lib/quorlite/precious"];
    assert_eq!(files(root), kept);
    succeed(&script("install"), &given);
    // A purge must not delete foreign files, such as backups, in the data directory.
    let purge = [&away[..], &["--purge"]].concat();
    let output = run(&script("uninstall"), &purge);
    let said = text(&output);
    assert!(!output.status.success() && said.contains("/var/lib/quorlite/precious"), "{said}");
    assert!(root.join("usr/bin/quorlited").exists(), "nothing is removed then");
    fs::remove_file(data.join("precious")).unwrap();
    succeed(&script("uninstall"), &purge);
    assert_eq!(files(root), [""; 0]);
    let output = run(&script("uninstall"), &away);
    assert!(!output.status.success() && text(&output).contains("is not there"));
}

/// A pre-existing user may also run other services.
#[test]
fn a_purge_leaves_a_user_that_the_installation_has_not_made() {
    let scratch = tempfile::tempdir().unwrap();
    let place = |name: &str| scratch.path().join(name).display().to_string();
    let user = text(&run(Path::new("id"), &["-un"]));
    let (prefix, etc, data) = (place("usr"), place("etc"), place("data"));
    let places = ["--prefix", &prefix, "--sysconfdir", &etc, "--datadir", &data];
    let own = [&places[..], &["--user", user.trim()]].concat();
    let given = [&own[..], &["--init", "none", "--bindir-from", programs()]].concat();
    succeed(&script("install"), &given);
    let manifest = Path::new(&prefix).join("share/quorlite/installed");
    let listed = fs::read_to_string(&manifest).unwrap();
    assert!(!listed.contains("user "), "{listed}");
    let dry = [&places[..], &["--user", "daemon", "--purge", "--dry-run"]].concat();
    let said = succeed(&script("uninstall"), &dry);
    let removes = |said: &str| said.contains("userdel daemon") || said.contains("deluser daemon");
    assert!(said.contains("the user daemon was there before") && !removes(&said), "{said}");
    fs::write(&manifest, format!("user daemon\n{listed}")).unwrap();
    let said = succeed(&script("uninstall"), &dry);
    assert!(removes(&said), "{said}");
    succeed(&script("uninstall"), &[&own[..], &["--purge"]].concat());
    assert!(!Path::new(&data).exists(), "the data goes");
}

#[test]
fn a_purge_of_the_wrong_folder_is_refused() {
    let scratch = tempfile::tempdir().unwrap();
    let destdir = scratch.path().to_str().unwrap();
    succeed(&script("install"), &["--destdir", destdir, "--bindir-from", programs()]);
    fs::create_dir_all(scratch.path().join("srv")).unwrap();
    fs::write(scratch.path().join("srv/photo"), "").unwrap();
    let said =
        succeed(&script("uninstall"), &["--destdir", destdir, "--datadir", "/srv", "--purge"]);
    assert!(said.contains("/srv is not the data directory of a node"), "{said}");
    assert!(scratch.path().join("srv/photo").exists());
    for bad in [&["--prefix", "relative"][..], &["--user", "a b"], &["--init", "upstart"], &["-x"]]
    {
        let output = run(&script("install"), &[&["--dry-run"], bad].concat());
        assert!(!output.status.success(), "{bad:?}: {}", text(&output));
    }
}

#[test]
fn the_unit_lets_the_node_read_the_memory_of_its_container() {
    let unit = fs::read_to_string(script("quorlite.service")).unwrap();
    assert!(!unit.contains("\nProcSubset=pid"), "that hides /proc/meminfo");
}

#[test]
fn the_unit_waits_for_the_disk_of_the_chosen_data_directory() {
    let scratch = tempfile::tempdir().unwrap();
    let places = ["--destdir", scratch.path().to_str().unwrap(), "--datadir", "/srv/disk/db"];
    let rest = ["--init", "systemd", "--bindir-from", programs()];
    succeed(&script("install"), &[places, rest].concat());
    let unit = files(scratch.path()).into_iter().find(|name| name.ends_with("/quorlite.service"));
    let unit = fs::read_to_string(scratch.path().join(unit.unwrap())).unwrap();
    assert!(unit.contains("\nRequiresMountsFor=/srv/disk/db\n"), "{unit}");
}

#[test]
fn the_unit_is_confined() {
    if lacks("systemd-analyze") {
        return;
    }
    let unit = script("quorlite.service");
    let unit = unit.to_str().unwrap();
    let analyze = Path::new("systemd-analyze");
    let said = succeed(analyze, &["security", "--offline=true", "--no-pager", unit]);
    let line = said.lines().find(|line| line.contains("Overall exposure level")).unwrap();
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
    let scratch = tempfile::tempdir().unwrap();
    let root = scratch.path();
    let place = |name: &str| root.join(name).display().to_string();
    let user = text(&run(Path::new("id"), &["-un"]));
    let (prefix, etc, data) = (place("usr"), place("etc"), place("data"));
    let places = ["--prefix", &prefix, "--sysconfdir", &etc, "--datadir", &data];
    let base = [&places[..], &["--user", user.trim()]].concat();
    let given = [&base[..], &["--init", "sysv", "--bindir-from", programs()]].concat();
    succeed(&script("install"), &given);
    let (http, raft) = (free_port(), free_port());
    let conf = format!(
        "QUORLITED_ARGS=\"-http-addr 127.0.0.1:{http} -raft-addr 127.0.0.1:{raft}\"\n\
         pidfile={}\nlog={}\n",
        place("pid"),
        place("log")
    );
    fs::write(root.join("etc/quorlite/quorlited.conf"), conf).unwrap();
    let init = root.join("etc/init.d/quorlite");
    let is_up = || std::net::TcpStream::connect(("127.0.0.1", http)).is_ok();
    assert_eq!(run(&init, &["status"]).status.code(), Some(3));
    succeed(&init, &["start"]);
    crate::support::eventually("it serves", Duration::from_secs(60), || is_up().then_some(()));
    let pid = fs::read_to_string(root.join("pid")).unwrap();
    assert!(succeed(&init, &["status"]).contains(pid.trim()));
    assert!(succeed(&init, &["start"]).contains("runs already"), "twice");
    assert_eq!(fs::metadata(root.join("data")).unwrap().permissions().mode() & 0o777, 0o700);
    // OpenRC calls a script in this way.
    succeed(&init, &["--lockfd", "4", "restart"]);
    let next = fs::read_to_string(root.join("pid")).unwrap();
    assert_ne!(pid, next);
    let said = succeed(&init, &["stop"]);
    assert!(said.contains("has stopped"), "{said}");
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
    let scratch = tempfile::tempdir().unwrap();
    let destdir = scratch.path().to_str().unwrap();
    succeed(&script("install"), &["--destdir", destdir, "--bindir-from", programs()]);
    let data = scratch.path().join("var/lib/quorlite");
    fs::create_dir(data.join("lost+found")).unwrap();
    for name in ["lock", "backup-places.json", "lost+found/1"] {
        fs::write(data.join(name), "").unwrap();
    }
    succeed(&script("uninstall"), &["--destdir", destdir]);
    succeed(&script("uninstall"), &["--destdir", destdir, "--purge"]);
    assert_eq!(files(scratch.path()), ["var/lib/quorlite/lost+found/1"]);
}

#[test]
fn a_purge_removes_what_init_and_a_node_have_written() {
    let scratch = tempfile::tempdir().unwrap();
    let root = scratch.path();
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
    let said = shell(root, &format!("mkdir {copy}; ! {purge}"));
    assert!(said.ends_with("/db.old\n") && said.matches("/var/lib/").count() == 1, "{said}");
    shell(root, &format!("rmdir {copy}; {purge}"));
    assert_eq!(files(root), [""; 0]);
}

/// Runs shell commands in `dir`, with the variables `$scripts` and `$programs` set to those
/// directories. Asserts success.
pub(super) fn shell(folder: &Path, commands: &str) -> String {
    let mut shell = Command::new("sh");
    shell.args(["-ec", commands]).current_dir(folder).stdin(Stdio::null());
    shell.env("scripts", script("")).env("programs", programs());
    let output = shell.output().expect("there is a shell");
    assert!(output.status.success(), "{commands}: {}", text(&output));
    text(&output)
}

/// A shell command that fills the directory `tools` with links to the commands of busybox.
const LINK_BUSYBOX: &str = "mkdir tools; $(command -v busybox) --install -s tools";

#[test]
fn uninstall_removes_the_services_of_all_earlier_runs() {
    let scratch = tempfile::tempdir().unwrap();
    let commands = r#"
        for init in systemd openrc none; do
            "$scripts/install" --destdir $PWD --prefix /opt --bindir-from "$programs" --init $init
        done
        grep -x command=/opt/bin/quorlited etc/init.d/quorlite
        "$scripts/uninstall" --destdir $PWD --prefix /opt --purge"#;
    shell(scratch.path(), commands);
    assert_eq!(files(scratch.path()), [""; 0]);
}

#[test]
fn programs_that_do_not_run_are_not_installed() {
    let scratch = tempfile::tempdir().unwrap();
    let commands = r#"
        echo 'exit 126' >quorlited
        chmod +x quorlited
        ! "$scripts/install" --destdir $PWD --bindir-from ."#;
    let said = shell(scratch.path(), commands);
    assert!(said.contains("quorlited does not run on this machine"), "{said}");
    assert_eq!(files(scratch.path()), ["quorlited"]);
}

#[test]
fn programs_older_than_the_source_are_built_again() {
    if lacks("busybox") {
        return;
    }
    let scratch = tempfile::tempdir().unwrap();
    let root = scratch.path();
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
    let said = shell(root, &format!("! {install}"));
    assert!(said.contains("older than the source"), "{said}");
    symlink("true", root.join("tools/cargo")).unwrap();
    let said = shell(root, install);
    assert!(said.starts_with("+ cargo build --profile dist"), "{said}");
}

#[test]
fn stop_gives_up_on_a_process_that_cannot_be_killed() {
    let scratch = tempfile::tempdir().unwrap();
    // The shell stands in for the server. The configuration replaces `kill` and `sleep` with
    // functions that only print.
    let commands = r#"
        sed 's|^config=.*|config=./conf|' "$scripts/quorlite.init" >init
        echo $$ >pid
        echo 'program=sh pidfile=pid stop_max=2 kill_max=1
            kill() { [ $1 = -0 ] || echo kill $1; }
            sleep() { echo sleep $1; }' >conf
        sh init restart || echo status $?"#;
    let said = shell(scratch.path(), commands);
    let steps = "kill -TERM\nsleep 1\nsleep 1\nkill -KILL\nsleep 1\nstatus 1\n";
    assert!(said.starts_with(steps) && said.contains("cannot be killed"), "{said}");
    assert!(scratch.path().join("pid").exists(), "the next start must know the process");
}

#[test]
fn the_deb_is_whole_and_the_tarball_installs_with_busybox() {
    if lacks("busybox") || lacks("dpkg-deb") {
        return;
    }
    let scratch = tempfile::tempdir().unwrap();
    let root = scratch.path();
    // Compression is the slow step, so the client is stripped and a small program stands in for the
    // server.
    let pack = r#"
        strip -o quorlite "$programs/quorlite"
        cp /bin/true quorlited
        DPKG_DEB_COMPRESSOR_LEVEL=0 "$scripts/package" --bindir-from . --output .
        dpkg-deb --raw-extract *.deb deb
        cd deb
        md5sum --check DEBIAN/md5sums
        test -f usr/lib/python3/dist-packages/quorlite/__init__.py
        grep '^sqlite.quorlite = ' usr/lib/python3/dist-packages/*/entry_points.txt
        grep '^ExecStart=/usr/bin/quorlited ' lib/systemd/system/quorlite.service"#;
    shell(root, pack);
    let version = shell(root, "dpkg-deb --field *.deb Version");
    assert_eq!(version.trim(), env!("CARGO_PKG_VERSION"));
    let control = ["conffiles", "control", "md5sums", "postinst", "postrm", "prerm"];
    assert_eq!(files(&root.join("deb/DEBIAN")), control);
    let kept = fs::read_to_string(root.join("deb/DEBIAN/conffiles")).unwrap();
    assert_eq!(kept, "/etc/init.d/quorlite\n/etc/quorlite/quorlited.conf\n");
    assert!(!root.join("deb/var").exists(), "dpkg must not own the data directory");

    let other = if cfg!(target_arch = "arm") { "i386" } else { "armhf" };
    let said = shell(root, &format!(r#"! "$scripts/package" --bindir-from . --output . {other}"#));
    assert!(said.contains("is not a program for"), "{said}");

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
