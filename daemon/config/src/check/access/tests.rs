//! Tests of the settings that are refused because they would leak.

use std::collections::BTreeMap;

use crate::{Config, ConfigError, ReloadPlan};

const SECRET: &str = "secret = '0123456789abcdef0123456789abcdef'";

fn load(text: &str) -> Result<Config, ConfigError> {
    Config::from_toml_and_env(text, &BTreeMap::new())
}

fn problems(text: &str) -> Vec<String> {
    match load(text) {
        Ok(_) => Vec::new(),
        Err(ConfigError::InvalidSettings(all)) => all.iter().map(ToString::to_string).collect(),
        Err(error) => panic!("{error}: {text}"),
    }
}

/// Asserts that the only problem contains `expected`, or that there is none if it is empty.
#[track_caller]
fn assert_problem(text: &str, expected: &str) {
    let found = problems(text);
    let is_as_expected = match &found[..] {
        [] => expected.is_empty(),
        [only] => !expected.is_empty() && only.contains(expected),
        _ => false,
    };
    assert!(is_as_expected, "{text}\nhas {found:#?}, not {expected:?}");
}

fn hook(events: &str) -> String {
    format!("[[hooks]]\nurl = 'http://app/'\n{SECRET}\nevents = [{events}]\n")
}

#[test]
fn value_that_clients_choose_needs_a_grant() {
    let by_claim = "params.org.claim = 'orgs'";
    for (room, rest, expected) in [
        ("inbox:{username}", "", "clients choose {username}"),
        ("inbox:{user}:{id}", "", "clients choose {id}"),
        ("doc:{org}:{id}", by_claim, "clients choose {id}"),
        ("doc:{id}", "require.role = 'staff'", "clients choose {id}"),
        ("doc:{id}", &hook("'snapshot:c'"), "clients choose {id}"),
        ("doc:{id}", &hook("'connect', '*'"), "clients choose {id}"),
        ("inbox:{User}", "", "write {user} for"),
        ("inbox:{User}", "open = true", "write {user} for"),
        ("news", "", ""),
        ("inbox:{user}", "", ""),
        ("doc:{org}", by_claim, ""),
        ("profile:{userId}", "open = true", ""),
        ("doc:{id}", "guests = true", ""),
        ("doc:{id}", &hook("'subscribe:c'"), ""),
        ("doc:{id}", &hook("'subscribe:*'"), ""),
    ] {
        let text = format!("[channels.c]\nrooms = ['{room}']\n{rest}");
        assert_problem(&text, expected);
    }
}

#[test]
fn error_shows_every_choice_that_can_work() {
    let error = problems("channels.inbox.rooms = ['inbox:{name}']").concat();
    for choice in [
        "write {user} in place of {name}",
        "params.name.claim",
        "\"subscribe:inbox\"",
        "open = true",
        "guests = true",
    ] {
        assert!(error.contains(choice), "{error}");
    }
    let error = problems("channels.c = { rooms = ['c:{id}'], require.role = 'staff' }").concat();
    assert!(
        error.contains("open") && !error.contains("guests"),
        "{error}"
    );
}

#[test]
fn hook_event_must_name_what_it_guards() {
    for (event, expected) in [
        ("Connect", "write \"connect\""),
        ("DISCONNECT", "write \"disconnect\""),
        ("connection", "write \"connect\""),
        ("conect", "write \"connect\""),
        ("connect*", "write \"connect\""),
        ("Subscribe:myAudit", "write \"subscribe:myAudit\""),
        ("Snapshot:*", "write \"snapshot:*\""),
        ("subsrcibe:myAudit", "write \"subscribe:myAudit\""),
        ("subscribe.myAudit", "write \"subscribe:myAudit\""),
        ("subscribe:myaudit", "which has [\"myAudit\"]"),
        ("snapshot:other*", "names no channel"),
        ("subscribe:", "names no channel"),
        ("subscribe:my*", ""),
        ("subscribe", "write \"subscribe:*\""),
        ("subscribe*", "write \"subscribe:*\""),
        ("subcribe:*", "write \"subscribe:*\""),
        ("connect,subscribe:myAudit", "an item of the list"),
        ("room_occupied:myAudit", "write \"room-occupied:myAudit\""),
        ("User-Join:*", "write \"user-joined:*\""),
        ("room-empty", "write \"room-empty:*\""),
        ("user-joined", ""),
        ("user-join:other", ""),
        ("subscriber:*", ""),
        ("subscribeNews", ""),
        ("subs*", ""),
        ("connected", ""),
        ("connects*", ""),
        ("unsubscribe:myAudit", ""),
        ("myAudit:send", ""),
    ] {
        let hook = hook(&format!("'{event}'"));
        assert_problem(&format!("channels.myAudit.rooms = ['a']\n{hook}"), expected);
    }
    assert_problem(&format!("[channels]\n{}", hook("'subscribe:*'")), "");
}

