//! Validation of Discord webhook URLs. Errors never quote a URL, because it is a secret.

use std::path::PathBuf;

use hyper::{Uri, http::uri::Authority};
use tidings_common::secret::Secret;

use super::{SecretSource, SettingsError, resolve_optional_secret};

/// Hosts in the webhook URLs that Discord's clients show.
const DISCORD_HOSTS: [&str; 6] = [
    "discord.com",
    "canary.discord.com",
    "ptb.discord.com",
    "discordapp.com",
    "canary.discordapp.com",
    "ptb.discordapp.com",
];

/// Hosts other than Discord's at which a webhook from the API may be, as `host` or `host:port`.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct DiscordHosts(Vec<String>);

impl DiscordHosts {
    pub(super) fn parse(hosts: Vec<String>) -> Result<Self, SettingsError> {
        let is_host = |text: &String| {
            let authority = text.parse::<Authority>();
            !text.contains(['@', '*'])
                && authority.is_ok_and(|it| it.host() == text || it.port().is_some())
        };
        match hosts.iter().all(is_host) {
            true => Ok(Self(hosts)),
            false => Err(SettingsError::InvalidSetting {
                name: "discord_hosts".into(),
                why: "each entry must be a host or host:port, without scheme or wildcard".into(),
            }),
        }
    }

    /// Returns whether a caller of the API may make the trader post to `url`.
    pub(crate) fn allows(&self, url: &Secret) -> bool {
        let Some(uri) = parse_http_url(url) else {
            return false;
        };
        let is_https = uri.scheme_str() == Some("https");
        let default_port = if is_https { ":443" } else { ":80" };
        // Comparing the whole authority rules out user names and other ports.
        let authority = uri.authority().map_or("", Authority::as_str);
        let authority = authority.strip_suffix(default_port).unwrap_or(authority);
        let is_at = |host: &str| {
            authority.eq_ignore_ascii_case(host.strip_suffix(default_port).unwrap_or(host))
        };
        let is_at_discord = is_https && DISCORD_HOSTS.into_iter().any(is_at);
        is_at_discord && is_webhook_path(uri.path()) || self.0.iter().any(|host| is_at(host))
    }
}

/// Resolves a `discord_url` setting, and checks that it is a URL.
pub(super) fn resolve_discord_url(
    name: &str,
    text: Option<SecretSource>,
    file: Option<PathBuf>,
) -> Result<Option<Secret>, SettingsError> {
    match resolve_optional_secret(name, text, file)? {
        Some(url) if parse_http_url(&url).is_none() => Err(SettingsError::InvalidSetting {
            name: name.to_owned(),
            why: "must be a URL that begins with https://".into(),
        }),
        url => Ok(url),
    }
}

/// Parses a URL with the HTTP client's parser.
fn parse_http_url(url: &Secret) -> Option<Uri> {
    let uri: Uri = url.expose().parse().ok()?;
    matches!(uri.scheme_str(), Some("http" | "https")).then_some(uri)
}

/// Returns whether a path is `/api[/vN]/webhooks/ID/TOKEN`.
fn is_webhook_path(path: &str) -> bool {
    let is_number = |text: &str| text.parse::<u64>().is_ok();
    let segments: Vec<&str> = path.trim_end_matches('/').split('/').collect();
    let (id, token) = match segments[..] {
        ["", "api", "webhooks", id, token] => (id, token),
        ["", "api", version, "webhooks", id, token]
            if version.strip_prefix('v').is_some_and(is_number) =>
        {
            (id, token)
        }
        _ => return false,
    };
    is_number(id)
        && token
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Other programs refused these forms: IanMitchell/sentrydiscord.dev#4, KSJaay/Lunalytics#203,
    /// phd20/obsidian-discord-share#28.
    #[test]
    fn every_form_of_discord_webhook_is_allowed() {
        for url in [
            "https://Discord.com:443/api/webhooks/1/a-B_3/",
            "https://canary.discord.com/api/webhooks/1/a",
            "https://ptb.discord.com/api/v10/webhooks/1/a",
            "https://discord.com/api/webhooks/1/a?thread_id=2",
            "https://discordapp.com/api/webhooks/1/a",
        ] {
            assert!(DiscordHosts::default().allows(&Secret::new(url)), "{url}");
        }
    }

    #[test]
    fn look_alikes_are_refused() {
        let origins = [
            "http://discord.com",
            "https://discord.com:8443",
            "https://discord.com:99999",
            "https://discord.com@other.test",
            "https://discord.com:443@other.test",
            "https://other.test@discord.com",
            "https://other.test\\@discord.com",
            "https://discord.com\\.other.test",
            "https://other.test#@discord.com",
            "https://other.test?discord.com",
            "https://discord.com.other.test",
            "https://notdiscord.com",
            "https://d\u{456}scord.com",
            "//discord.com",
        ];
        let urls = origins.map(|origin| format!("{origin}/api/webhooks/1/a"));
        let paths = [
            "users/1/a",
            "webhooks/1/",
            "webhooks/1/..",
            "webhooks/1/%2e%2e",
            "../webhooks/1/a",
        ];
        let paths = paths.map(|path| format!("https://discord.com/api/{path}"));
        for url in urls.iter().chain(&paths) {
            assert!(!DiscordHosts::default().allows(&Secret::new(url)), "{url}");
        }
    }

    #[test]
    fn listed_host_is_allowed_only_at_its_port() {
        let hosts = DiscordHosts::parse(vec!["chat.test".into(), "[::1]:9000".into()]).unwrap();
        let allows = |url| hosts.allows(&Secret::new(url));
        assert!(allows("https://chat.test/hook") && allows("http://[::1]:9000/hook"));
        assert!(
            !allows("https://chat.test:9000/")
                && !allows("http://[::1]/")
                && !allows("https://a.chat.test/")
        );
        for host in [
            "",
            "https://chat.test",
            "*.test",
            "a@chat.test:1",
            "chat.test:x",
        ] {
            assert!(DiscordHosts::parse(vec![host.into()]).is_err(), "{host}");
        }
    }
}
