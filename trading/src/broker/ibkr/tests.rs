//! Tests of the IBKR client against a scripted server on loopback.

use std::sync::Arc;

use hyper::StatusCode;
use tidings_trading_common::http;
use tokio::net::TcpListener;

use super::{
    orders::tests::{build_market_order, mark_order_open_at_broker},
    *,
};
use crate::order::BrokerOrderStatus;

mod parsing;

const ORDERS: &str = "/iserver/account/orders";
const TRADES: &str = "/iserver/account/trades";
const INIT: &str = "/iserver/auth/ssodh/init";

/// A path with the status and body of a response. The last one for a path is repeated.
type Reply = (&'static str, u16, Value);

struct ScriptedBroker {
    broker: IbkrBroker,
    url: String,
    requested_paths: Arc<parking_lot::Mutex<Vec<String>>>,
}

impl ScriptedBroker {
    async fn start(replies: &[Reply]) -> Self {
        Self::start_with_rate(replies, 600_000).await
    }

    async fn start_with_rate(replies: &[Reply], rate: u32) -> Self {
        let mut replies = replies.to_vec();
        let stock = json!({"contracts": [{"conid": "7", "isUS": true}]});
        let usual = [
            ("/iserver/accounts", json!({"accounts": ["U1"]})),
            ("/trsrv/stocks", json!({"AAPL": [stock]})),
            (INIT, json!({"authenticated": true})),
            (TRADES, json!([])),
        ];
        for (path, body) in usual {
            if replies.iter().all(|reply| reply.0 != path) {
                replies.push((path, 200, body));
            }
        }
        let requested_paths = Arc::<parking_lot::Mutex<Vec<String>>>::default();
        let paths = requested_paths.clone();
        let respond = move |request: hyper::Request<_>| {
            let (path, mut paths) = (request.uri().path(), paths.lock());
            paths.push(path.to_owned());
            let count = paths.iter().filter(|it| *it == path).count();
            let reply = replies.iter().filter(|it| it.0 == path).take(count).last();
            let (_, status, body) = reply.unwrap_or(&("", 503, Value::Null));
            std::future::ready(Ok(http::json_response(
                StatusCode::from_u16(*status).unwrap(),
                body,
            )))
        };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async move { http::accept_loop(&listener, respond).await });
        let mut broker =
            IbkrBroker::new(HttpClient::direct(), &url, None, rate.try_into().unwrap());
        broker.selected_account_number = Some("U1".into());
        Self {
            broker,
            url,
            requested_paths,
        }
    }

    fn request_count(&self, path: &str) -> usize {
        self.requested_paths
            .lock()
            .iter()
            .filter(|it| *it == path)
            .count()
    }

    async fn find_stored(&self, id: &str, age_hours: u64) -> Result<Option<String>, BrokerError> {
        let mut order = build_market_order(id, 5);
        order.created_at = now_ms() - age_hours * 3_600_000;
        let report = self
            .broker
            .find_stored_order(&order, &HashSet::new())
            .await?;
        Ok(report.map(|report| report.id))
    }

    async fn poll_open_order(&self) -> Result<Option<BrokerOrderStatus>, BrokerError> {
        let order = mark_order_open_at_broker(build_market_order("one", 5), "7", 0);
        let report = self.broker.poll_order(&order, &HashSet::new()).await?;
        Ok(report.map(|report| report.status))
    }
}

/// Builds a row in the shape of cquillen/ibkr-conduit's `GET-live-orders.json`.
fn order_row() -> Value {
    json!({"account": "U1", "orderId": 7, "order_ref": "one", "ticker": "AAPL", "secType": "STK",
           "side": "BUY", "status": "Submitted", "totalSize": 5.0, "filledQuantity": 2.0,
           "remainingQuantity": 3.0, "avgPrice": "11.5", "price": "", "conid": 7})
}

/// Builds a row in the shape of the Web API's OpenAPI 2.28.
fn trade_row() -> Value {
    json!({"account": "U1", "execution_id": "aa.bb.01.01", "order_id": 8, "order_ref": "two",
           "symbol": "AAPL", "side": "B", "size": 5.0, "price": "12.5", "commission": "1",
           "trade_time_r": 1_790_000_000_000_u64})
}

fn with(mut row: Value, changes: Value) -> Value {
    row.as_object_mut()
        .unwrap()
        .extend(changes.as_object().unwrap().clone());
    row
}

fn order_list(rows: &[Value], is_complete: bool) -> Reply {
    (
        ORDERS,
        200,
        json!({"orders": rows, "snapshot": is_complete}),
    )
}

