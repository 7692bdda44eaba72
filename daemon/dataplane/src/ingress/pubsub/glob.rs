//! PURE: the glob patterns of Redis, on bytes: `*`, `?`, `[a-z]`, `[^a]` and `\` for escaping.
//! Every pattern is valid, which is why no library for file names fits.

/// Returns whether `pattern` matches all of `text`. Takes time proportional to the product of their
/// lengths at most, because only the last `*` is ever retried.
pub(super) fn matches(mut pattern: &[u8], mut text: &[u8]) -> bool {
    let mut last_star = None;
    while let [byte, rest @ ..] = text {
        (pattern, text) = match (pattern, match_byte(pattern, *byte), last_star) {
            ([b'*'], ..) => return true,
            ([b'*', after_star @ ..], ..) => *last_star.insert((after_star, text)),
            (_, Some(next), _) => (next, rest),
            (_, None, Some((after_star, tried))) => *last_star.insert((after_star, &tried[1..])),
            (_, None, None) => return false,
        };
    }
    pattern.iter().all(|byte| *byte == b'*')
}

/// Returns the bytes before the first special one.
pub(super) fn literal_prefix(pattern: &[u8]) -> &[u8] {
    pattern
        .split(|byte| b"*?[\\".contains(byte))
        .next()
        .unwrap_or_default()
}

/// Returns the rest of the pattern if its first element matches `byte`.
fn match_byte(pattern: &[u8], byte: u8) -> Option<&[u8]> {
    let (is_match, rest) = match pattern {
        [] => return None,
        [b'?', rest @ ..] => (true, rest),
        [b'[', b'^', class @ ..] => {
            let (is_member, rest) = match_class(class, byte);
            (!is_member, rest)
        }
        [b'[', class @ ..] => match_class(class, byte),
        [b'\\', literal, rest @ ..] | [literal, rest @ ..] => (*literal == byte, rest),
    };
    is_match.then_some(rest)
}

/// Returns whether `byte` is in a class, and the pattern after the class.
fn match_class(mut class: &[u8], byte: u8) -> (bool, &[u8]) {
    let mut is_member = false;
    loop {
        let (low, high, rest) = match class {
            [] => return (is_member, class),
            [b']', rest @ ..] => return (is_member, rest),
            [b'\\', literal, rest @ ..] => (literal, literal, rest),
            [from, b'-', to, rest @ ..] => (from.min(to), from.max(to), rest),
            [literal, rest @ ..] => (literal, literal, rest),
        };
        is_member |= (*low..=*high).contains(&byte);
        class = rest;
    }
}

// `tests/scenarios/pubsub/protocol.test.mjs` compares random patterns with a real Redis.
#[cfg(test)]
mod tests {
    use proptest::prelude::{prop_assert_eq, proptest};

    use super::*;

    fn matches_by_backtracking(pattern: &[u8], text: &[u8]) -> bool {
        match (pattern, text) {
            ([b'*', rest @ ..], _) => {
                (0..=text.len()).any(|at| matches_by_backtracking(rest, &text[at..]))
            }
            (_, []) => pattern.is_empty(),
            (_, [byte, rest @ ..]) => {
                match_byte(pattern, *byte).is_some_and(|it| matches_by_backtracking(it, rest))
            }
        }
    }

    proptest! {
        #[test]
        fn agrees_with_full_backtracking(pattern in r"([ab*?]{0,3}[\[\]^\\-]?){0,3}", text in "[ab]{0,6}") {
            let (pattern, text) = (pattern.as_bytes(), text.as_bytes());
            prop_assert_eq!(matches(pattern, text), matches_by_backtracking(pattern, text));
        }
    }

    /// Full backtracking would never finish this: CVE-2022-36021 in Redis.
    #[test]
    fn many_stars_do_not_take_exponential_time() {
        let pattern = "a*".repeat(500) + "b";
        assert!(!matches(pattern.as_bytes(), &[b'a'; 8000]));
    }
}
