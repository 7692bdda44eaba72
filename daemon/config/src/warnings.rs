//! Warnings about settings that are valid but risky.

use std::net::SocketAddr;

use super::{AdminUiMode, AllowedOrigin, AuthMode, Config, DeliveryClass};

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
        warnings.extend(super::hooks::unreachable_event_warnings(self));
        warnings.extend(super::logins::login_warnings(self));
        warnings.extend(super::room_access::room_access_warnings(self));
        warnings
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
