//! Validation rules for the subscription parameters that clients supply.

use std::{fmt, sync::LazyLock};

/// Default maximum length of a parameter, in characters.
const DEFAULT_MAX_PARAM_CHARS: usize = 64;

/// Punctuation that a parameter may contain by default, unless it is a separator.
const DEFAULT_PUNCTUATION: &str = "_.@:=^/-";

static DEFAULT_CHARS: LazyLock<CharSet> = LazyLock::new(|| {
    CharSet::parse(&ParamRule::default_chars_without(""))
        .expect("the default character set is valid")
});

/// Validation rule for one variable of a room template.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParamRule {
    /// Allowed characters, if the settings name them.
    pub chars: Option<CharSet>,
    /// Characters that separate the parts of the variable's templates. Only `chars` can allow them.
    pub separators: String,
    /// Maximum length in characters.
    pub max_len: usize,
    /// Whether the value is upper-cased before validation.
    pub converts_to_uppercase: bool,
    /// The claim that lists the allowed values. Of the other rules, only `chars` then applies.
    pub claim: Option<String>,
}

impl ParamRule {
    /// Returns whether `value` has the allowed characters and length.
    pub fn allows(&self, value: &str) -> bool {
        (self.claim.is_some() || value.chars().nth(self.max_len).is_none())
            && value.chars().all(|c| self.allows_char(c))
    }

    /// Returns `chars` or its default, which still has the separators.
    pub fn char_set(&self) -> &CharSet {
        self.chars.as_ref().unwrap_or(&DEFAULT_CHARS)
    }

    /// Returns a separator in `value` that only `chars` could allow.
    pub fn find_separator(&self, value: &str) -> Option<char> {
        let is_separator = |c: &char| self.chars.is_none() && self.separators.contains(*c);
        value.chars().find(is_separator)
    }

    /// Returns the specification of the default characters, less those in `excluded`.
    pub(super) fn default_chars_without(excluded: &str) -> String {
        let punctuation = DEFAULT_PUNCTUATION.replace(|c| excluded.contains(c), "");
        format!("A-Za-z0-9{punctuation}")
    }

    /// Returns `preferred` if it is allowed, or else another allowed letter or digit.
    pub(super) fn sample_char(&self, preferred: char) -> char {
        let ranges = self.char_set().ranges.iter();
        std::iter::once(preferred)
            .chain(ranges.flat_map(|(first, last)| *first..=*last))
            .find(|c| c.is_alphanumeric() && self.allows_char(*c))
            .unwrap_or(preferred)
    }

    fn allows_char(&self, c: char) -> bool {
        match (&self.chars, &self.claim) {
            (Some(chars), _) => chars.contains(c),
            (None, Some(_)) => true,
            (None, None) => DEFAULT_CHARS.contains(c) && !self.separators.contains(c),
        }
    }

    /// Returns the normalized form of a client's value, or `None` if the rule rejects it.
    pub fn normalize_if_valid(&self, raw: &str) -> Option<String> {
        if raw.is_empty() || raw.chars().nth(self.max_len).is_some() {
            return None;
        }
        let value = match self.converts_to_uppercase {
            false => raw.to_owned(),
            true if self.char_set().is_ascii() => raw.to_ascii_uppercase(),
            true => raw.to_uppercase(),
        };
        self.allows(&value).then_some(value)
    }
}

impl Default for ParamRule {
    fn default() -> Self {
        Self {
            chars: None,
            separators: String::new(),
            max_len: DEFAULT_MAX_PARAM_CHARS,
            converts_to_uppercase: false,
            claim: None,
        }
    }
}

/// A set of characters, written as ranges and single characters: `A-Z0-9._-`.
///
/// A `-` at either end is literal. Control characters are never included.
#[derive(Clone, PartialEq, Eq)]
pub struct CharSet {
    spec: String,
    ranges: Vec<(char, char)>,
}

/// Error from parsing a [`CharSet`].
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum CharSetError {
    /// The specification is empty.
    #[error("is empty")]
    Empty,
    /// The specification contains a control character, which no room name may contain.
    #[error("has the control character {0:?}")]
    ControlChar(char),
    /// A range ends before it starts.
    #[error("has the reversed range {0}-{1}")]
    ReversedRange(char, char),
}

impl CharSet {
    /// Specification that allows every non-control character.
    pub const ANY_TEXT_SPEC: &str = "any text";

