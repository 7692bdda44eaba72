//! What is emitted, and what clients must get of it.

use clap::Args;

use crate::{
    rooms::{EventDigest, RoomOptions},
    target::TargetOptions,
};

/// What an emit is, and where it goes.
#[derive(Clone, Debug, Args)]
pub(crate) struct EmitOptions {
    /// Where emits are posted.
    #[arg(long, value_name = "http://IP:PORT/PATH")]
    pub(crate) emit_url: String,
    /// A header for it, as a whole line; may be given again.
    #[arg(long, value_name = "HEADER")]
    pub(crate) emit_header: Vec<String>,
    /// Its body. `"seq":{seq}`, the emit's number, must reach the clients; with several rooms for
    /// each, `"symbol":"S{room}"`, too. `"ts":{now}` makes latency known.
    #[arg(long)]
    emit_body: String,
    /// Emits in one POST, as a JSON list. They are due together.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=100_000))]
    pub(crate) batch: u64,
    /// Emits are lines of one POST that does not end, answered line by line.
    #[arg(long)]
    pub(crate) stream: bool,
    /// HTTP connections that emits go by. On one, a server may answer them one after the other.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=1000))]
    pub(crate) connections: u64,
    /// Emits that may be without an answer when nothing else sets the pace.
    #[arg(long, default_value_t = 64)]
    pub(crate) in_flight: u64,
    /// Events that clients may miss then before the next emit. With many more a server would give
    /// up some clients as too slow.
    #[arg(long, default_value_t = 1 << 16)]
    pub(crate) undelivered: u64,
}

/// Where bodies come from.
pub(crate) struct EmitSource {
    pub(crate) emits: EmitOptions,
    rooms: RoomOptions,
    rng: fastrand::Rng,
    /// Number of the next emit.
    next_seq: u64,
    /// Clients in each room.
    members: Vec<u64>,
    /// What was emitted to each room.
    sent: Vec<EventDigest>,
    /// For each room one more than the number of its latest emit; 0 if it had none.
    pub(crate) newest: Vec<u32>,
}

impl EmitSource {
    pub(crate) fn new(emits: &EmitOptions, options: &TargetOptions) -> Self {
        let rooms = options.rooms.rooms as usize;
        let mut members = vec![0; rooms];
        for room in (0..options.clients).flat_map(|client| options.rooms.rooms_for_client(client)) {
            members[room as usize] += 1;
        }
        Self {
            emits: emits.clone(),
            rooms: options.rooms.clone(),
            rng: fastrand::Rng::with_seed(1),
            next_seq: 0,
            members,
            sent: vec![EventDigest::default(); rooms],
            newest: vec![0; rooms],
        }
    }

    /// Appends the next body, whose events count from `due`; how many of them clients get.
    pub(crate) fn append_next_body(&mut self, due: u64, body: &mut String) -> u64 {
        let EmitOptions { batch, stream, .. } = self.emits;
        let (open, separator, close) = match (stream, batch) {
            (true, _) => ("", "\n", "\n"),
            (false, 1) => ("", "", ""),
            (false, _) => ("[", ",", "]"),
        };
        let mut deliveries = 0;
        for index in 0..batch {
            body.push_str(if index == 0 { open } else { separator });
            let room = self.rooms.pick_room(self.next_seq, &mut self.rng);
            let text = self.emits.emit_body.replace("{now}", &due.to_string());
            let text = text.replace("{seq}", &self.next_seq.to_string());
            body.push_str(&text.replace("{room}", &room.to_string()));
            let room = room as usize;
            self.sent[room].record(self.next_seq);
            self.next_seq += 1;
            self.newest[room] = u32::try_from(self.next_seq).unwrap_or(u32::MAX);
            deliveries += self.members[room];
        }
        body.push_str(close);
        deliveries
    }

    /// What was emitted to these rooms.
    pub(crate) fn sent_to(&self, rooms: &[u32]) -> EventDigest {
        let sent = rooms.iter().map(|room| self.sent[*room as usize]);
        sent.fold(EventDigest::default(), EventDigest::merge)
    }
}
