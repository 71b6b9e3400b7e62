//! Tests that hosts set up with `quorlited init` and `join` find each other again after a power
//! cut, even if the LAN comes up late and assigns different addresses.
//!
//! Each host is a network namespace. Besides the LAN it has two interfaces that must not confuse
//! it: a private network for devices, and a Docker-style bridge that has the same address on every
//! host. `POWER_CUTS` sets the number of rounds, and `CLUSTER_SEED` seeds them.

use std::fs::{self, File};
use std::io::Write as _;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;

use super::namespaces::Namespaces;
use crate::support::programs::{client_program, server_program};
use crate::support::{Random, environment_number, eventually};

const TIMEOUT: Duration = Duration::from_secs(240);

/// The pause between attempts. Each attempt starts three programs, which take CPU time from the
/// nodes.
const RETRY_AFTER: Duration = Duration::from_millis(500);

const HOSTS: [usize; 3] = [1, 2, 3];

/// The address that the router assigns to a host.
#[derive(Clone, Copy, Debug)]
struct Lease {
    subnet: u64,
    host: usize,
    is_v6: bool,
}

impl Lease {
    fn url_host(self) -> String {
        let Self { subnet, host, is_v6 } = self;
        if is_v6 { format!("[fd00:{subnet}::{host}]") } else { format!("10.9.{subnet}.{host}") }
    }
}

/// One event of a host's boot: the node starts, or an interface gets its address.
#[derive(Clone, Copy, Debug)]
enum BootStep {
    Node,
    Bridge,
    Devices,
    Lease(Lease),
}

struct Site {
    namespaces: Namespaces,
    dir: tempfile::TempDir,
    nodes: Vec<Child>,
    rows: usize,
}

impl Site {
    fn new() -> Option<Self> {
        let (namespaces, dir) = (Namespaces::make(3)?, tempfile::tempdir().unwrap());
        namespaces.disconnect_host();
        let site = Self { namespaces, dir, nodes: Vec::new(), rows: 0 };
        for number in HOSTS {
            site.run(
                number,
                "for it in docker eth1; do ip link add $it up type veth peer name $it-end
                 ip link set $it-end up; done; ip addr flush scope global",
            );
            site.run(number, "ip addr add 172.17.0.1/16 dev docker");
        }
        Some(site)
    }

    fn command(&self, number: usize, script: &str) -> Command {
        let prefix = self.namespaces.prefix(number);
        let mut command = Command::new(&prefix[0]);
        command.args(&prefix[1..]).args(["sh", "-ec", script]).current_dir(self.dir.path());
        command.env("SERVER", server_program()).env("CLIENT", client_program());
        command.env("QUORLITE_CONFIG", format!("d{number}/client.conf")).env("no_proxy", "*");
        command.env("DIR", format!("d{number}")).stdin(Stdio::null());
        command
    }

