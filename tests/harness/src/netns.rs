//! A virtual network for partition tests: a bridge with one network namespace per node, whose links
//! can be cut, healed and made lossy. Needs `ip`, `nft` and the privileges of `tests/run faults`.
//!
//! The test process is attached to the bridge, so it reaches every node regardless of partitions.

use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;
use std::sync::Once;
use std::sync::atomic::{AtomicU32, Ordering};

/// Prefix of all bridge and namespace names. The process id follows it.
const NETWORK_NAME_PREFIX: &str = "tdn";

/// Number of networks created by this process.
static CREATED_NETWORK_COUNT: AtomicU32 = AtomicU32::new(0);

/// A bridge with network namespaces. Removed on drop, even after a panic. Leftovers of killed
/// processes are removed by the next test run.
pub struct VirtualNetwork {
    /// Name of the bridge and of the nftables table, and prefix of the namespace names.
    bridge_name: String,
    /// First three octets of the /24 subnet.
    subnet_prefix: [u8; 3],
    namespaces: Vec<String>,
}

impl VirtualNetwork {
    /// Creates a network with `node_count` namespaces.
    pub fn with_namespaces(node_count: usize) -> VirtualNetwork {
        static STALE_NETWORK_CLEANUP: Once = Once::new();
        STALE_NETWORK_CLEANUP.call_once(remove_stale_networks);
        let number = CREATED_NETWORK_COUNT.fetch_add(1, Ordering::Relaxed);
        let process = std::process::id();
        let mut network = VirtualNetwork {
            bridge_name: format!("{NETWORK_NAME_PREFIX}{process}x{number}"),
            subnet_prefix: find_free_subnet(process.wrapping_mul(31).wrapping_add(number)),
            namespaces: Vec::new(),
        };
        network.create_bridge();
        for index in 0..node_count {
            network.add_namespace(index);
        }
        network
    }

    /// Returns the name of the namespace at `index`.
    pub fn namespace_name(&self, index: usize) -> &str {
        &self.namespaces[index]
    }

    /// Returns the IP address of the namespace at `index`.
    pub fn namespace_address(&self, index: usize) -> Ipv4Addr {
        let last = u8::try_from(index + 1).expect("too many namespaces for a /24");
        self.address_with_last_octet(last)
    }

    /// Returns the IP address of the bridge, which is the test's own.
    pub fn bridge_address(&self) -> Ipv4Addr {
        self.address_with_last_octet(254)
    }

    /// Drops all packets between two namespaces.
    pub fn cut_link(&self, one: usize, other: usize) {
        self.cut_link_one_way(one, other);
        self.cut_link_one_way(other, one);
    }

    /// Drops packets from one namespace to another, but not in the reverse direction.
    pub fn cut_link_one_way(&self, from: usize, to: usize) {
        let (from, to) = (self.namespace_address(from), self.namespace_address(to));
        self.add_nft_rule(
            "between",
            &format!("ip saddr {from} ip daddr {to} counter drop"),
        );
    }

    /// Cuts a namespace off from all others.
    pub fn isolate_namespace(&self, index: usize) {
        let others = 0..self.namespaces.len();
        others
            .filter(|other| *other != index)
            .for_each(|other| self.cut_link(index, other));
    }

    /// Drops `percent` percent of the UDP datagrams that namespaces send to each other or to the
    /// test.
    pub fn set_packet_loss(&self, percent: u32) {
        for chain in ["between", "here"] {
            let rule = format!("ip protocol udp numgen random mod 100 < {percent} counter drop");
            self.add_nft_rule(chain, &rule);
        }
    }

    /// Removes all cuts and packet loss.
    pub fn clear_faults(&self) {
        self.run_nft(&["flush", "table", "bridge", &self.bridge_name]);
    }

    /// Returns the number of packets dropped since the last [`VirtualNetwork::clear_faults`].
    pub fn dropped_packet_count(&self) -> u64 {
        let table = run_command("nft", &["list", "table", "bridge", &self.bridge_name]);
        let counts = table.split("counter packets ").skip(1);
        counts
            .filter_map(|rest| rest.split(' ').next()?.parse::<u64>().ok())
            .sum()
    }

    fn address_with_last_octet(&self, last: u8) -> Ipv4Addr {
        let [a, b, c] = self.subnet_prefix;
        Ipv4Addr::new(a, b, c, last)
    }

