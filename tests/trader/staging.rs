//! Tests for the trader's pre-production commands: `validate`, `stress`, `onboard` and `drill`.

use std::fs;

use serde_json::{Value, json};
use tidings_tests::{
    ClientScript, NodeBuilder, RawHttpClient, eventually,
    hook_server::MockWebhookServer,
    port,
    trader::{self, MockExchange, RunningTrader},
};

/// Completes Schwab's OAuth flow at the mock exchange and returns the refresh token.
async fn obtain_schwab_refresh_token(exchange: &MockExchange) -> String {
    let address = exchange.url().replace("http://", "");
    let redirect = "client_id=program&redirect_uri=https://127.0.0.1";
    let path = format!("/v1/oauth/authorize?{redirect}");
    let form = b"user=ann&password=secret&answer=allow";
    let page = RawHttpClient::request_on_new_connection(&address, "POST", &path, &[], form).await;
    let redirect = page.header("location").expect("redirect location");
    let code = redirect.split(['=', '&']).nth(1).expect("a code");
    let basic = [("Authorization", "Basic cHJvZ3JhbTprbm93bg==")];
    let form = format!("grant_type=authorization_code&code={code}");
    let path = "/v1/oauth/token";
    let response =
        RawHttpClient::request_on_new_connection(&address, "POST", path, &basic, form.as_bytes())
            .await;
    response.json()["refresh_token"]
        .as_str()
        .expect("a token")
        .to_owned()
}

/// Generates a private key for client authentication, escaped to fit on one line.
async fn generate_private_key() -> String {
    let key = ClientScript::python("trading/private_key.py").run().await;
    key.trim().replace('\n', "\\n")
}

#[tokio::test]
async fn validate_command_tries_every_order_type_at_every_broker() {
    let exchange = MockExchange::start(&["--rate", "100000"]).await;
    exchange.set_aapl_price(100).await;
    let dir = tempfile::tempdir().expect("create temp dir");
    let file = |name: &str| dir.path().join(name).to_str().expect("UTF-8").to_owned();
    let url = exchange.url();
    let variables = format!(
        "# staging\r\nexport ALPACA_API_KEY='ann'\r\nALPACA_SECRET_KEY=secret\r\nALPACA_BASE_URL={url}\r\n\
         SCHWAB_CLIENT_ID=program\r\nSCHWAB_CLIENT_SECRET=known\r\nSCHWAB_BASE_URL={url}\r\n\
         SCHWAB_REFRESH_TOKEN={}\r\nIBKR_CLIENT_ID=program\r\nIBKR_CLIENT_SECRET=\"{}\"\r\n\
         IBKR_CREDENTIAL=ben\r\nIBKR_BASE_URL={url}/v1/api\r\nREDIS_URL=redis://nobody\r\n\
         SESSION_SECRET=0123456789abcdef\r\n",
        obtain_schwab_refresh_token(&exchange).await,
        generate_private_key().await,
    );
    fs::write(file(".env"), variables).expect("write file");
    let report = file("report");
    let validate = ["validate", "--env-file", &file(".env"), "--report", &report];
    let (succeeded, output) = trader::run_cli_without_trader(&validate);
    assert!(
        succeeded && output.contains("REDIS_URL is set but not used"),
        "{output}"
    );
    let rows = fs::read_to_string(file("report.json")).expect("file exists");
    let rows: Value = serde_json::from_str(&rows).expect("valid JSON");
    let rows = rows.as_array().expect("JSON array");
    let (nodes, orders): (Vec<_>, Vec<_>) = rows.iter().partition(|row| row["broker"] == "node");
    let has_passed = |row: &&Value| row["environment"] == "exchange" && row["outcome"] == "passed";
    assert!(
        orders.len() == 15 && orders.iter().all(has_passed),
        "{rows:?}"
    );
    let outcomes: Vec<_> = nodes.iter().map(|row| &row["outcome"]).collect();
    assert_eq!(outcomes, ["skipped", "passed"], "{rows:?}");
    let open = exchange.api_get("/v2/orders").await;
    assert_eq!(open, json!([]), "no order may be left open");

    // Without any order, the report says why. Only a file without brokers then succeeds.
    let hours = json!({"opens": "2099-01-05T14:30:00Z"});
    exchange.api_request("PUT", "/exchange/hours", hours).await;
    let alpaca = format!("ALPACA_API_KEY=ann\nALPACA_SECRET_KEY=secret\nALPACA_BASE_URL={url}/v2");
    let ibkr = format!("IBKR_BASE_URL={url}/v1/api\nIBKR_CLIENT_ID=a\nIBKR_CLIENT_SECRET=b\n");
    let malformed = format!("{ibkr}IBKR_CREDENTIAL=ben\nIBKR_IP=here");
    for (variables, expected) in [
        ("", "ALPACA_API_KEY and ALPACA_SECRET_KEY not set"),
        (
            "ALPACA_API_KEY=ann\n",
            "– alpaca  market     not run   ALPACA_SECRET_KEY not set",
        ),
        (alpaca.as_str(), "the market is closed"),
        (
            ibkr.as_str(),
            "IBKR_KEY_ID and IBKR_CREDENTIAL and IBKR_IP not set",
        ),
        (
            malformed.as_str(),
            "PEM format; IBKR_IP must be an IP address",
        ),
    ] {
        fs::write(file(".env"), variables).expect("write file");
        let (succeeded, output) = trader::run_cli_without_trader(&validate);
        assert!(output.contains(expected), "{output}");
        assert_eq!(succeeded, variables.is_empty(), "{output}");
    }
}