/// The first responses are empty, as in Voyz/ibind#12.
#[tokio::test]
async fn one_pair_of_lists_finds_all_stored_orders() {
    let elsewhere = with(trade_row(), json!({"account": "U2", "order_ref": "new"}));
    let ibkr = ScriptedBroker::start(&[
        order_list(&[], false),
        order_list(&[order_row()], true),
        (TRADES, 200, json!([])),
        (TRADES, 200, json!([trade_row(), elsewhere])),
    ])
    .await;
    assert_eq!(ibkr.find_stored("one", 0).await, Ok(Some("7".into())));
    assert_eq!(ibkr.find_stored("two", 48).await, Ok(Some("8".into())));
    assert_eq!(ibkr.find_stored("new", 48).await, Ok(None));
    assert_eq!([ORDERS, TRADES].map(|it| ibkr.request_count(it)), [2, 2]);
}

/// The order list stays empty outside trading hours in Voyz/ibind#43.
#[tokio::test]
async fn incomplete_list_releases_only_orders_that_ibkr_deduplicates() {
    let ibkr =
        ScriptedBroker::start(&[order_list(&[], false), (TRADES, 200, json!([trade_row()]))]).await;
    assert_eq!(ibkr.find_stored("new", 1).await, Ok(None));
    assert_eq!(ibkr.find_stored("two", 1).await, Ok(Some("8".into())));
    assert!(ibkr.find_stored("new", 24).await.is_err());
    assert!(ibkr.poll_open_order().await.is_err());
}

#[tokio::test]
async fn unreadable_response_never_means_no_such_order() {
    let empty = order_list(&[], true);
    for reply in [
        (ORDERS, 200, json!([])),
        order_list(&[json!({"ticker": "AAPL"})], true),
        order_list(&[with(order_row(), json!({"avgPrice": "0"}))], true),
        (TRADES, 200, json!({"error": "busy"})),
        (TRADES, 200, json!([{"order_id": 7, "price": "1"}])),
        (TRADES, 200, json!([null])),
        ("/iserver/account/order/status/7", 200, json!({})),
    ] {
        let ibkr = ScriptedBroker::start(&[reply.clone(), empty.clone()]).await;
        assert!(ibkr.poll_open_order().await.is_err(), "{reply:?}");
    }
    let ibkr = ScriptedBroker::start(&[order_list(&[json!({"orderId": 9})], true)]).await;
    assert_eq!(ibkr.poll_open_order().await, Ok(None));
    assert_eq!(ibkr.broker.unreadable_rows()[0].label, Some("9".into()));
}

#[tokio::test]
async fn poll_after_stream_update_ignores_cached_list() {
    let canceled = with(order_row(), json!({"status": "Cancelled"}));
    let ibkr = ScriptedBroker::start(&[
        order_list(&[order_row()], true),
        order_list(&[canceled], true),
    ])
    .await;
    assert_eq!(
        ibkr.poll_open_order().await,
        Ok(Some(BrokerOrderStatus::Open))
    );
    ibkr.broker.order_lookup_cache.record_stream_update();
    assert_eq!(
        ibkr.poll_open_order().await,
        Ok(Some(BrokerOrderStatus::Canceled))
    );
}

#[tokio::test]
async fn duplicate_client_id_is_not_a_rejection() {
    for status in [200, 400] {
        let body = json!({"error": "Local order ID=one is already registered"});
        let ibkr = ScriptedBroker::start(&[("/iserver/account/U1/orders", status, body)]).await;
        let result = ibkr.broker.send_order(&build_market_order("one", 5)).await;
        assert!(matches!(result, Err(BrokerError::OutcomeUnknown(_))));
    }
}

#[tokio::test]
async fn new_session_selects_account_and_takes_permit_for_each_request() {
    let accounts = json!({"accounts": ["U1", "U2"], "selectedAccount": "U2"});
    let replies = [
        ("/iserver/accounts", 200, accounts),
        ("/iserver/account", 200, json!({"set": true})),
        (ORDERS, 400, json!({"error": "Bad Request: no bridge"})),
        order_list(&[order_row()], true),
    ];
    let started_at = Instant::now();
    let ibkr = ScriptedBroker::start_with_rate(&replies, 600).await;
    ibkr.broker.list_orders(true).await.unwrap();
    let paths = ibkr.requested_paths.lock();
    assert_eq!(
        paths[3..],
        [INIT, "/iserver/accounts", "/iserver/account", ORDERS]
    );
    assert!(started_at.elapsed() >= 7 * Duration::from_millis(110));
}

#[tokio::test]
async fn rate_limit_during_session_setup_stops_all_requests() {
    let ibkr = ScriptedBroker::start(&[(ORDERS, 401, Value::Null), (INIT, 429, Value::Null)]).await;
    for _ in 0..2 {
        assert!(matches!(
            ibkr.poll_open_order().await,
            Err(BrokerError::RateLimited(_))
        ));
        assert_eq!(ibkr.requested_paths.lock().last().unwrap(), INIT);
    }
    assert_eq!(ibkr.request_count(INIT), 1);
}

/// The keepalive succeeds without an authenticated session in Voyz/ibeam#2 and #19.
#[tokio::test]
async fn stream_does_not_start_without_session() {
    let status = json!({"authenticated": false, "competing": true});
    let keepalive = json!({"session": "s", "iserver": {"authStatus": status}});
    let ibkr = ScriptedBroker::start(&[("/tickle", 200, keepalive), (INIT, 200, status)]).await;
    let result = ibkr
        .broker
        .stream_order_updates(&|_| panic!("not live"))
        .await;
    assert!(result.unwrap_err().needs_login());
}

