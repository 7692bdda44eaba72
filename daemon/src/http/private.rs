//! The private listener: the HTTP API for backends and operators, health and metrics; and the admin
//! socket, through which the command line reaches a running daemon.
//!
//! | module | what it is |
//! |---|---|
//! | `routes` | every route, as `routes.json` declares it |
//! | `description` | PURE: the same as OpenAPI has it |
//! | `fields`, `query` | PURE: what a request brings, each complaint naming its field |
//! | `command` | PURE: an emit's JSON → what is to be sent |
//! | `emit`, `stream` | one, many, and as many as the caller likes |
//! | `body`, `lines` | a body as a whole, and as lines |
//! | `repeats` | idempotency keys |
//! | `typed` | emits of the trading profile |
//! | `sessions`, `look`, `act` | sessions; rooms, sockets and users; acts on them |
//! | `backends`, `hooks` | which servers are linked, and which URLs are told of clients |
//! | `executors` | what programs that take orders to brokers say of themselves |
//! | `backup` | the store as one file |
//! | `link` | from a request to a linked backend |
//! | `listen` | connections |
//! | `plain` | short emits, answered before hyper is asked for |
//! | `authorize`, `login` | who may ask: keys, and admins at the page |
//! | `page` | the files of the admin page |
//! | `overview` | what the page shows of the node |
//! | `status`, `certificate` | detailed health, metrics; what of them is about TLS |
//! | `figures` | PURE: tables of what Prometheus reads |
//! | `reload` | the settings, read anew |
//! | `cluster`, `slots`, `history` | the nodes; recoverable rooms; what one holds |
//! | `finish` | work that is done though its caller has left |
//! | `answer`, `refusal` | what goes back |

mod admin_page;
mod authorize;
pub(in crate::http) mod backup;
mod body;
mod certificate;
pub(in crate::http) mod cluster;
mod detached;
mod emit;
mod emit_command;
mod error;
mod fast_path;
mod fields;
mod history;
mod hooks;
mod idempotency;
mod inspect;
mod lines;
mod link;
mod linked_servers;
mod listener;
mod login;
mod metrics;
mod mongo;
mod openapi;
mod overview;
mod query;
pub(crate) mod reload;
mod response;
mod routes;
mod sessions;
pub(in crate::http) mod slots;
mod socket_actions;
pub(in crate::http) mod status;
mod stream;
mod traders;
mod trading_routes;

use std::{collections::BTreeMap, panic::AssertUnwindSafe, path::PathBuf, sync::Arc};

use bytes::Bytes;
use futures_util::FutureExt;
use hyper::{HeaderMap, Request, body::Incoming, header::AUTHORIZATION, http::request::Parts};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::{body_budget::Bodies, public_state::Access};
use crate::{
    app::{
        accounts::Accounts,
        keys::{Caller, KeyRefusal, Scope},
    },
    clock::now_ms,
    config::{Channel, Config},
    http::health,
    node::Node,
    prometheus,
    reloadable::Live,
};
use authorize::{By, Origin};
use detached::Finish;
use emit_command::{ID_HEADER, accept_id};
use error::ApiRefusal;
use idempotency::Repeats;
use query::Query;
pub(super) use response::JsonAnswer;
use response::Response;
use routes::{Call, Params, Route};
use status::Counts;

/// What the API works on.
pub(crate) struct Api {
    pub(super) node: Arc<Node>,
    pub(super) accounts: Accounts,
    /// Whom the public listener lets in.
    access: Live<Access>,
    /// The channels, whose rooms typed emits go to.
    channels: Live<BTreeMap<String, Channel>>,
    /// The data folder, for backups.
    data_dir: PathBuf,
    /// Bytes in a body, or in a line of a stream.
    body_limit: usize,
    /// Bytes in the head of a request.
    header_limit: usize,
    /// Room for all of them.
    bodies: Bodies,
    /// Emits that carried an idempotency key.
    repeats: Repeats,
    /// What was asked and how it went.
    counts: Counts,
    /// What executors say of themselves.
    executors: traders::Executors,
    /// The path of Socket.IO on the public listener.
    path: String,
    /// What a certificate from a CA is for, if there is to be one.
    domain: Option<String>,
    /// The way to whoever reads the settings anew.
    reload: Option<mpsc::Sender<reload::ReloadRequest>>,
}

