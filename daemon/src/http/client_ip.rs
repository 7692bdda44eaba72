//! Where a request really came from, when trusted proxies stand in between (RFC 7239 and the older
//! `X-Forwarded-*`). Pure.
//!
//! Anyone can send these headers, so they are read only from a trusted peer, and from the right:
//! each proxy appends whom it heard from, so an entry is believed as long as the one that wrote it
//! is trusted. A proxy usually writes some of these headers and lets a client's own copy of the others
//! through. The settings may say which one is the proxy's; else those that are there must agree.

use hyper::HeaderMap;
use hyper::header::{FORWARDED, HeaderName};
use ipnet::IpNet;
use std::net::{IpAddr, SocketAddr};

use crate::config::ClientIpHeader;

const X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
/// It has one address, that of whoever spoke to the proxy.
const X_REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");
const X_FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
/// What ends a name or a bare value of `Forwarded`.
const FORWARDED_DELIMITERS: [char; 4] = ['=', '"', ',', ';'];

/// Whose headers are believed, and which.
#[derive(Clone, Debug)]
pub struct TrustedProxies {
    /// The proxies.
    pub proxies: Vec<IpNet>,
    /// The header in which they name the client.
    pub header: ClientIpHeader,
}

/// Headers of a trusted proxy name different clients, and nobody has said which are its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConflictingHeaders;

impl TrustedProxies {
    /// Whether `ip` is one of the trusted proxies; an IPv4 address may come as IPv4-mapped IPv6.
    pub fn contains(&self, ip: IpAddr) -> bool {
        let ip = ip.to_canonical();
        self.proxies.iter().any(|net| net.contains(&ip))
    }

    /// The client's address: the first from the right that is not a trusted proxy, or the last that can
    /// be believed.
    pub fn client_ip(
        &self,
        peer: IpAddr,
        headers: &HeaderMap,
    ) -> Result<IpAddr, ConflictingHeaders> {
        let peer = peer.to_canonical();
        if !self.contains(peer) {
            return Ok(peer);
        }
        let last_address =
            |name: &HeaderName| header_entries(headers, name).pop().and_then(parse_address);
        match &self.header {
            ClientIpHeader::Auto => {}
            ClientIpHeader::Named(name) if *name == FORWARDED => {
                return Ok(farthest(
                    &self.forwarded_chain(peer, &parse_forwarded(headers)),
                ));
            }
            ClientIpHeader::Named(name) if *name == X_FORWARDED_FOR => {
                return Ok(farthest(&self.xff_chain(peer, headers)));
            }
            ClientIpHeader::Named(name) => return Ok(last_address(name).unwrap_or(peer)),
        }
        let forwarded_chain = headers.contains_key(FORWARDED);
        let forwarded_chain =
            forwarded_chain.then(|| self.forwarded_chain(peer, &parse_forwarded(headers)));
        let xff_chain = headers.contains_key(X_FORWARDED_FOR);
        let xff_chain = xff_chain.then(|| self.xff_chain(peer, headers));
        if let (Some(forwarded_chain), Some(xff_chain)) = (&forwarded_chain, &xff_chain)
            && farthest(forwarded_chain) != farthest(xff_chain)
        {
            return Err(ConflictingHeaders);
        }
        let real = last_address(&X_REAL_IP);
        match (forwarded_chain.or(xff_chain), real) {
            // A proxy behind another one names that.
            (Some(chain), Some(real)) if !chain.contains(&real) => Err(ConflictingHeaders),
            (Some(chain), _) => Ok(farthest(&chain)),
            (None, real) => Ok(real.unwrap_or(peer)),
        }
    }

