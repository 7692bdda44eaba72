//! Room name templates: literal text with variables, such as `quote:{symbol}`.

use std::collections::HashSet;
use std::fmt;

/// Template variable for the session's user. All other variables are supplied by the client.
pub const USER_TEMPLATE_VARIABLE: &str = "user";

/// Bound on the work of splitting one room name, whose values a client chooses. Three UUIDs that
/// are joined by hyphens take about 350 steps.
const MAX_SPLIT_STEPS: usize = 1000;

/// A room name with variables. A variable matches any non-empty string.
#[derive(Clone, PartialEq, Eq)]
pub struct RoomTemplate {
    source_text: String,
    segments: Vec<TemplateSegment>,
}

#[derive(Clone, PartialEq, Eq)]
enum TemplateSegment {
    Text(String),
    Variable(String),
}

/// Error from parsing a [`RoomTemplate`].
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RoomTemplateError {
    /// The template is empty.
    #[error("is empty")]
    Empty,
    /// A brace is unmatched.
    #[error("has an unmatched brace")]
    UnmatchedBrace,
    /// A variable's name is not an identifier.
    #[error("variable {0:?} must be a letter followed by letters, digits or `_`")]
    InvalidVariableName(String),
    /// A variable occurs more than once.
    #[error("uses variable {0:?} twice")]
    DuplicateVariable(String),
    /// Two variables are adjacent, so the boundary between them would be ambiguous.
    #[error("needs literal text between two variables")]
    AdjacentVariables,
}

impl RoomTemplate {
    /// Parses a template.
    pub fn parse(source: &str) -> Result<Self, RoomTemplateError> {
        Self::parse_with_variable_validator(source, is_identifier)
    }

    /// Parses a template whose variables may be field paths, as in `trades:{owner.id}`.
    pub(super) fn parse_with_field_paths(source: &str) -> Result<Self, RoomTemplateError> {
        Self::parse_with_variable_validator(source, super::snapshot::is_field_path)
    }

    fn parse_with_variable_validator(
        source: &str,
        is_name: fn(&str) -> bool,
    ) -> Result<Self, RoomTemplateError> {
        let mut segments = Vec::new();
        let mut rest = source;
        while !rest.is_empty() {
            let (segment, tail) = match rest.strip_prefix('{') {
                Some(inner) => parse_variable(inner, is_name)?,
                None => parse_literal_text(rest)?,
            };
            if let TemplateSegment::Variable(name) = &segment {
                match segments.last() {
                    Some(TemplateSegment::Variable(_)) => {
                        return Err(RoomTemplateError::AdjacentVariables);
                    }
                    _ if segments.contains(&segment) => {
                        return Err(RoomTemplateError::DuplicateVariable(name.clone()));
                    }
                    _ => {}
                }
            }
            segments.push(segment);
            rest = tail;
        }
        if segments.is_empty() {
            return Err(RoomTemplateError::Empty);
        }
        Ok(Self {
            source_text: source.to_owned(),
            segments,
        })
    }

    /// Returns the room name with each variable replaced by the result of `value`.
    pub fn expand<V: AsRef<str>>(&self, mut value: impl FnMut(&str) -> V) -> String {
        let mut room = String::with_capacity(self.source_text.len() + 16);
        for segment in &self.segments {
            match segment {
                TemplateSegment::Text(text) => room.push_str(text),
                TemplateSegment::Variable(name) => room.push_str(value(name).as_ref()),
            }
        }
        room
    }

    /// Returns whether `room` is a possible expansion of this template.
    pub fn matches(&self, room: &str) -> bool {
        segments_match_room_name(&self.segments, room)
    }

