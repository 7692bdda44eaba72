//! Static files of the demo page, embedded in the binary.

use crate::http::{
    assets::{
        CSS_CONTENT_TYPE, EmbeddedFile, HTML_CONTENT_TYPE, SCRIPT_CONTENT_TYPE, SVG_CONTENT_TYPE,
        files, find_embedded_file,
    },
    site::EmbeddedWebPage,
};

/// Content security policy that restricts the demo page to its own files and its own server.
///
/// `'self'` also covers WebSockets to the same host (CSP 3).
const CONTENT_SECURITY_POLICY: &str = "default-src 'self'; base-uri 'none'; \
    form-action 'self'; frame-ancestors 'none'; object-src 'none'; \
    require-trusted-types-for 'script'";

/// The demo page with its content security policy.
pub const DEMO_PAGE: EmbeddedWebPage = EmbeddedWebPage {
    find_asset,
    content_security_policy: CONTENT_SECURITY_POLICY,
};

const EMBEDDED_FILES: &[EmbeddedFile] = files! {
    "/" => HTML_CONTENT_TYPE, "index.html";
    "/style.css" => CSS_CONTENT_TYPE, "style.css";
    "/icon.svg" => SVG_CONTENT_TYPE, "icon.svg";
    "/app.js" => SCRIPT_CONTENT_TYPE, "app.js";
    "/dashboard.js" => SCRIPT_CONTENT_TYPE, "dashboard.js";
    "/engine.js" => SCRIPT_CONTENT_TYPE, "engine.js";
    "/tidings-client.js" => SCRIPT_CONTENT_TYPE, "tidings-client.js";
    "/format.js" => SCRIPT_CONTENT_TYPE, "format.js";
    "/orders.js" => SCRIPT_CONTENT_TYPE, "orders.js";
    "/portfolio.js" => SCRIPT_CONTENT_TYPE, "portfolio.js";
    "/sparkline.js" => SCRIPT_CONTENT_TYPE, "sparkline.js";
    "/trades.js" => SCRIPT_CONTENT_TYPE, "trades.js";
    "/watchlist.js" => SCRIPT_CONTENT_TYPE, "watchlist.js";
};

/// Returns the content type and body of the file at URL path `path`.
#[must_use]
pub fn find_asset(path: &str) -> Option<(&'static str, &'static [u8])> {
    let (_, kind, body) = find_embedded_file(EMBEDDED_FILES, path)?;
    Some((kind, body.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        demo::market::{Market, is_stock},
        http::assets::tests::{assert_page_is_self_contained, substrings_between},
    };

    #[test]
    fn page_is_self_contained_and_satisfies_csp() {
        assert_page_is_self_contained(EMBEDDED_FILES, "/");
    }

    #[test]
    fn the_page_suggests_exactly_the_symbols_of_the_market() {
        let (_, _, page) = find_embedded_file(EMBEDDED_FILES, "/").unwrap();
        let (_, list) = page.split_once("<datalist").unwrap();
        let suggested = substrings_between(list, "<option value=\"", '"');
        assert_eq!(suggested, Market::symbols().collect::<Vec<_>>());
    }

    #[test]
    fn the_ticket_offers_exactly_the_traded_symbols() {
        let (_, _, page) = find_embedded_file(EMBEDDED_FILES, "/").unwrap();
        let traded: Vec<_> = Market::symbols().filter(|it| is_stock(it)).collect();
        assert_eq!(substrings_between(page, "<option>", '<'), traded);
    }

    #[test]
    fn unknown_paths_are_not_served() {
        for path in ["", "/index.html", "/../Cargo.toml", "/app.js/", "//"] {
            assert!(find_asset(path).is_none(), "{path}");
        }
    }
}
