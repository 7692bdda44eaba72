//! PURE: the Engine.IO options that a linked server requests for its clients, and the operator's
//! caps on them.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::connection_options::{
    ConnectionOptions, ConnectionTimeouts, SidCookie, TransportOptions,
};

/// The options that a linked server sends. An absent one leaves the node's setting in force.
/// Times are in milliseconds and sizes in bytes.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(default)]
pub(crate) struct RequestedOptions {
    max_payload: Option<u64>,
    ping_interval: Option<u64>,
    ping_timeout: Option<u64>,
    upgrade_timeout: Option<u64>,
    connect_timeout: Option<u64>,
    body_timeout: Option<u64>,
    allow_upgrades: Option<bool>,
    transports: Option<Vec<String>>,
    cookie: Option<SidCookie>,
    http_compression: Option<RequestedCompression>,
    websocket_compression: Option<RequestedCompression>,
}

/// Whether to compress, and from which size.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq)]
struct RequestedCompression {
    enabled: bool,
    #[serde(default)]
    threshold: u64,
}

/// The operator's caps on `RequestedOptions`.
#[derive(Clone, Copy, Debug)]
pub struct OptionCaps {
    /// Largest payload limit.
    pub max_payload_bytes: usize,
    /// Shortest ping interval.
    pub min_ping_interval: Duration,
    /// Longest interval or timeout.
    pub max_timeout: Duration,
    /// Whether a server may enable compression that the node's settings disable.
    pub allows_compression: bool,
}

/// The range of options that a node grants, as reported to servers in `hello`.
#[derive(Clone, Debug, Serialize)]
pub struct OptionLimits {
    max_payload: u64,
    min_ping_interval: u64,
    max_timeout: u64,
    transports: Vec<&'static str>,
    http_compression: bool,
    websocket_compression: bool,
}

impl OptionLimits {
    /// Widens `caps` to include `defaults`, which any server gets by requesting nothing.
    pub(crate) fn new(caps: OptionCaps, defaults: &ConnectionOptions) -> Self {
        let (timeouts, transport) = (defaults.timeouts, defaults.transport);
        let longest = caps
            .max_timeout
            .max(timeouts.ping_interval)
            .max(timeouts.ping_timeout)
            .max(timeouts.upgrade_timeout)
            .max(timeouts.connect_timeout);
        Self {
            max_payload: caps.max_payload_bytes.max(transport.max_payload_bytes) as u64,
            min_ping_interval: caps
                .min_ping_interval
                .min(timeouts.ping_interval)
                .as_millis() as u64,
            max_timeout: longest.as_millis() as u64,
            transports: transport.allowed.names().collect(),
            http_compression: caps.allows_compression
                || transport.poll_compression_threshold.is_some(),
            websocket_compression: caps.allows_compression
                || transport.websocket_compression_threshold.is_some(),
        }
    }

    fn cap_timeout(&self, milliseconds: u64) -> Duration {
        Duration::from_millis(milliseconds.min(self.max_timeout).max(1))
    }
}

impl RequestedOptions {
    /// Applies the options to the node's `defaults`, within `limits`.
    pub(crate) fn resolve(
        &self,
        defaults: &ConnectionOptions,
        limits: &OptionLimits,
    ) -> ConnectionOptions {
        let transport = self.resolve_transport(defaults.transport, limits);
        ConnectionOptions {
            timeouts: self.resolve_timeouts(defaults.timeouts, limits),
            transport,
            offers_upgrades: self.allow_upgrades.unwrap_or(defaults.offers_upgrades),
            // An application that accepts large messages may also send them, one behind another.
            min_backlog_bytes: match transport.max_payload_bytes {
                bytes if bytes > defaults.transport.max_payload_bytes => bytes.saturating_mul(2),
                _ => defaults.min_backlog_bytes,
            },
            sid_cookie: self.cookie.clone(),
        }
    }

    fn resolve_timeouts(
        &self,
        defaults: ConnectionTimeouts,
        limits: &OptionLimits,
    ) -> ConnectionTimeouts {
        let or = |requested: Option<u64>, default| {
            requested.map_or(default, |time| limits.cap_timeout(time))
        };
        let ping_interval = self
            .ping_interval
            .map(|time| time.max(limits.min_ping_interval));
        ConnectionTimeouts {
            ping_interval: or(ping_interval, defaults.ping_interval),
            ping_timeout: or(self.ping_timeout, defaults.ping_timeout),
            upgrade_timeout: or(self.upgrade_timeout, defaults.upgrade_timeout),
            connect_timeout: or(self.connect_timeout, defaults.connect_timeout),
            connect_timeout_includes_approval: self.connect_timeout.is_some(),
        }
    }

