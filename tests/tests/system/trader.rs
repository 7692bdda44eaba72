//! Tests the trader as a systemd service.

use serde_json::json;
use tidings_tests::{RawHttpClient, eventually, machine, trader::MockExchange};

use crate::installation::{
    INITIAL_VERSION, INSTALLATION_API_KEY, Installation, SERVICE_TIMEOUT, free_loopback_address,
};

const CONFIG_PATH: &str = "/etc/tidings-trader.toml";

#[tokio::test]
#[ignore = "slow and needs root; tests/run --long runs it"]
async fn package_instructions_yield_running_trader() {
    let (site, exchange) = (
        Installation::install_and_start(),
        MockExchange::start(&["--rate", "0"]).await,
    );
    exchange.set_aapl_price(100).await;
    let package = site
        .container
        .copy_package(&machine::package_path("tidings-trader", INITIAL_VERSION));
    let output = site
        .container
        .run(&["dpkg", "--install", &package])
        .expect_success();
    // The package must print the commands that this test runs below.
    let check = [
        "runuser",
        "-u",
        "tidings-trader",
        "--",
        "tidings-trader",
        "check",
    ];
    assert!(output.contains(&check.join(" ")), "{output}");
    assert!(
        output.contains("systemctl enable --now tidings-trader"),
        "{output}"
    );
    let stat = ["stat", "--format", "%U:%G %a", CONFIG_PATH];
    assert_eq!(
        site.container.run(&stat).expect_success().trim(),
        "root:tidings-trader 640"
    );

    let credential = "/etc/credstore/tidings-trader.api_key";
    site.container
        .write_file(credential, "a key of at least thirty-two characters");
    let address = free_loopback_address();
    let settings = format!(
        "listen = \"{}\"
         api_key_file = \"{credential}\"
         [gateway]
         url = \"http://{}\"
         api_key = \"{}\"
         [accounts.ann]
         broker = \"alpaca\"
         url = \"{}\"
         key = \"ann\"
         secret = {{ env = \"ALPACA_SECRET_KEY\" }}",
        address,
        site.private_address,
        INSTALLATION_API_KEY,
        exchange.url(),
    );
    site.container.write_file(CONFIG_PATH, &settings);
    let check = ["env", "ALPACA_SECRET_KEY=secret", "tidings-trader", "check"];
    let output = site.container.run(&check).expect_success();
    assert!(output.contains("gateway: good"), "{output}");
    // The service sees the credential under the name that its unit assigns.
    let settings = settings.replace(credential, "api_key");
    site.container.write_file(CONFIG_PATH, &settings);
    site.container
        .write_file("/root/trader", "ALPACA_SECRET_KEY=secret\n");
    let deploy = ["tidings-deploy", "--trader", "--env-file", "/root/trader"];
    let printed = site.container.run(&deploy).expect_success();
    assert!(printed.contains("✓ healthy"), "{printed}");
    site.run_systemctl(&["enable", "--now", "tidings-trader"]);

    // An order survives a crash of the trader.
    let order = json!({"id": "one", "symbol": "AAPL", "side": "buy", "type": "limit", "quantity": 1,
                       "limitPrice": 90});
    let headers = [(
        "Authorization",
        "Bearer a key of at least thirty-two characters",
    )];
    let request = async |method, path, body: String| {
        let path = format!("/api/v1/{path}");
        let response = RawHttpClient::request_on_new_connection(
            &address,
            method,
            &path,
            &headers,
            body.as_bytes(),
        )
        .await;
        response.json()
    };
    let placed = request("POST", "accounts/ann/orders", order.to_string()).await;
    assert_eq!(placed["id"], "one", "{placed}");
    let is_working =
        async || request("GET", "orders/one", String::new()).await["state"] == "working";
    eventually("the order is working", is_working).await;
    let kill = ["systemctl", "kill", "--signal=KILL", "tidings-trader"];
    site.container.run(&kill).expect_success();
    let is_active = ["systemctl", "is-active", "tidings-trader"];
    site.container
        .retry_until_success(&is_active, SERVICE_TIMEOUT);
    eventually("the order is still working after the restart", is_working).await;

    site.container
        .run(&["dpkg", "--purge", "tidings-trader"])
        .expect_success();
    assert!(!site.container.host_path("/var/lib/tidings-trader").exists());
    assert_eq!(site.service_state(), "active", "the node must keep running");
}
