//! The daemon's own routes on the public listener: login, the browser client if installed, and an
//! optional web page.

use std::sync::Arc;

use bytes::Bytes;
use http_body_util::Full;
use hyper::{
    Method, Response,
    header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderValue},
};
use tidings_dataplane::handler::BoxFuture;

use super::{
    client_files::ClientBundleFiles,
    login::LoginRoutes,
    public::{AppRoutes, PublicRequest, method_not_allowed_response, not_found_response},
};
use crate::node::Node;

/// The daemon's public routes.
pub struct BuiltinPublicRoutes {
    /// `/auth/login` and `/auth/logout`.
    pub login_routes: LoginRoutes,
    /// The files of an installed `socket.io-client`.
    pub client_files: ClientBundleFiles,
    /// An embedded web page, if any.
    pub web_page: Option<EmbeddedWebPage>,
}

/// The content type and body of a file.
pub type Asset = (&'static str, &'static [u8]);

/// A web page whose files are embedded in the binary.
#[derive(Clone, Copy, Debug)]
pub struct EmbeddedWebPage {
    /// Looks up a file's content type and body by URL path.
    pub find_asset: fn(&str) -> Option<Asset>,
    /// Value of the `Content-Security-Policy` header.
    pub content_security_policy: &'static str,
}

impl EmbeddedWebPage {
    fn serve_file(self, path: &str) -> Option<Response<Full<Bytes>>> {
        let (content_type, body) = (self.find_asset)(path)?;
        let mut response = Response::new(Full::from(Bytes::from_static(body)));
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
        headers.insert(
            CONTENT_SECURITY_POLICY,
            HeaderValue::from_static(self.content_security_policy),
        );
        headers.insert(
            "x-content-type-options",
            HeaderValue::from_static("nosniff"),
        );
        headers.insert("referrer-policy", HeaderValue::from_static("no-referrer"));
        Some(response)
    }
}

impl AppRoutes for BuiltinPublicRoutes {
    fn has_path(&self, path: &str) -> bool {
        self.login_routes.has_path(path)
            || self.client_files.has_path(path)
            || self
                .web_page
                .is_some_and(|page| (page.find_asset)(path).is_some())
    }

    fn handle_request(
        &self,
        _: Arc<Node>,
        request: PublicRequest,
    ) -> BoxFuture<Response<Full<Bytes>>> {
        if self.login_routes.has_path(&request.path) {
            return self.login_routes.handle_request(request);
        }
        let response = if request.method != Method::GET && request.method != Method::HEAD {
            method_not_allowed_response("GET, HEAD", "only GET and HEAD are allowed")
        } else if self.client_files.has_path(&request.path) {
            self.client_files.serve_file(&request)
        } else {
            let file = self
                .web_page
                .and_then(|page| page.serve_file(&request.path));
            file.unwrap_or_else(not_found_response)
        };
        Box::pin(async move { response })
    }
}
