//! Tests of who may be in a room.

use std::collections::BTreeMap;

use proptest::{collection::vec, prelude::*, sample::select};

use super::*;
use crate::Config;

fn load(text: &str) -> Option<Config> {
    Config::from_toml_and_env(text, &BTreeMap::new()).ok()
}

/// Returns the settings of one channel for each template. `{org}` is taken from a claim.
fn channels_of(templates: &[impl AsRef<str>]) -> String {
    let channel = |(at, template): (usize, &str)| {
        let claim = template
            .contains("{org}")
            .then_some("params.org.claim = \"org\"");
        format!(
            "[channels.c{at}]\nrooms = [{template:?}]\n{}\n",
            claim.unwrap_or_default()
        )
    };
    templates
        .iter()
        .map(AsRef::as_ref)
        .enumerate()
        .map(channel)
        .collect()
}

/// `login` is a user id, followed by claims as in `ann org=acme`. The user `guest` is a guest.
/// With `+c1`, the hook of that channel has admitted the user.
fn permits(config: &Config, login: &str, room: &str) -> bool {
    let mut parts = login.split(' ');
    let applicant = Applicant {
        user: parts.next().filter(|user| *user != "guest"),
        has_claim: &|name, value| {
            parts
                .clone()
                .any(|it| it.split_once('=') == Some((name, value)))
        },
    };
    let approved: Vec<_> = parts
        .clone()
        .filter_map(|it| it.strip_prefix('+'))
        .map(String::from)
        .collect();
    let rules = AccessRules {
        namespace: "/",
        channels: &config.channels,
        hooks: &config.hooks,
        user_id_rule: &config.auth.user_id_rule(),
    };
    rules.permits(applicant, Approval::Channels(&approved), room)
}

#[test]
fn warns_about_client_events_that_the_node_uses() {
    for (event, is_reserved) in [
        ("rooms:lost", true),
        ("rooms:leave", true),
        ("rooms:x", false),
    ] {
        let text = format!("channels.a = {{ rooms = ['a'], client_events = ['{event}'] }}");
        let config = Config::from_toml_and_env(&text, &Default::default()).unwrap();
        assert_eq!(
            config.access_warnings().concat().contains(event),
            is_reserved,
            "{event}"
        );
    }
}

#[test]
fn ambiguous_room_has_one_owner() {
    for (templates, room, owner, other) in [
        (
            &["inbox:{user}-{folder}"][..],
            "inbox:ann-marie-new",
            "ann-marie",
            "ann",
        ),
        (
            &["inbox:{folder}-{user}"],
            "inbox:new-ann-marie",
            "ann-marie",
            "marie",
        ),
        (
            &["inbox:{user}:{folder}"],
            "inbox:urn:ann:new",
            "urn:ann",
            "urn",
        ),
        (
            &["in:{user}", "in:{user}-{folder}"],
            "in:ann-marie",
            "ann-marie",
            "ann",
        ),
        (
            &["in:{user}", "in:{user}-summary"],
            "in:ann-summary",
            "ann",
            "ann-summary",
        ),
        (&["user:{user}:{topic}"], "user:ann:news", "ann", "ann:news"),
        (&["org:{org}:{doc}"], "org:a:b:c", "x org=a:b", "x org=a"),
        (
            &["org:{org}", "org:{org}:chat"],
            "org:a:chat",
            "x org=a",
            "x org=a:chat",
        ),
        (
            &["org:{org}", "org:{org}:{user}"],
            "org:a:ann",
            "ann org=a",
            "x org=a:ann",
        ),
        (&["{org}:{topic}"], "user:ann", "ann", "x org=user"),
    ] {
        let config = load(&channels_of(templates)).unwrap();
        assert!(permits(&config, owner, room), "{templates:?}: {owner}");
        assert!(!permits(&config, other, room), "{templates:?}: {other}");
    }
}

#[test]
fn room_with_two_equal_readings_admits_nobody() {
    let config = load(&channels_of(&["x:{user}:{name}", "x:{name}:{user}"])).unwrap();
    assert!(!permits(&config, "ann", "x:ann:bob") && !permits(&config, "bob", "x:ann:bob"));
}

#[test]
fn rule_for_user_ids_removes_the_ambiguity() {
    let channels = channels_of(&["in:{user}", "in:{user}-{folder}"]);
    let config = load(&format!("[auth]\nuser_id_chars = \"0-9\"\n{channels}")).unwrap();
    assert!(permits(&config, "12", "in:12-to-do"));
    assert_eq!(Config::access_warnings(&config), [""; 0]);
}

