//! The questions that peers and backends ask about reports.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Instant,
};

use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};
use tidings_dataplane::{
    hub::LocalNode, ingress::relay::ClusterRelay, room_index::LEAVE_GRACE_PERIOD,
};

use crate::hooks::{Hooks, election::Reunion, ledger::Question};

const INQUIRY_QUERY_NAME: &str = "hooks:inquiry";
const ROOMS_QUERY_NAME: &str = "hooks:rooms";

/// A message to the node that reports something. The response says for each question whether the
/// hook believes it.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Inquiry {
    Questions {
        namespace: String,
        questions: Vec<Question>,
        is_handover: bool,
    },
    /// The hook's beliefs, as known to a node that is about to stop. The response says for each
    /// whether it was accepted.
    Beliefs {
        namespace: String,
        beliefs: Vec<Question>,
    },
    Reunion(Reunion),
}

/// A request for a page of a channel's occupied rooms.
#[derive(Serialize, Deserialize)]
struct RoomsQuery {
    channel: String,
    after: String,
    limit: usize,
}

/// The reason why occupied rooms cannot be listed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ListRoomsError {
    #[error("no hook lists room-occupied for this channel")]
    NotReported,
    #[error("the node that reports to hooks cannot be reached now")]
    Unavailable,
}

/// Returns `None` if the peer does not respond, or takes nothing on.
pub(super) async fn send_inquiry(
    relay: &ClusterRelay,
    peer: &str,
    inquiry: &Inquiry,
) -> Option<Vec<bool>> {
    let args = to_raw_value(inquiry).into_iter().collect();
    relay
        .queries
        .send_event_to_peer_handler(peer, INQUIRY_QUERY_NAME, args)
        .await
}

impl Hooks {
    /// Returns up to `limit` rooms after `after` that were last reported as occupied. The list comes
    /// from the reporter, so that the later reports continue it.
    pub(crate) async fn list_occupied_rooms(
        &self,
        (local, relay): (&LocalNode, &ClusterRelay),
        channel: &str,
        after: String,
        limit: usize,
    ) -> Result<Vec<Arc<str>>, ListRoomsError> {
        if self.reports.routes.find_channel(channel).is_none() {
            return Err(ListRoomsError::NotReported);
        }
        let query = RoomsQuery {
            channel: channel.to_owned(),
            after,
            limit,
        };
        let reporter = self.reports.election.lock().reporter().cloned();
        let rooms = match reporter.filter(|it| **it != *local.node_name()) {
            Some(peer) => {
                let args = to_raw_value(&query).into_iter().collect();
                relay
                    .queries
                    .send_event_to_peer_handler(&peer, ROOMS_QUERY_NAME, args)
                    .await
            }
            None => self.find_occupied_rooms(&query),
        };
        rooms.ok_or(ListRoomsError::Unavailable)
    }

    /// Responds to a query from a peer's hooks. Returns `None` for other events.
    pub(crate) fn handle_peer_query(
        &self,
        event: &str,
        args: &[Box<RawValue>],
    ) -> Option<Box<RawValue>> {
        let query = args.first()?.get();
        match event {
            INQUIRY_QUERY_NAME => {
                to_raw_value(&self.answer(serde_json::from_str(query).ok()?)?).ok()
            }
            ROOMS_QUERY_NAME => {
                to_raw_value(&self.find_occupied_rooms(&serde_json::from_str(query).ok()?)?).ok()
            }
            _ => None,
        }
    }

    fn answer(&self, inquiry: Inquiry) -> Option<Vec<bool>> {
        let (reports, now) = (&self.reports, Instant::now());
        let answers = match inquiry {
            Inquiry::Reunion(Reunion { abandoned_run }) => {
                self.doubt_rooms();
                self.republish_ended_sockets();
                if abandoned_run == Some(reports.presence().boot_id) {
                    // The delay lets the sender's disconnects arrive first.
                    *reports.announce_sockets_at.lock() = Some(now + LEAVE_GRACE_PERIOD);
                }
                Vec::new()
            }
            Inquiry::Questions {
                is_handover: true, ..
            } if reports.is_leaving.load(Relaxed) => return None,
            Inquiry::Questions {
                namespace,
                questions,
                is_handover,
            } => {
                let answer = |question| {
                    let hook = self.hook_for_question(&namespace, question);
                    hook.is_some_and(|it| {
                        it.update_ledger(|ledger| ledger.answer(question, is_handover, now))
                    })
                };
                questions.iter().map(answer).collect()
            }
            Inquiry::Beliefs { namespace, beliefs } => {
                let accept = |belief| {
                    let hook = self.hook_for_question(&namespace, belief);
                    hook.is_none_or(|it| it.update_ledger(|it| it.accept_belief(belief, now)))
                };
                beliefs.iter().map(accept).collect()
            }
        };
        reports.wake();
        Some(answers)
    }

    /// Returns `None` unless this node is the reporter.
    fn find_occupied_rooms(&self, query: &RoomsQuery) -> Option<Vec<Arc<str>>> {
        let channel = self.reports.routes.find_channel(&query.channel)?;
        let ledger = self.hooks[channel.hook].ledger.lock();
        let rooms = ledger.occupied_rooms(&query.after)?;
        let rooms = rooms.filter(|room| channel.has_room(room));
        Some(rooms.take(query.limit).cloned().collect())
    }
}

#[cfg(test)]
mod golden {
    use tidings_test_support::golden::GoldenSamples;

    use super::*;

    #[test]
    fn wire_formats_are_unchanged() {
        GoldenSamples::load("cluster", "hook-inquiry")
            .assert_round_trip::<Inquiry>()
            .assert_covers_fields_and_variants::<Question>();
        GoldenSamples::load("cluster", "hook-rooms").assert_round_trip::<RoomsQuery>();
    }
}
