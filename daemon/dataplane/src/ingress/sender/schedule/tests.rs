use super::*;
use crate::ingress::sender::footprint::{Confirmation, KeySet};

/// Parses `live ROOM`, `log ROOM`, `join USER ROOM`, `leave USER ROOM`, `disconnect USER` or `sync`.
/// Users are letters, and the letters of a room's name are its members.
fn parse(command: &str) -> Footprint {
    let words: Vec<_> = command.split(' ').collect();
    let kind = match words[0] {
        "join" => Kind::Join,
        "leave" => Kind::Leave,
        "disconnect" => Kind::Disconnect,
        "sync" => return Footprint::new(Kind::Marker { is_sync: true }),
        class => Kind::Emit {
            is_logged: class == "log",
            follows_appends: class == "live",
        },
    };
    let mut footprint = Footprint::new(kind);
    footprint.add_recipients(Some([Recipient::User(words[1].into())]));
    footprint.confirmation = Confirmation::AllAffected;
    match kind.is_action() {
        true => footprint.changed_rooms = KeySet::of_names(&words[2..]),
        false => footprint.read_rooms = KeySet::of_names(&words[1..]),
    }
    footprint.unlogged_rooms = KeySet::of_names((words[0] == "live").then_some(words[1]));
    footprint.stored_under = KeySet::of_names(kind.is_append().then_some(words[1]));
    footprint
}

fn submit(program: &str, now: Instant) -> Schedule<Kind> {
    let mut schedule = Schedule::new();
    for footprint in program.split(", ").map(parse) {
        let kind = footprint.kind;
        schedule.park(footprint, kind, now);
    }
    schedule
}

fn look_up(schedule: &mut Schedule<Kind>) {
    let lookup = schedule.start_lookup();
    let members = |recipient: &Recipient| match recipient {
        Recipient::User(name) => Some(
            name.chars()
                .filter(|it| it.is_alphabetic())
                .map(u32::from)
                .collect(),
        ),
        _ => None,
    };
    schedule.on_looked_up(
        &lookup,
        &lookup.recipients.iter().map(members).collect::<Vec<_>>(),
    );
}

/// Starts all that may start. Returns their numbers, with `!` for a timeout.
fn start_ready(schedule: &mut Schedule<Kind>, now: Instant) -> String {
    let (mut pass, mut started) = (Pass::default(), String::new());
    while let Some(Ready {
        id,
        command,
        timeout,
    }) = schedule.take_ready(&mut pass, now)
    {
        started += &format!("{id}{}", timeout.map_or("", |_| "!"));
        match command.is_action() || command.is_append() {
            true => schedule.on_started(id, now),
            false => schedule.on_finished(id),
        }
    }
    started
}

#[test]
fn command_waits_only_for_those_with_which_it_shares_a_client_or_room() {
    // Each group is the commands that start in one round trip.
    for (program, expected) in [
        ("log a1, log a2, log a1", "123"),
        ("log a1, live a2, log b1, live b2", "13 24"),
        ("log a1, live a2, log a1, live b2", "14 23"),
        ("log a1, live ab, live b2, log c1", "14 23"),
        ("log a1, leave a a1, log a1, log b1, leave b b1", "14 25 3"),
        ("log a1, leave a a2", "1 2"),
        ("log ab, disconnect a, log ab, log b1", "1 2 34"),
        ("join a 1, live 1, log 1", "1 23"),
        ("join a 1, log 1, disconnect a, disconnect b", "14 2 3"),
        ("log 1, join a 1", "1 2"),
        ("leave a a1, join a a1, join b a1", "13 2"),
        ("log a1, sync, live b1", "13 2"),
    ] {
        let now = Instant::now();
        let (mut schedule, mut rounds) = (submit(program, now), Vec::new());
        look_up(&mut schedule);
        while !schedule.is_empty() && rounds.len() < 9 {
            let started = start_ready(&mut schedule, now);
            started
                .bytes()
                .for_each(|digit| schedule.on_finished((digit - b'0').into()));
            rounds.push(started);
        }
        assert_eq!(rounds.join(" "), expected, "{program}");
    }
}

#[test]
fn clients_count_as_shared_until_they_are_known() {
    let now = Instant::now();
    let mut schedule = submit("log a1, live b1", now);
    assert_eq!(start_ready(&mut schedule, now), "1");
    look_up(&mut schedule);
    assert_eq!(start_ready(&mut schedule, now), "2");
}

#[test]
fn removal_starts_after_one_timeout_and_later_appends_still_wait_for_it() {
    let now = Instant::now();
    let mut schedule = submit("log a1, live a2, log a1, leave a a1, log a1", now);
    assert_eq!(start_ready(&mut schedule, now), "1");
    assert_eq!(start_ready(&mut schedule, now + ORDER_TIMEOUT / 2), "");
    assert_eq!(start_ready(&mut schedule, now + ORDER_TIMEOUT), "2!3");
    assert_eq!(
        start_ready(&mut schedule, now + ORDER_TIMEOUT + MIN_TIMEOUT),
        "4!"
    );
    assert_eq!(start_ready(&mut schedule, now + ORDER_TIMEOUT * 3), "");
    schedule.on_finished(4);
    assert_eq!(start_ready(&mut schedule, now + ORDER_TIMEOUT * 3), "5");
}

#[test]
fn slow_confirmation_delays_later_removals_only_once() {
    let now = Instant::now();
    let mut schedule = submit(
        "leave a abc, log abc, leave b abc, log abc, leave c abc",
        now,
    );
    assert_eq!(start_ready(&mut schedule, now), "1");
    assert_eq!(start_ready(&mut schedule, now + ORDER_TIMEOUT), "3!5!");
}

#[test]
fn early_append_passes_only_live_emits_to_other_rooms() {
    for (program, expected) in [
        ("log a1, live a2, log a1, live a2, log a3", &[3, 5][..]),
        ("log a1, live a1, log a1, log a3", &[]),
        ("log a1, live a2, log a1, leave a a1, log a1", &[3]),
        ("log a1, live ab, disconnect a, log a1, log b1", &[5]),
        ("join a b1, log a1, live a2, log a1, log b1", &[4]),
    ] {
        let now = Instant::now();
        let mut schedule = submit(program, now);
        look_up(&mut schedule);
        start_ready(&mut schedule, now);
        assert_eq!(schedule.find_early_appends(), expected, "{program}");
    }
}

#[test]
fn short_burst_is_never_behind() {
    let now = Instant::now();
    let delays = [4, 5, 10, 11].map(|pairs| {
        let mut schedule = submit(&vec!["log a1, live a2"; pairs].join(", "), now);
        start_ready(&mut schedule, now);
        schedule.behind_from().map(|at| (at - now).as_millis())
    });
    assert_eq!(delays, [None, Some(600), Some(600), Some(250)]);
}