    /// Calls `on_split` for every way to read `room` as an expansion of this template, with the
    /// values of the variables in order. Returns `None` if there are too many to try.
    pub(super) fn for_each_split<'r>(
        &self,
        room: &'r str,
        on_split: impl FnMut(&[&'r str]),
    ) -> Option<()> {
        let mut search = SplitSearch {
            remaining_steps: MAX_SPLIT_STEPS,
            values: Vec::new(),
            on_split,
        };
        search.visit(&self.segments, room)
    }

    /// Collects the results of [`Self::for_each_split`].
    pub(super) fn split_values<'r>(&self, room: &'r str) -> Option<Vec<Vec<&'r str>>> {
        let mut splits = Vec::new();
        self.for_each_split(room, |values| splits.push(values.to_vec()))?;
        Some(splits)
    }

    /// Returns whether two templates differ only in the names of their variables.
    pub(super) fn has_same_shape(&self, other: &Self) -> bool {
        let is_alike = |pair: (&TemplateSegment, &TemplateSegment)| match pair {
            (TemplateSegment::Variable(_), TemplateSegment::Variable(_)) => true,
            (one, other) => one == other,
        };
        self.segments.len() == other.segments.len()
            && self.segments.iter().zip(&other.segments).all(is_alike)
    }

    /// Returns whether every room of `other` also fits this template.
    pub(super) fn includes(&self, other: &Self) -> bool {
        // No room name has this character, so only a variable can match it.
        self.matches(&other.expand(|_| "\0"))
    }

    /// Returns the variable names in order.
    pub fn variables(&self) -> impl Iterator<Item = &str> {
        self.segments.iter().filter_map(|segment| match segment {
            TemplateSegment::Variable(name) => Some(name.as_str()),
            TemplateSegment::Text(_) => None,
        })
    }

    /// Returns the literal texts in order.
    pub(super) fn texts(&self) -> impl Iterator<Item = &str> {
        self.segments.iter().filter_map(TemplateSegment::text)
    }

    /// Returns the literal texts that stand between two variables.
    pub(super) fn inner_texts(&self) -> impl Iterator<Item = &str> {
        self.segments.windows(3).filter_map(|it| it[1].text())
    }

    /// Returns the characters with which a value of `variable` could pass for several parts of a name.
    ///
    /// These are the template's punctuation. `-` and `_` also join words, as in `my-app:{id}`, so they
    /// count only next to the variable.
    pub(super) fn separators_of(&self, variable: &str) -> impl Iterator<Item = char> {
        let is_variable =
            move |it: &_| matches!(it, TemplateSegment::Variable(name) if name == variable);
        let adjacent = self
            .segments
            .array_windows()
            .filter_map(move |pair| match pair {
                [before, it] if is_variable(it) => before.text()?.chars().next_back(),
                [it, after] if is_variable(it) => after.text()?.chars().next(),
                _ => None,
            });
        let anywhere = self.texts().flat_map(str::chars);
        anywhere
            .filter(|c| !matches!(c, '-' | '_'))
            .chain(adjacent)
            .filter(|c| !c.is_alphanumeric())
    }

    /// Returns the variables that clients supply, which is all but `{user}`.
    pub fn client_supplied_variables(&self) -> impl Iterator<Item = &str> {
        self.variables()
            .filter(|name| *name != USER_TEMPLATE_VARIABLE)
    }

    /// Returns whether the template contains `{user}`.
    pub fn is_per_user(&self) -> bool {
        self.variables().any(|name| name == USER_TEMPLATE_VARIABLE)
    }

    /// Returns whether any room name matches both templates.
    pub fn overlaps(&self, other: &Self) -> bool {
        // Most templates differ in their first word, and the checks compare every pair.
        let [one, two] = [self, other].map(|it| it.segments[0].text().unwrap_or_default());
        (one.starts_with(two) || two.starts_with(one))
            && patterns_overlap(&self.to_glob_tokens(), &other.to_glob_tokens())
    }

    fn to_glob_tokens(&self) -> Vec<GlobToken> {
        let mut symbols = Vec::new();
        for segment in &self.segments {
            match segment {
                TemplateSegment::Text(text) => symbols.extend(text.chars().map(GlobToken::Char)),
                TemplateSegment::Variable(_) => {
                    symbols.extend([GlobToken::AnyChar, GlobToken::AnyString])
                }
            }
        }
        symbols
    }
}

impl TemplateSegment {
    fn text(&self) -> Option<&str> {
        match self {
            Self::Text(text) => Some(text),
            Self::Variable(_) => None,
        }
    }
}

impl fmt::Display for RoomTemplate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.source_text)
    }
}

impl fmt::Debug for RoomTemplate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RoomTemplate({})", self.source_text)
    }
}

/// A depth-first search for the ways to split a room name into a template's values.
struct SplitSearch<'r, F> {
    remaining_steps: usize,
    values: Vec<&'r str>,
    on_split: F,
}