    fn resolve_transport(
        &self,
        defaults: TransportOptions,
        limits: &OptionLimits,
    ) -> TransportOptions {
        let threshold = |requested: Option<RequestedCompression>, is_allowed: bool, default| {
            requested.map_or(default, |it| {
                (it.enabled && is_allowed).then(|| saturating_usize(it.threshold))
            })
        };
        TransportOptions {
            allowed: match &self.transports {
                Some(names) => defaults.allowed.restricted_to(names),
                None => defaults.allowed,
            },
            max_payload_bytes: self
                .max_payload
                .map_or(defaults.max_payload_bytes, |bytes| {
                    saturating_usize(bytes.min(limits.max_payload).max(1))
                }),
            body_timeout: self
                .body_timeout
                .map_or(defaults.body_timeout, |time| limits.cap_timeout(time)),
            poll_compression_threshold: threshold(
                self.http_compression,
                limits.http_compression,
                defaults.poll_compression_threshold,
            ),
            websocket_compression_threshold: threshold(
                self.websocket_compression,
                limits.websocket_compression,
                defaults.websocket_compression_threshold,
            ),
        }
    }
}

fn saturating_usize(value: u64) -> usize {
    usize::try_from(value).unwrap_or(usize::MAX)
}

#[cfg(test)]
pub(crate) mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::{
        connection_options::AllowedTransports,
        linked_servers::{LinkSettings, LinkedServers},
    };

    pub(crate) const TEST_CAPS: OptionCaps = OptionCaps {
        max_payload_bytes: 5000,
        min_ping_interval: Duration::from_secs(1),
        max_timeout: Duration::from_secs(60),
        allows_compression: false,
    };

    pub(crate) fn test_defaults() -> ConnectionOptions {
        ConnectionOptions {
            timeouts: ConnectionTimeouts {
                ping_interval: Duration::from_secs(25),
                ping_timeout: Duration::from_secs(20),
                upgrade_timeout: Duration::from_secs(10),
                connect_timeout: Duration::from_secs(10),
                connect_timeout_includes_approval: false,
            },
            transport: TransportOptions {
                allowed: AllowedTransports {
                    polling: true,
                    websocket: true,
                    webtransport: false,
                },
                max_payload_bytes: 1000,
                body_timeout: Duration::from_secs(20),
                poll_compression_threshold: Some(1024),
                websocket_compression_threshold: None,
            },
            offers_upgrades: true,
            min_backlog_bytes: 0,
            sid_cookie: None,
        }
    }

    fn resolve(caps: OptionCaps, requested: Value) -> ConnectionOptions {
        let requested: RequestedOptions = serde_json::from_value(requested).unwrap();
        let defaults = test_defaults();
        requested.resolve(&defaults, &OptionLimits::new(caps, &defaults))
    }

    pub(crate) fn test_registry() -> LinkedServers {
        let settings = LinkSettings {
            wait_for_server_timeout: Duration::from_secs(10),
            max_queue_bytes: 1000,
            max_events_per_second: 0,
            option_caps: TEST_CAPS,
        };
        LinkedServers::new(settings, test_defaults().into())
    }

    #[test]
    fn absent_and_unknown_options_leave_the_defaults() {
        assert_eq!(resolve(TEST_CAPS, json!({ "more": 1 })), test_defaults());
    }

    #[test]
    fn options_are_capped() {
        let options = resolve(
            TEST_CAPS,
            json!({
                "max_payload": u64::MAX,
                "ping_interval": 0,
                "ping_timeout": u64::MAX,
                "transports": ["polling", "webtransport", "pigeon"],
                "http_compression": { "enabled": true, "threshold": 7 },
                "websocket_compression": { "enabled": true },
            }),
        );
        assert_eq!(options.transport.max_payload_bytes, 5000);
        assert_eq!(options.min_backlog_bytes, 10_000);
        assert_eq!(options.timeouts.ping_interval, Duration::from_secs(1));
        assert_eq!(options.timeouts.ping_timeout, Duration::from_secs(60));
        assert!(options.transport.allowed.names().eq(["polling"]));
        assert_eq!(options.transport.poll_compression_threshold, Some(7));
        assert_eq!(options.transport.websocket_compression_threshold, None);
    }

    #[test]
    fn caps_never_exclude_the_defaults() {
        let caps = OptionCaps {
            max_payload_bytes: 1,
            min_ping_interval: Duration::from_secs(100),
            max_timeout: Duration::from_secs(1),
            allows_compression: false,
        };
        let requested = json!({ "max_payload": 1000, "ping_interval": 25_000 });
        assert_eq!(resolve(caps, requested), test_defaults());
    }
}
