//! Route table of the private API, loaded from `routes.json`. The OpenAPI document is generated
//! from the same file.

use std::{borrow::Cow, collections::BTreeMap, sync::LazyLock};

use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::{error::ApiError, query::Query};
use crate::auth::keys::Scope;

/// The operation that a route performs. Serialized as its OpenAPI `operationId`.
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
    LogOutDevice,
    Rooms,
    OccupiedRooms,
    Room,
    Presence,
    History,
    DeleteHistory,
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
    Tail,
}

impl Operation {
    /// Returns whether this is an emit whose body is read in full rather than streamed.
    pub(super) fn is_non_streaming_emit(self) -> bool {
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

    /// Returns whether this reads or changes the cluster's sockets, rooms or sessions. The other
    /// operations are for operators, and work in every state of the node.
    pub(super) fn is_cluster_call(self) -> bool {
        !self.is_admin_session_route()
            && !matches!(
                self,
                Self::Health
                    | Self::HealthReady
                    | Self::HealthLive
                    | Self::HealthDetailed
                    | Self::Metrics
                    | Self::Description
                    | Self::Overview
                    | Self::Executors
                    | Self::Report
                    | Self::Flatten
                    | Self::Cluster
                    | Self::Slots
                    | Self::Forget
                    | Self::Backup
                    | Self::Link
                    | Self::Tail
            )
    }

    /// Returns whether this is one of the admin page's session routes.
    pub(super) fn is_admin_session_route(self) -> bool {
        matches!(
            self,
            Self::AdminLogin | Self::AdminLogout | Self::AdminSession | Self::RenewAdminSession
        )
    }
}

/// A route's method, path, authorization and documentation.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Route {
    pub(super) method: String,
    /// Path pattern. A segment in braces matches any non-empty text.
    pub(super) path: String,
    #[serde(rename = "call")]
    pub(super) operation: Operation,
    /// Scope that the API key must have, or `None` if no key is needed.
    #[serde(deserialize_with = "Option::deserialize")]
    #[serde(rename = "scope")]
    pub(super) required_scope: Option<Scope>,
    /// Whether an admin session may be used instead of an API key. Routes that return secrets,
    /// alter the node itself or act on behalf of users always need a key. Without a scope, only
    /// an admin session is accepted.
    #[serde(default)]
    #[serde(rename = "page")]
    pub(super) allows_admin_session: bool,
    #[serde(rename = "tag")]
    pub(super) openapi_tag: String,
    pub(super) summary: String,
    pub(super) description: Option<String>,
    /// Names of this route's parameters, which are defined in the route table's shared parameters.
    #[serde(default)]
    #[serde(rename = "parameters")]
    pub(super) parameter_names: Vec<String>,
    /// Schema of the request body, if there is one.
    #[serde(rename = "body")]
    pub(super) body_schema: Option<Value>,
    /// Whether the body may be omitted.
    #[serde(default)]
    #[serde(rename = "optional")]
    pub(super) is_body_optional: bool,
    /// Content type of the request and response, if it is not JSON.
    pub(super) r#type: Option<String>,
    /// Responses by status, inline or by the name of a shared one. Errors common to all routes are
    /// omitted.
    #[serde(rename = "answers")]
    pub(super) responses: Map<String, Value>,
}

/// The contents of `routes.json`. See [`openapi`](super::openapi) for its schema shorthand.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RouteTable {
    /// All routes, with the most frequently used first.
    pub(super) routes: Vec<Route>,
    /// Shared parameters: location (`path`, `query` or `header`), name, description and schema.
    #[serde(rename = "parameters")]
    pub(super) shared_parameters: BTreeMap<String, (String, String, String, Value)>,
    /// Shared responses: description, schema and headers.
    #[serde(rename = "answers")]
    pub(super) shared_responses: Map<String, Value>,
    #[serde(rename = "schemas")]
    pub(super) shared_schemas: Map<String, Value>,
    /// Static parts of the OpenAPI document, to which the generated paths and components are added.
    #[serde(rename = "document")]
    pub(super) base_openapi_document: Value,
}

/// The route table, parsed on first use.
pub(super) static ROUTES: LazyLock<RouteTable> = LazyLock::new(|| {
    serde_json::from_str(include_str!("routes.json")).expect("routes.json is validated by tests")
});

impl Route {
    /// Parses a query string, allowing only this route's parameters.
    pub(super) fn parse_query(&self, query: Option<&str>) -> Result<Query, ApiError> {
        let known = self
            .parameter_names
            .iter()
            .map(|name| &ROUTES.shared_parameters[name]);
        let known = known.filter(|(location, ..)| location == "query");
        let known: Vec<&str> = known.map(|(_, name, ..)| name.as_str()).collect();
        Query::parse(query, &known)
    }
}

/// Decoded path segments that matched the braces of a route's pattern, in order.
pub(super) type PathParams = Vec<String>;

/// Finds the route for a request, and extracts its path parameters.
pub(super) fn find_route(
    method: &str,
    path: &str,
) -> Result<(&'static Route, PathParams), ApiError> {
    // Fast path: the most frequently used route has no parameters.
    let busiest = ROUTES.routes.first();
    if let Some(route) = busiest.filter(|route| route.path == path && route.method == method) {
        return Ok((route, PathParams::new()));
    }
    let segments = decode_path_segments(path)?;
    // HEAD is routed like GET, and hyper omits the body.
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

/// Splits a path into percent-decoded segments.
fn decode_path_segments(path: &str) -> Result<Vec<Cow<'_, str>>, ApiError> {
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
                .replace("{device}", "EUR%2FUSD")
                .replace("{symbol}", "EUR%2FUSD");
            let path = path
                .replace("{room}", "quote:%C3%A9")
                .replace("{channel}", "a%2Fb")
                .replace("{node}", "a%2Fb")
                .replace("{name}", "a%2Fb");
            let (found, params) = find_route(&route.method, &path).unwrap();
            assert_eq!(found.operation, route.operation, "{path}");
            assert_eq!(params.len(), route.path.matches('{').count());
            for (param, name) in params.iter().zip(["a/b", "EUR/USD"]) {
                assert!(
                    param == name || param == "EUR/USD" || param == "quote:é",
                    "{param}"
                );
            }
        }
        let (found, params) = find_route("HEAD", "/api/v1/users/a").unwrap();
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
            let error = find_route(method, path)
                .map(|(route, _)| route.operation)
                .unwrap_err();
            let response = error.to_http_response();
            assert_eq!(response.status(), status, "{method} {path}");
            let found = response
                .headers()
                .get("allow")
                .map(|allow| allow.to_str().unwrap());
            assert_eq!(found, allow, "{method} {path}");
        }
    }
}
