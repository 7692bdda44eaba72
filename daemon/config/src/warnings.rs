//! Warnings about settings that are valid but risky.

mod mongodb;

use std::net::SocketAddr;

use super::{
    AdminUiMode, AllowedOrigin, AuthMode, Channel, Config, DeliveryClass,
    value_type::units::format_duration,
};

impl Config {
    /// Returns warnings about valid but risky settings, for the startup log and `tidings check`.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = self.load_warnings.clone();
        let exposed = !is_loopback(self.listen.public);
        let mut warn = |condition: bool, text: &str| {
            if condition {
                warnings.push(text.to_owned());
            }
        };
        warn(
            exposed && self.auth.mode == AuthMode::None,
            "auth.mode is \"none\" and listen.public is reachable from other machines: anyone can \
             connect as any user",
        );
        warn(
            exposed && !self.public_listener_uses_tls() && self.http.trusted_proxies.is_empty(),
            "listen.public serves plain HTTP to other machines: configure [tls] or [acme], or put \
             a TLS proxy in front and list it in http.trusted_proxies",
        );
        warn(
            !is_loopback(self.listen.private) && !self.private_listener_uses_tls(),
            "listen.private is reachable from other machines without TLS: API keys are sent \
             unencrypted",
        );
        warn(
            self.listen.redis.is_some_and(|redis| !is_loopback(redis)),
            "listen.redis is reachable from other machines and does not support TLS: API keys are \
             sent unencrypted",
        );
        warn(
            self.listen
                .pubsub
                .is_some_and(|pubsub| !is_loopback(pubsub)),
            "listen.pubsub is reachable from other machines and does not support TLS: API keys are \
             sent unencrypted",
        );
        warn(
            self.http.origins.contains(&AllowedOrigin::Any),
            "http.origins contains \"*\": any web page can connect with its visitor's cookie",
        );
        warn(
            self.http
                .trusted_proxies
                .iter()
                .any(|network| network.prefix_len() == 0),
            "http.trusted_proxies trusts everyone: any client can claim any address",
        );
        warn(
            self.recovery.window.is_zero()
                && self.has_channel_with_delivery_class(DeliveryClass::Recoverable),
            "recovery.window is 0: clients of recoverable channels cannot recover missed events",
        );
        warn(
            self.admin_ui.enabled && self.admin_ui.mode == AdminUiMode::Development,
            "admin_ui.mode is \"development\": anyone who logs in to the Admin UI can see all \
             event payloads",
        );
        warn(
            !self.acme.domains.is_empty() && self.cluster.key.is_some(),
            "acme.domains is set in a cluster: nodes share neither challenges nor certificates, so \
             orders can fail for a name that leads to several nodes; use [tls] or a TLS proxy for \
             such a name",
        );
        warnings.extend(super::logins::login_warnings(self));
        warnings.extend(self.access_warnings());
        warnings.extend(self.presence_interval_warnings());
        warnings.extend(self.channel_window_warnings());
        warnings.extend(mongodb::whole_document_warnings(self));
        warnings.extend(mongodb::shared_room_warnings(&self.mongodb.streams));
        warnings
    }

    /// Returns a warning for each channel that retains events for longer than clients can recover.
    fn channel_window_warnings(&self) -> impl Iterator<Item = String> {
        let recovery_window = self.recovery.window;
        self.channels.iter().filter_map(move |(name, channel)| {
            let window = channel.window?;
            (window > recovery_window && !recovery_window.is_zero() && !channel.history).then(|| {
                format!(
                    "channels.{name}.window is {}, but automatic recovery ends at recovery.window \
                     ({}); the longer window serves only subscriptions that catch up (history = \
                     true) and the API's history route",
                    format_duration(window),
                    format_duration(recovery_window)
                )
            })
        })
    }

    /// Returns a warning for each channel whose `presence_interval` another channel overrides. A
    /// room of several channels is batched at the shortest interval that any of them sets.
    fn presence_interval_warnings(&self) -> impl Iterator<Item = String> {
        let with_presence = self.channels.iter().filter(|(_, it)| it.presence);
        with_presence.filter_map(|(name, channel)| {
            let (other_name, _) = self
                .channels
                .iter()
                .find(|(_, other)| overrides_presence_interval(other, channel))?;
            Some(format!(
                "channels.{name}: rooms that it shares with channels.{other_name} send \
                 presence:update at that channel's presence_interval; give both the same value"
            ))
        })
    }

    /// Returns whether the public listener uses TLS.
    pub fn public_listener_uses_tls(&self) -> bool {
        self.tls.is_some() || !self.acme.domains.is_empty()
    }

    /// Returns whether the private listener uses TLS: if a certificate is configured and it is not
    /// on loopback.
    pub fn private_listener_uses_tls(&self) -> bool {
        self.public_listener_uses_tls() && !is_loopback(self.listen.private)
    }

    fn has_channel_with_delivery_class(&self, class: DeliveryClass) -> bool {
        self.channels.values().any(|channel| channel.class == class)
    }
}

