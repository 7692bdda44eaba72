//! PURE: filters the options of a connection string.
//!
//! The string is often copied from the application, so an option that is harmless to ignore must
//! not stop the node, and no option may weaken change streams or logout.
//!
//! The options are those of MongoDB's specification, `source/uri-options/uri-options.md`.

use super::UriError;

/// Smallest pool with which streams and sessions do not starve each other: a change stream holds a
/// connection while it waits.
const MIN_POOL_SIZE: u64 = 10;
/// Minimum `heartbeatFrequencyMS`, from the specification.
const MIN_HEARTBEAT_MS: u64 = 500;
/// Maximum `heartbeatFrequencyMS`: the specification's default. After an election, the new primary
/// may be unknown for that long.
const MAX_HEARTBEAT_MS: u64 = 10_000;

/// A connection string as passed to the driver, with warnings about changed options.
pub(super) struct SanitizedUri {
    pub(super) uri: String,
    pub(super) warnings: Vec<String>,
}

enum OptionPolicy {
    PassToDriver,
    /// The option only requests what Tidings does anyway, so it is dropped without a warning.
    DropSilently,
    DropWithWarning(&'static str),
    Clamp(u64),
    Refuse(&'static str),
    Unknown,
}

pub(super) fn sanitize_uri(uri: &str) -> Result<SanitizedUri, UriError> {
    let (base, query) = uri.split_once('?').unwrap_or((uri, ""));
    let (mut used, mut warnings) = (Vec::<(&str, String)>::new(), Vec::new());
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let is_name = |name: &str| {
            name.bytes()
                .all(|it| it.is_ascii_alphanumeric() || it == b'_')
        };
        let pair = pair.split_once('=').filter(|(name, _)| is_name(name));
        let malformed = || {
            let detail = "an option is malformed; in a password, write ? as %3F and @ as %40";
            UriError::Malformed(detail.to_owned())
        };
        let (name, value) = pair.ok_or_else(malformed)?;
        let refused =
            |reason| UriError::Malformed(format!("the option {name} is refused: {reason}"));
        let key = name.to_ascii_lowercase();
        let value = match policy_for_option(&key, value) {
            OptionPolicy::PassToDriver => value.to_owned(),
            OptionPolicy::DropSilently => continue,
            OptionPolicy::DropWithWarning(reason) => {
                warnings.push(format!("the option {name} is ignored: {reason}"));
                continue;
            }
            OptionPolicy::Clamp(value) => {
                warnings.push(format!(
                    "the option {name} is clamped to {value}: change streams and logout require \
                     that"
                ));
                value.to_string()
            }
            OptionPolicy::Refuse(reason) => return Err(refused(reason)),
            // This may be the rest of a password that contains `?`, so it must not be quoted.
            OptionPolicy::Unknown if query.contains('@') => return Err(malformed()),
            OptionPolicy::Unknown if is_security_option(&key) => {
                return Err(refused("it affects security and is not supported"));
            }
            OptionPolicy::Unknown => {
                warnings.push(format!("the option {name} is ignored: it is not supported"));
                continue;
            }
        };
        match used
            .iter_mut()
            .find(|(other, _)| other.eq_ignore_ascii_case(name))
        {
            None => used.push((name, value)),
            Some((_, earlier)) if *earlier == value => {}
            Some(_) if is_security_option(&key) => {
                return Err(refused("it has two different values"));
            }
            Some((_, earlier)) => {
                warnings.push(format!(
                    "the option {name} is repeated: the last value is used"
                ));
                *earlier = value;
            }
        }
    }
    let pairs: Vec<String> = used
        .iter()
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    let uri = match pairs.is_empty() {
        true => base.to_owned(),
        false => format!("{base}?{}", pairs.join("&")),
    };
    Ok(SanitizedUri { uri, warnings })
}

/// Decides how to treat an option. `key` must be in lower case.
fn policy_for_option(key: &str, value: &str) -> OptionPolicy {
    use OptionPolicy::{Clamp, DropSilently, DropWithWarning, PassToDriver, Refuse};
    match (key, value, value.parse::<u64>()) {
        ("authmechanism", "DEFAULT", _)
        | ("readpreference", "primary", _)
        | ("tlsallowinvalidhostnames", "false", _)
        | ("tlsdisableocspendpointcheck" | "tlsdisablecertificaterevocationcheck", "true", _) => {
            DropSilently
        }
        ("w", "majority", _)
        | (
            "authmechanism",
            "SCRAM-SHA-1" | "SCRAM-SHA-256" | "MONGODB-X509" | "MONGODB-OIDC" | "PLAIN",
            _,
        ) => PassToDriver,
        ("authmechanism", ..) => {
            Refuse("use SCRAM-SHA-256, SCRAM-SHA-1, MONGODB-X509, MONGODB-OIDC or PLAIN")
        }
        // The driver's error would quote the value, which may be a token.
        ("authmechanismproperties", ..)
            if !value
                .split(',')
                .all(|it| it.contains(':') || it.to_ascii_uppercase().contains("%3A")) =>
        {
            Refuse("it must be a list of NAME:VALUE")
        }
        ("tlsallowinvalidhostnames", ..) => {
            Refuse("use the host names that the certificates contain")
        }
        ("tlscertificatekeyfilepassword", ..) => {
            Refuse("decrypt the key with `openssl pkey -in FILE`, and protect its file")
        }
        (
            "tlsdisableocspendpointcheck" | "tlsdisablecertificaterevocationcheck" | "tlscrlfile",
            ..,
        ) => Refuse("certificate revocation is not checked"),
        ("maxpoolsize", _, Ok(1..MIN_POOL_SIZE)) => Clamp(MIN_POOL_SIZE),
        ("heartbeatfrequencyms", _, Ok(ms))
            if !(MIN_HEARTBEAT_MS..=MAX_HEARTBEAT_MS).contains(&ms) =>
        {
            Clamp(ms.clamp(MIN_HEARTBEAT_MS, MAX_HEARTBEAT_MS))
        }
        (
            "timeoutms" | "sockettimeoutms" | "waitqueuetimeoutms" | "wtimeoutms" | "maxtimems",
            ..,
        )
        | ("connecttimeoutms" | "serverselectiontimeoutms", _, Ok(0)) => {
            DropWithWarning("mongodb.timeout bounds every operation")
        }
        ("maxconnecting", _, Ok(0)) => DropWithWarning("it must be positive"),
        ("compressors" | "zlibcompressionlevel", ..) => {
            DropWithWarning("compression is not supported")
        }
        ("w" | "journal", ..) => DropWithWarning("leases are written to a majority"),
        (
            "readpreference" | "readpreferencetags" | "maxstalenessseconds" | "readconcernlevel",
            ..,
        ) => DropWithWarning("reads always go to the primary"),
        (
            "appname"
            | "authsource"
            | "authmechanismproperties"
            | "connecttimeoutms"
            | "directconnection"
            | "enableoverloadretargeting"
            | "heartbeatfrequencyms"
            | "loadbalanced"
            | "localthresholdms"
            | "maxadaptiveretries"
            | "maxconnecting"
            | "maxidletimems"
            | "maxpoolsize"
            | "minpoolsize"
            | "replicaset"
            | "retryreads"
            | "retrywrites"
            | "servermonitoringmode"
            | "serverselectiontimeoutms"
            | "srvmaxhosts"
            | "srvservicename"
            | "ssl"
            | "tls"
            | "tlsallowinvalidcertificates"
            | "tlscafile"
            | "tlscertificatekeyfile"
            | "tlsinsecure",
            ..,
        ) => PassToDriver,
        _ => OptionPolicy::Unknown,
    }
}

fn is_security_option(key: &str) -> bool {
    let prefixes = ["auth", "gssapi", "proxy", "ssl", "tls", "autoencryption"];
    prefixes.iter().any(|prefix| key.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::super::parse_uri;
    use super::*;

    fn diagnostics_for_options(options: &str) -> String {
        let uri = format!("mongodb://user:password@db/app?{options}");
        let sanitized = parse_uri(&uri).and_then(|_| sanitize_uri(&uri));
        sanitized.map_or_else(|error| error.to_string(), |it| it.warnings.join("; "))
    }

    /// Covers every option in MongoDB's specification of URI options.
    #[test]
    fn every_uri_option_is_accepted_warned_about_or_rejected() {
        let used = "appname=a@b authMechanism=SCRAM-SHA-256 authMechanism=DEFAULT authSource=admin \
            connectTimeoutMS=5000 directConnection=true heartbeatFrequencyMS=10000 loadBalanced=true \
            localThresholdMS=15 maxIdleTimeMS=0 maxPoolSize=0 maxConnecting=2 minPoolSize=100 replicaSet=rs0 \
            readPreference=primary retryReads=false retryWrites=true serverMonitoringMode=poll \
            serverSelectionTimeoutMS=5000 ssl=true tls=true tlsAllowInvalidCertificates=true tlsCAFile=ca.pem \
            tlsAllowInvalidHostnames=false tlsCertificateKeyFile=key.pem tlsInsecure=true w=majority \
            tlsDisableOCSPEndpointCheck=true tlsDisableCertificateRevocationCheck=true tls=true&tls=true&";
        for option in used.split(' ') {
            assert_eq!(diagnostics_for_options(option), "", "{option}");
        }
        let ignored = "compressors=zlib,zstd journal=true maxStalenessSeconds=120 readConcernLevel=linearizable \
            readPreference=secondary readPreferenceTags=dc:ny serverSelectionTryOnce=true socketTimeoutMS=100 \
            timeoutMS=5000 w=0 waitQueueTimeoutMS=1 wTimeoutMS=1 zlibCompressionLevel=9 useUnifiedTopology=true \
            uuidRepresentation=standard serverSelectionTimeoutMS=0";
        let refused = "authMechanism=GSSAPI authMechanism=MONGODB-AWS authMechanismProperties=token \
            proxyHost=h proxyPort=1 proxyUsername=u proxyPassword=p tlsAllowInvalidHostnames=true sslValidate=false \
            tlsCertificateKeyFilePassword=p tlsDisableOCSPEndpointCheck=false tls=true&tls=false";
        for (options, verdict) in [
            (ignored, "is ignored"),
            (refused, "is refused"),
            ("maxPoolSize=1 heartbeatFrequencyMS=1", "is clamped to"),
            ("appName=a&appName=b", "is repeated"),
        ] {
            for option in options.split(' ') {
                let name = option.split('=').next().unwrap();
                let outcome = diagnostics_for_options(option);
                assert!(
                    outcome.starts_with(&format!("the option {name} {verdict}")),
                    "{outcome}"
                );
            }
        }
    }

    #[test]
    fn ignored_options_are_not_passed_to_driver() {
        let uri = "mongodb://db/app?w=0&maxPoolSize=1&appName=a&timeoutMS=1&appname=b";
        assert_eq!(
            sanitize_uri(uri).unwrap().uri,
            "mongodb://db/app?maxPoolSize=10&appName=b"
        );
    }
}
