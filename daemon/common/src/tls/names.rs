//! PURE: the names for which a certificate is valid.

use std::{fmt, net::IpAddr};

use x509_parser::{certificate::X509Certificate, extensions::GeneralName};

/// The subject alternative names of a certificate: DNS names first, then IP addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CertificateNames(Vec<String>);

impl CertificateNames {
    /// Returns the names of `certificate`. Like browsers, ignores its common name.
    pub fn from_certificate(certificate: &X509Certificate<'_>) -> Self {
        let Ok(Some(extension)) = certificate.subject_alternative_name() else {
            return Self::default();
        };
        let names = &extension.value.general_names;
        let hosts = names.iter().filter_map(|name| match name {
            GeneralName::DNSName(name) => Some((*name).to_owned()),
            _ => None,
        });
        let addresses = names.iter().filter_map(|name| match name {
            GeneralName::IPAddress(ip) => {
                let v4 = <[u8; 4]>::try_from(*ip).map(IpAddr::from);
                let ip = v4.or_else(|_| <[u8; 16]>::try_from(*ip).map(IpAddr::from));
                ip.ok().map(|ip| ip.to_string())
            }
            _ => None,
        });
        Self(hosts.chain(addresses).collect())
    }

    /// Returns whether one of the names matches `host`. A wildcard stands for exactly one label.
    pub fn covers(&self, host: &str) -> bool {
        let parent = host.split_once('.').map(|(_, parent)| parent);
        self.0.iter().any(|name| match name.strip_prefix("*.") {
            Some(suffix) => parent.is_some_and(|it| it.eq_ignore_ascii_case(suffix)),
            None => name.eq_ignore_ascii_case(host),
        })
    }

    /// Returns the names that `other` does not cover.
    pub(super) fn missing_from(&self, other: &Self) -> Vec<String> {
        let missing = self.0.iter().filter(|name| !other.covers(name));
        missing.cloned().collect()
    }

    /// Returns one covered host. A wildcard is replaced with a concrete label.
    pub fn first_host(&self) -> Option<String> {
        self.0.first().map(|name| name.replacen('*', "tidings", 1))
    }
}

impl fmt::Display for CertificateNames {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.is_empty() {
            true => f.write_str("none"),
            false => write!(f, "{}", self.0.join(", ").escape_debug()),
        }
    }
}
