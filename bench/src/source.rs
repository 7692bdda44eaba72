//! Generates emit bodies and tracks which events each client should receive.

use clap::Args;

use crate::{
    rooms::{EventDigest, RoomOptions},
    target::TargetOptions,
};

/// Format and destination of emits.
#[derive(Clone, Debug, Args)]
pub(crate) struct EmitOptions {
    /// URL that emits are posted to.
    #[arg(long, value_name = "http://IP:PORT/PATH")]
    pub(crate) emit_url: String,
    /// Extra request header, as `Name: value`. May be repeated.
    #[arg(long, value_name = "HEADER")]
    pub(crate) emit_header: Vec<String>,
    /// Template of an emit's body. Clients must receive `"seq":{seq}`, the sequence number, and
    /// also `"symbol":"S{room}"` if they are in several rooms. Add `"ts":{now}` to measure latency.
    #[arg(long)]
    emit_body: String,
    /// Number of emits per POST, sent as a JSON array. They share one due time.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=100_000))]
    pub(crate) batch: u64,
    /// Send emits as lines of one streaming POST, with one response line each.
    #[arg(long)]
    pub(crate) stream: bool,
    /// Number of HTTP connections for emits. A server may process the requests of one connection
    /// serially.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=1000))]
    pub(crate) connections: u64,
    /// Maximum number of emits without a response, when emitting as fast as possible.
    #[arg(long, default_value_t = 64)]
    pub(crate) in_flight: u64,
    /// Maximum number of undelivered events, when emitting as fast as possible. With many more, a
    /// server would drop clients as slow readers.
    #[arg(long, default_value_t = 1 << 16)]
    pub(crate) undelivered: u64,
}

/// Generator of emit bodies, with a record of what was sent to each room.
pub(crate) struct EmitGenerator {
    pub(crate) emit_options: EmitOptions,
    room_options: RoomOptions,
    rng: fastrand::Rng,
    next_seq: u64,
    /// Number of clients in each room.
    client_count_by_room: Vec<u64>,
    /// Digest of the events emitted to each room.
    sent_digest_by_room: Vec<EventDigest>,
    /// For each room, the latest sequence number plus one; 0 before the first emit.
    pub(crate) next_seq_by_room: Vec<u32>,
}

impl EmitGenerator {
    pub(crate) fn new(emits: &EmitOptions, options: &TargetOptions) -> Self {
        let rooms = options.rooms.rooms as usize;
        let mut client_count_by_room = vec![0; rooms];
        for room in (0..options.clients).flat_map(|client| options.rooms.rooms_for_client(client)) {
            client_count_by_room[room as usize] += 1;
        }
        Self {
            emit_options: emits.clone(),
            room_options: options.rooms.clone(),
            rng: fastrand::Rng::with_seed(1),
            next_seq: 0,
            client_count_by_room,
            sent_digest_by_room: vec![EventDigest::default(); rooms],
            next_seq_by_room: vec![0; rooms],
        }
    }

    /// Appends the next request body, timestamped with `due`. Returns the number of deliveries it
    /// should cause.
    pub(crate) fn append_next_body(&mut self, due: u64, body: &mut String) -> u64 {
        let EmitOptions { batch, stream, .. } = self.emit_options;
        let (open, separator, close) = match (stream, batch) {
            (true, _) => ("", "\n", "\n"),
            (false, 1) => ("", "", ""),
            (false, _) => ("[", ",", "]"),
        };
        let mut deliveries = 0;
        for index in 0..batch {
            body.push_str(if index == 0 { open } else { separator });
            let room = self
                .room_options
                .pick_room_for_emit(self.next_seq, &mut self.rng);
            let text = self
                .emit_options
                .emit_body
                .replace("{now}", &due.to_string());
            let text = text.replace("{seq}", &self.next_seq.to_string());
            body.push_str(&text.replace("{room}", &room.to_string()));
            let room = room as usize;
            self.sent_digest_by_room[room].add_event(self.next_seq);
            self.next_seq += 1;
            self.next_seq_by_room[room] = u32::try_from(self.next_seq).unwrap_or(u32::MAX);
            deliveries += self.client_count_by_room[room];
        }
        body.push_str(close);
        deliveries
    }

    /// Returns the combined digest of the events emitted to `rooms`.
    pub(crate) fn sent_digest_for_rooms(&self, rooms: &[u32]) -> EventDigest {
        let sent = rooms
            .iter()
            .map(|room| self.sent_digest_by_room[*room as usize]);
        sent.fold(EventDigest::default(), EventDigest::merge)
    }
}
