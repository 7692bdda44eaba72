//! HTTP client for the daemon's admin socket.

use std::{
    fs::File,
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{
    Request, Response,
    header::{CONTENT_TYPE, HOST},
};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tidings_common::http_client::{Connection, HttpError, read_body, with_timeout};
use tokio::net::UnixStream;

use super::AdminError;
use crate::{
    auth::admin_rpc::AdminCall,
    cli::backup::write_chunk,
    http::bodies::{ErrorBody, ErrorDetail},
};

/// Response size limit, far above a page of sessions or the user list of a large node.
const MAX_RESPONSE_BYTES: usize = 256 << 20;

/// Timeout for one request to the daemon. Generous, because hashing a password can take seconds on
/// a busy machine.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Method, path and optional JSON body of an HTTP request.
type HttpRequestParts = (&'static str, String, Option<Value>);

/// A connection to the admin socket.
pub(super) struct AdminSocketClient {
    connection: Connection,
    socket_path: PathBuf,
}

/// Error from a request to the daemon. Nothing has changed, except possibly after `NoResponse` and
/// `InvalidResponse`.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ClientError {
    /// No daemon is listening, so the store may be opened directly.
    #[error("no daemon is listening on {}", .0.display())]
    DaemonNotRunning(PathBuf),
    /// Connecting to the socket failed.
    #[error("cannot connect to {}: {error}{}", socket_path.display(), socket_permission_hint(error))]
    Unreachable {
        socket_path: PathBuf,
        error: io::Error,
    },
    /// The request timed out or the connection closed. The call may have been performed.
    #[error("the daemon on {} did not answer: {reason}", socket_path.display())]
    NoResponse {
        socket_path: PathBuf,
        /// The underlying error.
        reason: String,
    },
    /// The call was performed, but its response has an unexpected shape.
    #[error("cannot read the daemon's response: {0}")]
    InvalidResponse(serde_json::Error),
    /// The daemon returned an error.
    #[error("{message}")]
    Rejected {
        /// Machine-readable error code.
        code: String,
        /// Human-readable error message.
        message: String,
    },
}

impl AdminSocketClient {
    /// Connects to the admin socket at `socket`.
    pub(super) async fn connect(socket: &Path) -> Result<Self, ClientError> {
        let stream = UnixStream::connect(socket)
            .await
            .map_err(|error| match error.kind() {
                io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused => {
                    ClientError::DaemonNotRunning(socket.to_owned())
                }
                _ => ClientError::Unreachable {
                    socket_path: socket.to_owned(),
                    error,
                },
            })?;
        let connection = Connection::handshake(stream).await;
        Ok(Self {
            connection: connection.map_err(|error| no_response_error(socket, error))?,
            socket_path: socket.to_owned(),
        })
    }

    /// Sends an account call and returns the response.
    pub(super) async fn send_account_call(
        &mut self,
        call: &AdminCall,
    ) -> Result<Value, ClientError> {
        self.request_json(call.to_http_request()).await
    }

    /// Sends a request without a body and returns the response.
    pub(super) async fn request_without_body(
        &mut self,
        method: &'static str,
        path: &str,
    ) -> Result<Value, ClientError> {
        self.request_json((method, path.to_owned(), None)).await
    }

    /// Streams the response for `path` into `out`.
    pub(super) async fn download(&mut self, path: &str, out: &mut File) -> Result<(), AdminError> {
        let request = Request::builder()
            .uri(path)
            .header(HOST, "tidings")
            .body(Full::default())
            .expect("the path is valid");
        let failed = |error| no_response_error(&self.socket_path, error);
        let response = with_timeout(REQUEST_TIMEOUT, self.connection.send(request)).await;
        let response = response.map_err(failed)?;
        if !response.status().is_success() {
            let response = read_body(response, MAX_RESPONSE_BYTES).await;
            return Err(rejection_error(&response.map_err(failed)?).into());
        }
        let mut body = response.into_body();
        loop {
            // The timeout applies to each frame, because a backup can be arbitrarily large.
            let frame = with_timeout(REQUEST_TIMEOUT, async {
                let frame = body.frame().await.transpose();
                frame.map_err(|error| HttpError::IncompleteResponse(error.into()))
            });
            let Some(frame) = frame.await.map_err(failed)? else {
                return Ok(());
            };
            if let Some(bytes) = frame.data_ref() {
                write_chunk(out, bytes)?;
            }
        }
    }

    /// Sends a request and returns the response.
    pub(super) async fn request_json(
        &mut self,
        (method, path, body): HttpRequestParts,
    ) -> Result<Value, ClientError> {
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
            .map_err(|error| no_response_error(&self.socket_path, error))?;
        if response.status().is_success() {
            Ok(parse_json_body(&response))
        } else {
            Err(rejection_error(&response))
        }
    }
}

/// Parses the body as JSON, or returns `Null`.
fn parse_json_body(response: &Response<Bytes>) -> Value {
    serde_json::from_slice(response.body()).unwrap_or(Value::Null)
}

/// Reads a response as the type that the daemon wrote.
pub(super) fn parse_response<T: DeserializeOwned>(response: &Value) -> Result<T, ClientError> {
    T::deserialize(response).map_err(ClientError::InvalidResponse)
}

fn rejection_error(response: &Response<Bytes>) -> ClientError {
    let status = response.status();
    let body = parse_response(&parse_json_body(response)).unwrap_or_else(|_| {
        ErrorBody::new(
            status.as_str(),
            &format!("the daemon responded with {status}"),
        )
    });
    let ErrorDetail { code, message } = body.error;
    ClientError::Rejected { code, message }
}

fn no_response_error(socket: &Path, error: HttpError) -> ClientError {
    ClientError::NoResponse {
        socket_path: socket.to_owned(),
        reason: match error {
            HttpError::Timeout(timeout) => format!("timed out after {timeout:?}"),
            error => error.to_string(),
        },
    }
}

fn socket_permission_hint(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::PermissionDenied => "; run this as the daemon's user",
        _ => "",
    }
}
