//! Tests the trader as a systemd service.

use serde_json::json;
use tidings_tests::{RawHttp, eventually, machine, trader::Exchange};

use crate::installation::{
    INITIAL_VERSION, Installation, SERVICE_TIMEOUT, SITE_API_KEY, free_address,
};

const CONFIG_PATH: &str = "/etc/tidings-trader.toml";

#[tokio::test]
#[ignore = "slow and needs root; tests/run --long runs it"]
async fn package_instructions_yield_running_trader() {
    let (site, exchange) = (
        Installation::started(),
        Exchange::start(&["--rate", "0"]).await,
    );
    exchange.set_price(100).await;
    let package = site
        .machine
        .copy_package(&machine::package_of("tidings-trader", INITIAL_VERSION));
    let output = site
        .machine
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
        site.machine.run(&stat).expect_success().trim(),
        "root:tidings-trader 640"
    );

    let credential = "/etc/credstore/tidings-trader.api_key";
    site.machine
        .write(credential, "a key of at least thirty-two characters");
    let address = free_address();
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
        site.private,
        SITE_API_KEY,
        exchange.url(),
    );
    site.machine.write(CONFIG_PATH, &settings);
    let check = ["env", "ALPACA_SECRET_KEY=secret", "tidings-trader", "check"];
    let output = site.machine.run(&check).expect_success();
    assert!(output.contains("gateway: good"), "{output}");
    // The service sees the credential under the name that its unit assigns.
    let settings = settings.replace(credential, "api_key");
    site.machine.write(CONFIG_PATH, &settings);
    site.machine
        .write("/root/trader", "ALPACA_SECRET_KEY=secret\n");
    let deploy = ["tidings-deploy", "--trader", "--env-file", "/root/trader"];
    let printed = site.machine.run(&deploy).expect_success();
    assert!(printed.contains("✓ healthy"), "{printed}");
    site.systemctl(&["enable", "--now", "tidings-trader"]);

    // An order survives a crash of the trader.
    let order = json!({"id": "one", "symbol": "AAPL", "side": "buy", "type": "limit", "quantity": 1,
                       "limitPrice": 90});
    let headers = [(
        "Authorization",
        "Bearer a key of at least thirty-two characters",
    )];
    let request = async |method, path, body: String| {
        let path = format!("/api/v1/{path}");
        let response = RawHttp::once(&address, method, &path, &headers, body.as_bytes()).await;
        response.json()
    };
    let placed = request("POST", "accounts/ann/orders", order.to_string()).await;
    assert_eq!(placed["id"], "one", "{placed}");
    let is_working =
        async || request("GET", "orders/one", String::new()).await["state"] == "working";
    eventually("the order is working", is_working).await;
    let kill = ["systemctl", "kill", "--signal=KILL", "tidings-trader"];
    site.machine.run(&kill).expect_success();
    let is_active = ["systemctl", "is-active", "tidings-trader"];
    site.machine.eventually(&is_active, SERVICE_TIMEOUT);
    eventually("the order is still working after the restart", is_working).await;

    site.machine
        .run(&["dpkg", "--purge", "tidings-trader"])
        .expect_success();
    assert!(!site.machine.path("/var/lib/tidings-trader").exists());
    assert_eq!(site.state(), "active", "the node must keep running");
}
