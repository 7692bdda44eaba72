//! What the daemon serves on its public listener beside Socket.IO and health: login, the browser
//! client where one is installed, and a page.

use std::sync::Arc;

use bytes::Bytes;
use http_body_util::Full;
use hyper::{
    Method, Response,
    header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderValue},
};

use super::{
    client_files::ClientFiles,
    login::LoginRoutes,
    public::{AppRoutes, PublicRequest, method_not_allowed, not_found},
};
use crate::{handler::BoxFuture, node::Node};

/// The daemon's public routes.
pub struct Site {
    /// `/auth/login` and `/auth/logout`.
    pub login: LoginRoutes,
    /// The files of an installed `socket.io-client`.
    pub client_files: ClientFiles,
    /// A page of its own, if there is one.
    pub page: Option<Page>,
}

/// The content type and body of a file.
pub type Asset = (&'static str, &'static [u8]);

/// A page whose files are built into the program.
#[derive(Clone, Copy, Debug)]
pub struct Page {
    /// The content type and body of a file, by the path of its URL.
    pub asset: fn(&str) -> Option<Asset>,
    /// What it may load and do.
    pub csp: &'static str,
}

impl Page {
    fn file(self, path: &str) -> Option<Response<Full<Bytes>>> {
        let (content_type, body) = (self.asset)(path)?;
        let mut response = Response::new(Full::from(Bytes::from_static(body)));
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
        headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(self.csp));
        headers.insert(
            "x-content-type-options",
            HeaderValue::from_static("nosniff"),
        );
        headers.insert("referrer-policy", HeaderValue::from_static("no-referrer"));
        Some(response)
    }
}

impl AppRoutes for Site {
    fn has_path(&self, path: &str) -> bool {
        self.login.has_path(path)
            || self.client_files.has_path(path)
            || self.page.is_some_and(|page| (page.asset)(path).is_some())
    }

    fn reply(&self, _: Arc<Node>, request: PublicRequest) -> BoxFuture<Response<Full<Bytes>>> {
        if self.login.has_path(&request.path) {
            return self.login.reply(request);
        }
        let response = if request.method != Method::GET && request.method != Method::HEAD {
            method_not_allowed("GET, HEAD", "only GET and HEAD are allowed")
        } else if self.client_files.has_path(&request.path) {
            self.client_files.reply(&request)
        } else {
            let file = self.page.and_then(|page| page.file(&request.path));
            file.unwrap_or_else(not_found)
        };
        Box::pin(async move { response })
    }
}
