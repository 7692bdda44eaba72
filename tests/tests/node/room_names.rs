//! Who may be in a room can be reached there: all who join rooms and all who emit to them take the same
//! names, whatever they are made of.

use serde_json::{Value, json};
use tidings_tests::{Hooked, Node, RunningNode, SILENCE, SioClient, node::API_KEY};

/// Its names are what clients call their rooms.
const CHAT: &str = "[channels.chat]\nrooms = ['chat:{item}']\n\
                    [channels.chat.params.item]\nchars = 'any text'\nmax = 2000\n";

/// A step of a path.
fn escaped(name: &str) -> String {
    name.bytes().map(|byte| format!("%{byte:02X}")).collect()
}

/// Whether the API sends an event to a room, and whether it puts a socket into it.
async fn api_takes(node: &RunningNode, socket: &SioClient, room: &str) -> [bool; 2] {
    let emit = json!({"room": room, "event": "e", "data": room});
    let path = format!("/api/v1/rooms/{}/join", escaped(room));
    let sent = node.api("POST", "/api/v1/emit", emit).await;
    let joined = node
        .api("POST", &path, json!({"sockets": [socket.sid()]}))
        .await;
    [sent, joined].map(|(status, answer)| match status {
        202 => true,
        400 => {
            let message = answer["error"]["message"].as_str().unwrap_or_default();
            assert!(message.starts_with("a room's name has 1 to"), "{answer}");
            false
        }
        _ => panic!("{status} {answer}"),
    })
}

#[tokio::test]
async fn what_a_client_may_subscribe_to_can_be_emitted_to() {
    let node = Node::new().tables(CHAT).start().await;
    let mut ann = node.client_of("ann").await;
    // Of 263 bytes, and of the most that there may be; with spaces at the ends, and an accent apart.
    for item in ["é".repeat(129), "x".repeat(1019), " e\u{301} ".to_owned()] {
        ann.subscribe("chat", json!({"item": item})).await;
        let room = format!("chat:{item}");
        assert_eq!(api_takes(&node, &ann, &room).await, [true; 2]);
        assert_eq!(ann.expect("e").await.args[0], room);
    }
    let long = "x".repeat(1020);
    let answer = ann
        .ask("subscribe:chat", json!({"items": [long, "short"]}))
        .await;
    assert_eq!(answer["joined"], json!(["short"]), "{answer}");
    assert_eq!(answer["rejected"][0]["code"], "invalid_params", "{answer}");
    let answer = ann.ask("subscribe:chat", json!({"item": long})).await;
    let message = answer["error"]["message"].as_str().unwrap_or_default();
    assert!(
        message.starts_with("a room's name has 1 to 1024 bytes"),
        "{answer}"
    );
    assert_eq!(
        api_takes(&node, &ann, &format!("chat:{long}")).await,
        [false; 2]
    );
}

#[tokio::test]
async fn every_user_can_be_reached() {
    let node = Node::new().start().await;
    let user = "🦀".repeat(128);
    let mut ann = node.client_of(&user).await;
    node.emit(json!({"user": user, "event": "e", "data": 1}))
        .await;
    ann.expect("e").await;
}

#[tokio::test]
async fn half_a_character_is_no_name_and_the_answer_says_so() {
    let node = Node::new().start().await;
    let body = r#"{"room":"cut \ud83d","event":"e"}"#;
    let answer = node.with_key(API_KEY, "POST", "/api/v1/emit", body).await;
    assert_eq!(answer.status, 400, "{}", answer.text());
    assert!(
        answer.text().contains("half a character"),
        "{}",
        answer.text()
    );
}

/// Everybody's room has no name, or a slip would put all clients out of it.
#[tokio::test]
async fn the_empty_name_is_nobodys() {
    let server = Hooked::start(|event| match event["event"].as_str() {
        Some("go") => json!({"ack": [1], "do": [{"join": ""}, {"leave": ["", "a"]}]}),
        _ => Value::Null,
    });
    let server = server.await;
    let node = Node::new().tables(&server.tables(&["go"])).start().await;
    let mut ann = node.client_of("ann").await;
    assert_eq!(ann.ask("go", json!(null)).await, 1);
    let (status, answer) = node
        .api("POST", "/api/v1/rooms/all/join", json!({"rooms": [""]}))
        .await;
    assert_eq!((status, &answer["sockets"]), (202, &json!(0)), "{answer}");
    node.tell("all", "wrong", 1).await;
    ann.silent_for(SILENCE).await;
    node.emit(json!({"broadcast": true, "event": "e", "data": 1}))
        .await;
    ann.expect("e").await;
}
