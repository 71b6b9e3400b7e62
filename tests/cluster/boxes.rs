//! Runs the commands of the manual page "Three boxes" exactly as printed, on three simulated hosts.
//!
//! Each host is a network namespace with a Debian-style `/etc/hosts` and its own `/etc`, `/var/lib`
//! and `/mnt`. Shell functions stand in for `sudo` and `dpkg`, and run the server as the user
//! `quorlite`. Set `TRANSCRIPT=1` to print each command and its output.

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use super::namespaces::Namespaces;
use crate::support::eventually;
use crate::support::programs::server_program;

/// The shell script that precedes each command and sets up the host's name, mounts and stand-ins.
const ENTER: &str = r#"set -e
cd "$BOX"
hostname "$NAME"
mount --bind "$PROGRAMS" /usr/local/bin
mount --bind lib /var/lib
mount --bind mnt /mnt
mount --bind ../nas /mnt/nas
mount --bind etc /etc
cd home
sudo() { "$@"; }
start() {
    setpriv --reuid 999 --regid 999 --clear-groups quorlited /var/lib/quorlite >> ../log 2>&1 &
    echo $! > ../pid
    until (: < /dev/tcp/127.0.0.1/4001) 2> /dev/null; do kill -0 $!; sleep 0.1; done
}
dpkg() { install -d /etc/quorlite; install -d -m 700 -o quorlite -g quorlite /var/lib/quorlite; start; }
set +e -o pipefail
exec 2>&1
"#;

const PATIENCE: Duration = Duration::from_secs(120);

struct Boxes {
    namespaces: Namespaces,
    folder: tempfile::TempDir,
    /// The most recent join token, public key and cluster name that a command printed. They replace
    /// the placeholders `TOKEN`, `KEY` and `CLUSTER` in later commands.
    token: String,
    key: String,
    cluster: String,
}

impl Boxes {
    fn new() -> Option<Self> {
        let (namespaces, folder) = (Namespaces::make(3)?, tempfile::tempdir().unwrap());
        fs::create_dir(folder.path().join("nas")).unwrap();
        let (token, key, cluster) = Default::default();
        let boxes = Self { namespaces, folder, token, key, cluster };
        (1..=3).for_each(|number| boxes.renew(number));
        Some(boxes)
    }

    fn of(&self, number: usize) -> PathBuf {
        self.folder.path().join(format!("box{number}"))
    }

    fn kill(&self, number: usize) {
        if let Ok(pid) = fs::read_to_string(self.of(number).join("pid")) {
            kill_process(Pid::from_raw(pid.trim().parse().unwrap()).unwrap(), Signal::KILL).ok();
            // The node's ports are free only once its last thread has exited.
            eventually("the node has ended", PATIENCE, || {
                let status = fs::read_to_string(format!("/proc/{}/status", pid.trim()));
                let is_zombie = |it: &str| it.contains("(zombie)") && it.contains("Threads:\t1\n");
                status.ok().is_none_or(|status| is_zombie(&status)).then_some(())
            });
            fs::remove_file(self.of(number).join("pid")).unwrap();
        }
    }

    /// Replaces a host with a freshly installed one. The operator's home directory is kept.
    fn renew(&self, number: usize) {
        self.kill(number);
        let root = self.of(number);
        for name in ["etc", "lib", "mnt"] {
            let gone = || fs::remove_dir_all(root.join(name)).ok();
            eventually(name, PATIENCE, || (!root.join(name).exists()).then_some(()).or_else(gone));
        }
        for name in ["etc", "lib", "mnt/usb", "mnt/nas", "home"] {
            fs::create_dir_all(root.join(name)).unwrap();
        }
        let line = |other| match other == number {
            true => format!("127.0.1.1 box{other}\n"),
            false => format!("{} box{other}\n", self.namespaces.address(other)),
        };
        let hosts = format!("127.0.0.1 localhost\n{}", (1..=3).map(line).collect::<String>());
        fs::write(root.join("etc/hosts"), hosts).unwrap();
        fs::write(root.join("etc/passwd"), "root:x:0:0:::\nquorlite:x:999:999:::\n").unwrap();
        fs::write(root.join("etc/group"), "root:x:0:\nquorlite:x:999:\n").unwrap();
    }

    /// Runs a shell command on a host. Returns whether it succeeded, and its output.
    fn attempt(&self, number: usize, typed: &str) -> (bool, String) {
        let typed = typed.replace("CLUSTER", &self.cluster);
        // A token can contain the letters of another placeholder, so `TOKEN` is replaced last.
        let typed = typed.replace("KEY", &self.key).replace("TOKEN", &self.token);
        let prefix = self.namespaces.prefix(number);
        let mut command = Command::new(&prefix[0]);
        command.args(&prefix[1..]).args([
            "unshare",
            "-u",
            "bash",
            "-c",
            &format!("{ENTER}{typed}"),
        ]);
        command.env_clear().env("PATH", "/usr/local/bin:/usr/bin:/bin:/usr/sbin:/sbin");
        command.env("BOX", self.of(number)).env("NAME", format!("box{number}"));
        command.env("PROGRAMS", Path::new(server_program()).parent().unwrap());
        let ran = command.stdin(Stdio::null()).output().unwrap();
        (ran.status.success(), String::from_utf8([ran.stdout, ran.stderr].concat()).unwrap())
    }