fn overrides_presence_interval(batched: &Channel, channel: &Channel) -> bool {
    let (interval, own) = (batched.presence_interval, channel.presence_interval);
    let is_shared = |room| batched.rooms.iter().any(|other| other.overlaps(room));
    !interval.is_zero()
        && (own.is_zero() || interval < own)
        && batched.namespace == channel.namespace
        && channel.rooms.iter().any(is_shared)
}

pub(super) fn is_loopback(address: SocketAddr) -> bool {
    address.ip().to_canonical().is_loopback()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_address(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    #[test]
    fn warns_about_insecure_settings() {
        let quiet = || {
            let mut config = Config::default();
            config.listen.public = parse_address("127.0.0.1:8080");
            config
        };
        let warned = |change: fn(&mut Config)| {
            let mut config = quiet();
            change(&mut config);
            config.warnings()
        };
        let tls = || Some(crate::TlsPaths::default());

        assert_eq!(quiet().warnings(), [""; 0]);
        assert_eq!(warned(|c| c.auth.mode = AuthMode::None), [""; 0]);
        assert_eq!(warned(|c| c.listen.insecure_private = true), [""; 0]);
        for (change, part) in [
            (
                (|c| c.listen.public = parse_address("0.0.0.0:8080")) as fn(&mut Config),
                "listen.public serves plain HTTP",
            ),
            (
                |c| c.listen.private = parse_address("10.0.0.1:8081"),
                "listen.private is reachable",
            ),
            (
                |c| c.http.origins = vec![AllowedOrigin::Any],
                "http.origins contains \"*\"",
            ),
            (
                |c| c.http.trusted_proxies = vec!["0.0.0.0/0".parse().unwrap()],
                "http.trusted_proxies trusts everyone",
            ),
            (
                |c| c.recovery.window = std::time::Duration::ZERO,
                "recovery.window is 0",
            ),
        ] {
            let warnings = warned(change);
            assert_eq!(warnings.len(), 1, "{warnings:?}");
            assert!(warnings[0].starts_with(part), "{warnings:?}");
        }

        let mut public = Config {
            tls: tls(),
            ..Config::default()
        };
        assert_eq!(public.warnings(), [""; 0]);
        public.auth.mode = AuthMode::None;
        assert!(public.warnings()[0].contains("anyone can connect as any user"));
    }

    #[test]
    fn warns_about_overridden_presence_interval() {
        for (other, overridden) in [
            ("rooms = ['r:{id}']\nopen = true", Some("b")),
            ("rooms = ['r:1']\npresence_interval = '2s'", Some("b")),
            ("rooms = ['r:1']\npresence_interval = '500ms'", Some("a")),
            ("rooms = ['r:1']\npresence_interval = '1s'", None),
            ("rooms = ['s:{id}']\nopen = true", None),
            ("rooms = ['r:1']\nnamespace = '/other'", None),
        ] {
            let text = format!(
                "listen.public = '127.0.0.1:8080'
                 namespaces = [{{ name = '/' }}, {{ name = '/other' }}]
                 [channels.a]\nrooms = ['r:{{id}}']\nopen = true\npresence = true\npresence_interval = '1s'
                 [channels.b]\npresence = true\n{other}"
            );
            let config = Config::from_toml_and_env(&text, &Default::default()).unwrap();
            let warnings = config.warnings();
            let keys = warnings.iter().filter_map(|it| it.split(':').next());
            let expected = overridden.map(|name| format!("channels.{name}"));
            assert_eq!(Vec::from_iter(keys), Vec::from_iter(expected), "{other}");
        }
    }

    #[test]
    fn tls_is_off_for_private_listener_on_loopback() {
        let mut config = Config {
            tls: Some(crate::TlsPaths::default()),
            ..Config::default()
        };
        assert!(!config.private_listener_uses_tls());
        config.listen.private = parse_address("10.0.0.1:8081");
        assert!(config.private_listener_uses_tls());
        config.tls = None;
        assert!(!config.private_listener_uses_tls());
    }
}
