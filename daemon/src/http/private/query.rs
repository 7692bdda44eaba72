//! Parsing of query strings, and cursor-based pagination. Pure.

use percent_encoding::percent_decode_str;

use super::{error::ApiError, fields::format_backticked_list};

/// Page size if the caller gives no `limit`.
const DEFAULT_PAGE_SIZE: usize = 100;

/// Maximum page size.
const MAX_PAGE_SIZE: usize = 1000;

/// The decoded parameters of a query string.
#[derive(Debug, Default)]
pub(super) struct Query(Vec<(String, String)>);

/// Pagination parameters of a list request.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Pagination {
    /// Maximum number of items to return.
    pub(super) limit: usize,
    /// Cursor: only items whose name sorts after this are returned.
    pub(super) after_cursor: Option<String>,
}

impl Query {
    /// Parses a query string, rejecting duplicate parameters and those not in `allowed`.
    pub(super) fn parse(query: Option<&str>, allowed: &[&str]) -> Result<Self, ApiError> {
        let mut pairs: Vec<(String, String)> = Vec::new();
        for pair in query
            .unwrap_or_default()
            .split('&')
            .filter(|pair| !pair.is_empty())
        {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let (name, value) = (percent_decode(name)?, percent_decode(value)?);
            if !allowed.contains(&&*name) {
                let known = if allowed.is_empty() {
                    "none".into()
                } else {
                    format_backticked_list(allowed)
                };
                let name = name.escape_debug();
                let message =
                    format!("unknown query parameter `{name}`; allowed parameters: {known}");
                return Err(ApiError::invalid_params(message));
            }
            if pairs.iter().any(|(other, _)| *other == name) {
                let message = format!("the query parameter `{name}` appears twice");
                return Err(ApiError::invalid_params(message));
            }
            pairs.push((name, value));
        }
        Ok(Self(pairs))
    }

    /// Returns the value of a parameter.
    pub(super) fn value(&self, name: &str) -> Option<String> {
        self.0
            .iter()
            .find(|(key, _)| key == name)
            .map(|(_, value)| value.clone())
    }

    /// Parses the `limit` and `after` parameters.
    pub(super) fn parse_pagination(&self) -> Result<Pagination, ApiError> {
        let limit = match self.value("limit") {
            None => DEFAULT_PAGE_SIZE,
            Some(text) => match text.parse() {
                Ok(limit @ 1..=MAX_PAGE_SIZE) => limit,
                _ => {
                    let message = format!("`limit` must be a number from 1 to {MAX_PAGE_SIZE}");
                    return Err(ApiError::invalid_params(message));
                }
            },
        };
        Ok(Pagination {
            limit,
            after_cursor: self.value("after"),
        })
    }
}

impl Pagination {
    /// Selects the requested page from `items`, which must be sorted by name. Returns the items,
    /// and the cursor of the next page if there is one.
    pub(super) fn paginate<T>(
        &self,
        items: impl Iterator<Item = T>,
        name: impl Fn(&T) -> &str,
    ) -> (Vec<T>, Option<String>) {
        let is_before = |item: &T| {
            self.after_cursor
                .as_deref()
                .is_some_and(|after| name(item) <= after)
        };
        let mut rest = items.skip_while(is_before);
        let page: Vec<T> = rest.by_ref().take(self.limit).collect();
        let next = rest.next().and(page.last()).map(|it| name(it).to_owned());
        (page, next)
    }
}

fn percent_decode(text: &str) -> Result<String, ApiError> {
    let spaced = text.replace('+', " ");
    let decoded = percent_decode_str(&spaced).decode_utf8();
    let invalid = |_| ApiError::invalid_params("the query is not percent-encoded UTF-8");
    decoded.map(Into::into).map_err(invalid)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_pagination(query: &str) -> Result<Pagination, ApiError> {
        Query::parse(Some(query), &["limit", "after"])?.parse_pagination()
    }

    #[test]
    fn paginates_with_after_cursor() {
        let all = ["a", "b", "c"];
        let paginate = |query: &str| {
            parse_pagination(query)
                .unwrap()
                .paginate(all.iter().copied(), |item| item)
        };
        assert_eq!(paginate("limit=2"), (vec!["a", "b"], Some("b".to_owned())));
        assert_eq!(paginate("limit=2&after=b"), (vec!["c"], None));
        assert_eq!(paginate("limit=2&after=a"), (vec!["b", "c"], None));
        assert_eq!(paginate("after=bb"), (vec!["c"], None));
        assert_eq!(paginate("after=c"), (vec![], None));
    }

    #[test]
    fn invalid_query_error_mentions_allowed_values() {
        for (query, message) in [
            ("limit=0", "`limit` must be a number from 1 to 1000"),
            ("limit=1001", "`limit` must be a number from 1 to 1000"),
            ("limit=x", "`limit` must be a number from 1 to 1000"),
            ("limit", "`limit` must be a number from 1 to 1000"),
            (
                "offset=1",
                "unknown query parameter `offset`; allowed parameters: `limit`, `after`",
            ),
            (
                "after=a&after=b",
                "the query parameter `after` appears twice",
            ),
            ("after=%ff", "the query is not percent-encoded UTF-8"),
        ] {
            assert_eq!(
                parse_pagination(query).unwrap_err().to_string(),
                message,
                "{query}"
            );
        }
        let query = Query::parse(Some("&after=a%2Bb+c&"), &["after"]).unwrap();
        assert_eq!(query.value("after").as_deref(), Some("a+b c"));
        let error = Query::parse(Some("a=1"), &[]).unwrap_err();
        assert_eq!(
            error.to_string(),
            "unknown query parameter `a`; allowed parameters: none"
        );
    }
}
