//! Socketioxide benchmark server, set up as an application would: on hyper, with tokio's default
//! worker threads. Accepts the same requests as the Socket.IO peer, but does not authenticate.
//!
//! Prints `{"port", "version"}` once it listens. Exits on any error: it is only for benchmarks.

use std::{convert::Infallible, error::Error, net::Ipv4Addr};

use axum::{Json, Router, extract::State, http::StatusCode, routing::post};
use hyper::server::conn::http1;
use hyper_util::{rt::TokioIo, service::TowerToHyperService};
use serde::Deserialize;
use serde_json::{Value, json};
use socketioxide::{
    SocketIo,
    extract::{AckSender, SocketRef},
    handler::ConnectHandler,
};
use tokio::net::TcpSocket;

const ROOM: &str = "bench";
const BACKLOG: u32 = 4096;
/// Socketioxide version pinned in `Cargo.lock`.
const VERSION: &str = "0.19.2";

/// Body of an emit request, in the same format as for the other servers.
#[derive(Deserialize)]
struct Emit {
    room: String,
    event: String,
    data: Value,
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let (layer, io) = SocketIo::new_layer();
    io.ns("/", (async || {}).with(on_connect));
    let app = Router::new()
        .route("/emit", post(emit))
        .with_state(io)
        .layer(layer);
    let socket = TcpSocket::new_v4()?;
    socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
    let listener = socket.listen(BACKLOG)?;
    let port = listener.local_addr()?.port();
    println!("{}", json!({ "port": port, "version": VERSION }));
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        let app = TowerToHyperService::new(app.clone());
        // Serve HTTP until the connection closes or is upgraded.
        let serving = http1::Builder::new().serve_connection(TokioIo::new(stream), app);
        tokio::spawn(serving.with_upgrades());
    }
}

/// Registers the subscribe handler. This is a middleware because middlewares finish before the
/// CONNECT reply is sent. A connect handler is spawned instead, and would miss the events of a fast
/// client.
async fn on_connect(socket: SocketRef) -> Result<(), Infallible> {
    socket.on(
        "subscribe:bench",
        async |socket: SocketRef, ack: AckSender| {
            socket.join(ROOM);
            let reply = json!({ "ok": true, "joined": [ROOM], "rejected": [] });
            ack.send(&reply).ok();
        },
    );
    Ok(())
}

async fn emit(State(io): State<SocketIo>, Json(emit): Json<Emit>) -> (StatusCode, Json<Value>) {
    // Fails when a client's queue is full; the load generator then reports the event as missing.
    io.to(emit.room).emit(emit.event, &emit.data).await.ok();
    (StatusCode::ACCEPTED, Json(json!({})))
}
