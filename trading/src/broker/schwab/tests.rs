//! Tests of the client against scripted responses on loopback.

use hyper::StatusCode;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tidings_trading_common::{
    http::{self, HttpRequest},
    order_types::{Side, limit_order_with_price},
    timestamp::now_ms,
};
use tokio::net::TcpListener;

use super::*;
use crate::order::OrderRequest;

mod exchange;
mod responses;

/// A client, and the paths that it has requested.
struct Scripted {
    broker: SchwabBroker,
    paths: Arc<Mutex<Vec<String>>>,
}

impl Scripted {
    /// Serves a login with one account, and passes the requests for that account to `respond`.
    async fn start(respond: impl Fn(&HttpRequest) -> (u16, Value) + Send + Sync + 'static) -> Self {
        Self::serve(Arc::new(respond)).await
    }

    async fn serve(respond: Arc<Responder>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let paths = Arc::<Mutex<Vec<String>>>::default();
        let seen = paths.clone();
        let handler = move |request| {
            let (respond, seen) = (respond.clone(), seen.clone());
            async move {
                let request = HttpRequest::read(request).await?.unwrap();
                seen.lock().push(request.path.clone());
                let (status, body) = match request.path.rsplit('/').next().unwrap() {
                    "token" => (200, json!({"access_token": "a"})),
                    "accountNumbers" => (200, json!([{"accountNumber": "1", "hashValue": "H"}])),
                    _ => respond(&request),
                };
                Ok(http::json_response(
                    StatusCode::from_u16(status).unwrap(),
                    &body,
                ))
            }
        };
        tokio::spawn(async move { http::accept_loop(&listener, handler).await });
        Self {
            broker: connect(&url, BrokerLogin::from_token("refresh").into()),
            paths,
        }
    }

    fn count(&self, suffix: &str) -> usize {
        self.paths
            .lock()
            .iter()
            .filter(|path| path.ends_with(suffix))
            .count()
    }

    async fn poll_by_id(&self) -> Result<Option<OrderReport>, BrokerError> {
        let mut order = our_order(now_ms());
        order.manually_resolved_broker_id = Some("7".into());
        self.broker.poll_order(&order, &HashSet::new()).await
    }
}

type Responder = dyn Fn(&HttpRequest) -> (u16, Value) + Send + Sync;

fn credentials() -> Credentials {
    Credentials {
        key: "key".into(),
        secret: "secret".into(),
    }
}

fn connect(url: &str, login: Arc<BrokerLogin>) -> SchwabBroker {
    SchwabBroker::new(
        HttpClient::direct(),
        url,
        credentials(),
        login,
        NonZeroU32::new(60_000).unwrap(),
    )
}

fn our_order(created_at: u64) -> Order {
    let mut request = OrderRequest::new("AAPL", Side::Buy, limit_order_with_price(1), 2);
    request.send_deadline_ms = created_at + 3_600_000;
    Order::new("one", request, created_at)
}

/// Returns `our_order` as Schwab lists it.
fn order_row(id: u64, entered_at: u64) -> Value {
    json!({
        "orderId": id, "status": "WORKING", "orderStrategyType": "SINGLE", "orderType": "LIMIT",
        "price": 1, "quantity": 2, "filledQuantity": 0, "enteredTime": format_query_time(entered_at),
        "orderLegCollection": [{"instruction": "BUY", "instrument": {"symbol": "AAPL"}}],
    })
}

/// The errors are from alexgolec/schwab-py#118 and tylerebowers/Schwabdev#31 and #35.
#[tokio::test]
async fn other_errors_do_not_mean_that_an_order_is_gone() {
    for (status, body, lookups) in [
        (400, json!({"message": "Invalid account number"}), 2),
        (404, json!("Requested route does not exist"), 1),
        (400, json!({"message": "not a valid value"}), 1),
        (404, json!({"errors": [{"title": "Not Found"}]}), 1),
        (200, json!({}), 1),
    ] {
        let schwab = Scripted::start(move |_| (status, body.clone())).await;
        assert!(schwab.poll_by_id().await.is_err(), "{status}");
        assert!(schwab.broker.list_orders(true).await.is_err(), "{status}");
        assert_eq!(schwab.count("accountNumbers"), lookups);
    }
}

#[tokio::test]
async fn order_is_gone_only_if_the_list_agrees() {
    for (list, expected) in [
        (json!([]), Some(false)),
        (json!([order_row(7, 0)]), Some(true)),
        (json!([null]), None),
    ] {
        let schwab = Scripted::start(move |request| match request.path.ends_with("orders") {
            true => (200, list.clone()),
            false => (404, json!({"message": "Order not found"})),
        })
        .await;
        assert_eq!(
            schwab.poll_by_id().await.ok().map(|it| it.is_some()),
            expected
        );
    }
}