#[tokio::test]
async fn stress_command_stays_within_broker_rate_limit() {
    let exchange = MockExchange::start(&["--rate", "25"]).await;
    let dir = tempfile::tempdir().expect("create temp dir");
    let file = dir.path().join(".env");
    let url = exchange.url();
    let variables = format!("ALPACA_API_KEY=ann\nALPACA_SECRET_KEY=secret\nALPACA_BASE_URL={url}");
    fs::write(&file, variables).expect("write file");
    let file = file.to_str().expect("UTF-8");
    let stress = ["stress", "alpaca", "--seconds", "3", "--env-file", file];
    let (succeeded, output) = trader::run_cli_without_trader(&stress);
    assert!(
        succeeded && output.contains("with the rate limiter: 10 of 10 succeeded in "),
        "{output}"
    );
    let (_, unthrottled) = output
        .split_once("without it: ")
        .expect("output includes the unthrottled run");
    assert!(
        !unthrottled.contains("; 0 were rate-limited (429)"),
        "{output}"
    );
}

#[tokio::test]
async fn onboarding_reaches_first_trade_and_notifies_discord() {
    let (node, exchange) = tokio::join!(
        NodeBuilder::new().start(),
        MockExchange::start(&["--rate", "0"])
    );
    exchange.set_aapl_price(100).await;
    let discord = MockWebhookServer::start(|_| Value::Null).await;
    let top = format!("discord_url = '{}'", discord.url());
    let account = format!(
        "broker = 'alpaca'\nurl = '{}'\nkey = 'ann'\nsecret = 'secret'\nportfolio_seconds = 1",
        exchange.url()
    );
    let trader = RunningTrader::start_with_global_settings(
        port::free_loopback_address(),
        &node,
        &top,
        &account,
    )
    .await;
    let (succeeded, output) = trader.run_cli("onboard ann");
    assert!(
        !succeeded && output.contains("✗ first trade: tidings-trader order buy"),
        "{output}"
    );
    let buy = |quantity: &str, id: &str| {
        let order = format!("order buy {quantity} AAPL --account ann --id {id} --wait 10");
        trader.run_cli(&order)
    };
    let (is_filled, output) = buy("1", "one");
    assert!(is_filled && output.contains("filled at 100.01"), "{output}");
    eventually("onboarding is complete", async || {
        trader.run_cli("onboard ann").0
    })
    .await;
    let requests = discord.received_requests();
    let text: Value = serde_json::from_slice(&requests[0].body).expect("valid JSON");
    assert_eq!(text["content"], "ann: buy 1 AAPL at 100.01 (one)");
    let (is_filled, output) = buy("1000000", "two");
    // If the buying power is already known, the trader rejects the order without sending it.
    let was_sent = output.contains("rejected, 0 filled");
    assert!(
        !is_filled && (was_sent || output.contains("refused, 0 filled")),
        "{output}"
    );

    // The drill kills the trader in the middle of an order, which must still execute once.
    let output = trader.run_cli_expecting_success("drill ann");
    let traded = output.matches("one share was traded, once").count();
    assert_eq!(traded, 2, "{output}");

    let health = trader.api_get("health").await;
    assert_eq!(
        (&health["status"], &health["ordersSent"]),
        (&json!("ok"), &json!(1 + u8::from(was_sent)))
    );
    assert!(health["brokerSuccess"].as_f64() > Some(0.95), "{health}");
}