#[test]
fn misleading_channels_cause_a_warning() {
    let open_and_restricted = r#"[channels]
        open = { rooms = ["audit"] }
        restricted = { rooms = ["audit"], require.role = "admin" }"#;
    for (channels, expected) in [
        (
            &*channels_of(&["in:{user}", "in:{user}-{folder}"]),
            "c1: nobody can subscribe",
        ),
        (
            &channels_of(&["user:{user}:{topic}"]),
            "c0: \"user:{user}:{topic}\" takes the own room",
        ),
        (&channels_of(&["inbox:{userId}"]), "write {user}"),
        (
            &channels_of(&["in:{user}", "in:{user}:{account}"]),
            "also a room of the user \"1:2\"",
        ),
        (open_and_restricted, "restricted: another channel admits"),
    ] {
        let warnings = Config::access_warnings(&load(channels).unwrap());
        assert!(
            matches!(&warnings[..], [it] if it.contains(expected)),
            "{warnings:?}"
        );
    }
    assert_eq!(Config::access_warnings(&load("").unwrap()), [""; 0]);
}

#[test]
fn most_specific_template_sets_the_requirements() {
    let config = load(
        r#"[channels]
        news = { rooms = ["news:{topic}"], guests = true }
        internal = { rooms = ["news:internal"], require.role = "staff" }
        own = { rooms = ["org:{org}"], params.org.claim = "org" }
        any = { rooms = ["org:{org}"], require.role = "admin" }"#,
    );
    let config = config.unwrap();
    for (login, room, expected) in [
        ("guest", "news:sport", true),
        ("guest", "news:internal", false),
        ("ann", "news:internal", false),
        ("ann role=staff", "news:internal", true),
        ("ann org=a", "org:a", true),
        ("ann org=a", "org:b", false),
        ("ann role=admin", "org:b", true),
        ("ann", "not:of:a:channel", true),
    ] {
        assert_eq!(permits(&config, login, room), expected, "{login} in {room}");
    }
}

fn with_hook(channels: &str, event: &str) -> Config {
    let secret = "s".repeat(32);
    load(&format!(
        "{channels}\n[[hooks]]\nurl = 'http://app/'\nsecret = '{secret}'\nevents = ['{event}']"
    ))
    .unwrap()
}

#[test]
fn guarded_room_needs_its_own_hook() {
    for (open, guarded, room) in [
        ("i:{id}", "i:{id}:internal", "i:7:internal"),
        ("i.{id}", "i.{id}.internal", "i.7.internal"),
        ("i:{org}:{id}", "i:{org}:admin", "i:a:admin"),
        ("i:{user}/{id}", "i:{user}/admin", "i:ann/admin"),
        ("i:public:{id}", "i:{id}:x", "i:public:x"),
    ] {
        for event in ["subscribe:c1", "snapshot:c1"] {
            let config = with_hook(&channels_of(&[open, guarded]), event);
            assert!(!permits(&config, "ann org=a +c0", room), "{room}");
            assert!(permits(&config, "ann org=a +c1", room), "{room}");
        }
    }
}

#[test]
fn unambiguous_shared_and_narrower_patterns_stay_open() {
    for (open, guarded, room) in [
        ("i:{id}", "i:{id}:internal", "i:7:other"),
        ("i:{id}", "i:{name}", "i:7"),
        ("i:lobby", "i:{id}", "i:lobby"),
    ] {
        assert!(
            permits(
                &with_hook(&channels_of(&[open, guarded]), "subscribe:c1"),
                "ann",
                room
            ),
            "{room}"
        );
    }
}

#[test]
fn warning_names_both_patterns() {
    for templates in [
        ["org.{org}", "org.{org}.doc.{id}"],
        ["org.{org}.{topic}", "org.{org}.{id}.internal"],
        ["i:public:{id}", "i:{id}:x"],
        ["doc:{id}:comments", "doc:{id}"],
    ] {
        let warnings = with_hook(&channels_of(&templates), "subscribe:c1").access_warnings();
        let names_both =
            |text: &String| templates.iter().all(|it| text.contains(&format!("{it:?}")));
        assert!(
            warnings.iter().any(names_both),
            "{templates:?}: {warnings:?}"
        );
    }
}

#[test]
fn clear_patterns_cause_no_warning() {
    let restricted = channels_of(&["doc:{id}:comments", "doc:{id}"]) + "params.id.chars = '0-9'";
    for channels in [
        channels_of(&["org:{org}", "org:{org}:doc:{id}"]),
        channels_of(&["i:{id}", "i:{id}:internal"]),
        channels_of(&["i:lobby", "i:{id}"]),
        restricted,
    ] {
        for event in ["subscribe:c1", "subscribe:*"] {
            assert_eq!(with_hook(&channels, event).access_warnings(), [""; 0]);
        }
    }
}

