//! Serves the browser bundles of an installed `socket.io-client` at the same paths as Socket.IO
//! does. The operator supplies the files; none are shipped with this program.

use std::{collections::BTreeMap, io, path::Path};

use bytes::Bytes;
use http_body_util::Full;
use hyper::{
    Response, StatusCode,
    header::{CACHE_CONTROL, CONTENT_TYPE, ETAG, HeaderValue, IF_NONE_MATCH},
};
use sha2::{Digest, Sha256};
use tidings_common::files::ignore_not_found;

use super::public::PublicRequest;

/// File names that Socket.IO serves. Each may have a source map.
const BUNDLE_NAMES: [&str; 4] = [
    "socket.io.js",
    "socket.io.min.js",
    "socket.io.esm.min.js",
    "socket.io.msgpack.min.js",
];

#[derive(Debug)]
struct CachedFile {
    body: Bytes,
    etag: HeaderValue,
    content_type: &'static str,
}

/// The client bundles by URL path. Empty if no directory is configured.
#[derive(Debug, Default)]
pub struct ClientBundleFiles(BTreeMap<String, CachedFile>);

impl ClientBundleFiles {
    /// Loads the `dist` directory of an installed `socket.io-client`, to be served under `path`.
    pub fn load(dir: &Path, path: &str) -> io::Result<Self> {
        let mut files = BTreeMap::new();
        for name in BUNDLE_NAMES
            .iter()
            .flat_map(|name| [(*name).to_owned(), format!("{name}.map")])
        {
            let body = ignore_not_found(std::fs::read(dir.join(&name)))?;
            files.extend(body.map(|body| (format!("{path}{name}"), CachedFile::new(&name, body))));
        }
        if files.is_empty() {
            let message = format!("contains none of {}", BUNDLE_NAMES.join(", "));
            return Err(io::Error::new(io::ErrorKind::NotFound, message));
        }
        Ok(Self(files))
    }

    /// Returns whether a file is served at `path`.
    pub fn has_path(&self, path: &str) -> bool {
        self.0.contains_key(path)
    }

    /// Responds with the requested file, or with 304 if the client's cached copy is current.
    pub fn serve_file(&self, request: &PublicRequest) -> Response<Full<Bytes>> {
        let Some(file) = self.0.get(&request.path) else {
            return super::public::not_found_response();
        };
        let is_cached = request.headers.get_all(IF_NONE_MATCH).iter().any(|etag| {
            let etags = etag.to_str().unwrap_or_default().split(',');
            etags
                .map(|etag| etag.trim().trim_start_matches("W/"))
                .any(|etag| file.etag == etag)
        });
        let mut reply = Response::new(Full::new(if is_cached {
            Bytes::new()
        } else {
            file.body.clone()
        }));
        if is_cached {
            *reply.status_mut() = StatusCode::NOT_MODIFIED;
        }
        let headers = reply.headers_mut();
        headers.insert(ETAG, file.etag.clone());
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("public, max-age=0"));
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(file.content_type));
        reply
    }
}

impl CachedFile {
    fn new(name: &str, body: Vec<u8>) -> Self {
        let digest = Sha256::digest(&body);
        let tag: String = digest
            .iter()
            .take(10)
            .map(|byte| format!("{byte:02x}"))
            .collect();
        let content_type = match name.ends_with(".map") {
            true => "application/json; charset=utf-8",
            false => "application/javascript; charset=utf-8",
        };
        Self {
            body: body.into(),
            etag: HeaderValue::from_str(&format!("\"{tag}\"")).expect("hex is legal in a header"),
            content_type,
        }
    }
}

#[cfg(test)]
mod tests {
    use hyper::{HeaderMap, Method};

    use super::*;
    use crate::http::public::ClientInfo;

    fn build_get_request(path: &str, etag: Option<&str>) -> PublicRequest {
        let mut headers = HeaderMap::new();
        if let Some(etag) = etag {
            headers.insert(IF_NONE_MATCH, etag.parse().unwrap());
        }
        let client = ClientInfo {
            ip: [127, 0, 0, 1].into(),
            is_tls: false,
            is_quic: false,
            origin_access: Default::default(),
        };
        let (method, path) = (Method::GET, path.to_owned());
        PublicRequest {
            method,
            path,
            headers,
            body: Bytes::new(),
            client,
        }
    }

    #[test]
    fn serves_bundles_and_honors_etag() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("socket.io.min.js"), "client").unwrap();
        std::fs::write(dir.path().join("socket.io.min.js.map"), "{}").unwrap();
        std::fs::write(dir.path().join("secret.txt"), "no").unwrap();
        let files = ClientBundleFiles::load(dir.path(), "/socket.io/").unwrap();
        assert!(files.has_path("/socket.io/socket.io.min.js.map"));
        assert!(
            !files.has_path("/socket.io/socket.io.js") && !files.has_path("/socket.io/secret.txt")
        );

        let first = files.serve_file(&build_get_request("/socket.io/socket.io.min.js", None));
        assert_eq!(first.status(), StatusCode::OK);
        let etag = first.headers()[ETAG].to_str().unwrap().to_owned();
        for if_none_match in [etag.clone(), format!("W/{etag}"), format!("\"x\", {etag}")] {
            let again = files.serve_file(&build_get_request(
                "/socket.io/socket.io.min.js",
                Some(&if_none_match),
            ));
            assert_eq!(again.status(), StatusCode::NOT_MODIFIED, "{if_none_match}");
        }
        let other = files.serve_file(&build_get_request(
            "/socket.io/socket.io.min.js",
            Some("\"x\""),
        ));
        assert_eq!(other.status(), StatusCode::OK);
    }

    #[test]
    fn rejects_dir_without_bundles() {
        let dir = tempfile::tempdir().unwrap();
        let error = ClientBundleFiles::load(dir.path(), "/socket.io/").unwrap_err();
        assert!(error.to_string().contains("socket.io.js"), "{error}");
    }
}