impl<'r, F: FnMut(&[&'r str])> SplitSearch<'r, F> {
    /// Matches `segments` against `rest`. Returns `None` once the steps are used up.
    fn visit(&mut self, segments: &[TemplateSegment], rest: &'r str) -> Option<()> {
        self.remaining_steps = self.remaining_steps.checked_sub(1)?;
        match segments {
            [] if rest.is_empty() => (self.on_split)(&self.values),
            [] => {}
            [TemplateSegment::Text(text), segments @ ..] => {
                if let Some(rest) = rest.strip_prefix(text.as_str()) {
                    self.visit(segments, rest)?;
                }
            }
            [TemplateSegment::Variable(_), segments @ ..] => {
                let (first_end, next) = match segments {
                    [TemplateSegment::Text(text), ..] => (1, text.as_str()),
                    _ => (rest.len().max(1), ""),
                };
                let can_end_at =
                    |at: &usize| rest.get(*at..).is_some_and(|it| it.starts_with(next));
                for end in (first_end..=rest.len()).filter(can_end_at) {
                    self.values.push(&rest[..end]);
                    self.visit(segments, &rest[end..])?;
                    self.values.pop();
                }
            }
        }
        Some(())
    }
}

fn is_identifier(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphabetic())
        && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_')
}

fn parse_variable(
    inner: &str,
    is_name: fn(&str) -> bool,
) -> Result<(TemplateSegment, &str), RoomTemplateError> {
    let (name, tail) = inner
        .split_once('}')
        .ok_or(RoomTemplateError::UnmatchedBrace)?;
    if !is_name(name) {
        return Err(RoomTemplateError::InvalidVariableName(name.to_owned()));
    }
    Ok((TemplateSegment::Variable(name.to_owned()), tail))
}

fn parse_literal_text(rest: &str) -> Result<(TemplateSegment, &str), RoomTemplateError> {
    let (text, tail) = rest.split_at(rest.find('{').unwrap_or(rest.len()));
    if text.contains('}') {
        return Err(RoomTemplateError::UnmatchedBrace);
    }
    Ok((TemplateSegment::Text(text.to_owned()), tail))
}

fn segments_match_room_name(segments: &[TemplateSegment], room: &str) -> bool {
    match segments {
        [] => room.is_empty(),
        [TemplateSegment::Text(text), rest @ ..] => room
            .strip_prefix(text.as_str())
            .is_some_and(|room| segments_match_room_name(rest, room)),
        [TemplateSegment::Variable(_)] => !room.is_empty(),
        [TemplateSegment::Variable(_), TemplateSegment::Text(text)] => {
            room.len() > text.len() && room.ends_with(text.as_str())
        }
        // Another variable follows and takes whatever is left, so the first occurrence is enough.
        [
            TemplateSegment::Variable(_),
            TemplateSegment::Text(text),
            rest @ ..,
        ] => room
            .strip_prefix(|_: char| true)
            .and_then(|it| it.split_once(text.as_str()))
            .is_some_and(|(_, room)| segments_match_room_name(rest, room)),
        [
            TemplateSegment::Variable(_),
            TemplateSegment::Variable(_),
            ..,
        ] => false,
    }
}

/// One step of a template viewed as a glob pattern. A variable is `AnyChar` followed by
/// `AnyString`.
#[derive(Clone, Copy, PartialEq)]
enum GlobToken {
    /// A literal character.
    Char(char),
    /// Exactly one arbitrary character.
    AnyChar,
    /// Zero or more arbitrary characters.
    AnyString,
}

