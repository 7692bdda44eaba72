//! HTTP server: requests that are read whole, and answers.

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
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::net::TcpListener;

mod stream;

pub(crate) use stream::stream;

/// The largest body of a request.
const MAX_BODY_BYTES: usize = 1 << 20;

/// A request that was read to its end.
pub(crate) struct HttpRequest {
    pub(crate) method: Method,
    pub(crate) path: String,
    headers: HeaderMap,
    query: String,
    body: Bytes,
}

/// What is said: a status, and JSON or nothing.
pub(crate) type HttpResponse = Response<UnsyncBoxBody<Bytes, io::Error>>;

/// There is no answer, and the connection ends.
#[derive(Debug, thiserror::Error)]
#[error("there is no answer")]
pub(crate) struct ConnectionAborted;

impl HttpRequest {
    /// The inner error is the response to a body that is too large.
    pub(crate) async fn read(
        request: Request<Incoming>,
    ) -> Result<Result<Self, HttpResponse>, ConnectionAborted> {
        let (head, mut body) = request.into_parts();
        let body = match Limited::new(&mut body, MAX_BODY_BYTES).collect().await {
            Ok(body) => body.to_bytes(),
            Err(error) if error.is::<LengthLimitError>() => {
                // A client that is still writing when the connection closes sees only a reset.
                let discard = async { while let Some(Ok(_)) = body.frame().await {} };
                let _ = tokio::time::timeout(Duration::from_secs(1), discard).await;
                let message = format!("the body has more than {MAX_BODY_BYTES} bytes");
                let error = serde_json::json!({"error": {"code": "too_large", "message": message}});
                return Ok(Err(json(StatusCode::PAYLOAD_TOO_LARGE, &error)));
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

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// The token of `Authorization: Bearer …`.
    pub(crate) fn bearer_token(&self) -> Option<&str> {
        self.header("authorization")?.strip_prefix("Bearer ")
    }

    pub(crate) fn body(&self) -> &[u8] {
        &self.body
    }

    /// The JSON of the body.
    pub(crate) fn json<T: DeserializeOwned>(&self) -> Result<T, String> {
        serde_json::from_slice(&self.body).map_err(|error| error.to_string())
    }

    /// The fields of a form.
    pub(crate) fn form(&self) -> BTreeMap<String, String> {
        form_urlencoded::parse(&self.body).into_owned().collect()
    }

    pub(crate) fn has_query(&self) -> bool {
        !self.query.is_empty()
    }

    /// A value of the query.
    pub(crate) fn query<T: FromStr>(&self, name: &str) -> Result<Option<T>, String> {
        let mut all = form_urlencoded::parse(self.query.as_bytes());
        let Some((_, value)) = all.find(|(key, _)| key == name) else {
            return Ok(None);
        };
        match value.parse() {
            Ok(value) => Ok(Some(value)),
            Err(_) => Err(format!("invalid {name}: {value}")),
        }
    }
}

/// An answer with these headers.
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

pub(crate) fn json(status: StatusCode, body: &Value) -> HttpResponse {
    let json = [(CONTENT_TYPE, "application/json")];
    build_response(status, &json, body.to_string())
}

/// Text of this kind.
pub(crate) fn text(content_type: &'static str, text: String) -> HttpResponse {
    build_response(StatusCode::OK, &[(CONTENT_TYPE, content_type)], text)
}

pub(crate) fn empty(status: StatusCode) -> HttpResponse {
    build_response(status, &[], String::new())
}

/// A page with a sentence.
pub(crate) fn message_page(status: StatusCode, text: &str) -> HttpResponse {
    html(status, text, "<p>You can close this page.")
}

/// A page that asks something; a yes comes back to the same address.
pub(crate) fn confirm_page(text: &str, button_label: &str) -> HttpResponse {
    let form = format!("<form method=post><button>{button_label}</button></form>");
    html(StatusCode::OK, text, &form)
}

/// A page that has one of several things chosen; what was chosen comes back to the same address under this name.
pub(crate) fn choice_page(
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
    html(StatusCode::OK, text, &form)
}

/// A text as HTML has it, also between quotes.
fn escape_html(text: &str) -> String {
    let text = text.replace('&', "&amp;").replace('<', "&lt;");
    text.replace('"', "&quot;")
}

/// A page that begins with a text; the rest is HTML.
pub(crate) fn html(status: StatusCode, text: &str, rest: &str) -> HttpResponse {
    let text = escape_html(text);
    let page = format!(
        "<!doctype html><html lang=en><meta charset=utf-8><meta name=viewport content=\"width=device-width\">\
         <meta name=color-scheme content=\"light dark\"><title>{text}</title>\
         <body style=\"font:1.1rem system-ui;max-width:32rem;margin:20vh auto;padding:0 1rem\"><p>{text}{rest}"
    );
    let headers = [
        (CONTENT_TYPE, "text/html; charset=utf-8"),
        // A button that somebody else's page hides is no yes.
        (CONTENT_SECURITY_POLICY, "frame-ancestors 'none'"),
        (REFERRER_POLICY, "no-referrer"),
    ];
    build_response(status, &headers, page)
}

/// Serves whoever connects.
pub(crate) async fn accept_loop<F>(
    listener: &TcpListener,
    handler: impl Fn(Request<Incoming>) -> F + Clone + Send + 'static,
) -> Infallible
where
    F: Future<Output = Result<HttpResponse, ConnectionAborted>> + Send + 'static,
{
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            // No file is free, most likely.
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };
        let service = service_fn(handler.clone());
        tokio::spawn(async move {
            let connection = http1::Builder::new().serve_connection(TokioIo::new(stream), service);
            // Whoever leaves early has what they wanted.
            let _ = connection.with_upgrades().await;
        });
    }
}
