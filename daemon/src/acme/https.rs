//! The way to the CA: one HTTPS request on a connection of its own, under a deadline.

use std::{
    error::Error,
    future::Future,
    path::Path,
    pin::Pin,
    sync::{Arc, Mutex},
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::{
    HeaderMap, Request, Response, StatusCode, Uri,
    client::conn::http1,
    header::{HOST, HeaderValue, RETRY_AFTER},
};
use hyper_util::rt::TokioIo;
use instant_acme::{BodyWrapper, BytesResponse, HttpClient, Problem};
use rustls::{RootCertStore, pki_types::ServerName};
use serde::Deserialize;
use time::{OffsetDateTime, format_description::well_known::Rfc3339};
use tokio_rustls::TlsConnector;

use super::{
    acme_error::{Failure, NoAnswer, Refused},
    on_disk,
    schedule::ari::LONG,
};
use crate::{config, dial, locks::lock, tls};

/// How long the CA may take for an answer.
const DEADLINE: Duration = Duration::from_secs(30);

/// Far above any chain of certificates.
const LARGEST_ANSWER: usize = 1 << 20;

/// What is taken for years by a CA is a mistake.
const LONGEST_REST: i64 = 365 * 86_400;

type Cause = Box<dyn Error + Send + Sync>;

/// Asks the CA. A cheap handle.
#[derive(Clone)]
pub(super) struct Https {
    tls: TlsConnector,
    aside: Arc<Mutex<Aside>>,
}

/// What the CA's last answer says that the client of ACME passes over.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Aside {
    /// In how many seconds it wants to be asked again.
    pub(super) rest: Option<i64>,
    /// Until when there is what it tells of, Unix seconds.
    pub(super) expires: Option<i64>,
}

impl Https {
    /// One that trusts whom the settings name.
    pub(super) async fn trusted(settings: &config::Acme) -> Result<Self, Failure> {
        let authorities = settings.ca.clone();
        on_disk(move || Self::new(authorities.as_deref())).await
    }

    /// Trusts the authorities in this file alone, or those that browsers trust.
    fn new(authorities: Option<&Path>) -> Result<Self, Failure> {
        let roots = match authorities {
            None => RootCertStore::from_iter(webpki_roots::TLS_SERVER_ROOTS.iter().cloned()),
            Some(file) => tls::authorities(file).map_err(Failure::Authorities)?,
        };
        Ok(Self {
            tls: TlsConnector::from(Arc::new(tls::trusting(roots)?)),
            aside: Arc::default(),
        })
    }

    /// What else the last answer says. One is asked for at a time.
    pub(super) fn aside(&self) -> Aside {
        *lock(&self.aside)
    }
}

impl HttpClient for Https {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, instant_acme::Error>> + Send>> {
        let https = self.clone();
        Box::pin(async move {
            let host = request.uri().host().unwrap_or_default().to_owned();
            *lock(&https.aside) = Aside::default();
            let answer = tokio::time::timeout(DEADLINE, exchange(&https.tls, request)).await;
            let answer =
                answer.unwrap_or_else(|_| Err(format!("no answer in {DEADLINE:?}").into()));
            let answer = match answer {
                Ok(answer) => answer,
                Err(why) => {
                    return Err(instant_acme::Error::Other(NoAnswer { host, why }.into()));
                }
            };
            let aside = Aside::of(&answer, SystemTime::now());
            *lock(&https.aside) = aside;
            let answer = understood(host, answer, aside.rest);
            let answer = answer.map_err(|refused| instant_acme::Error::Other(refused))?;
            Ok(BytesResponse::from(answer.map(Full::new)))
        })
    }
}

impl Aside {
    fn of(answer: &Response<Bytes>, now: SystemTime) -> Self {
        #[derive(Deserialize)]
        struct Ending {
            expires: String,
        }
        // Certificates and errors have none.
        let ending: Option<Ending> = serde_json::from_slice(answer.body()).ok();
        let expires = ending.and_then(|it| OffsetDateTime::parse(&it.expires, &Rfc3339).ok());
        Self {
            rest: rest(answer.headers(), now),
            expires: expires.map(OffsetDateTime::unix_timestamp),
        }
    }
}

/// `Retry-After` in seconds, which may be a date (RFC 9110, 10.2.3).
fn rest(headers: &HeaderMap, now: SystemTime) -> Option<i64> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    let seconds = if text.bytes().all(|byte| byte.is_ascii_digit()) {
        // More digits than fit are a long time, too.
        (!text.is_empty()).then(|| text.parse().unwrap_or(i64::MAX))?
    } else {
        let until = httpdate::parse_http_date(text).ok()?;
        let wait = until.duration_since(now).unwrap_or_default();
        wait.as_secs().try_into().unwrap_or(i64::MAX)
    };
    Some(seconds.min(LONGEST_REST))
}

