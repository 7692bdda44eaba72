//! Tests of who may be in a room.

use std::collections::BTreeMap;

use proptest::{collection::vec, prelude::*, sample::select};

use super::*;
use crate::{CharSet, Config};

const ANY_TEXT: Option<&str> = Some(CharSet::ANY_TEXT_SPEC);

fn load(text: &str) -> Option<Config> {
    Config::from_toml_and_env(text, &BTreeMap::new()).ok()
}

fn error_of(text: &str) -> String {
    let error = Config::from_toml_and_env(text, &BTreeMap::new()).err();
    error.map(|it| it.to_string()).unwrap_or_default()
}

/// Combines channels without the checks across them, so that the rules are tested on their own.
fn load_unchecked(templates: &[impl AsRef<str>], chars: Option<&str>) -> Config {
    let channels = templates.iter().enumerate().map(|(at, template)| {
        let template = RoomTemplate::parse(template.as_ref()).unwrap();
        let rule = |variable: &str| ParamRule {
            claim: (variable == "org").then(|| "org".to_owned()),
            chars: chars.map(|it| CharSet::parse(it).unwrap()),
            ..ParamRule::default()
        };
        let variables = template.client_supplied_variables();
        let channel = Channel {
            params: variables.map(|it| (it.to_owned(), rule(it))).collect(),
            rooms: vec![template],
            ..Channel::default()
        };
        (
            format!("c{at}"),
            channel.build("c", &mut Default::default()),
        )
    });
    Config {
        channels: channels.collect(),
        ..Config::default()
    }
}