    /// Parses a specification such as `A-Z0-9.^=/:-`, or [`CharSet::ANY_TEXT_SPEC`].
    pub fn parse(spec: &str) -> Result<Self, CharSetError> {
        if spec.is_empty() {
            return Err(CharSetError::Empty);
        }
        if let Some(c) = spec.chars().find(|c| c.is_control()) {
            return Err(CharSetError::ControlChar(c));
        }
        let chars: Vec<char> = match spec {
            Self::ANY_TEXT_SPEC => vec![' ', '-', char::MAX],
            _ => spec.chars().collect(),
        };
        let mut ranges = Vec::new();
        let mut rest = &chars[..];
        while let [first, tail @ ..] = rest {
            let (last, tail) = match tail {
                ['-', last, tail @ ..] => (last, tail),
                _ => (first, tail),
            };
            if last < first {
                return Err(CharSetError::ReversedRange(*first, *last));
            }
            ranges.push((*first, *last));
            rest = tail;
        }
        Ok(Self {
            spec: spec.to_owned(),
            ranges,
        })
    }

    /// Returns whether `c` is in the set.
    pub fn contains(&self, c: char) -> bool {
        let mut ranges = self.ranges.iter();
        !c.is_control() && ranges.any(|(first, last)| (*first..=*last).contains(&c))
    }

    fn is_ascii(&self) -> bool {
        self.ranges.iter().all(|(_, last)| last.is_ascii())
    }
}

impl fmt::Display for CharSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.spec)
    }
}

impl fmt::Debug for CharSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CharSet({})", self.spec)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ascii_chars_in_set(spec: &str) -> String {
        let set = CharSet::parse(spec).unwrap();
        (0..=127)
            .map(char::from)
            .filter(|c| set.contains(*c))
            .collect()
    }

    #[test]
    fn char_set_parses_ranges_and_single_characters() {
        assert_eq!(ascii_chars_in_set("a-e"), "abcde");
        assert_eq!(ascii_chars_in_set("x1-3-"), "-123x");
        assert_eq!(ascii_chars_in_set("-az"), "-az");
        assert_eq!(ascii_chars_in_set("0-9.^=/:-"), "-./0123456789:=^");
        assert_eq!(ascii_chars_in_set("---"), "-");
    }

    #[test]
    fn rejects_invalid_char_sets() {
        assert_eq!(CharSet::parse(""), Err(CharSetError::Empty));
        assert_eq!(CharSet::parse("a\n"), Err(CharSetError::ControlChar('\n')));
        assert_eq!(
            CharSet::parse("z-a"),
            Err(CharSetError::ReversedRange('z', 'a'))
        );
    }

    #[test]
    fn param_rule_enforces_length_and_allowed_characters() {
        let symbol = ParamRule {
            chars: CharSet::parse("A-Z0-9.^=/:-").ok(),
            max_len: 5,
            converts_to_uppercase: true,
            ..ParamRule::default()
        };
        assert_eq!(symbol.normalize_if_valid("aapl").as_deref(), Some("AAPL"));
        assert_eq!(symbol.normalize_if_valid("BRK.B").as_deref(), Some("BRK.B"));
        for refused in ["", "GOOGLE", "A B", "A_B", "ÄPL", "a\u{131}"] {
            assert_eq!(symbol.normalize_if_valid(refused), None, "{refused}");
        }
        let exact = ParamRule {
            converts_to_uppercase: false,
            ..symbol
        };
        assert_eq!(exact.normalize_if_valid("aapl"), None);
    }

    #[test]
    fn any_text_accepts_unicode_but_not_control_characters() {
        let names = ["my room", "général", "日本語", "🎲", "a:b/c"];
        for chars in [CharSet::ANY_TEXT_SPEC, " -\u{10ffff}"] {
            let chars = CharSet::parse(chars).unwrap();
            let param = ParamRule {
                chars: Some(chars),
                max_len: 7,
                ..ParamRule::default()
            };
            for name in names {
                assert_eq!(param.normalize_if_valid(name).as_deref(), Some(name));
            }
            for refused in ["", "général!", "a\nb", "\u{7f}", "\u{85}"] {
                assert_eq!(param.normalize_if_valid(refused), None, "{refused:?}");
            }
            let upper = ParamRule {
                converts_to_uppercase: true,
                ..param
            };
            assert_eq!(
                upper.normalize_if_valid("général").as_deref(),
                Some("GÉNÉRAL")
            );
        }
    }
}
