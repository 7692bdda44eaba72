use proptest::prelude::{any, proptest};

use super::*;
use crate::test_table::parse_test_cases;

/// Parses a body whose only result has the id `a` and the fields in `result`.
fn parse_single_result(result: &str) -> ParseResult<HookResponse> {
    let body = format!("{{\"results\":[{{\"id\":\"a\",{result}}}]}}");
    parse_responses(body.as_bytes())?.remove("a").unwrap()
}

fn args_as_json_text(args: &[Box<RawValue>]) -> Vec<&str> {
    args.iter().map(|arg| arg.get()).collect()
}

#[test]
fn parses_documented_response() {
    let body = r#"{"results":[{"id":"a","ack":[1.50,{"b":2}],"do":[
        {"join":"r"},{"leave":["s","t"]},{"emit":{"room":"r","event":"e","data":1e400}},
        {"disconnect":true}]},
        {"id":"b","refuse":{"message":"no"},"snapshot":[1]}]}"#;
    let mut responses = parse_responses(body.as_bytes()).unwrap();
    let first = responses.remove("a").unwrap().unwrap();
    assert_eq!(args_as_json_text(&first.ack_args), ["1.50", r#"{"b":2}"#]);
    let [
        HookAction::JoinRooms(join),
        HookAction::LeaveRooms(leave),
        HookAction::Emit(emit),
        HookAction::Disconnect(true),
    ] = &first.actions[..]
    else {
        panic!("{:?}", first.actions);
    };
    assert_eq!(join, &["r"]);
    assert_eq!(leave, &["s", "t"]);
    assert_eq!(args_as_json_text(&emit.args), ["1e400"]);
    let second = responses.remove("b").unwrap().unwrap();
    let rejection = second.rejection.unwrap();
    assert_eq!((&*rejection.code, &*rejection.message), ("forbidden", "no"));
    assert_eq!(second.subscriber_snapshot.unwrap().get(), "[1]");
}

#[test]
fn accepts_all_forms_of_empty_response() {
    for empty in [
        "",
        " \n",
        "{}",
        "null",
        "[]",
        "\u{FEFF}",
        "\u{FEFF}{}",
        r#"{"results":[]}"#,
        r#"{"results":null}"#,
        r#"{"results":[null]}"#,
        r#"{"Results":null,"Error":null}"#,
    ] {
        assert!(
            parse_responses(empty.as_bytes()).unwrap().is_empty(),
            "{empty}"
        );
    }
}

#[test]
fn null_fields_count_as_absent() {
    // Go, Java and .NET serialize every field of a type.
    let response =
        parse_single_result(r#""ack":null,"refuse":null,"snapshot":null,"do":null,"more":null"#)
            .unwrap();
    assert!(response.ack_args.is_empty() && response.rejection.is_none());
    assert!(response.subscriber_snapshot.is_none() && response.actions.is_empty());
    let response = parse_single_result(
        r#""do":[null,{"join":null,"leave":null,"emit":null,"disconnect":null},
        {"join":null,"leave":null,"disconnect":null,"emit":{"room":"a","rooms":null,"user":"",
        "users":null,"broadcast":false,"except":null,"namespace":"","event":"e","data":1,"args":null,
        "volatile":false}}]"#,
    );
    let actions = response.unwrap().actions;
    let [HookAction::Emit(emit)] = &actions[..] else {
        panic!("{actions:?}");
    };
    assert_eq!(
        (&*emit.event_name, &emit.rooms[..]),
        ("e", &["a".into()][..])
    );
    assert_eq!(
        (args_as_json_text(&emit.args), &emit.namespace),
        (vec!["1"], &None)
    );
    let rejection = parse_single_result(r#""refuse":{"code":null,"message":null}"#);
    let rejection = rejection.unwrap().rejection.unwrap();
    assert_eq!((&*rejection.code, &*rejection.message), ("forbidden", ""));
    // An argument, however, may be `null`.
    assert_eq!(
        args_as_json_text(&parse_single_result(r#""ack":[null]"#).unwrap().ack_args),
        ["null"]
    );
    let emit = parse_single_result(r#""do":[{"emit":{"broadcast":true,"event":"e","data":null}}]"#)
        .unwrap();
    assert!(
        matches!(&emit.actions[..], [HookAction::Emit(emit)] if args_as_json_text(&emit.args) == ["null"])
    );
}

#[test]
fn accepts_numeric_ids_sparse_lists_and_capitalized_keys() {
    let response = parse_single_result(
        r#""Ack":{"0":"a","2":{"b":1}},"do":{"1":{"join":7},"3":{"Emit":{"User":42,"Event":"e",
        "Rooms":{"1":8,"2":"r"},"Volatile":1}}}"#,
    );
    let response = response.unwrap();
    assert_eq!(
        args_as_json_text(&response.ack_args),
        ["\"a\"", r#"{"b":1}"#]
    );
    let [HookAction::JoinRooms(join), HookAction::Emit(emit)] = &response.actions[..] else {
        panic!("{:?}", response.actions);
    };
    assert_eq!((join, emit.volatile), (&vec!["7".to_owned()], true));
    assert_eq!(emit.rooms, ["8", "r", "user:42"]);
    let rejection = parse_single_result(r#""refuse":{"code":403}"#)
        .unwrap()
        .rejection
        .unwrap();
    assert_eq!(rejection.code, "403");
}

#[test]
fn ambiguous_input_is_rejected_with_its_json_path() {
    for (input, expected) in parse_test_cases(
        r#"
        <html> => expected value at line 1 column 1
        [{"id":"a"}] => the body is a list; it must be an object
        {"result":[]} => `result` is unknown; expected one of results
        {"results":{"a":{}}} => `results` is an object; it must be a list
        {"results":[{"ack":[]}]} => `results[0].id` is missing
        {"results":[null,7]} => `results[1]` is a number; it must be an object
        "#,
    ) {
        let error = parse_responses(input.as_bytes()).unwrap_err().to_string();
        assert_eq!(error, expected);
    }
    let several = r#""do":[{"join":"a"},{"join":["a"],"disconnect":false}]"#;
    let several_error = "do[1]` has several of `join`, `leave`, `emit`, `disconnect`; each must be in its own \
         object";
    let half = r#""do":[{"emit":{"rooms":["a",1.5],"event":"e"}}]"#;
    let half_error = "do[0].emit.rooms[1]` is a number; it must be a string or an integer";
    let others = parse_test_cases(
        r#"
        "ack":{} => ack` is an object; it must be a list
        "ack":"ok" => ack` is a string; it must be a list
        "ack":[],"Ack":[] => Ack` appears twice
        "refused":{} => refused` is unknown; expected one of id, ack, refuse, snapshot, do
        "refuse":"no" => refuse` is a string; it must be an object
        "refuse":[] => refuse` is a list; it must be an object
        "refuse":false => refuse` is true or false; it must be an object
        "do":[{"jump":1}] => do[0].jump` is unknown; expected one of join, leave, emit, disconnect
        "do":[{"disconnect":"yes"}] => do[0].disconnect` is a string; it must be true or false
        "do":[{"emit":{"room":"a"}}] => do[0].emit.event` is missing
        "#,
    );
    for (input, expected) in others.chain([(several, several_error), (half, half_error)]) {
        let error = parse_single_result(input).unwrap_err().to_string();
        assert_eq!(error, format!("`results[0].{expected}"));
    }
}

#[test]
fn invalid_result_does_not_fail_other_events_in_batch() {
    let body = br#"{"results":[{"id":"a","ack":"no list"},{"id":"b","ack":[1]}]}"#;
    let responses = parse_responses(body).unwrap();
    assert!(responses["a"].is_err() && responses["b"].is_ok());
}

#[test]
fn second_result_for_an_event_is_invalid() {
    let body = br#"{"results":[{"id":"a","refuse":{}},{"id":"a"}]}"#;
    let error = parse_responses(body).unwrap().remove("a").unwrap();
    assert_eq!(
        error.unwrap_err().to_string(),
        "`results[1].id` is that of an earlier result"
    );
}

proptest! {
    #[test]
    fn arbitrary_body_never_panics(body in proptest::collection::vec(any::<u8>(), 0..200)) {
        let _ = parse_responses(&body);
    }

    #[test]
    fn arbitrary_emit_value_never_panics(value in r#"[\[\]{}":,0-9a-z]{0,40}"#) {
        let _ = parse_single_result(&format!(r#""do":[{{"emit":{value}}}]"#));
    }
}
