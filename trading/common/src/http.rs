//! Minimal HTTP server with buffered requests, and response helpers.

use std::{collections::BTreeMap, convert::Infallible, io, str::FromStr, time::Duration};

use bytes::Bytes;
use http_body_util::{BodyExt, Full, LengthLimitError, Limited, combinators::UnsyncBoxBody};
use hyper::{
    HeaderMap, Method, Request, Response, StatusCode,
    body::Incoming,
    header::{CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderName, HeaderValue, REFERRER_POLICY},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::TokioIo;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::Value;
use tidings_common::bearer::parse_bearer_token;
use tokio::net::TcpListener;

mod stream;

pub use stream::{BodyWriter, streaming_response};

/// Response header by which the simulated exchange identifies itself.
pub const SIMULATED_EXCHANGE_HEADER: &str = "tidings-play-money";
/// Maximum size of a request body.
const MAX_BODY_BYTES: usize = 1 << 20;

/// HTTP request with its complete body.
pub struct HttpRequest {
    /// Request method.
    pub method: Method,
    /// Path, without the query.
    pub path: String,
    headers: HeaderMap,
    query: String,
    body: Bytes,
}

/// HTTP response with a buffered or streamed body.
pub type HttpResponse = Response<UnsyncBoxBody<Bytes, io::Error>>;

/// Error that closes the connection without a response.
#[derive(Debug, thiserror::Error)]
#[error("connection closed without a response")]
pub struct ConnectionAborted;

/// Error for a body or a query that cannot be parsed.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// The body is not the expected JSON.
    #[error(transparent)]
    InvalidJson(#[from] serde_json::Error),
    /// A query parameter has an invalid value.
    #[error("invalid {name}: {value}")]
    InvalidParameter {
        /// Name of the parameter.
        name: String,
        /// Value that was given.
        value: String,
    },
}

/// Body of the response to a failed request.
#[derive(Deserialize, Serialize)]
pub struct ErrorBody {
    /// Cause of the failure.
    pub error: ErrorDetail,
}

/// Cause of a failure.
#[derive(Deserialize, Serialize)]
pub struct ErrorDetail {
    /// Stable name, for programs.
    pub code: String,
    /// Description, for people.
    pub message: String,
}

impl HttpRequest {
    /// Reads a request. The inner error is the response for an oversized body.
    pub async fn read(
        request: Request<Incoming>,
    ) -> Result<Result<Self, HttpResponse>, ConnectionAborted> {
        let (head, mut body) = request.into_parts();
        let body = match Limited::new(&mut body, MAX_BODY_BYTES).collect().await {
            Ok(body) => body.to_bytes(),
            Err(error) if error.is::<LengthLimitError>() => {
                // Drain the body: a client that is still writing when the connection closes sees
                // only a reset.
                let discard = async { while let Some(Ok(_)) = body.frame().await {} };
                let _ = tokio::time::timeout(Duration::from_secs(1), discard).await;
                let message = format!("the body has more than {MAX_BODY_BYTES} bytes");
                return Ok(Err(error_response(
                    StatusCode::PAYLOAD_TOO_LARGE,
                    "too_large",
                    message,
                )));
            }
            Err(_) => return Err(ConnectionAborted),
        };
        Ok(Ok(Self {
            method: head.method,
            path: head.uri.path().to_owned(),
            query: head.uri.query().unwrap_or_default().to_owned(),
            headers: head.headers,
            body,
        }))
    }

    /// Returns a header's value, if it is present and is text.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// Returns the token from `Authorization: Bearer …`.
    pub fn bearer_token(&self) -> Option<&str> {
        parse_bearer_token(self.header("authorization")?)
    }

    /// Returns the raw body.
    pub fn body(&self) -> &[u8] {
        &self.body
    }

    /// Parses the body as JSON.
    pub fn parse_json_body<T: DeserializeOwned>(&self) -> Result<T, RequestError> {
        Ok(serde_json::from_slice(&self.body)?)
    }

    /// Parses the body as a URL-encoded form.
    pub fn parse_form_body(&self) -> BTreeMap<String, String> {
        form_urlencoded::parse(&self.body).into_owned().collect()
    }

    /// Returns whether the URL has a query.
    pub fn has_query(&self) -> bool {
        !self.query.is_empty()
    }

    /// Parses a query parameter, if present.
    pub fn query<T: FromStr>(&self, name: &str) -> Result<Option<T>, RequestError> {
        let mut all = form_urlencoded::parse(self.query.as_bytes());
        let Some((_, value)) = all.find(|(key, _)| key == name) else {
            return Ok(None);
        };
        match value.parse() {
            Ok(value) => Ok(Some(value)),
            Err(_) => Err(RequestError::InvalidParameter {
                name: name.to_owned(),
                value: value.into_owned(),
            }),
        }
    }
}

/// Builds a response with the given headers.
fn build_response(
    status: StatusCode,
    headers: &[(HeaderName, &'static str)],
    body: String,
) -> HttpResponse {
    let mut response = Response::new(
        Full::from(body)
            .map_err(|never| match never {})
            .boxed_unsync(),
    );
    *response.status_mut() = status;
    for (name, value) in headers {
        let value = HeaderValue::from_static(value);
        response.headers_mut().insert(name, value);
    }
    response
}

/// Builds a response with a JSON body.
pub fn json_response(status: StatusCode, body: &Value) -> HttpResponse {
    let json = [(CONTENT_TYPE, "application/json")];
    build_response(status, &json, body.to_string())
}

/// Builds a response with an [`ErrorBody`].
pub fn error_response(status: StatusCode, code: &str, message: String) -> HttpResponse {
    let error = ErrorDetail {
        code: code.to_owned(),
        message,
    };
    let body = serde_json::to_value(ErrorBody { error });
    json_response(status, &body.expect("the body has only strings"))
}

/// Builds a 200 response with the given content type.
pub fn text_response(content_type: &'static str, text: String) -> HttpResponse {
    build_response(StatusCode::OK, &[(CONTENT_TYPE, content_type)], text)
}

/// Builds a response without a body.
pub fn empty_response(status: StatusCode) -> HttpResponse {
    build_response(status, &[], String::new())
}

/// Builds an HTML page with a message.
pub fn build_message_page(status: StatusCode, text: &str) -> HttpResponse {
    html_response(status, text, "<p>You can close this page.")
}

/// Builds an HTML page with a confirmation button that posts back to the same URL.
pub fn build_confirmation_page(text: &str, button_label: &str) -> HttpResponse {
    let form = format!("<form method=post><button>{button_label}</button></form>");
    html_response(StatusCode::OK, text, &form)
}

/// Builds an HTML page with radio buttons. The choice is posted back to the same URL as field
/// `name`.
pub fn build_radio_choice_page(
    text: &str,
    name: &str,
    choices: &[String],
    button_label: &str,
) -> HttpResponse {
    let choices = choices.iter().map(|choice| {
        let choice = escape_html(choice);
        format!(
            "<p><label><input type=radio required name={name} value=\"{choice}\"> {choice}</label>"
        )
    });
    let choices: String = choices.collect();
    let form = format!("<form method=post>{choices}<p><button>{button_label}</button></form>");
    html_response(StatusCode::OK, text, &form)
}

/// Escapes text for HTML content and double-quoted attributes.
fn escape_html(text: &str) -> String {
    let text = text.replace('&', "&amp;").replace('<', "&lt;");
    text.replace('"', "&quot;")
}

/// Builds an HTML page from plain `text` followed by the markup in `rest`.
pub fn html_response(status: StatusCode, text: &str, rest: &str) -> HttpResponse {
    let text = escape_html(text);
    let page = format!(
        "<!doctype html><html lang=en><meta charset=utf-8><meta name=viewport content=\"width=device-width\">\
         <meta name=color-scheme content=\"light dark\"><title>{text}</title>\
         <body style=\"font:1.1rem system-ui;max-width:32rem;margin:20vh auto;padding:0 1rem\"><p>{text}{rest}"
    );
    let headers = [
        (CONTENT_TYPE, "text/html; charset=utf-8"),
        // Prevent clickjacking of the confirmation button.
        (CONTENT_SECURITY_POLICY, "frame-ancestors 'none'"),
        (REFERRER_POLICY, "no-referrer"),
    ];
    build_response(status, &headers, page)
}

/// Accepts connections and serves each with `handler`.
pub async fn accept_loop<F>(
    listener: &TcpListener,
    handler: impl Fn(Request<Incoming>) -> F + Clone + Send + 'static,
) -> Infallible
where
    F: Future<Output = Result<HttpResponse, ConnectionAborted>> + Send + 'static,
{
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            // Most likely out of file descriptors.
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };
        let service = service_fn(handler.clone());
        tokio::spawn(async move {
            let connection = http1::Builder::new().serve_connection(TokioIo::new(stream), service);
            // Errors only mean that the client went away.
            let _ = connection.with_upgrades().await;
        });
    }
}
