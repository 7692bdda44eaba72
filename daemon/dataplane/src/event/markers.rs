//! PURE: the form of an emit's options and exclusions in requests, on links, between peers and in
//! the log. Only the codecs of those use this module.
//!
//! There they are one list of excluded rooms. A *marker* is a name in that list that has no
//! members, and so passes unchanged through nodes of any version.

use std::sync::Arc;

use super::{
    ApplicationScope, Emit, EmitOptions, EmitRequest, EncodingOptions, EventAuthor, ExcludedRooms,
    Exclusions, NAMED_APPLICATIONS_ROOM,
};

const MARKER_PREFIX: &str = "\u{1}\u{1}emit:";
const SENDER_PREFIX: &str = "\u{1}\u{1}emit:from:";
const LOGGED_ROOM_PREFIX: &str = "\u{1}\u{1}emit:logged:";
const ADAPTER: &str = "\u{1}\u{1}emit:adapter";
const EVERYWHERE: &str = "\u{1}\u{1}emit:everywhere";
const BEST_EFFORT: &str = "\u{1}\u{1}emit:best-effort";
const NUMERIC_NAME: &str = "\u{1}\u{1}emit:numeric-name";
const UNCOMPRESSED: &str = "\u{1}\u{1}emit:uncompressed";

/// Precedes the served rooms, which end the list.
const SERVED_ROOMS: &str = "\u{1}\u{1}other-rooms";

/// Decodes the list of a log entry or a last value, name by name.
#[derive(Default)]
pub(crate) struct ListDecoder {
    rooms: ExcludedRooms,
    options: EmitOptions,
    is_at_served_rooms: bool,
}

impl ListDecoder {
    pub(crate) fn push(&mut self, name: &str) {
        if name.starts_with(MARKER_PREFIX) {
            decode_option(&mut self.options, name);
        } else if self.is_at_served_rooms {
            self.rooms.served.push(name.into());
        } else if name == SERVED_ROOMS {
            self.is_at_served_rooms = true;
        } else {
            self.rooms.except.push(name.into());
        }
    }

    pub(crate) fn finish(self) -> (Exclusions, EmitOptions) {
        (self.rooms.into(), self.options)
    }
}

impl From<EmitRequest> for Emit {
    fn from(mut request: EmitRequest) -> Self {
        Self {
            options: take_options(&mut request.excluded_rooms),
            application_scope: ApplicationScope::from_except(&request.excluded_rooms),
            request,
            skip_nodes: Vec::new(),
        }
    }
}

impl ApplicationScope {
    /// Decodes a target's scope. The room that stands for it has members, so it remains excluded.
    pub(crate) fn from_except(except: &[String]) -> Self {
        match except.iter().any(|it| it == NAMED_APPLICATIONS_ROOM) {
            true => Self::Unnamed,
            false => Self::All,
        }
    }
}

/// Removes the markers of options from a list, and decodes them.
fn take_options(list: &mut Vec<String>) -> EmitOptions {
    let mut options = EmitOptions::default();
    for marker in list.extract_if(.., |it| it.starts_with(MARKER_PREFIX)) {
        decode_option(&mut options, &marker);
    }
    options
}

/// Ignores an unknown marker, which may be from a later release.
fn decode_option(options: &mut EmitOptions, marker: &str) {
    let EmitOptions {
        server_id,
        is_from_adapter,
        is_resent: _,
        is_everywhere,
        is_best_effort,
        encoding,
        logged_rooms,
    } = options;
    let EncodingOptions {
        has_numeric_name,
        is_uncompressed,
        author,
    } = encoding;
    match marker {
        ADAPTER => *is_from_adapter = true,
        EVERYWHERE => *is_everywhere = true,
        BEST_EFFORT => (*is_best_effort, *author) = (true, EventAuthor::Client),
        NUMERIC_NAME => *has_numeric_name = true,
        UNCOMPRESSED => *is_uncompressed = true,
        _ => match marker.strip_prefix(SENDER_PREFIX) {
            Some(id) => *server_id = Some(id.into()),
            None => logged_rooms.extend(marker.strip_prefix(LOGGED_ROOM_PREFIX).map(Arc::from)),
        },
    }
}

