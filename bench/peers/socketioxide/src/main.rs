//! Socketioxide as an application would set it up, on hyper and a tokio runtime with its default
//! worker threads. Takes the same requests as the Socket.IO peer, but authenticates nobody.
//!
//! Prints `{"port", "version"}` once it serves. Errors end it: it is for measuring only.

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
/// The release that `Cargo.lock` pins.
const VERSION: &str = "0.18.9";

/// The body of an emit, as the other servers take it.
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
        // HTTP until it ends or becomes a WebSocket.
        let serving = http1::Builder::new().serve_connection(TokioIo::new(stream), app);
        tokio::spawn(serving.with_upgrades());
    }
}

/// A middleware, as it is over before the client is told that it is connected and subscribes. The
/// connect handler itself is spawned, and loses the events of a client that is faster.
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
    // It fails when a client's queue is full; the load generator then misses the event.
    io.to(emit.room).emit(emit.event, &emit.data).await.ok();
    (StatusCode::ACCEPTED, Json(json!({})))
}
