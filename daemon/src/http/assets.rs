//! Web assets that are embedded in the binary.

/// URL path, content type and contents of an embedded file.
pub(crate) type EmbeddedFile = (&'static str, &'static str, &'static str);

pub(crate) const HTML_CONTENT_TYPE: &str = "text/html; charset=utf-8";
pub(crate) const CSS_CONTENT_TYPE: &str = "text/css; charset=utf-8";
pub(crate) const SCRIPT_CONTENT_TYPE: &str = "text/javascript; charset=utf-8";
pub(crate) const SVG_CONTENT_TYPE: &str = "image/svg+xml";

/// Embeds files from the `page` directory next to the caller. Each entry gives the URL path,
/// content type and file name.
macro_rules! files {
    ($($path:literal => $kind:expr, $file:literal;)*) => {
        &[$(($path, $kind, include_str!(concat!("page/", $file)))),*]
    };
}

pub(crate) use files;

/// Returns the file served at `path`.
pub(crate) fn find_embedded_file(files: &[EmbeddedFile], path: &str) -> Option<EmbeddedFile> {
    files.iter().find(|(known, ..)| *known == path).copied()
}

/// Checks shared by the tests of all embedded pages.
#[cfg(test)]
pub(crate) mod tests {
    use super::{EmbeddedFile, SCRIPT_CONTENT_TYPE, find_embedded_file};

    /// Returns each substring of `text` between `before` and the next `end`.
    pub(crate) fn substrings_between<'t>(text: &'t str, before: &str, end: char) -> Vec<&'t str> {
        let parts = text.split(before).skip(1);
        parts.map(|part| part.split(end).next().unwrap()).collect()
    }

    /// Asserts that everything the page at `root` references is served, and that it needs no
    /// exception from its content security policy.
    pub(crate) fn assert_page_is_self_contained(files: &[EmbeddedFile], root: &str) {
        let text = |path: &str| {
            let found = find_embedded_file(files, path);
            found.unwrap_or_else(|| panic!("{path} is not served")).2
        };
        let html = text(root);
        let links = substrings_between(html, "href=\"", '"').into_iter();
        let links = links.filter(|link| !link.starts_with('#'));
        let links: Vec<_> = links
            .chain(substrings_between(html, "src=\"", '"'))
            .collect();
        assert!(links.len() >= 3, "{links:?}");
        for link in links {
            match link.starts_with('/') {
                true => text(link),
                false => text(&format!("{root}{link}")),
            };
        }
        for forbidden in [
            "style=", "onclick=", "<style", "http://", "https://", "<script>",
        ] {
            assert!(!html.contains(forbidden), "{forbidden} in the page");
        }
        for (path, _, script) in files
            .iter()
            .filter(|(_, kind, _)| *kind == SCRIPT_CONTENT_TYPE)
        {
            for module in substrings_between(script, "from './", '\'') {
                text(&format!("{root}{module}"));
            }
            for forbidden in [
                "innerHTML",
                "outerHTML",
                "insertAdjacentHTML",
                "eval(",
                "document.write",
            ] {
                assert!(!script.contains(forbidden), "{forbidden} in {path}");
            }
        }
    }
}