    /// Whether the client spoke TLS, if a trusted proxy says so either way.
    pub fn client_tls(&self, peer: IpAddr, headers: &HeaderMap) -> Option<bool> {
        let peer = peer.to_canonical();
        if !self.contains(peer) {
            return None;
        }
        let from_xfp = || header_entries(headers, &X_FORWARDED_PROTO).pop();
        // Said by the proxy that named the client, as others may speak plain HTTP to one another.
        let elements = parse_forwarded(headers);
        let from_forwarded = || {
            let chain = self.forwarded_chain(peer, &elements);
            let named = elements.len().checked_sub(chain.len() - 1)?;
            let nearest = elements.last()?;
            let element = elements.get(named).unwrap_or(nearest);
            element
                .parameter("proto")
                .or_else(|| nearest.parameter("proto"))
        };
        let proto = match &self.header {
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

    /// The way as `Forwarded` has it.
    fn forwarded_chain(&self, peer: IpAddr, elements: &[ForwardedElement<'_>]) -> Vec<IpAddr> {
        self.chain(peer, elements.iter().map(|it| it.parameter("for")))
    }

    /// The way as `X-Forwarded-For` has it.
    fn xff_chain(&self, peer: IpAddr, headers: &HeaderMap) -> Vec<IpAddr> {
        self.chain(
            peer,
            header_entries(headers, &X_FORWARDED_FOR)
                .into_iter()
                .map(Some),
        )
    }

    /// Goes from proxy to proxy, nearest first, until one is not trusted or not understood.
    fn chain<'a>(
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

/// The farthest that can be believed.
fn farthest(chain: &[IpAddr]) -> IpAddr {
    *chain.last().expect("a way begins with the peer")
}

/// The headers that are there of those that may name the client.
pub fn header_names(headers: &HeaderMap) -> String {
    let usual = [FORWARDED, X_FORWARDED_FOR, X_REAL_IP];
    let header_names = usual.iter().filter(|name| headers.contains_key(*name));
    let header_names: Vec<&str> = header_names.map(HeaderName::as_str).collect();
    header_names.join(" and ")
}

/// An address as proxies write it: bare, with a port, in brackets. `unknown` and made-up names are
/// none.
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

/// The entries of an `X-Forwarded-*` header over all its lines. A line that is not text stands as
/// an empty entry: it must not make the one before it look nearer.
fn header_entries<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Vec<&'a str> {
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

/// What one proxy says in `Forwarded`: names and values, unquoted. Escapes are left as they are: no
/// address and no protocol has one.
#[derive(Debug, Default)]
struct ForwardedElement<'a>(Vec<(&'a str, &'a str)>);

impl<'a> ForwardedElement<'a> {
    fn parameter(&self, name: &str) -> Option<&'a str> {
        self.0
            .iter()
            .find(|(key, _)| key.eq_ignore_ascii_case(name))
            .map(|&(_, value)| value)
    }
}

/// The elements of `Forwarded` over all its lines. A malformed line stands as an empty element.
fn parse_forwarded(headers: &HeaderMap) -> Vec<ForwardedElement<'_>> {
    let lines = headers.get_all(FORWARDED).iter();
    let elements = lines.map(|line| line.to_str().ok().and_then(elements));
    elements
        .flat_map(|elements| elements.unwrap_or_else(|| vec![ForwardedElement::default()]))
        .collect()
}

/// Strict, as a quote that a client leaves open would swallow what the proxy appends: after a
/// closing quote there must be a separator, which no quoted address begins with.
fn elements(line: &str) -> Option<Vec<ForwardedElement<'_>>> {
    let mut elements = vec![ForwardedElement::default()];
    let mut rest = line.trim_start();
    while !rest.is_empty() {
        let (name, value, after) = parse_pair(rest)?;
        elements.last_mut()?.0.push((name, value));
        rest = after.trim_start();
        match rest.chars().next() {
            None => break,
            Some(',') => elements.push(ForwardedElement::default()),
            Some(';') => {}
            Some(_) => return None,
        }
        rest = rest[1..].trim_start();
    }
    Some(elements)
}

/// Takes one `name=value` off the front; the value unquoted.
fn parse_pair(text: &str) -> Option<(&str, &str, &str)> {
    let (name, rest) = text
        .split_once('=')
        .filter(|(name, _)| !name.contains(FORWARDED_DELIMITERS))?;
    if let Some(quoted) = rest.strip_prefix('"') {
        let mut escaped = false;
        let end = quoted.find(|c| {
            let closes = c == '"' && !escaped;
            escaped = c == '\\' && !escaped;
            closes
        })?;
        return Some((name.trim_end(), &quoted[..end], &quoted[end + 1..]));
    }
    let (value, after) = rest.split_at(rest.find(&FORWARDED_DELIMITERS[1..]).unwrap_or(rest.len()));
    Some((name.trim_end(), value.trim_end(), after))
}

#[cfg(test)]
mod tests;