#[tokio::test]
async fn daily_pnl_expires_without_its_stream() {
    let ibkr = ScriptedBroker::start(&[]).await;
    for (age, expected) in [(0, Some(Decimal::ONE)), (61, None)] {
        *ibkr.broker.daily_pnl.lock() =
            Some((Decimal::ONE, Instant::now() - Duration::from_secs(age)));
        assert_eq!(ibkr.broker.current_daily_pnl(), expected);
    }
}

/// IBKR answers 403 without the header (cquillen/ibkr-conduit, commits 07dd001 and dbbc63b).
#[tokio::test]
async fn exchange_requires_user_agent() {
    let config = tidings_exchange::ExchangeConfig {
        price_seed: 1,
        initial_cash: Decimal::ONE,
        requests_per_minute: None,
    };
    let (sender, address) = tokio::sync::oneshot::channel();
    tokio::spawn(tidings_exchange::serve(
        ([127, 0, 0, 1], 0).into(),
        config,
        |bound| sender.send(bound).unwrap(),
    ));
    let (address, client) = (address.await.unwrap(), HttpClient::direct());
    for path in [
        "oauth2/api/v1/token",
        "gw/api/v1/sso-sessions",
        "v1/api/tickle",
        "v1/api/ws?bearer_token=t",
    ] {
        let url = format!("http://{address}/{path}");
        for headers in [&[("User-Agent", "")][..], &[]] {
            let response = client
                .send_json(Method::GET, &url, headers, None)
                .await
                .unwrap();
            assert_eq!(response.status != 403, headers.is_empty(), "{path}");
        }
    }
}

#[tokio::test]
async fn accounts_of_one_login_share_its_session_and_limits() {
    let accounts = json!({"accounts": ["U1", "U2"], "selectedAccount": "U1"});
    let first = ScriptedBroker::start(&[
        ("/iserver/accounts", 200, accounts),
        ("/iserver/account", 200, json!({"set": true})),
    ])
    .await;
    let mut second = IbkrBroker::new(
        HttpClient::direct(),
        &first.url,
        None,
        600_000.try_into().unwrap(),
    );
    second.selected_account_number = Some("U2".into());
    for (broker, switches) in [
        (&first.broker, 0),
        (&second, 1),
        (&second, 1),
        (&first.broker, 2),
    ] {
        broker.fetch_recent_trades(Duration::ZERO).await.unwrap();
        assert_eq!(first.request_count("/iserver/account"), switches);
    }
    let _turn = first
        .broker
        .client
        .login
        .trade_list_rate_limiter
        .acquire()
        .await;
    let list = second.fetch_recent_trades(Duration::ZERO);
    assert!(
        tokio::time::timeout(Duration::from_millis(100), list)
            .await
            .is_err()
    );
}

/// A session's accounts are those of `/iserver/accounts` (Web API, "Receive Brokerage Accounts").
fn account_list(number: &str) -> Reply {
    ("/iserver/accounts", 200, json!({"accounts": [number]}))
}

#[tokio::test]
async fn session_of_another_login_gets_no_order() {
    let path = "/iserver/account/U1/orders";
    let mut replies = ["U1", "U2", "U2", "U1"].map(account_list).to_vec();
    let accepted = json!([{"order_id": "7", "order_status": "Submitted"}]);
    replies.extend([(path, 401, Value::Null), (path, 200, accepted)]);
    let ibkr = ScriptedBroker::start(&replies).await;
    let order = build_market_order("one", 5);
    for _ in 0..2 {
        assert!(
            ibkr.broker
                .send_order(&order)
                .await
                .unwrap_err()
                .needs_login()
        );
        assert_eq!(ibkr.request_count(path), 1);
    }
    assert_eq!(ibkr.broker.send_order(&order).await.unwrap().id, "7");
}

#[tokio::test]
async fn unnoticed_change_of_login_never_means_no_such_order() {
    let replies = [
        account_list("U1"),
        account_list("U2"),
        order_list(&[], true),
    ];
    let ibkr = ScriptedBroker::start(&replies).await;
    assert!(ibkr.poll_open_order().await.unwrap_err().needs_login());
}

#[tokio::test]
async fn keepalive_checks_a_session_with_a_new_id() {
    let keepalive = |id: &str| ("/tickle", 200, json!({"session": id}));
    let replies = [
        account_list("U1"),
        account_list("U2"),
        keepalive("a"),
        keepalive("b"),
    ];
    let broker = ScriptedBroker::start(&replies).await.broker;
    broker.account_number_and_paper_flag().await.unwrap();
    broker.client.send_keepalive().await.unwrap();
    assert!(
        broker
            .client
            .send_keepalive()
            .await
            .unwrap_err()
            .needs_login()
    );
}
