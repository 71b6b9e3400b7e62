//! Packet-level fault injection with one network namespace per node, all on one bridge.
//!
//! A filter on the receiver drops all or a random share of the packets from another node. Client
//! traffic is never affected. Needs root, `ip` and `nft`; [`Namespaces::make`] reports what is
//! missing.

use std::net::{Ipv4Addr, SocketAddr};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use crate::support::skipping::skip;

/// The number of networks that this process has created.
static CREATED: AtomicU32 = AtomicU32::new(0);

/// The network of one cluster, removed on drop.
pub(crate) struct Namespaces {
    /// Prefix of the namespace and interface names.
    name: String,
    /// Third octet of the IP addresses.
    subnet: u8,
    nodes: usize,
}

impl Namespaces {
    /// Creates the network. Prints the reason and returns `None` if that is not permitted.
    pub(crate) fn make(nodes: usize) -> Option<Self> {
        let number = std::process::id().wrapping_mul(8) + CREATED.fetch_add(1, Ordering::Relaxed);
        let subnet = u8::try_from(number % 250).expect("below 250");
        let namespaces = Self { name: format!("ql{}", number % 1_000_000), subnet, nodes };
        match namespaces.set_up() {
            Ok(()) => Some(namespaces),
            Err(error) => {
                skip(&format!("no network namespaces here (needs root, ip, nft): {error}"));
                None
            }
        }
    }

    fn set_up(&self) -> Result<(), String> {
        let (hub, subnet) = (self.hub(), self.subnet);
        let outer = format!("{}h", self.name);
        run("nft", &["--version"])?;
        run("ip", &["netns", "add", &hub])?;
        run("ip", &["-n", &hub, "link", "add", "bridge0", "type", "bridge"])?;
        run("ip", &["-n", &hub, "link", "set", "bridge0", "up"])?;
        run(
            "ip",
            &["link", "add", &outer, "type", "veth", "peer", "name", "outer0", "netns", &hub],
        )?;
        run("ip", &["-n", &hub, "link", "set", "outer0", "master", "bridge0", "up"])?;
        // RFC 2544 reserves this range for network tests.
        run("ip", &["addr", "add", &format!("198.18.{subnet}.254/24"), "dev", &outer])?;
        run("ip", &["link", "set", &outer, "up"])?;
        for node in 1..=self.nodes {
            let (namespace, port) = (self.namespace(node), format!("p{node}"));
            run("ip", &["netns", "add", &namespace])?;
            run("ip", &["-n", &namespace, "link", "set", "lo", "up"])?;
            let pair = ["link", "add", "eth0", "type", "veth", "peer", "name", &port];
            run("ip", &[&["-n", &namespace][..], &pair, &["netns", &hub]].concat())?;
            run("ip", &["-n", &hub, "link", "set", &port, "master", "bridge0", "up"])?;
            let address = format!("{}/24", self.address(node));
            run("ip", &["-n", &namespace, "addr", "add", &address, "dev", "eth0"])?;
            run("ip", &["-n", &namespace, "link", "set", "eth0", "up"])?;
            self.nft(node, "add table inet test")?;
            let chain = "add chain inet test in { type filter hook input priority 0; }";
            self.nft(node, chain)?;
        }
        Ok(())
    }

    /// Disconnects the bridge from the host, so that the nodes may use any addresses.
    pub(crate) fn disconnect_host(&self) {
        run("ip", &["link", "del", &format!("{}h", self.name)]).expect("the link is ours");
    }

    fn hub(&self) -> String {
        format!("{}-0", self.name)
    }

    fn namespace(&self, node: usize) -> String {
        format!("{}-{node}", self.name)
    }

    pub(crate) fn address(&self, node: usize) -> Ipv4Addr {
        Ipv4Addr::new(198, 18, self.subnet, u8::try_from(node).expect("few nodes"))
    }

    pub(crate) fn socket(&self, node: usize, port: u16) -> SocketAddr {
        SocketAddr::from((self.address(node), port))
    }

    /// Returns a prefix that execs a command in this node's namespace.
    pub(crate) fn prefix(&self, node: usize) -> Vec<String> {
        let namespace = self.namespace(node);
        ["ip", "netns", "exec", &namespace].iter().map(|&word| word.to_owned()).collect()
    }

    fn nft(&self, node: usize, rule: &str) -> Result<(), String> {
        run("ip", &["netns", "exec", &self.namespace(node), "nft", rule])
    }

    fn add_rule(&self, from: usize, to: usize, action: &str) {
        let rule = format!("add rule inet test in ip saddr {} {action}", self.address(from));
        self.nft(to, &rule).expect("a rule can be added");
    }

    /// Drops all packets from one node to another.
    pub(crate) fn cut(&self, from: usize, to: usize) {
        self.add_rule(from, to, "drop");
    }

    /// Drops this percentage of the packets between all nodes.
    pub(crate) fn drop_percent(&self, percent: u8) {
        for to in 1..=self.nodes {
            for from in (1..=self.nodes).filter(|&from| from != to) {
                self.add_rule(from, to, &format!("numgen random mod 100 < {percent} drop"));
            }
        }
    }

    /// Limits each node's sending rate, with a queue of five seconds. Selects the congestion
    /// control CUBIC, because it fills such a queue.
    pub(crate) fn limit_rate(&self, rate: &str) {
        let script = format!(
            "ip route replace 198.18.{}.0/24 dev eth0 congctl cubic
            tc qdisc add dev eth0 root tbf rate {rate} burst 4k latency 5s",
            self.subnet
        );
        for node in 1..=self.nodes {
            run("ip", &["netns", "exec", &self.namespace(node), "sh", "-ec", &script])
                .expect("the rate can be limited");
        }
    }

    pub(crate) fn heal(&self) {
        for node in 1..=self.nodes {
            self.nft(node, "flush chain inet test in").expect("rules can be taken away");
        }
    }
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        for node in 0..=self.nodes {
            run("ip", &["netns", "del", &self.namespace(node)]).ok();
        }
        run("ip", &["link", "del", &format!("{}h", self.name)]).ok();
    }
}

fn run(program: &str, arguments: &[&str]) -> Result<(), String> {
    let output = Command::new(program).args(arguments).stdin(Stdio::null()).output();
    let output = output.map_err(|error| format!("{program}: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    Err(format!("{program} {}: {}", arguments.join(" "), errors.trim()))
}
