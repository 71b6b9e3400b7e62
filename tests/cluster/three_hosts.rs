//! Runs the commands of the manual pages `cluster` and `disaster` exactly as printed, on three
//! simulated hosts.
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
use crate::client::guides::blocks;
use crate::support::disk::Disk;
use crate::support::eventually;
use crate::support::programs::server_program;

/// The shell script that precedes each command and sets up the host's name, mounts and stand-ins.
const PRELUDE: &str = r#"set -e
cd "$BOX"
hostname "$NAME"
mount --bind "$PROGRAMS" /usr/local/bin
mount --bind lib /var/lib
mount --bind "$DISKS/$NAME" /mnt
mount --bind "$DISKS/nas" /mnt/nas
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

const TIMEOUT: Duration = Duration::from_secs(120);

struct SimulatedHosts {
    namespaces: Namespaces,
    dir: tempfile::TempDir,
    /// Holds the NAS and each host's `/mnt`, because backups need another file system.
    disks: Disk,
    /// The most recent join token, public key and cluster name that a command printed. They replace
    /// the placeholders `TOKEN`, `KEY` and `CLUSTER` in later commands.
    token: String,
    key: String,
    cluster: String,
}

impl SimulatedHosts {
    fn new() -> Option<Self> {
        let (namespaces, dir) = (Namespaces::make(3)?, tempfile::tempdir().unwrap());
        let disks = Disk::mount(2048)?;
        fs::create_dir(disks.path().join("nas")).unwrap();
        let (token, key, cluster) = Default::default();
        let hosts = Self { namespaces, dir, disks, token, key, cluster };
        (1..=3).for_each(|number| hosts.reinstall(number));
        Some(hosts)
    }

    fn host_dir(&self, number: usize) -> PathBuf {
        self.dir.path().join(format!("db{number}"))
    }

    fn kill(&self, number: usize) {
        if let Ok(pid) = fs::read_to_string(self.host_dir(number).join("pid")) {
            kill_process(Pid::from_raw(pid.trim().parse().unwrap()).unwrap(), Signal::KILL).ok();
            // The node's ports are free only once its last thread has exited.
            eventually("the node has ended", TIMEOUT, || {
                let status = fs::read_to_string(format!("/proc/{}/status", pid.trim()));
                let is_zombie =
                    |status: &str| status.contains("(zombie)") && status.contains("Threads:\t1\n");
                status.ok().is_none_or(|status| is_zombie(&status)).then_some(())
            });
            fs::remove_file(self.host_dir(number).join("pid")).unwrap();
        }
    }

    /// Replaces a host with a freshly installed one. The operator's home directory is kept.
    fn reinstall(&self, number: usize) {
        self.kill(number);
        let root = self.host_dir(number);
        let mnt = self.disks.path().join(format!("db{number}"));
        let [etc, lib, home] = ["etc", "lib", "home"].map(|name| root.join(name));
        for dir in [&etc, &lib, &mnt] {
            let remove = || fs::remove_dir_all(dir).ok();
            eventually("it is removed", TIMEOUT, || (!dir.exists()).then_some(()).or_else(remove));
        }
        for dir in [etc, lib, mnt.join("usb"), mnt.join("nas"), home] {
            fs::create_dir_all(dir).unwrap();
        }
        let line = |other| match other == number {
            true => format!("127.0.1.1 db{other}\n"),
            false => format!("{} db{other}\n", self.namespaces.address(other)),
        };
        let hosts = format!("127.0.0.1 localhost\n{}", (1..=3).map(line).collect::<String>());
        fs::write(root.join("etc/hosts"), hosts).unwrap();
        fs::write(root.join("etc/passwd"), "root:x:0:0:::\nquorlite:x:999:999:::\n").unwrap();
        fs::write(root.join("etc/group"), "root:x:0:\nquorlite:x:999:\n").unwrap();
    }

    /// Runs a shell command on a host. Returns whether it succeeded, and its output.
    fn try_run(&self, number: usize, command_line: &str) -> (bool, String) {
        let command_line = command_line.replace("CLUSTER", &self.cluster);
        // A token can contain the letters of another placeholder, so `TOKEN` is replaced last.
        let command_line = command_line.replace("KEY", &self.key).replace("TOKEN", &self.token);
        let prefix = self.namespaces.prefix(number);
        let mut command = Command::new(&prefix[0]);
        command.args(&prefix[1..]).args([
            "unshare",
            "-u",
            "bash",
            "-c",
            &format!("{PRELUDE}{command_line}"),
        ]);
        command.env_clear().env("PATH", "/usr/local/bin:/usr/bin:/bin:/usr/sbin:/sbin");
        command.env("DISKS", self.disks.path());
        command.env("BOX", self.host_dir(number)).env("NAME", format!("db{number}"));
        command.env("PROGRAMS", Path::new(server_program()).parent().unwrap());
        let output = command.stdin(Stdio::null()).output().unwrap();
        (
            output.status.success(),
            String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
        )
    }

