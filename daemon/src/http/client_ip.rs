//! Determines the client's address behind trusted proxies, from RFC 7239 `Forwarded` and the
//! older `X-Forwarded-*` headers. Pure.
//!
//! Anyone can send these headers, so they are used only if the peer is trusted, and are read from
//! right to left. Each proxy appends the address that it received the request from, so an entry is
//! valid as long as the proxy that wrote it is trusted.
//!
//! A proxy typically sets some of these headers and passes the client's own copies of the others
//! through. The settings can name the header that the proxy sets; otherwise all headers that are
//! present must agree.

use std::net::{IpAddr, SocketAddr};

use hyper::{
    HeaderMap,
    header::{FORWARDED, HeaderName},
};
use ipnet::IpNet;
use tidings_config::ClientIpHeader;

const X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
/// The `X-Real-IP` header, which holds a single address: that of the proxy's direct peer.
const X_REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");
const X_FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
/// Characters that end a name or an unquoted value in the `Forwarded` header.
const FORWARDED_HEADER_DELIMITERS: [char; 4] = ['=', '"', ',', ';'];

/// The proxies whose forwarding headers are trusted, and which header to use.
#[derive(Clone, Debug)]
pub struct TrustedProxies {
    /// Networks of the trusted proxies.
    pub networks: Vec<IpNet>,
    /// Header in which the proxies report the client's address.
    pub client_ip_header: ClientIpHeader,
}

/// Error returned when forwarding headers disagree about the client, and no header is configured as
/// authoritative.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConflictingForwardingHeaders;

impl TrustedProxies {
    /// Returns whether `ip` is a trusted proxy. IPv4-mapped IPv6 addresses count as IPv4.
    pub fn contains(&self, ip: IpAddr) -> bool {
        let ip = ip.to_canonical();
        self.networks.iter().any(|net| net.contains(&ip))
    }

    /// Returns the client's address: the rightmost entry that is not a trusted proxy, or else the
    /// last valid one.
    pub fn client_ip(
        &self,
        peer: IpAddr,
        headers: &HeaderMap,
    ) -> Result<IpAddr, ConflictingForwardingHeaders> {
        let peer = peer.to_canonical();
        if !self.contains(peer) {
            return Ok(peer);
        }
        let last_address = |name: &HeaderName| {
            x_forwarded_header_entries(headers, name)
                .pop()
                .and_then(parse_address)
        };
        match &self.client_ip_header {
            ClientIpHeader::Auto => {}
            ClientIpHeader::Named(name) if *name == FORWARDED => {
                return Ok(client_address_from_chain(
                    &self.forwarded_header_chain(peer, &parse_forwarded_header(headers)),
                ));
            }
            ClientIpHeader::Named(name) if *name == X_FORWARDED_FOR => {
                return Ok(client_address_from_chain(
                    &self.x_forwarded_for_chain(peer, headers),
                ));
            }
            ClientIpHeader::Named(name) => return Ok(last_address(name).unwrap_or(peer)),
        }
        let forwarded_chain = headers.contains_key(FORWARDED);
        let forwarded_chain = forwarded_chain
            .then(|| self.forwarded_header_chain(peer, &parse_forwarded_header(headers)));
        let xff_chain = headers.contains_key(X_FORWARDED_FOR);
        let xff_chain = xff_chain.then(|| self.x_forwarded_for_chain(peer, headers));
        if let (Some(forwarded_chain), Some(xff_chain)) = (&forwarded_chain, &xff_chain)
            && client_address_from_chain(forwarded_chain) != client_address_from_chain(xff_chain)
        {
            return Err(ConflictingForwardingHeaders);
        }
        let real = last_address(&X_REAL_IP);
        match (forwarded_chain.or(xff_chain), real) {
            // Behind another proxy, `X-Real-IP` names that proxy, so it only has to be in the
            // chain.
            (Some(chain), Some(real)) if !chain.contains(&real) => {
                Err(ConflictingForwardingHeaders)
            }
            (Some(chain), _) => Ok(client_address_from_chain(&chain)),
            (None, real) => Ok(real.unwrap_or(peer)),
        }
    }

    /// Returns whether the client used TLS, or `None` if no trusted proxy reports the scheme.
    pub fn client_used_tls(&self, peer: IpAddr, headers: &HeaderMap) -> Option<bool> {
        let peer = peer.to_canonical();
        if !self.contains(peer) {
            return None;
        }
        let from_xfp = || x_forwarded_header_entries(headers, &X_FORWARDED_PROTO).pop();
        // Use the element that names the client, since proxies may use plain HTTP among themselves.
        let elements = parse_forwarded_header(headers);
        let from_forwarded = || {
            let chain = self.forwarded_header_chain(peer, &elements);
            let named = elements.len().checked_sub(chain.len() - 1)?;
            let nearest = elements.last()?;
            let element = elements.get(named).unwrap_or(nearest);
            element
                .parameter("proto")
                .or_else(|| nearest.parameter("proto"))
        };
        let proto = match &self.client_ip_header {
            ClientIpHeader::Auto => from_xfp().or_else(from_forwarded),
            ClientIpHeader::Named(name) if *name == FORWARDED => from_forwarded().or_else(from_xfp),
            ClientIpHeader::Named(_) => from_xfp(),
        }?;
        match proto.to_ascii_lowercase().as_str() {
            "https" | "wss" => Some(true),
            "http" | "ws" => Some(false),
            _ => None,
        }
    }

