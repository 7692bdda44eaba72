//! HTTPS client for the CA. Each request has its own connection and a timeout.

use std::{
    future::Future,
    path::Path,
    pin::Pin,
    sync::Arc,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{
    HeaderMap, Request, Response, StatusCode,
    header::{HeaderValue, RETRY_AFTER},
};
use instant_acme::{BodyWrapper, BytesResponse, HttpClient, Problem};
use parking_lot::Mutex;
use serde::Deserialize;
use tidings_common::{
    http_client::{HttpError, PoolConfig, PooledClient, ProxyChoice},
    tls,
};
use tidings_config as config;
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use super::{
    acme_error::{AcmeError, ErrorResponse, TransportError},
    run_blocking_io,
    schedule::ari::LASTING_ERROR_RETRY_DELAY_SECS,
};

/// Timeout for one request, including connecting.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Response size limit, far above any certificate chain.
const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// Cap on `Retry-After`. A value of more than a year is assumed to be a mistake.
const MAX_RETRY_AFTER_SECS: i64 = 365 * 86_400;

/// HTTP client used by `instant_acme`. Cheap to clone.
#[derive(Clone)]
pub(super) struct HttpsClient {
    http_client: PooledClient,
    last_response_metadata: Arc<Mutex<CaResponseMetadata>>,
}

/// Values from the CA's last response that `instant_acme` does not expose.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct CaResponseMetadata {
    /// Value of the `Retry-After` header, in seconds.
    pub(super) retry_after_secs: Option<i64>,
    /// Expiry of the returned resource, in Unix seconds.
    pub(super) resource_expires_at: Option<i64>,
}

impl HttpsClient {
    /// Creates a client that trusts the CA certificates in `acme.ca`, if that is set.
    pub(super) async fn from_settings(settings: &config::AcmeSettings) -> Result<Self, AcmeError> {
        let ca_file = settings.ca.clone();
        run_blocking_io(move || Self::new(ca_file.as_deref())).await
    }

    /// Creates a client that trusts only the certificates in `ca_file`, or else the public roots.
    fn new(ca_file: Option<&Path>) -> Result<Self, AcmeError> {
        let roots = tls::trusted_roots(ca_file).map_err(AcmeError::InvalidCaCerts)?;
        let config = PoolConfig {
            reuse_connections: false,
            ..PoolConfig::new(roots, REQUEST_TIMEOUT / 2, ProxyChoice::Environment)
        };
        Ok(Self {
            http_client: PooledClient::new(config).map_err(AcmeError::InvalidCaCerts)?,
            last_response_metadata: Arc::default(),
        })
    }

    /// Returns the `Retry-After` delay and resource expiry of the CA's last response. Assumes that
    /// requests are made one at a time.
    pub(super) fn last_response_metadata(&self) -> CaResponseMetadata {
        *self.last_response_metadata.lock()
    }
}

impl HttpClient for HttpsClient {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, instant_acme::Error>> + Send>> {
        let https = self.clone();
        Box::pin(async move {
            let host = request.uri().host().unwrap_or_default().to_owned();
            *https.last_response_metadata.lock() = CaResponseMetadata::default();
            let (head, body) = request.into_parts();
            let Ok(body) = body.collect().await;
            let request = Request::from_parts(head, Full::new(body.to_bytes()));
            let response = match request.uri().scheme_str() {
                Some("https") => {
                    https
                        .http_client
                        .fetch(request, REQUEST_TIMEOUT, MAX_RESPONSE_BYTES)
                        .await
                }
                _ => Err(HttpError::Connect("the URL does not use HTTPS".into())),
            };
            let response = match response {
                Ok(response) => response,
                Err(reason) => {
                    return Err(instant_acme::Error::Other(
                        TransportError { host, reason }.into(),
                    ));
                }
            };
            let hints = CaResponseMetadata::from_response(&response, SystemTime::now());
            *https.last_response_metadata.lock() = hints;
            let response = normalize_response(host, response, hints.retry_after_secs);
            let response = response.map_err(|error| instant_acme::Error::Other(error))?;
            Ok(BytesResponse::from(response.map(Full::new)))
        })
    }
}

impl CaResponseMetadata {
    fn from_response(response: &Response<Bytes>, now: SystemTime) -> Self {
        #[derive(Deserialize)]
        struct BodyWithExpiry {
            #[serde(rename = "expires")]
            resource_expires_at: String,
        }
        // Certificate and error responses have no `expires` field.
        let body: Option<BodyWithExpiry> = serde_json::from_slice(response.body()).ok();
        let expires_at =
            body.and_then(|it| OffsetDateTime::parse(&it.resource_expires_at, &Rfc3339).ok());
        Self {
            retry_after_secs: parse_retry_after(response.headers(), now),
            resource_expires_at: expires_at.map(OffsetDateTime::unix_timestamp),
        }
    }
}

