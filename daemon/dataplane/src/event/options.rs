//! PURE: an emit's options, and their encoding for links, peers and the log.
//!
//! There they travel as *markers*: exclusions that name no sockets, and so pass unchanged through
//! nodes of any version.

use std::sync::Arc;

use super::{EmitRequest, EncodingOptions};

const MARKER_PREFIX: &str = "\u{1}\u{1}emit:";
const SENDER_PREFIX: &str = "\u{1}\u{1}emit:from:";
const LOGGED_ROOM_PREFIX: &str = "\u{1}\u{1}emit:logged:";
const ADAPTER: &str = "\u{1}\u{1}emit:adapter";
const EVERYWHERE: &str = "\u{1}\u{1}emit:everywhere";
const BEST_EFFORT: &str = "\u{1}\u{1}emit:best-effort";
const NUMERIC_NAME: &str = "\u{1}\u{1}emit:numeric-name";
const UNCOMPRESSED: &str = "\u{1}\u{1}emit:uncompressed";

/// An emit inside a node. Its request has no markers.
#[derive(Clone, Debug)]
pub struct Emit {
    pub(crate) request: EmitRequest,
    pub(crate) options: EmitOptions,
    /// Nodes that get the emit directly from its linked server.
    pub(crate) skip_nodes: Vec<String>,
}

/// The options of an emit, apart from its target and event.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct EmitOptions {
    /// Id of the linked server that sent the emit.
    pub(crate) server_id: Option<Arc<str>>,
    pub(crate) is_from_adapter: bool,
    /// Whether the emit is only appended, because its other parts may have been delivered. Never encoded.
    pub(crate) is_resent: bool,
    /// Whether the emit goes to every node and linked server with sockets in its namespace. They
    /// may have joined its rooms too recently for others to know.
    pub(crate) is_everywhere: bool,
    /// Whether a volatile emit waits for a client that is briefly busy.
    pub(crate) is_best_effort: bool,
    pub(crate) encoding: EncodingOptions,
    /// Rooms to whose logs another node appends the emit.
    pub(crate) logged_rooms: Vec<Arc<str>>,
}

impl From<EmitRequest> for Emit {
    fn from(mut request: EmitRequest) -> Self {
        let options = EmitOptions::take_from(&mut request.excluded_rooms);
        Self {
            request,
            options,
            skip_nodes: Vec::new(),
        }
    }
}

impl EmitOptions {
    /// Removes the markers from exclusions, and decodes them.
    pub(crate) fn take_from(excluded_rooms: &mut Vec<String>) -> Self {
        let mut options = Self::default();
        for marker in excluded_rooms.extract_if(.., |it| it.starts_with(MARKER_PREFIX)) {
            match marker.as_str() {
                ADAPTER => options.is_from_adapter = true,
                EVERYWHERE => options.is_everywhere = true,
                BEST_EFFORT => options.is_best_effort = true,
                NUMERIC_NAME => options.encoding.has_numeric_name = true,
                UNCOMPRESSED => options.encoding.is_uncompressed = true,
                _ => match marker.strip_prefix(SENDER_PREFIX) {
                    Some(id) => options.server_id = Some(id.into()),
                    None => options
                        .logged_rooms
                        .extend(marker.strip_prefix(LOGGED_ROOM_PREFIX).map(Arc::from)),
                },
            }
        }
        options
    }

    /// Encodes the options for another node or the log.
    pub(crate) fn to_markers(&self) -> Vec<String> {
        let flags = [
            (self.is_from_adapter, ADAPTER),
            (self.is_everywhere, EVERYWHERE),
            (self.is_best_effort, BEST_EFFORT),
            (self.encoding.has_numeric_name, NUMERIC_NAME),
            (self.encoding.is_uncompressed, UNCOMPRESSED),
        ];
        let flags = flags
            .into_iter()
            .filter(|(is_set, _)| *is_set)
            .map(|(_, marker)| marker.to_owned());
        let sender = self
            .server_id
            .iter()
            .map(|id| format!("{SENDER_PREFIX}{id}"));
        let logged = self
            .logged_rooms
            .iter()
            .map(|room| format!("{LOGGED_ROOM_PREFIX}{room}"));
        flags.chain(sender).chain(logged).collect()
    }

    /// Encodes the only option that linked servers read.
    pub(crate) fn to_server_marker(&self) -> Option<Arc<str>> {
        self.encoding.is_uncompressed.then(|| UNCOMPRESSED.into())
    }
}

impl EmitRequest {
    /// Makes the emit one that is never stored, and is dropped rather than overflow an outbox.
    /// Unlike a volatile one, it waits for a client that is briefly busy.
    pub fn into_best_effort(mut self) -> Self {
        self.volatile = true;
        self.excluded_rooms.push(BEST_EFFORT.to_owned());
        self
    }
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
            let options = EmitOptions { is_resent: false,
                server_id: server_id.map(Arc::from),
                is_from_adapter: flags[0],
                is_everywhere: flags[1],
                is_best_effort: flags[2],
                encoding: EncodingOptions { has_numeric_name: flags[3], is_uncompressed: flags[4] },
                logged_rooms: logged_rooms.into_iter().map(Arc::from).collect(),
            };
            let mut encoded = [exclusions.clone(), options.to_markers()].concat();
            prop_assert_eq!(EmitOptions::take_from(&mut encoded), options);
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
        assert_eq!(
            EmitOptions::take_from(&mut markers.clone()).to_markers(),
            markers
        );
    }
}