/// An answer as the client of ACME can read it, or why there is none: it takes each refusal for a problem
/// in JSON, and does not tell how long the CA wants to be left alone.
fn understood(
    host: String,
    mut answer: Response<Bytes>,
    rest: Option<i64>,
) -> Result<Response<Bytes>, Box<Refused>> {
    #[derive(Deserialize)]
    struct Instance {
        instance: String,
    }
    let status = answer.status();
    if !status.is_client_error() && !status.is_server_error() {
        // It refuses to know when to renew without one, and adds what it finds to the time of day.
        let rest = HeaderValue::from(rest.unwrap_or(LONG));
        answer.headers_mut().insert(RETRY_AFTER, rest);
        return Ok(answer);
    }
    let problem: Option<Problem> = serde_json::from_slice(answer.body()).ok();
    let is_nonce = problem.as_ref().is_some_and(|problem| {
        let kind = problem.r#type.as_deref().unwrap_or_default();
        kind.ends_with(":badNonce")
    });
    if is_nonce && status == StatusCode::BAD_REQUEST {
        // It tries another one.
        return Ok(answer);
    }
    let instance: Option<Instance> = serde_json::from_slice(answer.body()).ok();
    Err(Box::new(Refused {
        host,
        status,
        problem: problem.filter(|it| it.r#type.is_some() || it.detail.is_some()),
        page: instance.map(|it| it.instance),
        rest,
    }))
}

async fn exchange(
    tls: &TlsConnector,
    request: Request<BodyWrapper<Bytes>>,
) -> Result<Response<Bytes>, Cause> {
    let (mut head, body) = request.into_parts();
    let authority = head.uri.authority().cloned().ok_or("it has no address")?;
    if head.uri.scheme_str() != Some("https") {
        return Err("it names an address without TLS".into());
    }
    // Addresses of IPv6 stand in brackets.
    let host = authority.host().trim_matches(['[', ']']).to_owned();
    let stream = dial::connect(&host, authority.port_u16().unwrap_or(443)).await?;
    let stream = tls.connect(ServerName::try_from(host)?, stream).await?;
    let (mut requests, connection) = http1::handshake(TokioIo::new(stream)).await?;
    // It ends with `requests`.
    tokio::spawn(connection);
    let host = HeaderValue::from_str(authority.as_str())?;
    head.headers.insert(HOST, host);
    head.uri = match head.uri.path_and_query() {
        Some(path) => Uri::from(path.clone()),
        None => Uri::from_static("/"),
    };
    let answer = requests.send_request(Request::from_parts(head, body));
    let (head, body) = answer.await?.into_parts();
    let body = Limited::new(body, LARGEST_ANSWER).collect().await?;
    Ok(Response::from_parts(head, body.to_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(status: u16, rest: &str, body: &str) -> Response<Bytes> {
        let answer = Response::builder().status(status).header(RETRY_AFTER, rest);
        answer.body(Bytes::from(body.to_owned())).unwrap()
    }

    #[test]
    fn what_else_the_ca_says_is_heard() {
        let now = httpdate::parse_http_date("Fri, 31 Dec 1999 23:59:59 GMT").unwrap();
        let rest = |text: &str| Aside::of(&answer(200, text, ""), now).rest;
        assert_eq!(
            [rest("5"), rest(" 120 "), rest("")],
            [Some(5), Some(120), None]
        );
        assert_eq!(rest("Sat, 01 Jan 2000 00:00:59 GMT"), Some(60));
        assert_eq!(rest("Fri, 31 Dec 1999 00:00:00 GMT"), Some(0));
        assert_eq!([rest("soon"), rest("-5")], [None, None]);
        // Added to the time of day it would be too much for it.
        assert_eq!(rest("99999999999999999999999"), Some(LONGEST_REST));

        let order = r#"{"status": "pending", "expires": "2000-01-01T01:00:00.5+01:00"}"#;
        let aside = Aside::of(&answer(200, "", order), now);
        assert_eq!(aside.expires, Some(946_684_800));
    }

    #[test]
    fn refusals_are_told_whether_the_ca_has_written_them_or_a_proxy() {
        let understood = |status, body: &str| {
            understood("ca".to_owned(), answer(status, "", body), None)
                .map(|answer| answer.status())
        };
        assert_eq!(understood(200, "{}").unwrap(), 200);
        let nonce = r#"{"type": "urn:ietf:params:acme:error:badNonce"}"#;
        assert_eq!(understood(400, nonce).unwrap(), 400);
        for body in ["<h1>503</h1>", "", "{}", "[]"] {
            let refused = understood(503, body).unwrap_err();
            assert!(refused.problem.is_none(), "{body}");
        }
        // RFC 8555, section 7.3.3.
        let terms = r#"{"type": "urn:ietf:params:acme:error:userActionRequired",
            "detail": "Terms of service have changed",
            "instance": "https://example.com/acme/agreement/?token=W8Ih3PswD-8"}"#;
        let refused = understood(403, terms).unwrap_err().to_string();
        assert!(
            refused.contains("Terms of service have changed"),
            "{refused}"
        );
        assert!(refused.ends_with("see https://example.com/acme/agreement/?token=W8Ih3PswD-8"));
    }
}
