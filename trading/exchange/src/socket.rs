//! WebSocket upgrades for the brokers' streams.

use hyper::{Request, StatusCode, body::Incoming, upgrade::Upgraded};
use hyper_util::rt::TokioIo;
use serde_json::json;
use tidings_trading_common::http::{self, HttpResponse};
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{Error, handshake::server::create_response_with_body, protocol::Role},
};

pub(super) type UpgradedWebSocket = WebSocketStream<TokioIo<Upgraded>>;

/// Returns the upgrade response, and runs `serve` on the resulting WebSocket in a new task.
pub(super) fn accept_upgrade<F>(
    request: &mut Request<Incoming>,
    serve: impl FnOnce(UpgradedWebSocket) -> F + Send + 'static,
) -> HttpResponse
where
    F: Future<Output = Result<(), Error>> + Send + 'static,
{
    let Ok(response) = create_response_with_body(request, Default::default) else {
        let message = json!({"message": "this endpoint requires a WebSocket upgrade"});
        return http::json_response(StatusCode::BAD_REQUEST, &message);
    };
    let upgrade = hyper::upgrade::on(request);
    tokio::spawn(async move {
        if let Ok(upgraded) = upgrade.await {
            let io = TokioIo::new(upgraded);
            let socket = WebSocketStream::from_raw_socket(io, Role::Server, None).await;
            // An error only means that the client disconnected.
            let _ = serve(socket).await;
        }
    });
    response
}