    fn create_bridge(&self) {
        let (id, address) = (&self.bridge_name, format!("{}/24", self.bridge_address()));
        run_ip_command(&["link", "add", id, "type", "bridge"]);
        run_ip_command(&["address", "add", &address, "dev", id]);
        run_ip_command(&["link", "set", id, "up"]);
        self.run_nft(&["add", "table", "bridge", id]);
        for (chain, hook) in [("between", "forward"), ("here", "input")] {
            let hook = format!("{{ type filter hook {hook} priority 0; }}");
            self.run_nft(&["add", "chain", "bridge", id, chain, &hook]);
        }
    }

    fn add_namespace(&mut self, index: usize) {
        let name = format!("{}n{index}", self.bridge_name);
        let address = format!("{}/24", self.namespace_address(index));
        run_ip_command(&["netns", "add", &name]);
        self.namespaces.push(name.clone());
        run_ip_command(&[
            "link", "add", &name, "type", "veth", "peer", "name", "eth0", "netns", &name,
        ]);
        run_ip_command(&["link", "set", &name, "master", &self.bridge_name, "up"]);
        run_ip_command(&["-n", &name, "address", "add", &address, "dev", "eth0"]);
        run_ip_command(&["-n", &name, "link", "set", "eth0", "up"]);
        run_ip_command(&["-n", &name, "link", "set", "lo", "up"]);
    }

    fn add_nft_rule(&self, chain: &str, rule: &str) {
        let rule: Vec<&str> = rule.split(' ').collect();
        let add = ["add", "rule", "bridge", &self.bridge_name, chain];
        self.run_nft(&[&add[..], &rule].concat());
    }

    fn run_nft(&self, args: &[&str]) {
        run_command("nft", args);
    }
}

impl Drop for VirtualNetwork {
    fn drop(&mut self) {
        for name in &self.namespaces {
            let _ = try_run_command("ip", &["netns", "delete", name]);
        }
        remove_bridge(&self.bridge_name);
    }
}

/// Finds a /24 subnet that no interface on this machine uses.
fn find_free_subnet(start: u32) -> [u8; 3] {
    let taken = run_ip_command(&["-4", "-oneline", "address", "show"]);
    let subnet = |n: u32| [10, 64 + (n >> 8 & 127) as u8, n as u8];
    let is_free = |[a, b, c]: &[u8; 3]| !taken.contains(&format!(" {a}.{b}.{c}."));
    let mut free = (start..start + 1000).map(subnet).filter(is_free);
    free.next().expect("no free subnet")
}

/// Removes the namespaces and bridges of processes that no longer exist.
fn remove_stale_networks() {
    let is_stale = |name: &str| {
        let rest = name.strip_prefix(NETWORK_NAME_PREFIX);
        let process = rest.and_then(|rest| rest.split('x').next());
        process
            .and_then(|process| process.parse::<u32>().ok())
            .is_some_and(|process| !Path::new(&format!("/proc/{process}")).exists())
    };
    let first_word = |line: &str| line.split_whitespace().next().map(str::to_owned);
    let namespaces = run_ip_command(&["netns", "list"]);
    for name in namespaces.lines().filter_map(first_word) {
        if is_stale(&name) {
            let _ = try_run_command("ip", &["netns", "delete", &name]);
        }
    }
    let bridges = run_ip_command(&["-brief", "link", "show", "type", "bridge"]);
    for name in bridges.lines().filter_map(first_word) {
        if is_stale(&name) {
            remove_bridge(&name);
        }
    }
}

fn remove_bridge(id: &str) {
    let _ = try_run_command("nft", &["delete", "table", "bridge", id]);
    let _ = try_run_command("ip", &["link", "delete", id]);
}

fn run_ip_command(args: &[&str]) -> String {
    run_command("ip", args)
}

fn run_command(program: &str, args: &[&str]) -> String {
    try_run_command(program, args).unwrap_or_else(|error| {
        panic!(
            "{program} {}: {error} (tests with namespaces belong to `tests/run faults`)",
            args.join(" ")
        )
    })
}

fn try_run_command(program: &str, args: &[&str]) -> Result<String, String> {
    let output = Command::new(program)
        .args(args)
        .output()
        .map_err(|error| format!("{error}; `tests/run --setup` installs it"))?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).trim().to_owned());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
