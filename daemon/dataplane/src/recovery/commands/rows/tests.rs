use std::collections::BTreeSet;

use super::*;

fn row(id: String, user: String) -> Revocation {
    Revocation {
        session_id: Some(id),
        user,
        revoked_ms: 1,
        expires_ms: 2,
    }
}

fn names(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|nth| format!("{prefix}{nth}")).collect()
}

fn command(members_of: Vec<String>, change: SocketChange) -> SocketCommand {
    SocketCommand {
        subjects: members_of.into_iter().map(Subject::Member).collect(),
        namespace: Some("/".into()),
        except: Vec::new(),
        change,
        period: CommandPeriod {
            issued_ms: 1,
            expires_ms: 2,
        },
    }
}

fn decode(mut rows: Vec<Revocation>) -> Vec<SocketCommand> {
    let decoder = CommandDecoder::new(&rows);
    let prefixes = decoder.body_prefixes();
    rows.retain(|row| prefixes.iter().any(|it| id_of(row).starts_with(it)));
    decoder.finish(&rows)
}

/// `Removal::to_tombstone` of commit 0c7944ec wrote these ids, and that release reads no others.
#[test]
fn small_removals_keep_their_released_form() {
    for (change, room) in [
        (SocketChange::Leave(names("b", 1)), r#""b0""#),
        (SocketChange::Disconnect, "null"),
    ] {
        let command = command(names("a", 1), change);
        let rows = vec![row(
            format!("\u{1}{{\"member\":\"a0\"}}[\"/\",{room},[]]"),
            String::new(),
        )];
        assert_eq!(encode_socket_command(&command), rows);
        assert_eq!(decode(rows), [command]);
    }
}

#[test]
fn size_grows_with_subjects_plus_rooms() {
    for change in [SocketChange::Leave, SocketChange::Join] {
        for prefix in ["a", "b"] {
            let rows =
                encode_socket_command(&command(names("a", 1000), change(names(prefix, 1000))));
            let bytes: usize = rows.iter().map(|it| id_of(it).len() + it.user.len()).sum();
            assert!(bytes < 100_000, "{bytes} bytes in {} rows", rows.len());
        }
    }
}

#[test]
fn command_without_its_whole_body_is_a_disconnect() {
    let mut rows = encode_socket_command(&command(
        names("a", 10),
        SocketChange::Leave(names("b", 3000)),
    ));
    rows.remove(1);
    let changes: Vec<_> = decode(rows).into_iter().map(|it| it.change).collect();
    assert_eq!(changes, [SocketChange::Disconnect]);
}

#[test]
fn repeated_joins_share_a_row_unless_their_selection_can_change() {
    for (prefix, is_shared) in [("user:", true), ("lobby:", false)] {
        let [first, second] = [1, 2].map(|issued_ms| {
            let mut join = command(names(prefix, 1), SocketChange::Join(names("b", 1)));
            join.period.issued_ms = issued_ms;
            encode_socket_command(&join).remove(0).session_id
        });
        assert_eq!(first == second, is_shared, "{prefix}");
    }
}

fn effects(commands: &[SocketCommand]) -> BTreeSet<String> {
    let mut effects = BTreeSet::new();
    for it in commands {
        let (SocketChange::Join(rooms) | SocketChange::Leave(rooms)) = &it.change else {
            panic!("{it:?}")
        };
        let rest = (
            std::mem::discriminant(&it.change),
            hash_of(&to_json(&it.except)),
            &it.namespace,
            it.period,
        );
        for subject in &it.subjects {
            effects.extend(
                rooms
                    .iter()
                    .map(|room| format!("{subject:?} {room} {rest:?}")),
            );
        }
    }
    effects
}

proptest::proptest! {
    #[test]
    fn socket_commands_round_trip(
        prefix in ".{0,200}",
        counts in [1..8_usize, 1..8, 0..8],
        is_join: bool,
    ) {
        let change = if is_join { SocketChange::Join } else { SocketChange::Leave };
        let rooms = names(&format!("b{prefix}"), counts[1]);
        let mut command = command(names("a", counts[0]), change(rooms));
        command.except = names(&prefix, counts[2]);
        assert_eq!(effects(&decode(encode_socket_command(&command))), effects(&[command]));
    }

    #[test]
    fn deletions_round_trip(
        id in "\u{2}[1-9]{1,19} [1-9]{1,19} (true|false) /[a-z ]{0,5}\\x00.{1,20}",
        user in "0[0-9]{19} 0[0-9]{19}",
    ) {
        let row = row(id, user);
        assert_eq!(encode_deletion(&decode_deletion(&row).unwrap()), row);
    }

    #[test]
    fn decoding_never_panics(id in "[\u{1}-\u{3}][0-9 ]{0,6}(true )?.{0,9}", user: String) {
        let row = row(id, user);
        let _ = (decode_deletion(&row), decode(vec![row]));
    }
}
