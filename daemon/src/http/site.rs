//! The daemon's own routes on the public listener: login, the browser client if installed, and an
//! optional web page.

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
    /// An embedded web page, if any.
    pub page: Option<Page>,
}

/// The content type and body of a file.
pub type Asset = (&'static str, &'static [u8]);

/// A web page whose files are embedded in the binary.
#[derive(Clone, Copy, Debug)]
pub struct Page {
    /// Looks up a file's content type and body by URL path.
    pub asset: fn(&str) -> Option<Asset>,
    /// Value of the `Content-Security-Policy` header.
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
