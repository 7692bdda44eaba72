//! HTTP client for the daemon's admin socket.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::header::{CONTENT_TYPE, HOST};
use hyper::{Request, Response};
use serde_json::Value;
use tokio::net::UnixStream;

use super::AdminError;
use crate::http_client::{Connection, HttpError, read_body, with_timeout};
use crate::{app::admin_rpc::AdminCall, cli::backup::write_chunk};

/// Response size limit, far above a page of sessions or the user list of a large node.
const MAX_RESPONSE_BYTES: usize = 256 << 20;

/// Generous, because hashing a password can take seconds on a busy machine.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Method, path and body.
type HttpParts = (&'static str, String, Option<Value>);

/// A connection to the admin socket.
pub(super) struct Client {
    connection: Connection,
    socket: PathBuf,
}

/// Error from a request to the daemon. Nothing has changed, except possibly after `NoResponse`.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ClientError {
    /// No daemon is listening, so the store may be opened directly.
    #[error("no daemon is listening on {}", .0.display())]
    NotRunning(PathBuf),
    /// Connecting to the socket failed.
    #[error("cannot connect to {}: {error}{}", socket.display(), permission_hint(error))]
    Unreachable { socket: PathBuf, error: io::Error },
    /// The request timed out or the connection closed. The call may have been performed.
    #[error("the daemon on {} did not answer: {reason}", socket.display())]
    NoResponse {
        socket: PathBuf,
        /// The underlying error.
        reason: String,
    },
    /// The daemon returned an error.
    #[error("{message}")]
    Rejected {
        /// Machine-readable error code.
        code: String,
        /// Human-readable error message.
        message: String,
    },
}

impl Client {
    /// Connects to the admin socket at `socket`.
    pub(super) async fn connect(socket: &Path) -> Result<Self, ClientError> {
        let stream = UnixStream::connect(socket)
            .await
            .map_err(|error| match error.kind() {
                io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused => {
                    ClientError::NotRunning(socket.to_owned())
                }
                _ => ClientError::Unreachable {
                    socket: socket.to_owned(),
                    error,
                },
            })?;
        let connection = Connection::handshake(stream).await;
        Ok(Self {
            connection: connection.map_err(|error| no_response(socket, error))?,
            socket: socket.to_owned(),
        })
    }

    /// Sends an account call and returns the response.
    pub(super) async fn perform(&mut self, call: &AdminCall) -> Result<Value, ClientError> {
        self.request(call.to_http()).await
    }

    /// Sends a request without a body and returns the response.
    pub(super) async fn request_path(
        &mut self,
        method: &'static str,
        path: &str,
    ) -> Result<Value, ClientError> {
        self.request((method, path.to_owned(), None)).await
    }

    /// Streams the response for `path` into `out`.
    pub(super) async fn download(&mut self, path: &str, out: &mut File) -> Result<(), AdminError> {
        let request = Request::builder()
            .uri(path)
            .header(HOST, "tidings")
            .body(Full::default())
            .expect("the path is valid");
        let failed = |error| no_response(&self.socket, error);
        let response = with_timeout(REQUEST_TIMEOUT, self.connection.send(request)).await;
        let response = response.map_err(failed)?;
        if !response.status().is_success() {
            let response = read_body(response, MAX_RESPONSE_BYTES).await;
            return Err(rejection(&response.map_err(failed)?).into());
        }
        let mut body = response.into_body();
        loop {
            // The timeout applies to each frame, because a backup can be arbitrarily large.
            let frame = with_timeout(REQUEST_TIMEOUT, async {
                let frame = body.frame().await.transpose();
                frame.map_err(|error| HttpError::Incomplete(error.into()))
            });
            let Some(frame) = frame.await.map_err(failed)? else {
                return Ok(());
            };
            if let Some(bytes) = frame.data_ref() {
                write_chunk(out, bytes)?;
            }
        }
    }

    async fn request(&mut self, (method, path, body): HttpParts) -> Result<Value, ClientError> {
        let body = body
            .map(|body| Bytes::from(body.to_string()))
            .unwrap_or_default();
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(HOST, "tidings")
            .header(CONTENT_TYPE, "application/json")
            .body(Full::new(body))
            .expect("escaped paths are valid");
        let response = self
            .connection
            .fetch(request, REQUEST_TIMEOUT, MAX_RESPONSE_BYTES)
            .await
            .map_err(|error| no_response(&self.socket, error))?;
        if response.status().is_success() {
            Ok(json_body(&response))
        } else {
            Err(rejection(&response))
        }
    }
}

/// Parses the body as JSON, or returns `Null`.
fn json_body(response: &Response<Bytes>) -> Value {
    serde_json::from_slice(response.body()).unwrap_or(Value::Null)
}

fn rejection(response: &Response<Bytes>) -> ClientError {
    let (status, json) = (response.status(), json_body(response));
    let field = |name: &str| json["error"][name].as_str().map(str::to_owned);
    ClientError::Rejected {
        code: field("code").unwrap_or_else(|| status.as_str().to_owned()),
        message: field("message").unwrap_or_else(|| format!("the daemon responded with {status}")),
    }
}

fn no_response(socket: &Path, error: HttpError) -> ClientError {
    ClientError::NoResponse {
        socket: socket.to_owned(),
        reason: match error {
            HttpError::Timeout(timeout) => format!("timed out after {timeout:?}"),
            error => error.to_string(),
        },
    }
}

fn permission_hint(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::PermissionDenied => "; run this as the daemon's user",
        _ => "",
    }
}
