//! From a request to a linked backend.

use std::{sync::Arc, time::Duration};

use hyper::{HeaderMap, Request, header::HeaderValue, http::request::Parts};
use tokio::net::TcpStream;
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use super::{Api, authorize::Origin, error::ApiRefusal, listener, response::Response};
use crate::{
    app::keys::Scope,
    http::upgrade,
    link::{Hello, Link, Public},
};

/// The header that says where a key is, as a URL.
const KEY_FILE: &str = "tidings-key-file";

/// How soon a link ends after its key was revoked.
const CHECK_EVERY: Duration = Duration::from_secs(2);

/// Answers with an upgrade, and serves the link behind it.
pub(super) fn answer(
    api: Arc<Api>,
    head: Parts,
    shutdown: CancellationToken,
) -> Result<Response, ApiRefusal> {
    let accepted = upgrade::is_upgrade(&head.headers).then(|| upgrade::accept(&head.headers));
    let Some(accepted) = accepted.flatten() else {
        return Err(ApiRefusal::params(
            "a link is a WebSocket; see docs/link.md",
        ));
    };
    tokio::spawn(async move {
        let headers = head.headers.clone();
        let Ok(upgraded) = hyper::upgrade::on(Request::from_parts(head, ())).await else {
            return;
        };
        let Some((stream, ahead)) = listener::taken_over(upgraded) else {
            return;
        };
        let node = &api.node;
        let link = Link {
            hello: Hello::new(node.name(), public(&api)),
            local: node.local.clone(),
            relay: node.relay().clone(),
            ahead,
            draining: shutdown,
            // Keys are looked at here, whoever serves the link.
            revoked: AbortOnDropHandle::new(tokio::spawn(async move {
                revoked(&api, &headers).await;
            })),
        };
        match listener::as_tcp(stream).map(TcpStream::into_std) {
            Ok(Ok(stream)) => link.serve_on_shard(stream).await,
            Ok(Err(_)) => {}
            Err(stream) => link.serve(stream).await,
        }
    });
    Ok(accepted.map(http_body_util::Either::Left))
}

/// Tells a program on this machine where a key is that it may be able to read.
pub(super) fn tell_of_key(api: &Api, from: Origin, headers: &mut HeaderMap) {
    let file = api.accounts.keys().machine_file();
    let file = file.filter(|_| from.ip.to_canonical().is_loopback());
    if let Some(file) = file.and_then(|file| HeaderValue::from_str(&file).ok()) {
        headers.insert(KEY_FILE, file);
    }
}

/// Where clients reach the node, and how the backend can pass them on.
fn public(api: &Api) -> Public {
    let (node, access) = (&api.node, api.access.now());
    let shown = node.certificate.shown.as_ref();
    let name = shown.and_then(|shown| shown.now().name.clone());
    Public {
        port: node.public.get().map_or(0, |address| address.port()),
        path: api.path.clone(),
        secure: shown.is_some(),
        name: name.or_else(|| api.domain.clone()),
        trusted_proxies: access
            .trust
            .proxies
            .iter()
            .map(ToString::to_string)
            .collect(),
        client_ip_header: access.trust.header.to_string(),
    }
}

/// Ready once a key does not allow it any more.
async fn revoked(api: &Api, headers: &HeaderMap) {
    loop {
        tokio::time::sleep(CHECK_EVERY).await;
        if super::authorize(api, Scope::Backend, headers)
            .await
            .is_err()
        {
            return;
        }
    }
}