/// Encodes options for another node or the log.
pub(crate) fn encode_options(options: &EmitOptions) -> Vec<String> {
    let EmitOptions {
        server_id,
        is_from_adapter,
        is_resent: _,
        is_everywhere,
        is_best_effort,
        encoding,
        logged_rooms,
    } = options;
    let EncodingOptions {
        has_numeric_name,
        is_uncompressed,
        // Only clients' events are best-effort, and the node's own stay on their node.
        author: _,
    } = encoding;
    let flags = [
        is_from_adapter.then_some(ADAPTER),
        is_everywhere.then_some(EVERYWHERE),
        is_best_effort.then_some(BEST_EFFORT),
        has_numeric_name.then_some(NUMERIC_NAME),
        is_uncompressed.then_some(UNCOMPRESSED),
    ];
    let flags = flags.into_iter().flatten().map(str::to_owned);
    let sender = server_id.iter().map(|id| format!("{SENDER_PREFIX}{id}"));
    let logged = logged_rooms
        .iter()
        .map(|room| format!("{LOGGED_ROOM_PREFIX}{room}"));
    flags.chain(sender).chain(logged).collect()
}

/// Encodes the end of a list that has served rooms.
pub(crate) fn encode_served(served: &[Arc<str>]) -> impl Iterator<Item = &str> {
    let marker = (!served.is_empty()).then_some(SERVED_ROOMS);
    marker.into_iter().chain(served.iter().map(|room| &**room))
}

/// Returns the number of served rooms among the first `len` names of a list.
pub(crate) fn count_served(list: &[String], len: usize) -> usize {
    let marker_index = list.iter().position(|it| it == SERVED_ROOMS);
    marker_index.map_or(0, |index| len.min(list.len()).saturating_sub(index + 1))
}

/// Encodes the list for a linked server, which treats all exclusions alike.
pub(crate) fn encode_for_server(
    exclusions: &Exclusions,
    encoding: EncodingOptions,
) -> impl Iterator<Item = &str> {
    // The server reads the name's type from the packet.
    let EncodingOptions {
        has_numeric_name: _,
        is_uncompressed,
        author: _,
    } = encoding;
    let rooms = exclusions.iter().map(|room| &**room);
    rooms.chain(is_uncompressed.then_some(UNCOMPRESSED))
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, option, prelude::*};

    use super::*;

    proptest! {
        #[test]
        fn options_round_trip_beside_exclusions(
            flags: [bool; 5],
            server_id in option::of(".{0,9}"),
            logged_rooms in vec(".{0,9}", 0..3),
            exclusions in vec("\u{1}{0,2}[a-z:]{0,4}", 0..3),
        ) {
            let author = if flags[2] { EventAuthor::Client } else { EventAuthor::Application };
            let options = EmitOptions { is_resent: false,
                server_id: server_id.map(Arc::from),
                is_from_adapter: flags[0],
                is_everywhere: flags[1],
                is_best_effort: flags[2],
                encoding: EncodingOptions { has_numeric_name: flags[3], is_uncompressed: flags[4], author },
                logged_rooms: logged_rooms.into_iter().map(Arc::from).collect(),
            };
            let mut encoded = [exclusions.clone(), encode_options(&options)].concat();
            prop_assert_eq!(take_options(&mut encoded), options);
            prop_assert_eq!(encoded, exclusions);
        }
    }

    #[test]
    fn wire_format_is_unchanged() {
        let names = "adapter everywhere best-effort numeric-name uncompressed from:s logged:r";
        let markers: Vec<_> = names
            .split(' ')
            .map(|it| format!("\u{1}\u{1}emit:{it}"))
            .collect();
        assert_eq!(encode_options(&take_options(&mut markers.clone())), markers);
    }

    #[test]
    fn stored_list_is_split_by_meaning() {
        let list = ["x", UNCOMPRESSED, "\u{1}\u{1}other-rooms", "a", "b"];
        let mut decoder = ListDecoder::default();
        list.iter().for_each(|name| decoder.push(name));
        let (mut exclusions, options) = decoder.finish();
        assert_eq!(exclusions.except().concat(), "x");
        assert_eq!(
            Vec::from_iter(encode_served(exclusions.served())),
            list[2..]
        );
        assert_eq!(encode_served(exclusions.for_part(0).served()).count(), 0);
        let counts = [1, 4, 5, 9].map(|len| count_served(&list.map(String::from), len));
        assert_eq!(counts, [0, 1, 2, 2]);

        exclusions.skips_server_delivery = true;
        assert_eq!(
            Vec::from_iter(encode_for_server(&exclusions, options.encoding)),
            ["x", "a", "b", "\u{1}\u{1}server-delivery", UNCOMPRESSED]
        );
    }
}