/// Returns the settings of one open channel for each template. `{org}` is taken from a claim.
fn channels_of(templates: &[impl AsRef<str>]) -> String {
    let channel = |(at, template): (usize, &str)| {
        let claim = template
            .contains("{org}")
            .then_some("params.org.claim = \"org\"");
        format!(
            "[channels.c{at}]\nrooms = [{template:?}]\nopen = true\n{}\n",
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
fn room_of_a_deleted_channel_needs_another_channel() {
    let config = load(&channels_of(&["chat:{id}"])).unwrap();
    assert!(!permits(&config, "ann +deleted", "audit"));
    assert!(permits(&config, "ann +deleted", "chat:1"));
    assert!(permits(&config, "ann", "audit"));
}

#[test]
fn members_cannot_send_the_nodes_events() {
    for (event, is_reserved) in [
        ("rooms:lost", true),
        ("rooms:leave", true),
        ("tidings:reload", true),
        ("rooms:x", false),
    ] {
        let text = format!("channels.a = {{ rooms = ['a'], client_events = ['{event}'] }}");
        assert_eq!(error_of(&text).contains(event), is_reserved, "{event}");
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
        let config = load_unchecked(templates, ANY_TEXT);
        assert!(permits(&config, owner, room), "{templates:?}: {owner}");
        assert!(!permits(&config, other, room), "{templates:?}: {other}");
    }
}

#[test]
fn room_with_two_equal_readings_admits_nobody() {
    let config = load_unchecked(&["x:{user}:{name}", "x:{name}:{user}"], None);
    assert!(!permits(&config, "ann", "x:ann:bob") && !permits(&config, "bob", "x:ann:bob"));
}

#[test]
fn rule_for_user_ids_removes_the_ambiguity() {
    let channels = channels_of(&["in:{user}", "in:{user}-{folder}"]);
    let text = format!("auth.user_id_chars = '0-9'\n{channels}params.folder.chars = 'a-z-'");
    let config = load(&text).unwrap();
    assert!(permits(&config, "12", "in:12-to-do"));
    assert_eq!(Config::access_warnings(&config), [""; 0]);
}

#[test]
fn patterns_that_give_a_room_two_owners_are_refused() {
    for templates in [
        &["in:{user}", "in:{user}-{folder}"][..],
        &["in:{user}", "in:{user}:{account}"],
        &["in:{user}", "in:{user}-old"],
        &["in:{user}", "in:{user}.old"],
        &["in:{user}", "in:old_{user}"],
        &["user:{user}:{topic}"],
        &["user:{user}/feed"],
        &["org-{org}", "org-{org}-admins"],
        &["org:{org}", "org:{org}:{id}"],
        &["org:{org}", "org:{org}:{user}"],
        &["org.{org}", "org.{org}.doc.{id}"],
        &["org.{org}.{topic}", "org.{org}.{id}.internal"],
        &["org:{org}:lobby", "org:{org}:{user}"],
        &["in:{org}:chat", "in:{user}"],
        &["in:{org}", "in:{user}"],
        &["in:{org}-{user}"],
        &["x:{user}:{name}", "x:{name}:{user}"],
    ] {
        let error = error_of(&channels_of(templates));
        let names_all = templates.iter().all(|it| error.contains(it));
        assert!(
            names_all && error.contains("could read the other's"),
            "{templates:?}: {error}"
        );
    }
}

#[test]
fn remedy_for_two_owners_ends_the_error() {
    for templates in [
        &["in:{user}", "in:{user}-old"][..],
        &["in:{user}", "in:{user}:{account}"],
        &["org-{org}", "org-{org}-admins"],
        &["in:{org}.{user}"],
    ] {
        let text = channels_of(templates);
        let error = error_of(&text);
        let (_, line) = error.rsplit_once("as in ").unwrap();
        let (key, value) = line.split_once(" = ").unwrap();
        let variable = format!("TIDINGS_{}", key.replace('.', "__").to_uppercase());
        let env = [(variable, value.trim_matches('"').to_owned())];
        Config::from_toml_and_env(&text, &env.into()).unwrap();
    }
}

#[test]
fn owners_collide_in_any_kind_of_character_that_both_rules_allow() {
    let channels = channels_of(&["in:{user}", "in:{user}-{folder}"]);
    for (user_chars, folder_chars, can_collide) in [
        ("0-9-", "a-z0-9", true),
        ("A-Z-", "A-Z0-9", true),
        ("а-я-", "а-я", true),
        ("a-z-", "0-9", false),
    ] {
        let text = format!(
            "auth.user_id_chars = '{user_chars}'\n{channels}params.folder.chars = '{folder_chars}'"
        );
        assert_eq!(load(&text).is_none(), can_collide, "{text}");
    }
}

#[test]
fn value_has_no_separator_unless_its_chars_allow_it() {
    let accepts = |rest: &str, value: &str| {
        let config = load(&(channels_of(&["chat:{id}"]) + rest)).unwrap();
        config.channels["c0"].params["id"].allows(value)
    };
    assert!(accepts("", "a-b_c.d@e/f"));
    assert!(!accepts("", "7:moderators"));
    assert!(!accepts("params.id.max = 20", "7:moderators"));
    assert!(accepts("params.id.chars = 'A-Za-z0-9_.@:=^/-'", "7:a"));
    assert!(accepts("params.id.claim = 'chats'", "urn:7"));
    assert!(!accepts(
        "params.id = { claim = 'c', chars = 'a-z' }",
        "a-b"
    ));
    let symbol = &load("").unwrap().channels["watchlist"].params["symbol"];
    assert!(symbol.allows("NASDAQ:AAPL"));
}

#[test]
fn subscriber_loses_a_room_that_its_channel_no_longer_offers() {
    let config = load(&channels_of(&["chat:{id}"])).unwrap();
    assert!(permits(&config, "eve +c0", "chat:7"));
    assert!(!permits(&config, "eve +c0", "chat:7:moderators"));
    // A backend added this member.
    assert!(permits(&config, "ann", "chat:7:moderators"));
}

#[test]
fn condition_that_another_channel_bypasses_is_refused() {
    let (role, event) = ("require.role = 'admin'\n", "client_events = ['edit']\n");
    let history = "history = true\n";
    for (template, rest, expected) in [
        ("audit", role, "without the claim \"role\""),
        ("audit", &[role, history].concat(), "without the claim"),
        ("audit", &[role, event].concat(), ""),
        ("doc:{id}", &hook_for("subscribe:c1"), "without the hook"),
        ("doc:{org}", &hook_for("subscribe:c1"), "without the hook"),
        ("doc:{org}", role, "without the claim \"role\""),
        ("doc:{org}", &[role, history].concat(), ""),
    ] {
        let channels = channels_of(&[template; 2]);
        let error = error_of(&(channels.replace("open", "class = 'recoverable'\nopen") + rest));
        assert!(
            error.contains(expected) && error.is_empty() == expected.is_empty(),
            "{template} with {rest}: {error}"
        );
    }
}

#[test]
fn most_specific_template_sets_the_requirements() {
    let config = load(
        r#"[channels]
        news = { rooms = ["news:{topic}"], guests = true }
        internal = { rooms = ["news:internal"], require.role = "staff" }
        own = { rooms = ["org:{org}"], params.org.claim = "org" }
        any = { rooms = ["org:{org}"], open = true, require.role = "admin" }"#,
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

fn hook_for(event: &str) -> String {
    let secret = "s".repeat(32);
    format!("\n[[hooks]]\nurl = 'http://app/'\nsecret = '{secret}'\nevents = ['{event}']")
}

/// Returns unchecked channels, whose values may have separators, with a hook for `event`.
fn with_hook(templates: &[&str], event: &str) -> Config {
    let hook = Hook {
        events: vec![event.to_owned()],
        ..Hook::default()
    };
    Config {
        hooks: vec![hook],
        ..load_unchecked(templates, ANY_TEXT)
    }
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
            let config = with_hook(&[open, guarded], event);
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
            permits(&with_hook(&[open, guarded], "subscribe:c1"), "ann", room),
            "{room}"
        );
    }
}

#[test]
fn channel_that_reaches_a_guarded_room_is_refused() {
    for (templates, rest) in [
        (["doc:public-{id}", "doc:{id}"], ""),
        (
            ["doc:{id}:comments", "doc:{id}"],
            "params.id.chars = 'a-z:'",
        ),
    ] {
        let error = error_of(&(channels_of(&templates) + rest + &hook_for("subscribe:c1")));
        assert!(templates.iter().all(|it| error.contains(it)), "{error}");
    }
}

#[test]
fn room_that_needs_two_permissions_causes_a_warning() {
    let text = channels_of(&["i:public:{id}", "i:{id}:x"]) + &hook_for("subscribe:c1");
    let warnings = load(&text).unwrap().access_warnings().concat();
    let expected = "\"i:public:{id}\" for a room such as \"i:public:x\" without access to";
    assert!(warnings.contains(expected), "{warnings}");
}

#[test]
fn clear_patterns_cause_neither_error_nor_warning() {
    for templates in [
        ["org:{org}", "org:{org}:doc:{id}"],
        ["org:{org}", "org:{org}:admins"],
        ["org:{org}:{user}", "doc:{org}:{id}"],
        ["in:{user}", "user:{user}:feed"],
        ["in:{user}-{folder}", "out:{folder}/{user}"],
        ["i:{id}", "i:{id}:internal"],
        ["i:lobby", "i:{id}"],
        ["doc:{id}:comments", "doc:{id}"],
    ] {
        for event in ["subscribe:c1", "subscribe:*"] {
            let text = channels_of(&templates) + &hook_for(event);
            assert_eq!(error_of(&text), "");
            assert_eq!(load(&text).unwrap().access_warnings(), [""; 0]);
        }
    }
    assert_eq!(load("").unwrap().access_warnings(), [""; 0]);
}

#[test]
fn shared_presence_and_missed_channels_are_refused() {
    let shared = channels_of(&["show:{id}", "show:{id}"]);
    let elsewhere =
        format!("namespaces = [{{ name = '/' }}, {{ name = '/app' }}]\n{shared}namespace = '/app'");
    for (channels, event, remedy) in [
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
        let error = error_of(&[channels, &*hook_for(event)].concat());
        assert!(
            error.starts_with("1 problem") && error.contains(remedy),
            "{error}"
        );
    }
}

#[test]
fn name_with_too_many_readings_admits_nobody() {
    let config = load_unchecked(&["{a}-{b}-{user}-{c}"], None);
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
        let config = load_unchecked(&templates, ANY_TEXT);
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

    /// A backend names a room for one user, so no other may be able to name the same room.
    #[test]
    fn accepted_settings_give_no_two_users_one_room_name(
        templates in vec(template_strategy(), 1..4),
        separator in select(&["-", ".", "_", "/"][..]),
    ) {
        let ids = ["b", "c", "b-c", "b-a", "a-b"].map(|it| it.replace('-', separator));
        let with_word = |it: &String| it.replace("}a{", "}-{").replace('-', separator);
        let templates: Vec<_> = templates.iter().map(with_word).collect();
        let Some(config) = load(&channels_of(&templates)) else {
            return Ok(());
        };
        let mut users_by_room = BTreeMap::new();
        let channels = config.channels.values().filter(|it| it.rooms[0].is_per_user());
        for channel in channels {
            let rule = channel.params.get("value");
            let values = ids.iter().filter(|it| rule.is_none_or(|rule| rule.allows(it)));
            for (value, user) in values.flat_map(|it| ids.iter().map(move |user| (it, user))) {
                for org in &ids {
                    let room = channel.rooms[0].expand(|name| match name {
                        "user" => user,
                        "org" => org,
                        _ => value,
                    });
                    prop_assert_eq!(*users_by_room.entry(room.clone()).or_insert(user), user, "{}", room);
                }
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
