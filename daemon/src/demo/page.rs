//! Static files of the demo page, embedded in the binary.

use crate::http::{
    assets::{CSS, EmbeddedFile, HTML, SCRIPT, SVG, files, find},
    site::Page,
};

/// Restricts the page to its own files and its own server.
///
/// `'self'` also covers WebSockets to the same host (CSP 3).
const CONTENT_SECURITY_POLICY: &str = "default-src 'self'; base-uri 'none'; \
    form-action 'self'; frame-ancestors 'none'; object-src 'none'; \
    require-trusted-types-for 'script'";

/// The demo page with its content security policy.
pub const PAGE: Page = Page {
    asset,
    csp: CONTENT_SECURITY_POLICY,
};

const FILES: &[EmbeddedFile] = files! {
    "/" => HTML, "index.html";
    "/style.css" => CSS, "style.css";
    "/icon.svg" => SVG, "icon.svg";
    "/app.js" => SCRIPT, "app.js";
    "/dashboard.js" => SCRIPT, "dashboard.js";
    "/engine.js" => SCRIPT, "engine.js";
    "/tidings-client.js" => SCRIPT, "tidings-client.js";
    "/format.js" => SCRIPT, "format.js";
    "/orders.js" => SCRIPT, "orders.js";
    "/portfolio.js" => SCRIPT, "portfolio.js";
    "/sparkline.js" => SCRIPT, "sparkline.js";
    "/trades.js" => SCRIPT, "trades.js";
    "/watchlist.js" => SCRIPT, "watchlist.js";
};

/// Returns the content type and body of the file at URL path `path`.
#[must_use]
pub fn asset(path: &str) -> Option<(&'static str, &'static [u8])> {
    let (_, kind, body) = find(FILES, path)?;
    Some((kind, body.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        demo::market::Market,
        http::assets::tests::{assert_self_contained, substrings_between},
    };

    #[test]
    fn page_is_complete_and_satisfies_csp() {
        assert_self_contained(FILES, "/");
    }

    #[test]
    fn the_page_suggests_exactly_the_symbols_of_the_market() {
        let (_, _, page) = find(FILES, "/").unwrap();
        let (_, list) = page.split_once("<datalist").unwrap();
        let suggested = substrings_between(list, "<option value=\"", '"');
        assert_eq!(suggested, Market::symbols().collect::<Vec<_>>());
    }

    #[test]
    fn unknown_paths_are_not_served() {
        for path in ["", "/index.html", "/../Cargo.toml", "/app.js/", "//"] {
            assert!(asset(path).is_none(), "{path}");
        }
    }
}