#[test]
fn shared_presence_and_missed_channels_cause_a_warning() {
    let shared = channels_of(&["show:{id}", "show:{id}"]);
    let elsewhere =
        format!("namespaces = [{{ name = '/' }}, {{ name = '/app' }}]\n{shared}namespace = '/app'");
    for (channels, event, remedy) in [
        (&shared, "subscribe:c1", "restrict channels.c0 too"),
        (
            &format!("{shared}presence = true"),
            "subscribe:*",
            "the same presence settings",
        ),
        (
            &elsewhere,
            "subscribe:c1*",
            "set the hook's namespace = \"/app\"",
        ),
        (
            &elsewhere,
            "subscribe:*",
            "add a hook with namespace = \"/app\"",
        ),
    ] {
        let warnings = with_hook(channels, event).access_warnings();
        assert!(
            matches!(&warnings[..], [it] if it.contains(remedy)),
            "{warnings:?}"
        );
    }
}

#[test]
fn name_with_too_many_readings_admits_nobody() {
    let config = load(&channels_of(&["{a}-{b}-{user}-{c}"])).unwrap();
    let uuid = "123e4567-e89b-12d3-a456-426614174000";
    assert!(permits(&config, uuid, &format!("a-b-{uuid}-c")));
    assert!(!permits(
        &config,
        &"-".repeat(100),
        &format!("a-b-{}-c", "-".repeat(100))
    ));
}

/// Templates over so few characters that their rooms often collide.
fn template_strategy() -> impl Strategy<Value = String> {
    let variables = Just(vec!["{user}", "{org}", "{value}"]).prop_shuffle();
    let separators = vec(select(&["-", ":", "a", "-a", ":a:"][..]), 2);
    let ends = (
        select(&["", "a:", "user:"][..]),
        select(&["", "", "-a", ":a"][..]),
    );
    (variables, 1..=3_usize, separators, ends).prop_map(|(names, count, separators, ends)| {
        let rest = separators
            .iter()
            .zip(&names[1..count])
            .map(|(text, name)| format!("{text}{name}"));
        format!(
            "{}{}{}{}",
            ends.0,
            names[0],
            rest.collect::<String>(),
            ends.1
        )
    })
}

proptest! {
    /// Tries every short user id, claim and value in every channel of a random configuration.
    #[test]
    fn no_value_or_claim_gives_the_room_of_another_user(templates in vec(template_strategy(), 1..4)) {
        const IDS: [&str; 7] = ["a", "b", "user", "a-a", "a-b", "a:a", "b:a"];
        let Some(config) = load(&channels_of(&templates)) else {
            return Ok(());
        };
        // For each room, the users that get it, and whether they do as its `{user}`.
        let mut members = BTreeMap::<String, Vec<(&str, bool)>>::new();
        let channels = config.channels.values().map(|channel| &channel.rooms[0]);
        for template in channels.chain([&*USER_ROOM]) {
            for (user, org) in IDS.into_iter().flat_map(|user| IDS.map(|org| (user, org))) {
                for value in IDS {
                    let room = template.expand(|name| match name {
                        "user" => user,
                        "org" => org,
                        _ => value,
                    });
                    if permits(&config, &format!("{user} org={org}"), &room) {
                        members.entry(room).or_default().push((user, template.is_per_user()));
                    }
                }
            }
        }
        for (room, members) in members {
            if let Some((owner, _)) = members.iter().find(|(_, is_own)| *is_own) {
                prop_assert!(members.iter().all(|(user, _)| user == owner), "{room}: {members:?}");
            }
        }
    }

    #[test]
    fn room_matches_if_it_has_a_split(template in template_strategy(), room in "[aé:-]{0,9}") {
        let template = RoomTemplate::parse(&template).unwrap();
        prop_assert_eq!(template.matches(&room), !template.split_values(&room).unwrap().is_empty());
    }

    #[test]
    fn every_split_expands_to_the_room(template in template_strategy(), values in vec("[aé:-]{1,4}", 3)) {
        let template = RoomTemplate::parse(&template).unwrap();
        let expand = |values: &[&str]| {
            let mut values = values.iter();
            template.expand(|_| *values.next().unwrap())
        };
        let values: Vec<&str> = values.iter().take(template.variables().count()).map(|it| &**it).collect();
        let room = expand(&values);
        let splits = template.split_values(&room).unwrap();
        prop_assert!(splits.contains(&values));
        prop_assert!(splits.iter().all(|split| expand(split) == room));
    }
}
