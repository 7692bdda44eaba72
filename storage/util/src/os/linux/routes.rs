//! The routing tables in `/proc`.

use std::{fs, net::IpAddr};

/// Returns whether `interface` has a default route for the family of its address `ip`.
pub fn has_default_route(interface: &str, ip: IpAddr) -> bool {
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    match ip {
        IpAddr::V4(_) => has_default_route_v4(&read("/proc/net/route"), interface),
        IpAddr::V6(_) => has_default_route_v6(&read("/proc/net/ipv6_route"), interface),
    }
}

/// Returns whether `interface` has a default route in `table`, the text of `/proc/net/route`. The
/// interface is the first column, and the mask the eighth.
fn has_default_route_v4(table: &str, interface: &str) -> bool {
    table.lines().any(|line| {
        let mut columns = line.split_whitespace();
        columns.next() == Some(interface) && columns.nth(6) == Some("00000000")
    })
}

/// Returns whether `interface` has a default route in `table`, the text of `/proc/net/ipv6_route`.
/// The prefix length is the second column, and the interface the last.
fn has_default_route_v6(table: &str, interface: &str) -> bool {
    table.lines().any(|line| {
        let mut columns = line.split_whitespace();
        columns.nth(1) == Some("00") && columns.last() == Some(interface)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_default_routes_from_proc() {
        let v4 = "docker0\t000011AC\t00000000\t0001\t0\t0\t0\t0000FFFF\t0\t0\t0\n\
                  eth0\t00000000\t0100000A\t0003\t0\t0\t0\t00000000\t0\t0\t0\n";
        assert!(has_default_route_v4(v4, "eth0") && !has_default_route_v4(v4, "docker0"));
        let v6 = "fd00 40 0 00 0 00000100 00000001 00000000 00000001 eth1\n\
                  0000 00 0 00 0 00000400 00000001 00000000 00000003 eth0\n";
        assert!(has_default_route_v6(v6, "eth0") && !has_default_route_v6(v6, "eth1"));
    }
}