/// Returns `Retry-After` in seconds, up to a limit.
fn parse_retry_after(headers: &HeaderMap, now: SystemTime) -> Option<i64> {
    let wait = tidings_common::http_client::parse_retry_after(headers, now)?;
    let seconds = i64::try_from(wait.as_secs()).unwrap_or(i64::MAX);
    Some(seconds.min(MAX_RETRY_AFTER_SECS))
}

/// Adapts a response for `instant_acme`, or converts it into an error.
///
/// That crate assumes that every error body is a JSON problem document, and does not report
/// `Retry-After`.
fn normalize_response(
    host: String,
    mut response: Response<Bytes>,
    retry_after: Option<i64>,
) -> Result<Response<Bytes>, Box<ErrorResponse>> {
    #[derive(Deserialize)]
    struct ProblemWithInstanceUrl {
        instance: String,
    }
    let status = response.status();
    if !status.is_client_error() && !status.is_server_error() {
        // `instant_acme` requires this header for renewal information and adds it to the current
        // time unchecked.
        let retry_after = HeaderValue::from(retry_after.unwrap_or(LASTING_ERROR_RETRY_DELAY_SECS));
        response.headers_mut().insert(RETRY_AFTER, retry_after);
        return Ok(response);
    }
    let problem: Option<Problem> = serde_json::from_slice(response.body()).ok();
    let is_nonce = problem.as_ref().is_some_and(|problem| {
        let kind = problem.r#type.as_deref().unwrap_or_default();
        kind.ends_with(":badNonce")
    });
    if is_nonce && status == StatusCode::BAD_REQUEST {
        // `instant_acme` retries with a fresh nonce.
        return Ok(response);
    }
    let instance: Option<ProblemWithInstanceUrl> = serde_json::from_slice(response.body()).ok();
    Err(Box::new(ErrorResponse {
        host,
        status,
        problem_document: problem.filter(|it| it.r#type.is_some() || it.detail.is_some()),
        operator_action_url: instance.map(|it| it.instance),
        retry_after_secs: retry_after,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build_response(status: u16, retry_after: &str, body: &str) -> Response<Bytes> {
        let response = Response::builder()
            .status(status)
            .header(RETRY_AFTER, retry_after);
        response.body(Bytes::from(body.to_owned())).unwrap()
    }

    #[test]
    fn parses_retry_after_and_expires() {
        let now = httpdate::parse_http_date("Fri, 31 Dec 1999 23:59:59 GMT").unwrap();
        let retry_after = |text: &str| {
            CaResponseMetadata::from_response(&build_response(200, text, ""), now).retry_after_secs
        };
        assert_eq!(
            [retry_after("5"), retry_after(" 120 "), retry_after("")],
            [Some(5), Some(120), None]
        );
        assert_eq!(retry_after("Sat, 01 Jan 2000 00:00:59 GMT"), Some(60));
        assert_eq!(retry_after("Fri, 31 Dec 1999 00:00:00 GMT"), Some(0));
        assert_eq!([retry_after("soon"), retry_after("-5")], [None, None]);
        // Uncapped, this would overflow when added to the current time.
        assert_eq!(
            retry_after("99999999999999999999999"),
            Some(MAX_RETRY_AFTER_SECS)
        );

        let order = r#"{"status": "pending", "expires": "2000-01-01T01:00:00.5+01:00"}"#;
        let hints = CaResponseMetadata::from_response(&build_response(200, "", order), now);
        assert_eq!(hints.resource_expires_at, Some(946_684_800));
    }

    #[test]
    fn error_responses_from_ca_or_proxy_are_recognized() {
        let normalize = |status, body: &str| {
            normalize_response("ca".to_owned(), build_response(status, "", body), None)
                .map(|response| response.status())
        };
        assert_eq!(normalize(200, "{}").unwrap(), 200);
        let nonce = r#"{"type": "urn:ietf:params:acme:error:badNonce"}"#;
        assert_eq!(normalize(400, nonce).unwrap(), 400);
        for body in ["<h1>503</h1>", "", "{}", "[]"] {
            let error = normalize(503, body).unwrap_err();
            assert!(error.problem_document.is_none(), "{body}");
        }
        // RFC 8555, section 7.3.3.
        let terms = r#"{"type": "urn:ietf:params:acme:error:userActionRequired",
            "detail": "Terms of service have changed",
            "instance": "https://example.com/acme/agreement/?token=W8Ih3PswD-8"}"#;
        let error = normalize(403, terms).unwrap_err().to_string();
        assert!(error.contains("Terms of service have changed"), "{error}");
        assert!(error.ends_with("see https://example.com/acme/agreement/?token=W8Ih3PswD-8"));
    }
}
