//! Settings of `[[hooks]]`: application URLs that receive client events and reply to them.

mod event;
mod event_names;

use std::path::PathBuf;
use std::time::Duration;

use hyper::header::{HeaderName, HeaderValue};

use super::defaults::MAIN_NAMESPACE;
use super::keys::settings;
use super::problem::ProblemCollector;
use super::value_type;
use super::{Channel, Config, RedactedUrl, Secret};
use crate::tls;

use event::matches_name;
pub use event::{HookEvent, RoomReport};
pub(super) use event_names::{check_event_names, unsubscribe_event_warnings};

settings! {
    /// A webhook: an application URL and the events that are sent to it.
    Hook {
        // Marked secret because a rejected URL may contain a password.
        /// URL to which events are sent as POST requests.
        url: RedactedUrl = RedactedUrl::default(), HTTP_OR_HTTPS_URL_TYPE, secret;
        /// Events to send: "connect", "disconnect", "subscribe:NAME" (authorizes a subscription),
        /// "snapshot:NAME" (provides its initial data), the pairs "room-occupied:NAME" and
        /// "room-empty:NAME", "user-joined:NAME" and "user-left:NAME", and any event that clients
        /// emit. A trailing * is a wildcard. It never matches "connect" or "disconnect", and matches
        /// a channel's events only after their full prefix, as in "subscribe:*".
        events: Vec<String> = Vec::new(), EVENT_PATTERN_LIST_TYPE;
        /// Namespace whose events are sent.
        namespace: String = MAIN_NAMESPACE.into(), NAMESPACE_NAME_TYPE;
        /// Secret used to sign requests, so that the application can verify their origin. Either
        /// this or secret_file is required.
        secret: Option<Secret> = None, OPTIONAL_SECRET_TYPE, secret;
        /// File that contains the signing secret.
        secret_file: Option<PathBuf> = None, OPTIONAL_FILE_PATH_TYPE;
        /// Headers to add to each request, such as a Host that the application accepts.
        headers: Vec<(HeaderName, HeaderValue)> = Vec::new(), HEADER_TABLE_TYPE, secret;
        /// Whether "connect" events include the client's `auth` object and its claims.
        include_auth: bool = false, BOOLEAN_TYPE;
        /// Headers of the client's first request that "connect" events include.
        include_headers: Vec<HeaderName> = Vec::new(), HEADER_NAME_LIST_TYPE;
        /// Whether a client's events and subscriptions include its current claims and rooms.
        include_sender: bool = false, BOOLEAN_TYPE;
        /// Whether a client's events are sent one at a time, each after the response to the
        /// previous one.
        ordered: bool = true, BOOLEAN_TYPE;
        /// Time limit of a request with one event, and the time for which it is retried.
        timeout: Duration = Duration::from_secs(3), POSITIVE_DURATION_TYPE;
        /// PEM file with the CA certificates used to verify the application's server. Defaults to
        /// the bundled and the system's root certificates.
        ca: Option<PathBuf> = None, OPTIONAL_FILE_PATH_TYPE;
        /// Proxy through which the application is reached. HTTPS_PROXY and the like do not apply.
        proxy: Option<Secret> = None, OPTIONAL_PROXY_TYPE, secret;
    }
}

impl Hook {
    /// Returns whether this hook can refuse subscriptions to a channel of its namespace.
    pub(super) fn guards(&self, channel: &str) -> bool {
        self.events
            .iter()
            .filter_map(|it| HookEvent::parse(it).guarded_channel())
            .any(|pattern| matches_name(pattern, channel))
    }

    /// Returns whether this hook lists `report` for the channel called `name`.
    pub fn follows(&self, report: RoomReport, name: &str, channel: &Channel) -> bool {
        self.namespace == channel.namespace
            && (channel.presence || !report.needs_presence())
            && self.matches_event(HookEvent::Report(report, name))
    }

    /// Returns whether `event` is sent to this hook.
    pub fn matches_event(&self, event: HookEvent<'_>) -> bool {
        self.events
            .iter()
            .any(|pattern| HookEvent::parse(pattern).matches(event))
    }
}

impl Config {
    /// Returns whether a hook follows the rooms of the channel called `name`, or their users.
    pub(super) fn reports_on(&self, name: &str, channel: &Channel) -> bool {
        let follows = |hook: &Hook| {
            RoomReport::ALL
                .iter()
                .any(|it| hook.follows(*it, name, channel))
        };
        self.hooks.iter().any(follows)
    }

    /// Returns the hooks that list an event of a namespace.
    pub(super) fn hooks_for(
        &self,
        namespace: &str,
        event: HookEvent<'_>,
    ) -> impl Iterator<Item = &Hook> {
        self.hooks
            .iter()
            .filter(move |it| it.namespace == namespace && it.matches_event(event))
    }
}

