//! Every route of the private API, as `routes.json` declares it: who may ask there and what for. The served
//! description is made of the same.

use std::{borrow::Cow, collections::BTreeMap, sync::LazyLock};

use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::{error::ApiError, query::Query};
use crate::app::keys::Scope;

/// What is done at a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Operation {
    Emit,
    EmitBatch,
    EmitStream,
    Portfolio,
    TradeExecuted,
    TradeFailed,
    Notice,
    Quote,
    UserQuote,
    CreateSession,
    Session,
    DeleteSession,
    DeleteSessions,
    Rooms,
    Room,
    Presence,
    History,
    Join,
    Leave,
    Sockets,
    Socket,
    DisconnectSocket,
    User,
    DisconnectUser,
    Health,
    HealthReady,
    HealthLive,
    HealthDetailed,
    Metrics,
    Description,
    Overview,
    Executors,
    Report,
    Flatten,
    Cluster,
    Slots,
    Forget,
    Backup,
    Link,
    AdminLogin,
    AdminLogout,
    AdminSession,
    RenewAdminSession,
}

impl Operation {
    /// Whether it emits what is the whole body of its request.
    pub(super) fn is_buffered_emit(self) -> bool {
        matches!(
            self,
            Self::Emit
                | Self::EmitBatch
                | Self::Portfolio
                | Self::TradeExecuted
                | Self::TradeFailed
                | Self::Notice
                | Self::Quote
                | Self::UserQuote
        )
    }

    /// Whether it is about the login at the page itself.
    pub(super) fn is_login(self) -> bool {
        matches!(
            self,
            Self::AdminLogin | Self::AdminLogout | Self::AdminSession | Self::RenewAdminSession
        )
    }
}

/// One route.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Route {
    pub(super) method: String,
    /// Steps in braces stand for any text.
    pub(super) path: String,
    #[serde(rename = "call")]
    pub(super) operation: Operation,
    /// What a key must allow; null if no key is needed.
    #[serde(deserialize_with = "Option::deserialize")]
    pub(super) scope: Option<Scope>,
    /// Whether the session of an admin at the page may do it, as a key with the scope may. What hands out
    /// secrets, changes what the node is, or speaks for users, needs a key.
    #[serde(default)]
    #[serde(rename = "page")]
    pub(super) allows_admin_session: bool,
    pub(super) tag: String,
    pub(super) summary: String,
    pub(super) description: Option<String>,
    /// Names of shared parameters.
    #[serde(default)]
    pub(super) parameters: Vec<String>,
    /// The schema of the body, if it takes one.
    pub(super) body: Option<Value>,
    /// Whether the body may be left out.
    #[serde(default)]
    #[serde(rename = "optional")]
    pub(super) body_optional: bool,
    /// The type of the body and of what is answered, if that is no JSON.
    pub(super) r#type: Option<String>,
    /// By status: a shared answer's name, or a new one. What all routes may answer is left out.
    #[serde(rename = "answers")]
    pub(super) responses: Map<String, Value>,
}

/// What `routes.json` holds. [`description`](super::description) says how schemas are written there.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RouteTable {
    /// The busiest first.
    pub(super) routes: Vec<Route>,
    /// Where each stands (`path`, `query`, `header`), its name there, what it is for, and its schema.
    pub(super) parameters: BTreeMap<String, (String, String, String, Value)>,
    /// What it means, the schema and the headers of each.
    #[serde(rename = "answers")]
    pub(super) responses: Map<String, Value>,
    pub(super) schemas: Map<String, Value>,
    /// What else the served description says.
    pub(super) document: Value,
}

/// All routes.
pub(super) static ROUTES: LazyLock<RouteTable> = LazyLock::new(|| {
    serde_json::from_str(include_str!("routes.json")).expect("a test reads the same file")
});

impl Route {
    /// Reads the query of a request, which has none but the route's parameters.
    pub(super) fn query(&self, query: Option<&str>) -> Result<Query, ApiError> {
        let known = self.parameters.iter().map(|name| &ROUTES.parameters[name]);
        let known = known.filter(|(location, ..)| location == "query");
        let known: Vec<&str> = known.map(|(_, name, ..)| name.as_str()).collect();
        Query::parse(query, &known)
    }
}

