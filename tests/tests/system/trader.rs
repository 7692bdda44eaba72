//! The executor as a service.

use serde_json::json;
use tidings_tests::{RawHttp, eventually, machine, trader::Exchange};

use crate::installation::{FIRST, KEY, SOON, Site, free_address};

const SETTINGS: &str = "/etc/tidings-trader.toml";

#[tokio::test]
#[ignore = "long, and needs root: tests/run --long runs it"]
async fn an_operator_has_an_executor_by_what_the_package_says() {
    let (site, exchange) = (Site::started(), Exchange::start(&["--rate", "0"]).await);
    exchange.price(100).await;
    let package = site
        .machine
        .bring(&machine::package_of("tidings-trader", FIRST));
    let said = site.machine.run(&["dpkg", "--install", &package]).ok();
    // The commands that it says to type are those that are typed below.
    let check = [
        "runuser",
        "-u",
        "tidings-trader",
        "--",
        "tidings-trader",
        "check",
    ];
    assert!(said.contains(&check.join(" ")), "{said}");
    assert!(
        said.contains("systemctl enable --now tidings-trader"),
        "{said}"
    );
    let stat = ["stat", "--format", "%U:%G %a", SETTINGS];
    assert_eq!(
        site.machine.run(&stat).ok().trim(),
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
        KEY,
        exchange.url(),
    );
    site.machine.write(SETTINGS, &settings);
    let check = ["env", "ALPACA_SECRET_KEY=secret", "tidings-trader", "check"];
    let said = site.machine.run(&check).ok();
    assert!(said.contains("gateway: good"), "{said}");
    // The service sees it under the name that its unit gives it.
    let settings = settings.replace(credential, "api_key");
    site.machine.write(SETTINGS, &settings);
    site.machine
        .write("/root/trader", "ALPACA_SECRET_KEY=secret\n");
    let deploy = ["tidings-deploy", "--trader", "--env-file", "/root/trader"];
    let printed = site.machine.run(&deploy).ok();
    assert!(printed.contains("✓ healthy"), "{printed}");
    site.systemctl(&["enable", "--now", "tidings-trader"]);

    // An order outlives the program that has taken it.
    let order = json!({"id": "one", "symbol": "AAPL", "side": "buy", "type": "limit", "quantity": 1,
                       "limitPrice": 90});
    let headers = [(
        "Authorization",
        "Bearer a key of at least thirty-two characters",
    )];
    let ask = async |method, path, body: String| {
        let path = format!("/api/v1/{path}");
        let answer = RawHttp::once(&address, method, &path, &headers, body.as_bytes()).await;
        answer.json()
    };
    let placed = ask("POST", "accounts/ann/orders", order.to_string()).await;
    assert_eq!(placed["id"], "one", "{placed}");
    let is_there = async || ask("GET", "orders/one", String::new()).await["state"] == "working";
    eventually("the broker has it", is_there).await;
    let kill = ["systemctl", "kill", "--signal=KILL", "tidings-trader"];
    site.machine.run(&kill).ok();
    let is_active = ["systemctl", "is-active", "tidings-trader"];
    site.machine.eventually(&is_active, SOON);
    eventually("the broker has it still", is_there).await;

    site.machine
        .run(&["dpkg", "--purge", "tidings-trader"])
        .ok();
    assert!(!site.machine.path("/var/lib/tidings-trader").exists());
    assert_eq!(site.state(), "active", "the node runs on");
}
