//! A small Express application with express-session and connect-mongo, to run next to a node.

use serde_json::json;

use crate::node::SessionCreds;
use crate::script::RunningScript;
use crate::{ClientScript, RawHttpClient};

/// Cookie secrets of the application; the first one signs. The node needs the same list.
pub const COOKIE_SECRETS: [&str; 2] = ["the secret of this year", "the secret of last year"];

/// Key for encrypting sessions, when encryption is enabled.
pub const SESSION_ENCRYPTION_KEY: &str = "what sessions are encrypted with";

/// The running application, killed on drop.
pub struct ExpressApp {
    _script: RunningScript,
    address: String,
}

/// Credentials of a user who logged in to the application.
#[derive(Debug, Clone)]
pub struct LoginCredentials {
    /// Session credentials for the `auth` payload of a CONNECT.
    pub session: SessionCreds,
    /// `connect.sid=…`, for a `Cookie` header.
    pub cookie: String,
}

impl ExpressApp {
    /// Starts the application on the database at `uri`. `args` are passed to
    /// `tests/clients/express.mjs`.
    pub async fn start(uri: &str, args: &[&str]) -> ExpressApp {
        let script = ClientScript::javascript("express.mjs").arg(uri);
        let script = script.args(args.iter().copied());
        let script = script.env("SECRETS", &COOKIE_SECRETS.join(","));
        let mut script = script.env("SESSION_CRYPTO", SESSION_ENCRYPTION_KEY).start();
        let address = script.wait_for_line("listening on ").await;
        ExpressApp {
            _script: script,
            address,
        }
    }

    /// Logs a user in.
    pub async fn login(&self, user: &str) -> LoginCredentials {
        let body = json!({ "userId": user }).to_string();
        let headers = [("Content-Type", "application/json")];
        let response = RawHttpClient::request_on_new_connection(
            &self.address,
            "POST",
            "/login",
            &headers,
            body.as_bytes(),
        )
        .await;
        assert_eq!(response.status, 200, "{}", response.text());
        let session_id = response.json()["sessionID"].as_str().map(str::to_owned);
        LoginCredentials {
            session: SessionCreds {
                session_id: session_id.expect("login response has no session id"),
                user_id: user.to_owned(),
            },
            cookie: response.cookie(),
        }
    }

    /// Logs out, which destroys the session.
    pub async fn logout(&self, login: &LoginCredentials) {
        self.assert_response_status("POST", "/logout", login, 204)
            .await;
    }

    /// Removes the user from the session without destroying it.
    pub async fn clear_session_user(&self, login: &LoginCredentials) {
        self.assert_response_status("POST", "/leave", login, 204)
            .await;
    }

    /// Requests a page, which extends the session's expiry.
    pub async fn extend_session_expiry(&self, login: &LoginCredentials) {
        self.assert_response_status("GET", "/touch", login, 200)
            .await;
    }

    async fn assert_response_status(
        &self,
        method: &str,
        path: &str,
        login: &LoginCredentials,
        status: u16,
    ) {
        let headers = [("Cookie", login.cookie.as_str())];
        let response =
            RawHttpClient::request_on_new_connection(&self.address, method, path, &headers, b"")
                .await;
        assert_eq!(response.status, status, "{path}: {}", response.text());
    }
}
