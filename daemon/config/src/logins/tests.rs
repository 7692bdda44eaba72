//! Tests of the settings for logins and for permissions from claims.

use std::collections::BTreeMap;

use crate::Config;

const SECRET: &str = "secret = \"0123456789abcdef0123456789abcdef\"";

fn load(text: &str, env: &[(&str, &str)]) -> Result<Config, String> {
    let env = env
        .iter()
        .map(|(name, value)| (name.to_string(), value.to_string()));
    Config::from_toml_and_env(text, &BTreeMap::from_iter(env)).map_err(|error| error.to_string())
}

#[test]
fn issuers_come_from_a_table_an_array_or_the_environment() {
    let one = load(&format!("[auth.jwt]\n{SECRET}\naudience = \"shop\""), &[]).unwrap();
    assert_eq!(one.auth.jwt[0].audience, ["shop"]);
    assert!(!one.is_auth_left_to_linked_server());

    let two = format!("[[auth.jwt]]\n{SECRET}\n[[auth.jwt]]\n{SECRET}\nuser_prefix = 'b-'");
    let two = load(&two, &[("TIDINGS_AUTH__JWT__USER_CLAIM", "id")]).unwrap();
    let claims: Vec<_> = two.auth.jwt.iter().map(|it| &it.user_claim).collect();
    assert_eq!(claims, ["id", "sub"]);

    let env = [
        ("TIDINGS_AUTH__JWT__ISSUER", "https://id.example/"),
        (
            "TIDINGS_AUTH__JWT__REQUIRE",
            "{ realm_access.roles = [\"a\", 1], verified = true }",
        ),
        ("TIDINGS_AUTH__FORWARD__URL", "http://app.example/api/me"),
    ];
    let auth = load("", &env).unwrap().auth;
    let required = "realm_access.roles = a or 1, verified = true";
    assert_eq!(auth.jwt[0].require.to_string(), required);
    assert_eq!(auth.forward.unwrap().user_claim, "id");
}

#[test]
fn unsafe_or_contradictory_settings_are_rejected() {
    let key_set = "[auth.jwt]\njwks_url = \"https://id.example/keys\"";
    let channel = "[channels.a]\nrooms = [\"a:{id}\"]";
    let by_claim = format!("{channel}\nparams.id.claim = \"ids\"");
    for (text, message) in [
        (
            "[auth.jwt]".to_owned(),
            "needs secret, public_key, jwks_url, or issuer",
        ),
        (
            "[auth.jwt]\nsecret = \"hunter2\"".to_owned(),
            "16 characters or more",
        ),
        (
            format!("{key_set}\naudience = \"a\""),
            "required with a key set",
        ),
        (
            format!("{key_set}\nissuer = \"a\""),
            "needs audience or require",
        ),
        (format!("{key_set}\n{SECRET}"), "set only one of"),
        (
            "[auth.jwt]\nissuer = \"shop\"\naudience = \"a\"".to_owned(),
            "must be a URL",
        ),
        (
            format!("[auth.jwt]\n{SECRET}\nleeway = \"31s\""),
            "at most 30s",
        ),
        (
            format!("[auth.jwt]\n{SECRET}\nalgorithms = [\"none\"]"),
            "supported algorithm",
        ),
        (
            format!("[auth]\nmode = \"none\"\n[auth.jwt]\n{SECRET}"),
            "would be ignored",
        ),
        (
            format!("auth.user_id_chars = 'a-z'\n[auth.jwt]\n{SECRET}\nuser_prefix = 'staff-'"),
            "none of this issuer's users",
        ),
        ("[auth.forward]".to_owned(), "auth.forward.url"),
        (format!("{channel}\nrequire.role = []"), "a table of claims"),
        (
            format!("{by_claim}\nparams.id.max = 3"),
            "takes neither max nor case",
        ),
        (
            format!("{by_claim}\nguests = true"),
            "guests have no user or claims",
        ),
        (
            format!("{by_claim}\n[channels.b]\nrooms = [\"a:{{x}}:chat\"]"),
            "without the claim",
        ),
        (
            format!("{channel}\nclient_events = [\"presence:join\"]"),
            "clients may use",
        ),
        (
            format!("{channel}\nclass = \"conflated\"\nclient_events = [\"a\"]"),
            "latest value",
        ),
        (
            format!("{channel}\npresence_claims = [\"name\"]"),
            "needs presence = true",
        ),
        (
            format!("[[namespaces]]\nname = \"/\"\nlinked = true\n{channel}\nguests = true"),
            "linked namespace",
        ),
    ] {
        let error = load(&text, &[]).expect_err(&text);
        assert!(error.contains(message), "{text}\n{error}");
        assert!(!error.contains("hunter2"), "{error}");
    }
}

#[test]
fn risky_settings_load_with_a_warning() {
    for (text, message) in [
        (
            "[auth.jwt]\nsecret = \"0123456789abcdef\"",
            "shorter than 32 bytes",
        ),
        (
            "[auth.jwt]\nissuer = \"http://id.example\"\naudience = \"a\"",
            "without TLS",
        ),
    ] {
        let warnings = load(text, &[]).unwrap().warnings().join("\n");
        assert!(warnings.contains(message), "{text}\n{warnings}");
    }
}

#[test]
fn token_type_that_looks_like_a_claim_causes_a_warning() {
    for (kind, count) in [("access", 1), ("Bearer", 1), ("JWT", 0), ("at+jwt", 0)] {
        let config = load(&format!("[auth.jwt]\n{SECRET}\ntoken_type = '{kind}'"), &[]).unwrap();
        assert_eq!(super::login_warnings(&config).len(), count, "{kind}");
    }
}
