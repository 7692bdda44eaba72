//! What an operator does in a week of staging, and a user on the first day.

use std::fs;

use serde_json::{Value, json};
use tidings_tests::{
    Node, RawHttp, Script, eventually,
    hook_server::Hooked,
    port,
    trader::{self, Exchange, Trader},
};

/// A login at the exchange, as Schwab's users have it: the token that renews it.
async fn token(exchange: &Exchange) -> String {
    let address = exchange.url().replace("http://", "");
    let back = "client_id=program&redirect_uri=https://127.0.0.1";
    let path = format!("/v1/oauth/authorize?{back}");
    let form = b"user=ann&password=secret&answer=allow";
    let page = RawHttp::once(&address, "POST", &path, &[], form).await;
    let back = page.header("location").expect("it sends her back");
    let code = back.split(['=', '&']).nth(1).expect("a code");
    let basic = [("Authorization", "Basic cHJvZ3JhbTprbm93bg==")];
    let form = format!("grant_type=authorization_code&code={code}");
    let path = "/v1/oauth/token";
    let answer = RawHttp::once(&address, "POST", path, &basic, form.as_bytes()).await;
    answer.json()["refresh_token"]
        .as_str()
        .expect("a token")
        .to_owned()
}

/// A key as programs prove with it who they are, in one line.
async fn private_key() -> String {
    let key = Script::python("trading/private_key.py").run().await;
    key.trim().replace('\n', "\\n")
}

#[tokio::test]
async fn all_kinds_of_orders_are_tried_at_all_brokers() {
    let exchange = Exchange::start(&["--rate", "100000"]).await;
    exchange.price(100).await;
    let folder = tempfile::tempdir().expect("a folder can be made");
    let file = |name: &str| folder.path().join(name).to_str().expect("UTF-8").to_owned();
    let url = exchange.url();
    let variables = format!(
        "# staging\r\nexport ALPACA_API_KEY='ann'\r\nALPACA_SECRET_KEY=secret\r\nALPACA_BASE_URL={url}\r\n\
         SCHWAB_CLIENT_ID=program\r\nSCHWAB_CLIENT_SECRET=known\r\nSCHWAB_BASE_URL={url}\r\n\
         SCHWAB_REFRESH_TOKEN={}\r\nIBKR_CLIENT_ID=program\r\nIBKR_CLIENT_SECRET=\"{}\"\r\n\
         IBKR_CREDENTIAL=ben\r\nIBKR_BASE_URL={url}/v1/api\r\nREDIS_URL=redis://nobody\r\n\
         SESSION_SECRET=0123456789abcdef\r\n",
        token(&exchange).await,
        private_key().await,
    );
    fs::write(file(".env"), variables).expect("it can be written");
    let report = file("report");
    let validate = ["validate", "--env-file", &file(".env"), "--report", &report];
    let (is_good, said) = trader::run(&validate);
    assert!(
        is_good && said.contains("REDIS_URL is set, and nothing needs it"),
        "{said}"
    );
    let rows = fs::read_to_string(file("report.json")).expect("it is there");
    let rows: Value = serde_json::from_str(&rows).expect("it is JSON");
    let rows = rows.as_array().expect("a list");
    let (nodes, orders): (Vec<_>, Vec<_>) = rows.iter().partition(|row| row["broker"] == "node");
    let is_right = |row: &&Value| row["environment"] == "exchange" && row["outcome"] == "passed";
    assert!(
        orders.len() == 15 && orders.iter().all(is_right),
        "{rows:?}"
    );
    let outcomes: Vec<_> = nodes.iter().map(|row| &row["outcome"]).collect();
    assert_eq!(outcomes, ["skipped", "passed"], "{rows:?}");
    let open = exchange.get("/v2/orders").await;
    assert_eq!(open, json!([]), "nothing is left");

    // What is not set is skipped, and says why.
    fs::write(file(".env"), "ALPACA_API_KEY=ann\n").expect("it can be written");
    let (_, said) = trader::run(&validate);
    assert!(
        said.contains("– alpaca  market     not run   ALPACA_SECRET_KEY not set"),
        "{said}"
    );
}

#[tokio::test]
async fn a_broker_is_asked_as_often_as_it_allows() {
    let exchange = Exchange::start(&["--rate", "25"]).await;
    let folder = tempfile::tempdir().expect("a folder can be made");
    let file = folder.path().join(".env");
    let url = exchange.url();
    let variables = format!("ALPACA_API_KEY=ann\nALPACA_SECRET_KEY=secret\nALPACA_BASE_URL={url}");
    fs::write(&file, variables).expect("it can be written");
    let file = file.to_str().expect("UTF-8");
    let stress = ["stress", "alpaca", "--seconds", "3", "--env-file", file];
    let (is_good, said) = trader::run(&stress);
    assert!(
        is_good && said.contains("with our limit: 10 of 10 succeeded"),
        "{said}"
    );
    let (_, free) = said.split_once("without it: ").expect("it tries that, too");
    assert!(!free.contains("; 0 were answered 429"), "{said}");
}

#[tokio::test]
async fn a_user_comes_to_a_first_trade_and_people_hear_of_it() {
    let (node, exchange) = tokio::join!(Node::new().start(), Exchange::start(&["--rate", "0"]));
    exchange.price(100).await;
    let discord = Hooked::start(|_| Value::Null).await;
    let top = format!("discord_url = '{}'", discord.url());
    let account = format!(
        "broker = 'alpaca'\nurl = '{}'\nkey = 'ann'\nsecret = 'secret'\nportfolio_seconds = 1",
        exchange.url()
    );
    let trader = Trader::with_settings(port::address(), &node, &top, &account).await;
    let (is_done, said) = trader.command("onboard ann");
    assert!(
        !is_done && said.contains("✗ first trade: tidings-trader order buy"),
        "{said}"
    );
    let buy = |quantity: &str, id: &str| {
        let order = format!("order buy {quantity} AAPL --account ann --id {id} --wait 10");
        trader.command(&order)
    };
    let (is_filled, said) = buy("1", "one");
    assert!(is_filled && said.contains("filled at 100.01"), "{said}");
    eventually("all is done", async || trader.command("onboard ann").0).await;
    let told = discord.requests();
    let text: Value = serde_json::from_slice(&told[0].body).expect("it is JSON");
    assert_eq!(text["content"], "ann: buy 1 AAPL at 100.01 (one)");
    let (is_filled, said) = buy("1000000", "two");
    // Where it is known already how much may be bought, the broker is not asked.
    let was_sent = said.contains("rejected, 0 filled");
    assert!(
        !is_filled && (was_sent || said.contains("refused, 0 filled")),
        "{said}"
    );

    // Killed in the middle of an order, it trades once.
    let said = trader.does("drill ann");
    let traded = said.matches("one share was traded, once").count();
    assert_eq!(traded, 2, "{said}");

    let health = trader.get("health").await;
    assert_eq!(
        (&health["status"], &health["ordersSent"]),
        (&json!("ok"), &json!(1 + u8::from(was_sent)))
    );
    assert!(health["brokerSuccess"].as_f64() > Some(0.95), "{health}");
}