    /// Returns the addresses from `peer` outwards to the client, according to the `Forwarded`
    /// header.
    fn forwarded_header_chain(
        &self,
        peer: IpAddr,
        elements: &[ForwardedHeaderElement<'_>],
    ) -> Vec<IpAddr> {
        self.follow_trusted_hops(peer, elements.iter().map(|it| it.parameter("for")))
    }

    /// Returns the addresses from `peer` outwards to the client, according to `X-Forwarded-For`.
    fn x_forwarded_for_chain(&self, peer: IpAddr, headers: &HeaderMap) -> Vec<IpAddr> {
        self.follow_trusted_hops(
            peer,
            x_forwarded_header_entries(headers, &X_FORWARDED_FOR)
                .into_iter()
                .map(Some),
        )
    }

    /// Follows the hops from `peer` outwards, up to the first untrusted address or before the first
    /// invalid one.
    fn follow_trusted_hops<'a>(
        &self,
        peer: IpAddr,
        hops: impl DoubleEndedIterator<Item = Option<&'a str>>,
    ) -> Vec<IpAddr> {
        let mut chain = vec![peer];
        for hop in hops.rev() {
            let Some(ip) = hop.and_then(parse_address) else {
                break;
            };
            chain.push(ip);
            if !self.contains(ip) {
                break;
            }
        }
        chain
    }
}

/// Returns the last address in a chain of proxy hops, which is taken as the client's.
fn client_address_from_chain(chain: &[IpAddr]) -> IpAddr {
    *chain.last().expect("a chain always starts with the peer")
}

/// Lists the forwarding headers present in a request, for the log.
pub fn describe_forwarding_headers(headers: &HeaderMap) -> String {
    let usual = [FORWARDED, X_FORWARDED_FOR, X_REAL_IP];
    let header_names = usual.iter().filter(|name| headers.contains_key(*name));
    let header_names: Vec<&str> = header_names.map(HeaderName::as_str).collect();
    header_names.join(" and ")
}

/// Parses an address that may have a port or brackets. Returns `None` for `unknown` and obfuscated
/// identifiers.
fn parse_address(text: &str) -> Option<IpAddr> {
    let bracketed = text
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'));
    let ip = match bracketed {
        Some(inner) => inner.parse().ok().filter(IpAddr::is_ipv6),
        None => text
            .parse()
            .ok()
            .or_else(|| text.parse().ok().map(|addr: SocketAddr| addr.ip())),
    };
    ip.map(|ip: IpAddr| ip.to_canonical())
}

/// Returns the entries of an `X-Forwarded-*` header across all its lines. A line that is not text
/// becomes an empty entry, so that earlier entries do not move closer to the trusted end.
fn x_forwarded_header_entries<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Vec<&'a str> {
    let lines = headers.get_all(name).iter();
    let texts = lines.map(|line| line.to_str().unwrap_or_default());
    texts
        .flat_map(|text| text.split(','))
        .map(|entry| unquote(entry.trim()))
        .collect()
}

fn unquote(text: &str) -> &str {
    text.strip_prefix('"')
        .and_then(|rest| rest.strip_suffix('"'))
        .unwrap_or(text)
}

/// One proxy's parameters in a `Forwarded` header, unquoted. Escapes are not decoded, since no
/// address or scheme contains any.
#[derive(Debug, Default)]
struct ForwardedHeaderElement<'a>(Vec<(&'a str, &'a str)>);

impl<'a> ForwardedHeaderElement<'a> {
    fn parameter(&self, name: &str) -> Option<&'a str> {
        self.0
            .iter()
            .find(|(key, _)| key.eq_ignore_ascii_case(name))
            .map(|&(_, value)| value)
    }
}

/// Parses all lines of the `Forwarded` header. A malformed line becomes one empty element.
fn parse_forwarded_header(headers: &HeaderMap) -> Vec<ForwardedHeaderElement<'_>> {
    let lines = headers.get_all(FORWARDED).iter();
    let elements = lines.map(|line| line.to_str().ok().and_then(parse_forwarded_line));
    elements
        .flat_map(|elements| elements.unwrap_or_else(|| vec![ForwardedHeaderElement::default()]))
        .collect()
}

/// Parses one `Forwarded` header line strictly, so that a client's unclosed quote cannot swallow
/// what the proxy appends. A closing quote must be followed by a separator, which no quoted address
/// starts with.
fn parse_forwarded_line(line: &str) -> Option<Vec<ForwardedHeaderElement<'_>>> {
    let mut elements = vec![ForwardedHeaderElement::default()];
    let mut rest = line.trim_start();
    while !rest.is_empty() {
        let (name, value, after) = parse_name_value_pair(rest)?;
        elements.last_mut()?.0.push((name, value));
        rest = after.trim_start();
        match rest.chars().next() {
            None => break,
            Some(',') => elements.push(ForwardedHeaderElement::default()),
            Some(';') => {}
            Some(_) => return None,
        }
        rest = rest[1..].trim_start();
    }
    Some(elements)
}

/// Parses a leading `name=value`. Returns the name, the unquoted value and the remaining text.
fn parse_name_value_pair(text: &str) -> Option<(&str, &str, &str)> {
    let (name, rest) = text
        .split_once('=')
        .filter(|(name, _)| !name.contains(FORWARDED_HEADER_DELIMITERS))?;
    if let Some(quoted) = rest.strip_prefix('"') {
        let mut escaped = false;
        let end = quoted.find(|c| {
            let closes = c == '"' && !escaped;
            escaped = c == '\\' && !escaped;
            closes
        })?;
        return Some((name.trim_end(), &quoted[..end], &quoted[end + 1..]));
    }
    let (value, after) = rest.split_at(
        rest.find(&FORWARDED_HEADER_DELIMITERS[1..])
            .unwrap_or(rest.len()),
    );
    Some((name.trim_end(), value.trim_end(), after))
}

#[cfg(test)]
mod tests;