/// The texts of a path that stand where the route has braces, in order.
pub(super) type PathParams = Vec<String>;

/// The route of a request.
pub(super) fn find(method: &str, path: &str) -> Result<(&'static Route, PathParams), ApiError> {
    // The busiest has nothing to take apart.
    let busiest = ROUTES.routes.first();
    if let Some(route) = busiest.filter(|route| route.path == path && route.method == method) {
        return Ok((route, PathParams::new()));
    }
    let segments = segments(path)?;
    // What answers to GET answers to HEAD; the body is left out on the way.
    let method = if method == "HEAD" { "GET" } else { method };
    let mut allow: Vec<&str> = Vec::new();
    for route in &ROUTES.routes {
        let Some(params) = match_path(&route.path, &segments) else {
            continue;
        };
        if route.method == method {
            return Ok((route, params));
        }
        allow.push(&route.method);
    }
    if allow.is_empty() {
        return Err(ApiError::not_found("there is nothing at this path"));
    }
    Err(ApiError::method_not_allowed(allow.join(", ")))
}

/// The steps of a path, each without its escapes.
fn segments(path: &str) -> Result<Vec<Cow<'_, str>>, ApiError> {
    let decode = |segment| percent_decode_str(segment).decode_utf8();
    let segments: Result<Vec<_>, _> = path.split('/').map(decode).collect();
    segments.map_err(|_| ApiError::invalid_params("the path is not percent-encoded UTF-8"))
}

fn match_path(pattern: &str, segments: &[Cow<'_, str>]) -> Option<PathParams> {
    if pattern.split('/').count() != segments.len() {
        return None;
    }
    let mut params = Vec::new();
    for (expected, segment) in pattern.split('/').zip(segments) {
        match expected.starts_with('{') {
            true if segment.is_empty() => return None,
            true => params.push(segment.clone().into_owned()),
            false if expected != segment => return None,
            false => {}
        }
    }
    Some(params)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_every_route_with_its_path_params() {
        for route in &ROUTES.routes {
            let path = route
                .path
                .replace("{id}", "a%2Fb")
                .replace("{symbol}", "EUR%2FUSD");
            let path = path
                .replace("{room}", "quote:%C3%A9")
                .replace("{node}", "a%2Fb")
                .replace("{name}", "a%2Fb");
            let (found, params) = find(&route.method, &path).unwrap();
            assert_eq!(found.operation, route.operation, "{path}");
            assert_eq!(params.len(), route.path.matches('{').count());
            for (param, name) in params.iter().zip(["a/b", "EUR/USD"]) {
                assert!(
                    param == name || param == "EUR/USD" || param == "quote:é",
                    "{param}"
                );
            }
        }
        let (found, params) = find("HEAD", "/api/v1/users/a").unwrap();
        assert_eq!(
            (found.operation, params),
            (Operation::User, vec!["a".to_owned()])
        );
    }

    #[test]
    fn distinguishes_not_found_from_wrong_method() {
        for (method, path, status, allow) in [
            ("GET", "/", 404, None),
            ("GET", "/api/v1/emit", 405, Some("POST")),
            ("PUT", "/api/v1/sessions/a", 405, Some("GET, DELETE")),
            ("POST", "/api/v1/emit/", 404, None),
            ("POST", "/api/v1/users//portfolio", 404, None),
            ("POST", "//api/v1/emit", 404, None),
            ("GET", "/admin/users", 404, None),
            ("GET", "/api/v1/rooms/%ff", 400, None),
        ] {
            let error = find(method, path)
                .map(|(route, _)| route.operation)
                .unwrap_err();
            let response = error.http_response();
            assert_eq!(response.status(), status, "{method} {path}");
            let found = response
                .headers()
                .get("allow")
                .map(|allow| allow.to_str().unwrap());
            assert_eq!(found, allow, "{method} {path}");
        }
    }
}
