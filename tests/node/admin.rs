//! HTTP-level tests for the admin page: login, session permissions, CSRF protection and audit
//! logging. `admin_page` tests the page itself in a browser.

use serde_json::{Value, json};
use tidings_tests::raw_http::Response;
use tidings_tests::{
    Certificate, EXPECT_NOTHING_DURATION, NodeBuilder, RawHttpClient, RunningNode, eventually,
};

const ADMIN_PASSWORD: &str = "correct horse battery staple";

fn run_admin_command(node: &RunningNode, args: &[&str], input: &str) -> (bool, String) {
    let (status, out, errors) = node.run_cli(&[&["admin"], args].concat(), input);
    (status.success(), out + &errors)
}

async fn start_node_with_root_admin() -> RunningNode {
    let node = NodeBuilder::new().start().await;
    let args = ["add", "root", "--password-stdin"];
    let (added, output) = run_admin_command(&node, &args, ADMIN_PASSWORD);
    assert!(added, "{output}");
    node
}

/// A logged-in admin, holding the session cookie and CSRF token as a browser would.
struct AdminSession<'n> {
    node: &'n RunningNode,
    session_cookie: String,
    csrf_token: String,
}

impl<'n> AdminSession<'n> {
    async fn log_in_as_root(node: &'n RunningNode) -> AdminSession<'n> {
        let response = post_admin_login(node, "root", ADMIN_PASSWORD, &[]).await;
        assert_eq!(response.status, 200, "{}", response.text());
        AdminSession::from_login_response(node, &response)
    }

    fn from_login_response(node: &'n RunningNode, response: &Response) -> AdminSession<'n> {
        AdminSession {
            node,
            session_cookie: response.cookie(),
            csrf_token: response.json()["proof"]
                .as_str()
                .expect("CSRF token")
                .to_owned(),
        }
    }

    async fn send_request(&self, method: &str, path: &str) -> Response {
        let origin = admin_page_origin(self.node);
        let headers = [("Origin", &*origin), ("X-Admin-Proof", &self.csrf_token)];
        self.send_request_with_headers(method, path, &headers).await
    }

    async fn send_request_with_headers(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
    ) -> Response {
        let headers = [&[("Cookie", &*self.session_cookie)], headers].concat();
        RawHttpClient::request_on_new_connection(
            self.node.private_address(),
            method,
            path,
            &headers,
            b"",
        )
        .await
    }
}

fn admin_page_origin(node: &RunningNode) -> String {
    node.private_url()
}

async fn post_admin_login(
    node: &RunningNode,
    name: &str,
    password: &str,
    headers: &[(&str, &str)],
) -> Response {
    let origin = admin_page_origin(node);
    let own = [
        ("Origin", origin.as_str()),
        ("Content-Type", "application/json"),
    ];
    let body = json!({"username": name, "password": password}).to_string();
    let headers = [&own, headers].concat();
    RawHttpClient::request_on_new_connection(
        node.private_address(),
        "POST",
        "/admin/login",
        &headers,
        body.as_bytes(),
    )
    .await
}

fn parse_error_code(response: &Response) -> Value {
    response.json()["error"]["code"].take()
}

#[tokio::test]
async fn admin_actions_work_and_are_audit_logged() {
    let node = start_node_with_root_admin().await;
    let response = post_admin_login(&node, "root", ADMIN_PASSWORD, &[]).await;
    let cookie = response
        .header("set-cookie")
        .expect("a login sets a cookie");
    assert!(cookie.starts_with("tidings-admin-"), "{cookie}");
    assert!(
        cookie.ends_with("; Path=/; Max-Age=28800; HttpOnly; SameSite=Strict"),
        "{cookie}"
    );
    let admin = AdminSession::from_login_response(&node, &response);
    let session = admin.send_request("GET", "/admin/session").await.json();
    assert_eq!(
        (&session["name"], &session["proof"]),
        (&json!("root"), &json!(admin.csrf_token))
    );

    let mut alice = node.connect_with_new_session("alice").await;
    let mut bob = node.connect_with_new_session("bob").await;
    let overview = admin.send_request("GET", "/api/v1/overview").await.json();
    assert_eq!(overview["now"]["sockets"], 2, "{overview}");
    assert_eq!(overview["totals"]["connectsAccepted"], 2, "{overview}");
    let user = admin
        .send_request("GET", "/api/v1/users/alice")
        .await
        .json();
    let socket = &user["sockets"][0];
    let since = socket["since"].as_str().expect("a time");
    assert!(since.starts_with("20"), "{socket}");
    assert!(
        !socket["node"].as_str().expect("a name").is_empty(),
        "{socket}"
    );

    // Routes that expose secrets or act on behalf of users require an API key.
    for (method, path) in [
        ("GET", "/api/v1/backup"),
        ("GET", "/api/v1/sessions/x"),
        ("POST", "/api/v1/sessions"),
        ("POST", "/api/v1/emit"),
        ("POST", "/api/v1/rooms/a/join"),
        ("POST", "/api/v1/cluster/forget/x"),
        ("GET", "/api/openapi.json"),
    ] {
        let response = admin.send_request(method, path).await;
        assert_eq!(response.status, 403, "{method} {path}: {}", response.text());
    }

    let id = socket["id"].as_str().expect("an id");
    let done = admin
        .send_request("POST", &format!("/api/v1/sockets/{id}/disconnect"))
        .await;
    assert_eq!((done.status, done.json()), (202, json!({"sockets": 1})));
    alice.wait_for_disconnect().await;
    let done = admin
        .send_request("DELETE", "/api/v1/users/bob/sessions")
        .await;
    assert_eq!(done.status, 204);
    bob.wait_for_disconnect().await;
    let log_injection_path = "/api/v1/users/a%0A2026%20ERROR%20x/disconnect";
    assert_eq!(
        admin.send_request("POST", log_injection_path).await.status,
        202
    );

    assert_eq!(
        admin.send_request("POST", "/admin/logout").await.status,
        204
    );
    assert_eq!(
        admin.send_request("GET", "/api/v1/overview").await.status,
        401
    );
    let log = node.log_output();
    let audit: Vec<_> = log
        .lines()
        .filter(|line| line.contains("tidings::audit"))
        .collect();
    for expected in [
        "an admin logged in admin=\"root\" ip=127.0.0.1",
        &format!("act=DisconnectSocket on=\"{id}\" status=202"),
        "act=DeleteSessions on=\"bob\" status=204",
        "act=DisconnectUser on=\"a\\n2026 ERROR x\" status=202",
        "an admin logged out admin=\"root\"",
    ] {
        assert!(
            audit.iter().any(|line| line.contains(expected)),
            "{expected} is not in {audit:#?}"
        );
    }
    let token = admin.session_cookie.split('=').nth(1).expect("a token");
    for secret in [ADMIN_PASSWORD, token, &admin.csrf_token] {
        assert!(!log.contains(secret), "a secret is in the log:\n{log}");
    }
}

#[tokio::test]
async fn cross_site_requests_are_rejected() {
    let node = start_node_with_root_admin().await;
    let admin = AdminSession::log_in_as_root(&node).await;
    let (own, proof) = (admin_page_origin(&node), admin.csrf_token.as_str());
    let own = own.as_str();
    let other = "http://127.0.0.1:1";
    let write_request = ("POST", "/api/v1/users/alice/disconnect");
    let read_request = ("GET", "/api/v1/overview");
    for ((method, path), headers) in [
        (write_request, &[][..]),
        (write_request, &[("Origin", own)]),
        (write_request, &[("X-Admin-Proof", proof)]),
        (
            write_request,
            &[("Origin", other), ("X-Admin-Proof", proof)],
        ),
        (
            write_request,
            &[("Origin", "null"), ("X-Admin-Proof", proof)],
        ),
        (
            write_request,
            &[("Origin", own), ("X-Admin-Proof", "wrong")],
        ),
        (
            write_request,
            &[
                ("Origin", own),
                ("X-Admin-Proof", proof),
                ("Sec-Fetch-Site", "same-site"),
            ],
        ),
        (read_request, &[]),
        (read_request, &[("X-Admin-Proof", "")]),
        (read_request, &[("Origin", other), ("X-Admin-Proof", proof)]),
        (("POST", "/admin/logout"), &[("Origin", own)]),
        (("POST", "/admin/session"), &[("Origin", own)]),
        (("GET", "/admin/session"), &[("Origin", other)]),
        (
            ("GET", "/admin/session"),
            &[("Sec-Fetch-Site", "cross-site")],
        ),
    ] {
        let response = admin.send_request_with_headers(method, path, headers).await;
        let actual = (response.status, parse_error_code(&response));
        assert_eq!(
            actual,
            (403, json!("forbidden")),
            "{method} {path} {headers:?}"
        );
        assert!(response.header("access-control-allow-origin").is_none());
    }
    // Login CSRF is rejected too.
    let body = json!({"username": "root", "password": ADMIN_PASSWORD}).to_string();
    for (origin, kind, status) in [
        (other, "application/json", 403),
        (own, "text/plain", 415),
        (own, "application/x-www-form-urlencoded", 415),
    ] {
        let headers = [("Origin", origin), ("Content-Type", kind)];
        let path = "/admin/login";
        let response = RawHttpClient::request_on_new_connection(
            node.private_address(),
            "POST",
            path,
            &headers,
            body.as_bytes(),
        )
        .await;
        assert_eq!(response.status, status, "{origin} {kind}");
        assert!(response.header("set-cookie").is_none());
    }
    assert_eq!(
        admin.send_request("GET", "/api/v1/overview").await.status,
        200
    );
    let proved = [("X-Admin-Proof", proof), ("Sec-Fetch-Site", "same-origin")];
    let response = admin
        .send_request_with_headers("GET", "/api/v1/overview", &proved)
        .await;
    assert_eq!(response.status, 200);
}

#[tokio::test]
async fn failed_logins_lock_out_without_revealing_names() {
    let node = start_node_with_root_admin().await;
    let mut outcomes = Vec::new();
    for name in ["root", "nobody"] {
        let mut refused = Vec::new();
        // On a busy machine an attempt can outlast the first lockout. The backoff doubles, so keep
        // trying.
        let locked = loop {
            let response = post_admin_login(&node, name, "a wrong password", &[]).await;
            assert!(response.header("set-cookie").is_none());
            if response.status == 429 {
                break response.json();
            }
            assert_eq!(response.status, 401, "{name}");
            refused.push(response.json());
            assert!(refused.len() < 8, "{name} was never locked out");
        };
        assert!(
            refused.len() >= 5,
            "{name} was locked out too early: {refused:?}"
        );
        refused.dedup();
        outcomes.push((refused, locked));
    }
    assert_eq!(
        outcomes[0], outcomes[1],
        "responses reveal whether a name exists"
    );
    // The lockout also applies to the correct password, which works once it expires. The first
    // lockout may be over by now, so fail until one has several seconds left.
    let seconds_left = async |password| {
        let response = post_admin_login(&node, "root", password, &[]).await;
        let wait = response.header("retry-after");
        let wait = wait.map(|it| it.parse::<u64>().expect("seconds"));
        assert_eq!(response.status == 429, wait.is_some());
        wait
    };
    eventually("the lockout has grown", async || {
        seconds_left("a wrong password").await >= Some(3)
    })
    .await;
    let wait = seconds_left(ADMIN_PASSWORD).await;
    let wait = wait.expect("the correct password bypassed the lockout");
    assert!((1..=8).contains(&wait), "{wait} s");
    eventually("the lockout expires", async || {
        post_admin_login(&node, "root", ADMIN_PASSWORD, &[])
            .await
            .status
            == 200
    })
    .await;
    let log = node.log_output();
    assert!(log.contains("an admin's login failed admin=\"root\" ip=127.0.0.1 why=\"locked\""));
    assert!(log.contains("admin=\"(unknown)\""), "{log}");
    assert!(
        !log.contains("nobody"),
        "unknown names must not be logged: they may be mistyped passwords"
    );
}

/// Checks that an oversized login body gets a 413. The limit bounds the memory that an
/// unauthenticated caller can make the node allocate.
#[tokio::test]
async fn login_body_size_is_limited() {
    let node = start_node_with_root_admin().await;
    let long = "x".repeat(8 << 10);
    let response = post_admin_login(&node, "root", &long, &[]).await;
    assert_eq!(
        (response.status, parse_error_code(&response)),
        (413, json!("too_large"))
    );
    assert_eq!(
        post_admin_login(&node, "root", &long[..4096], &[])
            .await
            .status,
        401
    );
    assert_eq!(
        post_admin_login(&node, "root", ADMIN_PASSWORD, &[])
            .await
            .status,
        200
    );
}

/// Checks that the admin session works when the request has a second cookie of the same name.
/// Browsers send a host's cookies to all of its ports, so another program may have set one.
#[tokio::test]
async fn duplicate_cookie_name_does_not_hide_session_cookie() {
    let node = start_node_with_root_admin().await;
    let mut admin = AdminSession::log_in_as_root(&node).await;
    let own = admin.session_cookie.clone();
    let (name, _) = own.split_once('=').expect("a cookie has a name");
    for cookies in [
        format!("{name}=of-another-port; {own}"),
        format!("{own}; {name}=of-another-port"),
        format!("theme=dark; {name}=; {own}"),
    ] {
        admin.session_cookie.clone_from(&cookies);
        let response = admin.send_request("GET", "/admin/session").await;
        assert_eq!(response.status, 200, "{cookies}");
        let response = admin.send_request("GET", "/api/v1/overview").await;
        assert_eq!(response.status, 200, "{cookies}");
    }
}

#[tokio::test]
async fn session_ends_on_relogin_password_change_or_removal() {
    let mut node = start_node_with_root_admin().await;
    let before = AdminSession::log_in_as_root(&node).await;
    let response = post_admin_login(
        &node,
        "root",
        ADMIN_PASSWORD,
        &[("Cookie", &before.session_cookie)],
    )
    .await;
    let admin = AdminSession::from_login_response(&node, &response);
    assert_ne!(
        admin.session_cookie, before.session_cookie,
        "a login must issue a new token"
    );
    let overview_status =
        async |admin: &AdminSession<'_>| admin.send_request("GET", "/api/v1/overview").await.status;
    assert_eq!(
        (
            overview_status(&before).await,
            overview_status(&admin).await
        ),
        (401, 200)
    );
    let renewed = admin.send_request("POST", "/admin/session").await;
    assert_eq!(
        (renewed.status, &renewed.json()["name"]),
        (200, &json!("root"))
    );

    let new = "another good password";
    let passwd = ["passwd", "root", "--password-stdin"];
    let (changed, output) = run_admin_command(&node, &passwd, new);
    assert!(changed && output.contains("1 session ended"), "{output}");
    assert_eq!(overview_status(&admin).await, 401);
    assert_eq!(
        admin.send_request("GET", "/admin/session").await.status,
        204
    );
    assert_eq!(
        post_admin_login(&node, "root", ADMIN_PASSWORD, &[])
            .await
            .status,
        401
    );

    let (added, output) = run_admin_command(&node, &["add", "eve", "--password-stdin"], "short");
    assert!(!added && output.contains("12 to 1024 bytes"), "{output}");
    let (again, output) = run_admin_command(&node, &["add", "root", "--password-stdin"], new);
    assert!(!again && output.contains("name already exists"), "{output}");
    let (listed, output) = run_admin_command(&node, &["list"], "");
    assert!(listed && output.contains("root"), "{output}");

    let response = post_admin_login(&node, "root", new, &[]).await;
    let cookie = AdminSession::from_login_response(&node, &response).session_cookie;
    node.restart().await;
    // The account survives a restart, but its sessions do not.
    let headers = [("Cookie", cookie.as_str())];
    let path = "/admin/session";
    let old = RawHttpClient::request_on_new_connection(
        node.private_address(),
        "GET",
        path,
        &headers,
        b"",
    )
    .await;
    assert_eq!(old.status, 204);
    let response = post_admin_login(&node, "root", new, &[]).await;
    let admin = AdminSession::from_login_response(&node, &response);
    let (removed, output) = run_admin_command(&node, &["remove", "root"], "");
    assert!(removed && output.contains("1 session ended"), "{output}");
    assert_eq!(overview_status(&admin).await, 401);
    assert_eq!(post_admin_login(&node, "root", new, &[]).await.status, 401);
}

#[tokio::test]
async fn page_has_strict_csp_and_is_not_public() {
    let node = NodeBuilder::new().start().await;
    let moved = RawHttpClient::get(node.private_address(), "/admin").await;
    assert_eq!(
        (moved.status, moved.header("location")),
        (308, Some("/admin/"))
    );
    let page = RawHttpClient::get(node.private_address(), "/admin/").await;
    let html = page.text().to_owned();
    let files = html
        .split('"')
        .filter(|it| it.ends_with(".js") || it.ends_with(".css"));
    let paths: Vec<_> = files.map(|file| format!("/admin/{file}")).collect();
    assert!(paths.len() >= 2, "{html}");
    for path in paths.iter().map(String::as_str).chain(["/admin/"]) {
        let file = RawHttpClient::get(node.private_address(), path).await;
        assert_eq!(file.status, 200, "{path}");
        let policy = file.header("content-security-policy").unwrap_or_default();
        assert!(
            policy.starts_with("default-src 'none'; script-src 'self'; "),
            "{policy}"
        );
        for required in [
            "base-uri 'none'",
            "form-action 'none'",
            "frame-ancestors 'none'",
        ] {
            assert!(policy.contains(required), "{policy}");
        }
        for forbidden in ["unsafe", "http", "*", "data:"] {
            assert!(!policy.contains(forbidden), "{policy}");
        }
        for (name, value) in [
            ("x-content-type-options", "nosniff"),
            ("referrer-policy", "no-referrer"),
            ("cross-origin-opener-policy", "same-origin"),
        ] {
            assert_eq!(file.header(name), Some(value), "{path}");
        }
    }
    let overview = node
        .api_request_full_response("GET", "/api/v1/overview", &Value::Null)
        .await;
    assert_eq!(
        overview.status, 200,
        "an API key with the scope must have access"
    );
    assert_eq!(overview.header("x-content-type-options"), Some("nosniff"));
    // The public listener serves none of the admin routes.
    for path in [
        "/admin/",
        "/admin/app.js",
        "/admin/session",
        "/api/v1/overview",
    ] {
        assert_eq!(
            RawHttpClient::get(node.public_address(), path).await.status,
            404,
            "{path}"
        );
    }
}

#[tokio::test]
async fn cookie_is_secure_over_tls() {
    let certificate = Certificate::new();
    let node = NodeBuilder::new().with_tls(&certificate);
    let node = node
        .with_setting("listen.private", "0.0.0.0:0")
        .start()
        .await;
    let (added, output) =
        run_admin_command(&node, &["add", "root", "--password-stdin"], ADMIN_PASSWORD);
    assert!(added, "{output}");
    let stream = certificate.open_tls_stream(node.private_address()).await;
    let body = json!({"username": "root", "password": ADMIN_PASSWORD}).to_string();
    let headers = [
        ("Origin", "https://localhost"),
        ("Content-Type", "application/json"),
    ];
    let response = RawHttpClient::from_stream(stream, "localhost")
        .request("POST", "/admin/login", &headers, body.as_bytes())
        .await;
    let cookie = response
        .header("set-cookie")
        .expect("a login sets a cookie");
    assert!(cookie.starts_with("__Host-tidings-admin="), "{cookie}");
    assert!(
        cookie.ends_with("; HttpOnly; SameSite=Strict; Secure"),
        "{cookie}"
    );
}

#[tokio::test]
async fn admin_overview_counts_exceeded_limits() {
    let node = NodeBuilder::new()
        .with_setting("limits.subscriptions_per_user", 1)
        .start()
        .await;
    let mut alice = node.connect_with_new_session("alice").await;
    let both = json!({"symbols": ["AAPL", "TSLA"]});
    let response = alice
        .emit_and_await_reply("subscribe:watchlist", both)
        .await;
    assert_eq!(response["joined"], json!(["AAPL"]), "{response}");
    let overview = node.api_get("/api/v1/overview").await;
    let limits = overview["limits"].as_array().expect("JSON array");
    let limit = limits
        .iter()
        .find(|it| it["key"] == "limits.subscriptions_per_user");
    let limit = limit.expect("limit is listed");
    assert_eq!(limit["value"], 1);
    assert!(limit["held"].as_u64() >= Some(1), "{limit}");
    let metrics = node.fetch_metrics_page().await;
    let line = format!(
        "tidings_limited_total{{limit=\"subscriptions_per_user\"}} {}",
        limit["held"]
    );
    assert!(metrics.contains(&line), "{line}");
    alice.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
}

#[tokio::test]
async fn rooms_can_be_sorted_by_size() {
    let node = NodeBuilder::new()
        .toml_tables("[channels.news]\nrooms = [\"news:{topic}\"]\nclass = \"live\"\nopen = true\n")
        .start()
        .await;
    let mut clients = Vec::new();
    for (user, topics) in [
        ("a", &["tea", "gin"][..]),
        ("b", &["tea", "rum"]),
        ("c", &["tea", "gin"]),
    ] {
        let mut client = node.connect_with_new_session(user).await;
        for topic in topics {
            client
                .emit_and_await_reply("subscribe:news", json!({"topic": topic}))
                .await;
        }
        clients.push(client);
    }
    let path = "/api/v1/rooms?contains=news%3A&order=sockets&limit=2";
    let found = node.api_get(path).await;
    let expected = json!({
        "rooms": [{"room": "news:tea", "sockets": 3}, {"room": "news:gin", "sockets": 2}],
        "count": 3,
        "next": null,
    });
    assert_eq!(found, expected);
    for query in ["order=size", "order=sockets&after=x"] {
        let (status, _) = node
            .api_request("GET", &format!("/api/v1/rooms?{query}"), Value::Null)
            .await;
        assert_eq!(status, 400, "{query}");
    }
}