/// Returns whether any string matches both glob patterns, by searching their product automaton for
/// a path that reaches both ends together.
fn patterns_overlap(left: &[GlobToken], right: &[GlobToken]) -> bool {
    let mut visited = HashSet::new();
    let mut stack = vec![(0, 0)];
    while let Some((l, r)) = stack.pop() {
        if !visited.insert((l, r)) {
            continue;
        }
        match (left.get(l), right.get(r)) {
            (None, None) => return true,
            (Some(GlobToken::AnyString), Some(_)) => stack.extend([(l + 1, r), (l, r + 1)]),
            (Some(_), Some(GlobToken::AnyString)) => stack.extend([(l, r + 1), (l + 1, r)]),
            (Some(GlobToken::AnyString), None) => stack.push((l + 1, r)),
            (None, Some(GlobToken::AnyString)) => stack.push((l, r + 1)),
            (Some(GlobToken::Char(a)), Some(GlobToken::Char(b))) if a != b => {}
            (Some(_), Some(_)) => stack.push((l + 1, r + 1)),
            (None, Some(_)) | (Some(_), None) => {}
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{prop_assert, proptest};

    use super::*;

    fn parse_template(source: &str) -> RoomTemplate {
        RoomTemplate::parse(source).unwrap()
    }

    #[test]
    fn expands_its_variables() {
        let room = parse_template("desk:{user}:{symbol}!");
        assert_eq!(room.variables().collect::<Vec<_>>(), ["user", "symbol"]);
        assert_eq!(
            room.client_supplied_variables().collect::<Vec<_>>(),
            ["symbol"]
        );
        assert!(room.is_per_user());
        assert_eq!(room.expand(|name| name.to_uppercase()), "desk:USER:SYMBOL!");
    }

    #[test]
    fn template_variable_matches_any_text() {
        for (source, room, expected) in [
            ("quote:{symbol}", "quote:AAPL", true),
            ("quote:{symbol}", "quote:a:b c", true),
            ("quote:{symbol}", "quote:", false),
            ("quote:{symbol}", "quotes:AAPL", false),
            ("{a}:x", "x:x:x", true),
            ("{a}:x", ":x", false),
            ("{a}:{b}", "é:é", true),
            ("a{b}c{d}e", "abcde", true),
            ("a{b}c{d}e", "acde", false),
            ("news", "news", true),
            ("news", "news2", false),
        ] {
            assert_eq!(
                parse_template(source).matches(room),
                expected,
                "{source} {room}"
            );
        }
    }

    #[test]
    fn separators_are_the_punctuation_of_the_template() {
        for (source, expected) in [
            ("chat:{id}", ":"),
            ("chat.{id}", "."),
            ("chat_{id}", "_"),
            ("{id}-chat", "-"),
            ("chat{id}", ""),
            ("my-chat_app:{id}", ":"),
            ("chat:room-{id}", "-:"),
            ("team-{team}/{id}", "/"),
            ("a.{id}/b", "./"),
        ] {
            let template = parse_template(source);
            let found: std::collections::BTreeSet<_> = template.separators_of("id").collect();
            assert_eq!(String::from_iter(found), expected, "{source}");
        }
    }

    #[test]
    fn rejects_invalid_templates() {
        use RoomTemplateError::{
            AdjacentVariables, DuplicateVariable, Empty, InvalidVariableName, UnmatchedBrace,
        };
        for (source, error) in [
            ("", Empty),
            ("a{b", UnmatchedBrace),
            ("a}b", UnmatchedBrace),
            ("a{}", InvalidVariableName("".into())),
            ("a{1b}", InvalidVariableName("1b".into())),
            ("a{b c}", InvalidVariableName("b c".into())),
            ("{a}{b}", AdjacentVariables),
            ("{a}:{a}", DuplicateVariable("a".into())),
        ] {
            assert_eq!(RoomTemplate::parse(source), Err(error), "{source}");
        }
    }

    #[test]
    fn detects_overlapping_templates() {
        for (left, right, expected) in [
            ("quote:{symbol}", "quote:{user}", true),
            ("quote:{symbol}", "portfolio:{user}", false),
            ("quote:{symbol}", "quote:X", true),
            ("quote:{symbol}", "quote:", false),
            ("{any}", "user:{user}", true),
            ("{a}:x", "x:{b}", true),
            ("{a}:x", "{b}:y", false),
            ("a{x}b", "ab", false),
            ("a{x}b", "abb", true),
        ] {
            let (left, right) = (parse_template(left), parse_template(right));
            assert_eq!(left.overlaps(&right), expected, "{left} {right}");
            assert_eq!(right.overlaps(&left), expected, "{right} {left}");
        }
    }

    proptest! {
        #[test]
        fn template_matches_its_own_expansion(
            source in "[ab:]{0,3}(\\{x\\}[ab:]{1,3})?(\\{y\\})?",
            value in "[ab:]{1,4}",
        ) {
            if let Ok(room) = RoomTemplate::parse(&source) {
                prop_assert!(room.matches(&room.expand(|_| value.as_str())));
                prop_assert!(room.overlaps(&room));
            }
        }

        #[test]
        fn templates_overlap_if_a_room_matches_both(
            left in "[ab]{0,2}(\\{x\\}[ab]{1,2}){0,1}(\\{y\\})?",
            right in "[ab]{0,2}(\\{x\\}[ab]{1,2}){0,1}(\\{y\\})?",
            room in "[ab]{1,6}",
        ) {
            let (left, right) = (RoomTemplate::parse(&left), RoomTemplate::parse(&right));
            if let (Ok(left), Ok(right)) = (left, right) {
                let both = left.matches(&room) && right.matches(&room);
                prop_assert!(!both || left.overlaps(&right));
            }
        }
    }
}