    fn try_run(&self, number: usize, script: &str) -> Result<String, String> {
        let output = self.command(number, script).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    fn run(&self, number: usize, script: &str) -> String {
        self.try_run(number, script).expect(script)
    }

    fn retry(&self, number: usize, script: &str) -> String {
        eventually(&format!("box {number}: {script}"), TIMEOUT, || {
            self.try_run(number, script).inspect_err(|_| std::thread::sleep(RETRY_AFTER)).ok()
        })
    }

    fn curl(&self, number: usize, rest: &str) -> Option<String> {
        let login = "--cacert $DIR/setup/ca.pem -u admin:$(cat $DIR/setup/admin.password)";
        self.try_run(number, &format!("curl -gs -m 30 {login} {rest}")).ok()
    }

    fn step(&mut self, number: usize, step: BootStep) {
        let script = match step {
            BootStep::Node => {
                let path = self.dir.path().join(format!("log{number}"));
                let log = File::options().create(true).append(true).open(path).unwrap();
                let node = self.command(number, "exec $SERVER $DIR").stderr(log).spawn();
                return self.nodes.push(node.unwrap());
            }
            BootStep::Bridge => "ip addr add 172.17.0.1/16 dev docker".to_owned(),
            BootStep::Devices => format!("ip addr add 192.168.{number}.1/24 dev eth1"),
            BootStep::Lease(Lease { subnet, host, is_v6: true }) => {
                format!("ip addr add fd00:{subnet}::{host}/64 dev eth0")
            }
            BootStep::Lease(Lease { subnet, host, is_v6: false }) => format!(
                "ip addr add 10.9.{subnet}.{host}/24 dev eth0
                 ip route replace default via 10.9.{subnet}.254"
            ),
        };
        self.run(number, &script);
    }

    fn connect(&mut self, number: usize, is_v6: bool) {
        self.step(number, BootStep::Lease(Lease { subnet: 1, host: number, is_v6 }));
        self.retry(number, "test -z \"$(ip addr show dev eth0 tentative)\"");
    }

    fn set_up(&mut self, number: usize) {
        let script =
            if number == 1 { "$SERVER init $DIR > token" } else { "$SERVER join token $DIR" };
        self.retry(number, script);
        self.step(number, BootStep::Node);
        self.retry(number, "$CLIENT execute 'CREATE TABLE IF NOT EXISTS t (id PRIMARY KEY)'");
    }

    fn switch_off(&mut self) {
        self.nodes.iter_mut().for_each(|node| node.kill().unwrap());
        self.nodes.drain(..).for_each(|mut node| drop(node.wait()));
    }

    /// Waits until the host accepts a write, and checks that no earlier write is lost.
    fn write(&mut self, number: usize) {
        self.rows += 1;
        self.retry(number, &format!("$CLIENT execute 'REPLACE INTO t VALUES ({})'", self.rows));
        let count = self.retry(number, "$CLIENT query \"SELECT 'n' || count(*) || '.' FROM t\"");
        assert!(count.contains(&format!("n{}.", self.rows)), "{count}");
    }

    /// Waits until the host lists three voters at `hosts`, and curl can follow its redirect to the
    /// leader.
    fn await_addresses(&self, number: usize, hosts: &[String]) {
        eventually(&format!("box {number} lists {hosts:?}"), TIMEOUT, || {
            let nodes = self.curl(number, "https://localhost:4001/nodes")?;
            let nodes: Value = serde_json::from_str(&nodes).ok()?;
            let is_right = |node: &&Value| {
                let url = node["api_addr"].as_str().unwrap_or_default();
                node["reachable"] == true
                    && node["voter"] == true
                    && hosts.iter().any(|host| url == format!("https://{host}:4001"))
                    && self.curl(number, &format!("-f {url}/readyz")).is_some()
            };
            if nodes.as_object()?.values().take_while(is_right).count() != 3 {
                std::thread::sleep(RETRY_AFTER);
                return None;
            }
            let url = "https://localhost:4001/db/query?redirect&q=SELECT+1";
            self.curl(number, &format!("-f --location-trusted '{url}'"))
        });
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        self.switch_off();
        if std::thread::panicking() {
            for number in HOSTS {
                let log = fs::read_to_string(self.dir.path().join(format!("log{number}")));
                writeln!(std::io::stderr(), "box {number}:\n{}", log.unwrap_or_default()).ok();
            }
        }
    }
}

fn shuffle<T>(all: &mut [T], random: &mut Random) {
    (1..all.len()).for_each(|last| all.swap(last, random.index(last + 1)));
}

#[test]
fn all_hosts_recover_from_power_cuts_and_new_addresses() {
    let Some(mut site) = Site::new() else { return };
    for number in HOSTS {
        site.connect(number, false);
        site.set_up(number);
    }
    let mut random = Random(environment_number("CLUSTER_SEED", 1));
    let (mut subnet, mut hosts) = (1, [1, 2, 3, 4]);
    let cuts = environment_number("POWER_CUTS", 2);
    // The last round has no power cut. It only replaces the router, which changes the subnet.
    for round in 0..=cuts {
        let is_cut = round < cuts;
        subnet = (subnet - 1 + if is_cut { random.below(2) } else { 1 }) % 200 + 1;
        if random.below(3) > 0 {
            shuffle(&mut hosts, &mut random);
        }
        let versions = [&[false][..], &[false], &[false, true], &[true]][random.index(4)];
        let (mut steps, mut expected) = (Vec::new(), Vec::new());
        if is_cut {
            site.switch_off();
            steps.extend(HOSTS.map(|number| (number, BootStep::Node)));
        }
        for (number, host) in HOSTS.into_iter().zip(hosts) {
            site.run(number, "ip addr flush scope global");
            steps.extend([(number, BootStep::Bridge), (number, BootStep::Devices)]);
            for lease in versions.iter().map(|&is_v6| Lease { subnet, host, is_v6 }) {
                steps.push((number, BootStep::Lease(lease)));
                expected.push(lease.url_host());
            }
        }
        shuffle(&mut steps, &mut random);
        println!("round {round}: {steps:?}");
        for (number, step) in steps {
            std::thread::sleep(Duration::from_millis(random.below(600)));
            site.step(number, step);
        }
        let began = Instant::now();
        HOSTS.into_iter().for_each(|number| site.write(number));
        println!("round {round}: all have written after {} ms", began.elapsed().as_millis());
        HOSTS.into_iter().for_each(|number| site.await_addresses(number, &expected));
    }
}

#[test]
fn a_host_with_fixed_addresses_starts_before_it_has_them() {
    let Some(mut site) = Site::new() else { return };
    let connect = |site: &mut Site| [false, true].map(|is_v6| site.connect(1, is_v6));
    connect(&mut site);
    site.run(1, "$SERVER init -http-addr 10.9.1.1:4001 -raft-addr '[fd00:1::1]:4002' $DIR");
    site.run(1, "ip addr flush scope global");
    site.set_up(1);
    site.retry(1, "grep 'does not have the address 10.9.1.1:4001' log1");
    connect(&mut site);
    for host in ["10.9.1.1", "localhost"] {
        eventually(host, TIMEOUT, || site.curl(1, &format!("-f https://{host}:4001/readyz")));
    }
    site.run(1, "ip addr add 172.17.0.1/16 dev docker");
    assert_eq!(site.curl(1, "-k https://172.17.0.1:4001/readyz"), None);
    site.connect(2, false);
    site.connect(2, true);
    site.set_up(2);
}

#[test]
fn a_host_without_a_network_serves_localhost_and_reports_the_cause() {
    let Some(mut site) = Site::new() else { return };
    site.run(1, "ip addr flush scope global");
    site.set_up(1);
    site.write(1);
    // The second host shares only IPv6 with the first, which advertises IPv4.
    for (number, is_v6) in [(1, false), (1, true), (2, true)] {
        site.connect(number, is_v6);
    }
    site.retry(1, "$SERVER init $DIR > token");
    site.set_up(2);
    site.retry(1, "test $($CLIENT nodes | grep -cE ' (voter|leader) ') = 2");
    // A later write ensures that the new membership has reached the disk.
    site.write(1);
    site.switch_off();
    site.run(1, "ip addr flush scope global");
    site.step(1, BootStep::Node);
    for path in ["readyz", "doctor"] {
        let advice = eventually(path, TIMEOUT, || {
            site.curl(1, &format!("https://localhost:4001/{path}"))
                .filter(|text| text.contains("cable"))
        });
        assert!(!advice.contains("takeover"), "{advice}");
    }
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn two_hosts_whose_link_fails_use_their_other_addresses() {
    let Some(mut site) = Site::new() else { return };
    for number in HOSTS {
        site.connect(number, false);
        site.connect(number, true);
        site.set_up(number);
    }
    site.run(1, "nft add rule inet test in ip saddr 10.9.1.2 drop");
    site.run(2, "nft add rule inet test in ip saddr 10.9.1.1 drop");
    let hosts = |is_v6| HOSTS.map(|host| Lease { subnet: 1, host, is_v6 }.url_host());
    for number in HOSTS {
        site.write(number);
        site.await_addresses(number, &[hosts(false), hosts(true)].concat());
    }
}

#[test]
#[ignore = "long: scripts/check --all runs it"]
fn a_host_recovers_its_lost_identity_after_a_late_lease() {
    let Some(mut site) = Site::new() else { return };
    for number in HOSTS {
        site.connect(number, false);
        site.set_up(number);
    }
    site.retry(3, r#"grep '"own":"10' $DIR/setup/addresses"#);
    site.switch_off();
    site.run(3, "ip addr flush dev eth0 scope global");
    site.run(3, "echo damaged | tee $DIR/identity $DIR/identity.copy");
    HOSTS.into_iter().for_each(|number| site.step(number, BootStep::Node));
    site.retry(3, "grep 'waits for its peers' log3");
    site.step(3, BootStep::Lease(Lease { subnet: 1, host: 9, is_v6: false }));
    site.write(3);
}
