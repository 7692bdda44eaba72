use proptest::prelude::{any, proptest};

use super::*;
use crate::test_table::cases;

/// The answer to the event `a`, in a body that has `result` of it.
fn read(result: &str) -> Read<HookAnswer> {
    let body = format!("{{\"results\":[{{\"id\":\"a\",{result}}}]}}");
    answers(body.as_bytes())?.remove("a").unwrap()
}

fn args(args: &[Box<RawValue>]) -> Vec<&str> {
    args.iter().map(|arg| arg.get()).collect()
}

#[test]
fn answers_are_read_as_they_are_documented() {
    let body = r#"{"results":[{"id":"a","ack":[1.50,{"b":2}],"do":[
        {"join":"r"},{"leave":["s","t"]},{"emit":{"room":"r","event":"e","data":1e400}},
        {"disconnect":true}]},
        {"id":"b","refuse":{"message":"no"},"snapshot":[1]}]}"#;
    let mut answers = answers(body.as_bytes()).unwrap();
    let first = answers.remove("a").unwrap().unwrap();
    assert_eq!(args(&first.ack), ["1.50", r#"{"b":2}"#]);
    let [
        Wish::Join(join),
        Wish::Leave(leave),
        Wish::Emit(emit),
        Wish::Disconnect(true),
    ] = &first.wishes[..]
    else {
        panic!("{:?}", first.wishes);
    };
    assert_eq!(join, &["r"]);
    assert_eq!(leave, &["s", "t"]);
    assert_eq!(args(&emit.args), ["1e400"]);
    let second = answers.remove("b").unwrap().unwrap();
    let refused = second.refuse.unwrap();
    assert_eq!((&*refused.code, &*refused.message), ("forbidden", "no"));
    assert_eq!(second.snapshot.unwrap().get(), "[1]");
}

#[test]
fn who_has_nothing_to_say_may_say_so_in_any_language() {
    for silent in [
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
        assert!(answers(silent.as_bytes()).unwrap().is_empty(), "{silent}");
    }
}

#[test]
fn what_is_null_is_not_there() {
    // Go, Java and .NET write every field of a type.
    let answer = read(r#""ack":null,"refuse":null,"snapshot":null,"do":null,"more":null"#).unwrap();
    assert!(answer.ack.is_empty() && answer.refuse.is_none());
    assert!(answer.snapshot.is_none() && answer.wishes.is_empty());
    let answer = read(
        r#""do":[null,{"join":null,"leave":null,"emit":null,"disconnect":null},
        {"join":null,"leave":null,"disconnect":null,"emit":{"room":"a","rooms":null,"user":"",
        "users":null,"broadcast":false,"except":null,"namespace":"","event":"e","data":1,"args":null,
        "volatile":false}}]"#,
    );
    let wishes = answer.unwrap().wishes;
    let [Wish::Emit(emit)] = &wishes[..] else {
        panic!("{wishes:?}");
    };
    assert_eq!((&*emit.event, &emit.rooms[..]), ("e", &["a".into()][..]));
    assert_eq!((args(&emit.args), &emit.namespace), (vec!["1"], &None));
    let refused = read(r#""refuse":{"code":null,"message":null}"#);
    let refused = refused.unwrap().refuse.unwrap();
    assert_eq!((&*refused.code, &*refused.message), ("forbidden", ""));
    // An argument may be.
    assert_eq!(args(&read(r#""ack":[null]"#).unwrap().ack), ["null"]);
    let emit = read(r#""do":[{"emit":{"broadcast":true,"event":"e","data":null}}]"#).unwrap();
    assert!(matches!(&emit.wishes[..], [Wish::Emit(emit)] if args(&emit.args) == ["null"]));
}

#[test]
fn languages_write_ids_lists_and_names_in_their_ways() {
    let answer = read(
        r#""Ack":{"0":"a","2":{"b":1}},"do":{"1":{"join":7},"3":{"Emit":{"User":42,"Event":"e",
        "Rooms":{"1":8,"2":"r"},"Volatile":1}}}"#,
    );
    let answer = answer.unwrap();
    assert_eq!(args(&answer.ack), ["\"a\"", r#"{"b":1}"#]);
    let [Wish::Join(join), Wish::Emit(emit)] = &answer.wishes[..] else {
        panic!("{:?}", answer.wishes);
    };
    assert_eq!((join, emit.volatile), (&vec!["7".to_owned()], true));
    assert_eq!(emit.rooms, ["8", "r", "user:42"]);
    let refused = read(r#""refuse":{"code":403}"#).unwrap().refuse.unwrap();
    assert_eq!(refused.code, "403");
}

#[test]
fn what_could_mean_two_things_is_refused_and_its_place_is_named() {
    for (wrong, why) in cases(
        r#"
        <html> => expected value at line 1 column 1
        [{"id":"a"}] => it is a list; it must be an object
        {"result":[]} => `result` is not known; known are results
        {"results":{"a":{}}} => `results` is an object; it must be a list
        {"results":[{"ack":[]}]} => `results[0].id` is missing
        {"results":[null,7]} => `results[1]` is a number; it must be an object
        "#,
    ) {
        let error = answers(wrong.as_bytes()).unwrap_err().to_string();
        assert_eq!(error, why);
    }
    let several = r#""do":[{"join":"a"},{"join":["a"],"disconnect":false}]"#;
    let apart = "do[1]` has several of `join`, `leave`, `emit`, `disconnect`; each must stand in an object \
                 of its own";
    let half = r#""do":[{"emit":{"rooms":["a",1.5],"event":"e"}}]"#;
    let whole = "do[0].emit.rooms[1]` is a number; it must be a text or a whole number";
    let others = cases(
        r#"
        "ack":{} => ack` is an object; it must be a list
        "ack":"ok" => ack` is a string; it must be a list
        "ack":[],"Ack":[] => Ack` is there twice
        "refuse":[] => refuse` is a list; it must be an object
        "refuse":false => refuse` is true or false; it must be an object
        "do":[{"jump":1}] => do[0].jump` is not known; known are join, leave, emit, disconnect
        "do":[{"disconnect":"yes"}] => do[0].disconnect` is a string; it must be true or false
        "do":[{"emit":{"room":"a"}}] => do[0].emit.event` is missing
        "#,
    );
    for (wrong, why) in others.chain([(several, apart), (half, whole)]) {
        let error = read(wrong).unwrap_err().to_string();
        assert_eq!(error, format!("`results[0].{why}"));
    }
}

#[test]
fn one_wrong_result_spoils_no_others() {
    let body = br#"{"results":[{"id":"a","ack":"no list"},{"id":"b","ack":[1]}]}"#;
    let answers = answers(body).unwrap();
    assert!(answers["a"].is_err() && answers["b"].is_ok());
}

proptest! {
    #[test]
    fn no_body_makes_it_panic(body in proptest::collection::vec(any::<u8>(), 0..200)) {
        let _ = answers(&body);
    }

    #[test]
    fn no_value_makes_it_panic(value in r#"[\[\]{}":,0-9a-z]{0,40}"#) {
        let _ = read(&format!(r#""do":[{{"emit":{value}}}]"#));
    }
}