#[tokio::test]
async fn unreadable_order_is_reported_and_may_be_the_sent_one() {
    for field in [
        "orderId",
        "quantity",
        "orderLegCollection",
        "status",
        "filledQuantity",
    ] {
        let mut order = our_order(now_ms());
        order.sent_at = order.created_at;
        let mut rows = json!([order_row(7, order.sent_at), order_row(8, order.sent_at)]);
        rows[0][field] = json!(true);
        rows[1]["statusDescription"] = json!([]);
        let broker = Scripted::start(move |_| (200, rows.clone())).await.broker;
        let claimed = HashSet::from(["8".into()]);
        assert!(
            broker.poll_order(&order, &claimed).await.is_err(),
            "{field}"
        );
        assert!(
            broker.find_stored_order(&order, &claimed).await.is_err(),
            "{field}"
        );
        assert_eq!(broker.list_orders(true).await.unwrap().len(), 1);
        assert_eq!(broker.unreadable_rows().len(), 1);
    }
}

#[tokio::test]
async fn stored_order_needs_a_person_if_a_match_was_entered_while_it_was_valid() {
    let at = now_ms() - DAY_MS;
    let rows = [
        order_row(1, at - 60_000),
        order_row(2, at + 1_800_000),
        order_row(3, at + 7_200_000),
    ];
    let broker = Scripted::start(move |_| (200, json!(rows))).await.broker;
    let (mut order, mut claimed) = (our_order(at), HashSet::new());
    let ambiguous = |id: &str| Err(BrokerError::AmbiguousOrderMatch(vec![id.into()]));
    assert_eq!(
        broker.find_stored_order(&order, &claimed).await,
        ambiguous("2")
    );
    claimed.insert("2".into());
    assert_eq!(broker.find_stored_order(&order, &claimed).await, Ok(None));
    order.request.send_deadline_ms = u64::MAX;
    assert_eq!(
        broker.find_stored_order(&order, &claimed).await,
        ambiguous("3")
    );
}

fn query_time(request: &HttpRequest, name: &str) -> u64 {
    let text: String = request.query(name).unwrap().unwrap();
    timestamp::to_unix_ms(timestamp::parse_rfc3339(&text).unwrap())
}

/// The limit is from the documentation of `get_orders_for_account` in schwab-py 1.5.1.
#[tokio::test]
async fn order_list_falls_back_to_sixty_days() {
    let schwab = Scripted::start(|request| match request.has_query() {
        true if query_time(request, "fromEnteredTime") < now_ms() - 60 * DAY_MS => {
            (400, json!({"message": "too early"}))
        }
        true => (200, json!([order_row(8, now_ms())])),
        false => (200, order_row(7, 0)),
    })
    .await;
    for requests in [2, 3] {
        assert_eq!(schwab.broker.list_orders(true).await.unwrap().len(), 1);
        assert_eq!(schwab.count("orders"), requests);
    }
    // An older order can still be repriced, unless its group is unknown.
    let (mut order, kind) = (our_order(0), limit_order_with_price(2));
    order.last_broker_report = schwab.poll_by_id().await.unwrap();
    assert_eq!(schwab.broker.modify_order(&order, kind).await, Ok(()));
    order.is_exit_leg = true;
    assert!(schwab.broker.modify_order(&order, kind).await.is_err());
}

#[tokio::test]
async fn truncated_order_list_is_fetched_in_parts() {
    let schwab = Scripted::start(|request| {
        let from = query_time(request, "fromEnteredTime");
        match query_time(request, "toEnteredTime") - from > 100 * DAY_MS {
            true => (200, json!(vec![0; MAX_ROWS_PER_RESPONSE])),
            false => (200, json!([order_row(from, from), order_row(1, 0)])),
        }
    })
    .await;
    assert_eq!(schwab.broker.list_orders(true).await.unwrap().len(), 3);
}

#[tokio::test]
async fn only_the_post_of_a_send_is_prepaid() {
    let schwab = Scripted::start(|_| (200, json!([]))).await;
    schwab.broker.list_orders(true).await.unwrap();
    let (limiter, order) = (&schwab.broker.client.rate_limiter, our_order(now_ms()));
    // A POST that waited for a permit would never be sent.
    limiter.pause_requests(Duration::from_secs(3_600));
    let send = schwab.broker.send_order(&order);
    let wait_for_post = async {
        while schwab.count("orders") < 2 {
            schwab.broker.ping().await.unwrap();
        }
        // These round trips give the search for the new order time to arrive.
        for _ in 0..5 {
            schwab.broker.ping().await.unwrap();
        }
    };
    tokio::select! {
        _ = send => panic!("the order was read back without a permit"),
        posted = tokio::time::timeout(Duration::from_secs(30), wait_for_post) => posted.unwrap(),
    }
    assert_eq!(schwab.count("orders"), 2);
}
