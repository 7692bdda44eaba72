//! PURE: shortens the driver's messages without losing their cause.
//!
//! The driver exposes nested errors only as text. The formats are the `Display` implementations of
//! its `Error`, `TopologyDescription` and `ServerInfo`.

use std::collections::BTreeMap;

/// Maximum length of a message and of its cause, which may quote whole server responses.
const MAX_CHARS: usize = 200;

/// Precede a nested error in the messages of the driver and of the server.
const CAUSE_SEPARATORS: [&str; 2] = [": Kind: ", " :: caused by :: "];

/// Returns the start of a message, and its innermost cause.
pub(super) fn shorten(message: &str) -> String {
    let message = text_before(message, ", labels: ");
    for separator in CAUSE_SEPARATORS {
        if let Some((context, cause)) = message.rsplit_once(separator) {
            return format!("{}: {}", truncate(context), shorten(cause));
        }
    }
    truncate(message)
}

/// Reduces a failed server selection to the reason why each server is unusable.
pub(super) fn summarize_topology(message: &str) -> String {
    let mut addresses_by_state = BTreeMap::<String, Vec<&str>>::new();
    for server in message.split("{ Address: ").skip(1) {
        let addresses = addresses_by_state
            .entry(describe_server(server))
            .or_default();
        addresses.push(text_before(server, ","));
    }
    if addresses_by_state.is_empty() {
        // The driver forgets the servers that are not in the set.
        return match field_value(message, "Set Name: ") {
            Some(name) => format!("no server is a member of the replica set {name}"),
            None => shorten(message),
        };
    }
    let groups = addresses_by_state
        .into_iter()
        .map(|(state, mut addresses)| {
            addresses.sort_unstable();
            format!("{}: {state}", addresses.join(", "))
        });
    Vec::from_iter(groups).join("; ")
}

fn describe_server(server: &str) -> String {
    match (
        server.split_once(", Error: "),
        field_value(server, "Type: "),
    ) {
        (Some((_, error)), _) => shorten(error.trim_start_matches("Kind: ")),
        (None, None | Some("Unknown")) => "no response".to_owned(),
        (None, Some(kind)) => format!("not the primary ({kind})"),
    }
}

fn field_value<'a>(text: &'a str, label: &str) -> Option<&'a str> {
    text.split_once(label)?.1.split([',', ' ']).next()
}

fn text_before<'a>(text: &'a str, end: &str) -> &'a str {
    text.split_once(end).map_or(text, |(before, _)| before)
}

fn truncate(text: &str) -> String {
    match text.char_indices().nth(MAX_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NESTED_ERROR: &str = "Kind: I/O error: refused, labels: {}, source: None";

    #[test]
    fn cause_survives_a_long_context() {
        let context = "é".repeat(MAX_CHARS);
        for rest in [
            format!(": {NESTED_ERROR}"),
            " :: caused by :: I/O error: refused".to_owned(),
        ] {
            assert_eq!(
                shorten(&format!("{context} and more{rest}")),
                format!("{context}…: I/O error: refused")
            );
        }
    }

    #[test]
    fn servers_are_grouped_by_their_state() {
        let message = format!(
            "Topology: {{ Type: ReplicaSetNoPrimary, Set Name: rs0, Servers: [ \
             {{ Address: b:1, Type: Unknown, Error: {NESTED_ERROR} }}, \
             {{ Address: c:1, Type: RsSecondary, Average RTT: 1ms }}, \
             {{ Address: a:1, Type: Unknown, Error: {NESTED_ERROR} }}, \
             {{ Address: d:1, Type: Unknown }} ] }}"
        );
        assert_eq!(
            summarize_topology(&message),
            "a:1, b:1: I/O error: refused; d:1: no response; c:1: not the primary (RsSecondary)"
        );
    }
}