    fn run(&mut self, number: usize, command_line: &str) -> String {
        let (succeeded, printed) = self.try_run(number, command_line);
        if std::env::var_os("TRANSCRIPT").is_some() {
            write!(std::io::stdout(), "db{number}$ {command_line}\n{printed}").unwrap();
        }
        let log = fs::read_to_string(self.host_dir(number).join("log")).unwrap_or_default();
        assert!(succeeded, "db{number}$ {command_line}\n{printed}\n{log}");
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
        let page = quorlite::manual::find("cluster").unwrap().text;
        let text = page.split("\n## ").find(|part| part.starts_with(&format!("{step}. "))).unwrap();
        let lines = text.split("```sh\n").nth(1).unwrap().lines().take_while(|line| *line != "```");
        let mut printed = String::new();
        for line in lines {
            let (prompt, command_line) = line.split_once("$ ").unwrap();
            for number in (1..=last).filter(|host| prompt == "all" || prompt == format!("db{host}"))
            {
                printed = self.run(number, command_line);
            }
        }
        printed
    }

    fn await_three(&self, number: usize, address: &str) {
        eventually("three members that answer", TIMEOUT, || {
            let nodes = self.try_run(number, "quorlite nodes").1;
            let is_complete =
                nodes.matches(" reachable").count() == 3 && nodes.lines().count() == 4;
            (is_complete && nodes.contains(address)).then_some(())
        });
    }
}

impl Drop for SimulatedHosts {
    fn drop(&mut self) {
        (1..=3).for_each(|number| self.kill(number));
    }
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn the_walk_through_works_as_printed() {
    let Some(mut hosts) = SimulatedHosts::new() else { return };
    for step in 1..=4 {
        hosts.step(step);
    }
    let find_exposed_files = "find /var/lib/quorlite ! -user quorlite -o -perm /077";
    assert_eq!(hosts.try_run(2, find_exposed_files), (true, String::new()));
    let crontab =
        quorlite::manual::find("client").unwrap().text.split("0 3 * * * ").nth(1).unwrap();
    let job = crontab.lines().next().unwrap().replace("nightly-job", "echo ran");
    eventually("the job runs on one host", TIMEOUT, || {
        ((1..=3).map(|number| hosts.try_run(number, &job).1).collect::<String>() == "ran\n")
            .then_some(())
    });
    hosts.reinstall(1);
    hosts.step_on(1, 1);
    hosts.step(5);
    hosts.await_three(1, "db1-");
    (1..=3).for_each(|number| hosts.reinstall(number));
    hosts.step(1);
    let notes = hosts.step(6);
    assert!(notes.contains("first") && notes.contains("second"), "{notes}");
    hosts.run(
        1,
        "curl -fsS --cacert /var/lib/quorlite/setup/ca.pem -K login https://db2:4001/readyz",
    );
    assert_eq!(hosts.run(2, "quorlite backups sync"), "target 1: synced\ntarget 2: synced\n");
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn the_procedure_for_a_total_loss_works_as_printed() {
    let [_, check, create, restore, verify, resume, add, confirm, _rekey, _join] =
        blocks("disaster", "sh")[..]
    else {
        panic!("a block is not tested")
    };
    for is_encrypted in [true, false] {
        let Some(mut hosts) = SimulatedHosts::new() else { return };
        (1..=2).for_each(|step| drop(hosts.step(step)));
        hosts.run(1, "quorlite keygen -o backup.key");
        let recipient = if is_encrypted { " --recipient KEY" } else { "" };
        hosts.run(1, &format!("{add}{recipient} && quorlite backups sync"));
        (1..=3).for_each(|number| hosts.reinstall(number));
        hosts.step(1);
        let last_step = if is_encrypted { resume } else { add };
        let mut printed = String::new();
        for line in [check, create, restore, verify, last_step, confirm].join("\n").lines() {
            let line = if is_encrypted {
                line.to_owned()
            } else {
                line.replace(" --identity backup.key", "")
            };
            for number in if line.contains("# on each other") { 2..=3 } else { 1..=1 } {
                printed += &hosts.run(number, &line);
            }
        }
        assert!(printed.contains("target 1: synced"), "{printed}");
        assert!(hosts.run(3, "quorlite query 'SELECT * FROM notes'").contains("first"));
    }
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn a_running_node_follows_a_change_of_its_ip_address() {
    let Some(mut hosts) = SimulatedHosts::new() else { return };
    hosts.step(1);
    hosts.step(2);
    let (old, new) = (hosts.namespaces.address(1), format!("{}0", hosts.namespaces.address(1)));
    hosts.run(1, &format!("ip addr del {old}/24 dev eth0 && ip addr add {new}/24 dev eth0"));
    hosts.await_three(2, &format!("{new}:4002"));
    let curl =
        "cd /var/lib/quorlite/setup; curl -fsS --cacert ca.pem -u admin:$(cat admin.password)";
    hosts.run(2, &format!("{curl} https://{new}:4001/nodes"));
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn the_commands_of_the_cluster_page_form_a_cluster() {
    let Some(mut hosts) = SimulatedHosts::new() else { return };
    let block = blocks("cluster", "sh").into_iter().find(|block| block.starts_with("JOIN="));
    let block = block.expect("the page starts the nodes with flags");
    let (variables, commands) = block.split_once("db1$ ").unwrap();
    for (number, line) in (1..=3).zip(commands.lines()) {
        let command_line = line.trim_start_matches(&format!("db{number}$ "));
        hosts.run(number, &format!("{variables}{command_line} > ../log 2>&1 & echo $! > ../pid"));
    }
    hosts.await_three(3, "http://db1:4001");
}