impl Api {
    /// The API of a node.
    pub(crate) fn new(
        node: Arc<Node>,
        accounts: Accounts,
        channels: Live<BTreeMap<String, Channel>>,
        access: Live<Access>,
        config: &Config,
    ) -> Self {
        Self {
            node,
            accounts,
            access,
            channels,
            data_dir: config.node.data_dir.clone(),
            body_limit: config.limits.api_body,
            header_limit: config.limits.header,
            bodies: Bodies::new(config.limits.api_body),
            repeats: Repeats::default(),
            counts: Counts::default(),
            executors: traders::Executors::default(),
            path: config.listen.path.clone(),
            domain: config.acme.domains.first().cloned(),
            reload: None,
        }
    }
}

/// Answers a request on the private listener.
async fn answer(
    api: Arc<Api>,
    request: Request<Incoming>,
    from: Origin,
    shutdown: CancellationToken,
) -> Response {
    let (head, mut body) = request.into_parts();
    if let Some(file) = admin_page::answer(&head) {
        return file;
    }
    let has_no_key = !head.headers.contains_key(AUTHORIZATION);
    let answered = match admit(&api, &head, from).await {
        Ok(asked) => handle(api.clone(), asked, head, body, shutdown).await,
        Err(refusal) => {
            body::discard(&head.headers, &mut body).await;
            Err(refusal)
        }
    };
    let mut response = answered.unwrap_or_else(|refusal| refusal.response());
    if has_no_key && response.status() == hyper::StatusCode::UNAUTHORIZED {
        link::tell_of_key(&api, from, response.headers_mut());
    }
    api.counts.request(response.status());
    response
}

/// What is asked for, and by whom.
struct ApiRequest {
    route: &'static Route,
    params: Params,
    query: Query,
    by: By,
    from: Origin,
}

/// What a request asks for, if its key or its session allows it.
async fn admit(api: &Api, head: &Parts, from: Origin) -> Result<ApiRequest, ApiRefusal> {
    let headers = head
        .headers
        .iter()
        .map(|(name, value)| name.as_str().len() + value.len() + 4);
    let target = head.uri.path_and_query().map_or(0, |it| it.as_str().len());
    if target + headers.sum::<usize>() > api.header_limit {
        return Err(ApiRefusal::header_too_large(api.header_limit));
    }
    let (route, params) = routes::find(head.method.as_str(), head.uri.path())?;
    if route.call.is_login() {
        authorize::own_origin(head)?;
    }
    let by = authorize::enter(api, route, head, from).await?;
    Ok(ApiRequest {
        route,
        params,
        query: route.query(head.uri.query())?,
        by,
        from,
    })
}

async fn handle(
    api: Arc<Api>,
    asked: ApiRequest,
    head: Parts,
    body: Incoming,
    shutdown: CancellationToken,
) -> Result<Response, ApiRefusal> {
    let ApiRequest {
        route,
        params,
        query,
        by,
        from,
    } = asked;
    if route.call == Call::Link {
        return link::answer(api, head, shutdown);
    }
    let id = head.headers.get(ID_HEADER);
    let id = id.map(|id| String::from_utf8_lossy(id.as_bytes()).into_owned());
    if route.call == Call::EmitStream {
        let id = id.map(|id| accept_id(ID_HEADER, id)).transpose()?;
        let body = body::open(&head.headers, body).await?;
        let (out, lines) = mpsc::channel(stream::PIECES);
        tokio::spawn(stream::run(api, head.headers, id, body, out, shutdown));
        return Ok(response::stream(lines));
    }
    let limit = match route.call.is_login() {
        true => login::MAX_BODY.min(api.body_limit),
        false => api.body_limit,
    };
    let (body, taken) = body::read(&api.bodies, &head.headers, body, limit).await?;
    if route.call.is_login() {
        return login::answer(&api, route.call, &head, from, &body).await;
    }
    if route.call == Call::Backup {
        return backup::answer(&api).await;
    }
    let work = async move {
        let on = params.first().cloned();
        let done = perform(&api, route.call, params, &query, id, body).await;
        drop(taken);
        authorize::note(&by, from, route, on.as_deref(), &done);
        done
    };
    // One that panics is a request that failed, not a connection.
    let work = Finish::new(AssertUnwindSafe(work).catch_unwind());
    work.await.unwrap_or_else(|_| Err(ApiRefusal::internal()))
}