/// Validates the `[[hooks]]` entries.
pub(super) fn check_hooks(config: &Config, problems: &mut ProblemCollector) {
    for (at, hook) in config.hooks.iter().enumerate() {
        let quoted = |text: &str| format!("{text:?}");
        if hook.url.expose().is_empty() {
            let message = format!(
                "must be {}",
                value_type::HTTP_OR_HTTPS_URL_TYPE.allowed_values
            );
            problems.add_conflict("hooks.url", quoted(""), &[], message);
        }
        let others = &config.hooks[..at];
        if others.iter().any(|other| other.url == hook.url) {
            let message = "is used by two hooks; list all of its events in one";
            problems.add_conflict("hooks.url", format!("{:?}", hook.url), &[], message);
        }
        if hook.events.is_empty() {
            let message = format!(
                "must be {}",
                value_type::EVENT_PATTERN_LIST_TYPE.allowed_values
            );
            problems.add_conflict("hooks.events", "[]", &[], message);
        }
        if hook.secret.is_none() {
            let message =
                "required, so that the application can verify that requests come from this node";
            problems.add_conflict("hooks.secret", quoted(""), &["hooks.secret_file"], message);
        }
        if let Some(file) = &hook.ca
            && let Err(message) = tls::load_root_store(file)
        {
            problems.add_conflict("hooks.ca", format!("{:?}", file.display()), &[], message);
        }
        let mut known = config.namespaces.iter();
        let named = known.find(|namespace| namespace.matches(&hook.namespace));
        let message = match named {
            None => "is not listed in [[namespaces]]",
            Some(named) if named.linked => {
                "is a linked namespace, whose events all go to the linked server; choose another \
                 namespace or remove the hook"
            }
            Some(_) => continue,
        };
        let others = ["namespaces", "namespaces.name", "namespaces.linked"];
        let value = quoted(&hook.namespace);
        problems.add_conflict("hooks.namespace", value, &others, message);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn wildcard_matches_reserved_events_only_with_explicit_prefix() {
        let wants = |pattern: &str, event: &str| {
            let hook = Hook {
                events: vec![pattern.to_owned()],
                ..Hook::default()
            };
            assert_eq!(String::from(HookEvent::parse(event)), event);
            hook.matches_event(HookEvent::parse(event))
        };
        for (pattern, event, expected) in [
            ("order:*", "order:place", true),
            ("order:*", "orders", false),
            ("order:place", "order:place", true),
            ("order:place", "order:placed", false),
            ("*", "order:place", true),
            ("*", "connect", false),
            ("*", "subscribe:orders", false),
            ("s*", "subscribe:orders", false),
            ("s*", "snapshot:orders", false),
            ("subscribe:*", "subscribe:orders", true),
            ("subscribe:o*", "subscribe:orders", true),
            ("snapshot:*", "subscribe:orders", false),
            ("*", "room-empty:orders", false),
            ("room-empty:*", "room-empty:orders", true),
            ("room-empty:*", "room-occupied:orders", false),
            ("conn*", "connect", false),
            ("disconnect", "disconnect", true),
        ] {
            assert_eq!(wants(pattern, event), expected, "{pattern} {event}");
        }
    }

    #[test]
    fn invalid_hooks_are_rejected() {
        let good = "url = 'https://app.example/hook'\nevents = ['connect']
                    secret = '0123456789abcdef'\n";
        let read = |text: &str| {
            let text = format!("[[namespaces]]\nname = '/'\n{text}");
            Config::from_toml_and_env(&text, &BTreeMap::new())
        };
        let config = read(&format!("[[hooks]]\n{good}")).unwrap();
        assert_eq!(config.hooks[0].timeout, Duration::from_secs(3));
        for (more, message) in [
            (
                "namespace = '/b'",
                "hooks.namespace = \"/b\": is not listed in",
            ),
            ("timeout = '0s'", "hooks.timeout"),
            ("secret_file = '/nowhere'", "hooks.secret_file"),
            ("url2 = ''", "hooks.url2: unknown"),
        ] {
            let error = read(&format!("[[hooks]]\n{good}{more}")).unwrap_err();
            assert!(error.to_string().contains(message), "{error}");
        }
        let bare = read("[[hooks]]\n").unwrap_err().to_string();
        for key in ["hooks.url", "hooks.events", "hooks.secret"] {
            assert!(bare.contains(key), "{bare}");
        }
        let twice = format!("[[hooks]]\n{good}[[hooks]]\n{good}");
        assert!(read(&twice).unwrap_err().to_string().contains("two hooks"));
        for url in ["ftp://a/b", "/b", "https://user:hunter2@a/b"] {
            let text = good.replace("https://app.example/hook", url);
            let refused = read(&format!("[[hooks]]\n{text}")).unwrap_err().to_string();
            assert!(
                refused.contains("hooks.url = ***") && !refused.contains("hunter2"),
                "{refused}"
            );
        }
    }
}