#[test]
fn snapshot_must_use_each_private_value() {
    let of_user = "rooms = ['r:{user}']";
    let of_both = "rooms = ['r:{org}:{user}']\nparams.org.claim = 'orgs'";
    let open = "rooms = ['r:{org}:{id}']\nparams.org.claim = 'orgs'\nopen = true";
    let guarded = &format!("rooms = ['r:{{id}}']\n{}", hook("'subscribe:c'"));
    for (channel, snapshot, expected) in [
        (of_user, "filter = []", "ignores {user}"),
        (of_user, "filter = ['state=open']", "ignores {user}"),
        (of_user, "filter = ['owner={user}']", ""),
        (of_user, "shared = true", ""),
        (of_both, "filter = ['org={org}']", "ignores {user}"),
        (of_both, "filter = ['owner={user}']", "ignores {org}"),
        (of_both, "filter = ['key={org}/{user}']", ""),
        (open, "filter = ['_id={id}']", "ignores {org}"),
        (open, "filter = ['org={org}']", ""),
        (guarded, "filter = []", "ignores {id}"),
        (guarded, "filter = ['_id={id}']", ""),
    ] {
        let text = format!(
            "mongodb.uri = 'mongodb://db/app'
             [channels.c]\nsnapshot = {{ collection = 'c', {snapshot} }}\n{channel}"
        );
        assert_problem(&text, expected);
    }
}

#[test]
fn stored_list_must_be_the_users_own() {
    for (rest, expected) in [
        ("", ""),
        ("filter = ['active:bool=true']", "ignores {user}"),
        ("filter = ['name=default']\nshared = true", ""),
    ] {
        let text = format!(
            "mongodb.uri = 'mongodb://db/app'
             [channels.c]\nrooms = ['r:{{id}}']\nopen = true
             [channels.c.stored]\ncollection = 'c'\nfield = 'ids'\n{rest}"
        );
        assert_problem(&text, expected);
    }
}

#[test]
fn issuers_share_users_only_if_the_settings_say_so() {
    let (shared, staff) = ("shared_users = true", "user_prefix = 'staff-'");
    for (one, other, expected) in [
        ("", "", "tables 1 and 2"),
        ("issuer = 'a'", "issuer = 'b'", "tables 1 and 2"),
        ("issuer = 'a'", "", "tables 1 and 2"),
        (shared, "", "tables 1 and 2"),
        (shared, shared, ""),
        ("issuer = 'a'", "issuer = 'a'", ""),
        ("", staff, ""),
        (staff, staff, ""),
    ] {
        let text = format!("[[auth.jwt]]\n{SECRET}\n{one}\n[[auth.jwt]]\n{SECRET}\n{other}");
        assert_problem(&text, expected);
    }
}

#[test]
fn all_problems_are_listed_at_once() {
    let text = format!(
        "mongodb.uri = 'mongodb://db/app'\nlimits.connections = 'many'
         [channels]
         a = {{ rooms = ['a:{{id}}'] }}
         b = {{ rooms = ['b:{{user}}'], snapshot.collection = 'c' }}
         c = {{ rooms = ['b:{{user}}-{{id}}'] }}
         [[auth.jwt]]\n{SECRET}\n[[auth.jwt]]\n{SECRET}\n{}",
        hook("'Connect', 'subscribe:d'")
    );
    let found = problems(&text);
    let expected = [
        "limits.connections",
        "hooks.events = \"Connect\"",
        "hooks.events = \"subscribe:d\"",
        "channels.c.rooms = \"b:{user}-{id}\"",
        "channels.a.rooms = [",
        "channels.b.snapshot.filter",
        "channels.c.rooms = [",
        "auth.jwt",
    ];
    assert_eq!(found.len(), expected.len(), "{found:#?}");
    for (problem, start) in found.iter().zip(expected) {
        assert!(problem.starts_with(start), "{problem}");
    }
}

#[test]
fn channel_stays_open_until_its_new_hook_runs() {
    let channel = "[channels.c]\nrooms = ['c:{id}']\n";
    let running = load(&format!("{channel}open = true")).unwrap();
    let requested = load(&format!("{channel}{}", hook("'subscribe:c'"))).unwrap();
    let plan = ReloadPlan::between(&running, &requested).unwrap();
    assert_eq!(plan.applied_settings, [""; 0]);
    assert_eq!(plan.settings_needing_restart, ["hooks", "channels.c"]);
}