    fn run(&mut self, number: usize, typed: &str) -> String {
        let (is_done, printed) = self.attempt(number, typed);
        if std::env::var_os("TRANSCRIPT").is_some() {
            write!(std::io::stdout(), "box{number}$ {typed}\n{printed}").unwrap();
        }
        let log = fs::read_to_string(self.of(number).join("log")).unwrap_or_default();
        assert!(is_done, "box{number}$ {typed}\n{printed}\n{log}");
        for (start, kept) in [("quorlite1.", &mut self.token), ("age1", &mut self.key)] {
            if let Some(line) = printed.lines().find(|line| line.starts_with(start)) {
                line.clone_into(kept);
            }
        }
        if let Some((_, rest)) = printed.split_once("backups resume ") {
            rest.split(' ').next().unwrap().clone_into(&mut self.cluster);
        }
        printed
    }

    /// Runs the commands of a step of the page, and returns the output of the last one.
    fn step(&mut self, step: usize) -> String {
        self.step_on(step, 3)
    }

    /// Like [`Self::step`], but only on the hosts 1 to `last`.
    fn step_on(&mut self, step: usize, last: usize) -> String {
        let page = quorlite::manual::find("three-boxes").unwrap().text;
        let text = page.split("\n## ").find(|part| part.starts_with(&format!("{step}. "))).unwrap();
        let lines = text.split("```sh\n").nth(1).unwrap().lines().take_while(|it| *it != "```");
        let mut printed = String::new();
        for line in lines {
            let (place, typed) = line.split_once("$ ").unwrap();
            for number in (1..=last).filter(|it| place == "all" || place == format!("box{it}")) {
                printed = self.run(number, typed);
            }
        }
        printed
    }

    fn await_three(&self, number: usize, address: &str) {
        eventually("three members that answer", PATIENCE, || {
            let nodes = self.attempt(number, "quorlite nodes").1;
            let is_whole = nodes.matches(" reachable").count() == 3 && nodes.lines().count() == 4;
            (is_whole && nodes.contains(address)).then_some(())
        });
    }
}

impl Drop for Boxes {
    fn drop(&mut self) {
        (1..=3).for_each(|number| self.kill(number));
    }
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn the_walk_through_works_as_printed() {
    let Some(mut boxes) = Boxes::new() else { return };
    for step in 1..=4 {
        boxes.step(step);
    }
    let strangers = "find /var/lib/quorlite ! -user quorlite -o -perm /077";
    assert_eq!(boxes.attempt(2, strangers), (true, String::new()));
    let crontab =
        quorlite::manual::find("recipes").unwrap().text.split("0 3 * * * ").nth(1).unwrap();
    let job = crontab.lines().next().unwrap().replace("nightly-job", "echo ran");
    eventually("the job runs on one box", PATIENCE, || {
        ((1..=3).map(|number| boxes.attempt(number, &job).1).collect::<String>() == "ran\n")
            .then_some(())
    });
    boxes.renew(1);
    boxes.step_on(1, 1);
    boxes.step(5);
    boxes.await_three(1, "box1-");
    (1..=3).for_each(|number| boxes.renew(number));
    boxes.step(1);
    let notes = boxes.step(6);
    assert!(notes.contains("first") && notes.contains("second"), "{notes}");
    boxes.run(
        1,
        "curl -fsS --cacert /var/lib/quorlite/setup/ca.pem -K login https://box2:4001/readyz",
    );
    assert_eq!(boxes.run(2, "quorlite backups sync"), "target 1: synced\ntarget 2: synced\n");
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn a_running_box_follows_its_address() {
    let Some(mut boxes) = Boxes::new() else { return };
    boxes.step(1);
    boxes.step(2);
    let (old, new) = (boxes.namespaces.address(1), format!("{}0", boxes.namespaces.address(1)));
    boxes.run(1, &format!("ip addr del {old}/24 dev eth0 && ip addr add {new}/24 dev eth0"));
    boxes.await_three(2, &format!("{new}:4002"));
    let curl =
        "cd /var/lib/quorlite/setup; curl -fsS --cacert ca.pem -u admin:$(cat admin.password)";
    boxes.run(2, &format!("{curl} https://{new}:4001/nodes"));
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn the_commands_of_the_page_cluster_make_one() {
    let Some(mut boxes) = Boxes::new() else { return };
    let page = quorlite::manual::find("cluster").unwrap().text.replace("machine", "box");
    let block = page.split("```sh\n").nth(1).unwrap().split("```").next().unwrap();
    let (variables, commands) = block.split_once("box1$ ").unwrap();
    for (number, line) in (1..=3).zip(commands.lines()) {
        let typed = line.trim_start_matches(&format!("box{number}$ "));
        boxes.run(number, &format!("{variables}{typed} > ../log 2>&1 & echo $! > ../pid"));
    }
    boxes.await_three(3, "http://box1:4001");
}