/// Whether the key of a request has a scope.
async fn authorize(api: &Api, scope: Scope, headers: &HeaderMap) -> Result<(), ApiRefusal> {
    Ok(caller(api, headers).await?.require(scope)?)
}

/// Whose key a request carries.
async fn caller(api: &Api, headers: &HeaderMap) -> Result<Caller, KeyRefusal> {
    let header = headers
        .get(AUTHORIZATION)
        .and_then(|header| header.to_str().ok());
    let token = header.and_then(bearer).ok_or(KeyRefusal::Unauthorized)?;
    api.accounts.keys().verify(token, now_ms()).await
}

/// The token of `Bearer TOKEN` (RFC 6750); the scheme's case does not matter.
fn bearer(header: &str) -> Option<&str> {
    let (scheme, token) = header.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

/// Does what is asked for at a route.
async fn perform(
    api: &Arc<Api>,
    call: Call,
    params: Params,
    query: &Query,
    id: Option<String>,
    body: Bytes,
) -> Result<Response, ApiRefusal> {
    let param = |index: usize| params.get(index).map(String::as_str).unwrap_or_default();
    let answer = match call {
        Call::Health | Call::HealthReady | Call::HealthLive => {
            let probe = match call {
                Call::HealthLive => health::Probe::Liveness,
                _ => health::Probe::Readiness,
            };
            return Ok(health::answer(&api.node, probe).map(http_body_util::Either::Left));
        }
        Call::Metrics => {
            return Ok(status::metrics(api).await.response_as(prometheus::TYPE));
        }
        Call::HealthDetailed => status::detailed(api).await,
        Call::Description => Ok(JsonAnswer::ok(&openapi::document())),
        Call::Overview => overview::show(api).await,
        Call::Executors => traders::show(api),
        Call::Report => traders::report(api, param(0), &body),
        Call::Flatten => traders::flatten(api, param(0), &body),
        Call::Cluster => cluster::show(api).await,
        Call::Slots => slots::show(api).await,
        Call::Forget => slots::forget(api, param(0)).await,
        Call::EmitStream | Call::Backup | Call::Link => {
            unreachable!("their answers come in pieces")
        }
        Call::AdminLogin | Call::AdminLogout | Call::AdminSession | Call::RenewAdminSession => {
            unreachable!("they need the request's head")
        }
        Call::Emit
        | Call::EmitBatch
        | Call::Portfolio
        | Call::TradeExecuted
        | Call::TradeFailed
        | Call::Notice
        | Call::Quote
        | Call::UserQuote => emit_at(api, call, &params, id, &body).await,
        Call::CreateSession => sessions::create(api, &body).await,
        Call::Session => sessions::show(api, param(0)).await,
        Call::DeleteSession => sessions::delete(api, param(0)).await,
        Call::DeleteSessions => sessions::delete_all(api, param(0)).await,
        Call::Rooms => inspect::rooms(api, query).await,
        Call::Room => inspect::room(api, param(0), query).await,
        Call::Presence => inspect::presence(api, param(0), query).await,
        Call::History => history::show(api, param(0), query).await,
        Call::Join => socket_actions::join(api, param(0), &body).await,
        Call::Leave => socket_actions::leave(api, param(0), &body).await,
        Call::Sockets => inspect::sockets(api, query).await,
        Call::Socket => inspect::socket(api, param(0)).await,
        Call::DisconnectSocket => socket_actions::disconnect_socket(api, param(0), &body).await,
        Call::User => inspect::user(api, param(0), query).await,
        Call::DisconnectUser => socket_actions::disconnect_user(api, param(0), &body).await,
    };
    answer.map(JsonAnswer::response)
}

/// Emits what is the whole body of a request.
async fn emit_at(
    api: &Arc<Api>,
    call: Call,
    params: &Params,
    id: Option<String>,
    body: &[u8],
) -> emit::Outcome {
    let id = id.map(|id| accept_id(ID_HEADER, id)).transpose()?;
    match call {
        Call::Emit => emit::one(api, id, body).await,
        Call::EmitBatch => emit::batch(api, id.as_deref(), body).await,
        _ => trading_routes::answer(api, call, params, id, body).await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_come_after_the_scheme() {
        for (header, token) in [
            ("Bearer tk_a_b", Some("tk_a_b")),
            ("bearer  tk", Some("tk")),
            ("Basic dTpw", None),
            ("Bearer", None),
            ("tk_a_b", None),
        ] {
            assert_eq!(bearer(header), token);
        }
    }
}
