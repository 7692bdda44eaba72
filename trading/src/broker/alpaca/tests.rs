//! Tests of the client against scripted responses.

use std::sync::atomic::AtomicU32;

use futures_util::{SinkExt, StreamExt};
use hyper::StatusCode;
use serde_json::json;
use tidings_trading_common::{
    http::{self, HttpRequest},
    order_types::Side,
};
use tokio::net::TcpListener;
use tokio_tungstenite::tungstenite::Message;

use super::*;
use crate::order::OrderRequest;

async fn listen() -> (TcpListener, AlpacaBroker) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let auth = AlpacaAuth::ApiKey(Credentials {
        key: "key".into(),
        secret: "secret".into(),
    });
    let rate = NonZeroU32::new(60_000_000).unwrap();
    (
        listener,
        AlpacaBroker::new(HttpClient::direct(), &url, auth, rate),
    )
}

/// Returns a client whose requests get 200 and the body from `respond`.
async fn serve(respond: Arc<dyn Fn(&HttpRequest) -> Value + Send + Sync>) -> AlpacaBroker {
    let (listener, broker) = listen().await;
    let handle = move |request| {
        let respond = respond.clone();
        async move {
            let request = HttpRequest::read(request).await?.unwrap();
            Ok(http::json_response(StatusCode::OK, &respond(&request)))
        }
    };
    tokio::spawn(async move { http::accept_loop(&listener, handle).await });
    broker
}

/// Returns a row that reads as an order, a position, an activity and an account.
fn row(changes: Value) -> Value {
    let mut row = json!({
        "id": "1", "symbol": "AAPL", "side": "sell", "type": "limit", "status": "new", "qty": "5",
        "filled_qty": "0", "filled_avg_price": null, "created_at": "2026-03-02T15:00:00Z",
        "order_class": "", "legs": null, "replaces": null, "replaced_by": null, "order_id": "1",
        "price": "9", "transaction_time": "2026-03-02T15:00:00Z", "net_amount": "-1",
        "activity_type": "FEE", "account_number": "PA1", "equity": "9", "last_equity": "9",
    });
    row.as_object_mut()
        .unwrap()
        .extend(changes.as_object().unwrap().clone());
    row
}

async fn find_order(broker: &AlpacaBroker) -> Result<Option<OrderReport>, BrokerError> {
    let request = OrderRequest::new("AAPL", Side::Sell, OrderType::Market, 5);
    broker
        .find_stored_order(&Order::new("one", request, 0), &HashSet::new())
        .await
}

#[tokio::test]
async fn unreadable_rows_are_reported_beside_readable_ones() {
    let odd = row(json!({"time_in_force": 7, "updated_at": [], "description": {}}));
    let broken = row(json!({"id": "2", "symbol": "MSFT", "qty": null, "net_amount": ""}));
    let broker = serve(Arc::new(move |_| json!([odd, broken]))).await;
    assert_eq!(broker.fetch_positions().await.unwrap().len(), 1);
    assert_eq!(broker.list_orders(true).await.unwrap().len(), 1);
    assert_eq!(
        broker.fetch_fill_page(0, None).await.unwrap().fills.len(),
        1
    );
    assert_eq!(broker.fetch_charges_since(0).await.unwrap().len(), 1);
    let labels: Vec<_> = broker
        .unreadable_rows()
        .into_iter()
        .filter_map(|it| it.label)
        .collect();
    assert_eq!(labels, ["MSFT", "2", "2", "2"]);
}

#[tokio::test]
async fn unexpected_body_is_neither_an_empty_list_nor_a_missing_order() {
    for body in [
        Value::Null,
        json!({}),
        row(json!({"status": "canceled", "filled_qty": null})),
        row(json!({"status": "filled", "filled_qty": "5"})),
        row(json!({"replaces": "1"})),
    ] {
        let broker = serve(Arc::new(move |_| body.clone())).await;
        assert!(broker.list_orders(true).await.is_err());
        assert!(broker.fetch_positions().await.is_err());
        assert!(matches!(
            find_order(&broker).await,
            Err(BrokerError::OutcomeUnknown(_))
        ));
    }
}

/// A multi-leg order has empty strings for fields that do not apply (alpacahq/alpaca-py#557).
#[tokio::test]
async fn multi_leg_and_notional_orders_are_listed() {
    let rows = json!([
        row(
            json!({"order_class": "mleg", "symbol": "", "side": "", "asset_class": "", "position_intent": ""})
        ),
        row(json!({"id": "2", "qty": null, "notional": "50"})),
    ]);
    let broker = serve(Arc::new(move |_| rows.clone())).await;
    let listed = broker.list_orders(true).await.unwrap();
    assert!(listed[0].is_multi_instrument);
    assert_eq!(listed[1].notional_amount, Some(50.into()));
}

/// Sources: alpacahq/alpaca-trade-api-js#87 and alpacahq/alpaca-trade-api-python#322.
#[tokio::test]
async fn held_stop_of_old_entry_is_listed_as_open() {
    let profit = row(json!({"id": "profit", "order_class": "bracket"}));
    let stop = row(json!({"id": "stop", "type": "stop", "status": "held"}));
    let entry = row(
        json!({"id": "entry", "status": "filled", "filled_qty": "5", "filled_avg_price": "9", "legs": [profit, stop]}),
    );
    let later = row(json!({"status": "canceled", "created_at": "2026-05-04T15:00:00Z"}));
    let broker = serve(Arc::new(move |request| {
        let query = |name| request.query::<String>(name).unwrap().unwrap_or_default();
        match &*query("status") {
            "open" => json!([profit]),
            "closed" => json!([stop]),
            _ if query("until").starts_with("2026-03-02") => json!([entry]),
            _ => json!(vec![&later; 500]),
        }
    }))
    .await;
    let open = broker.list_orders(true).await.unwrap();
    let open: Vec<_> = open
        .iter()
        .map(|it| (&*it.report.id, it.oco_group_id.as_deref()))
        .collect();
    assert_eq!(open, [("profit", Some("entry")), ("stop", Some("entry"))]);
    assert_eq!(broker.list_orders(false).await.unwrap(), []);
}

#[tokio::test]
async fn only_prepaid_request_passes_a_paused_rate_limiter() {
    let broker = serve(Arc::new(|_| row(json!({})))).await;
    broker.rate_limiter.pause_requests(Duration::from_secs(60));
    let prepaid = async {
        for _ in 0..5 {
            assert!(find_order(&broker).await.unwrap().is_some());
        }
    };
    tokio::select! {
        biased;
        _ = broker.fetch_trading_restriction() => panic!("sent without a permit"),
        _ = broker.fetch_last_stock_price("AAPL") => panic!("sent without a permit"),
        () = prepaid => {}
    }
}

#[tokio::test]
async fn stream_calls_back_only_when_subscribed() {
    for (status, streams, expected_calls) in [
        ("authorized", json!(["trade_updates"]), 1),
        ("authorized", json!([]), 0),
        ("unauthorized", json!(["trade_updates"]), 0),
    ] {
        let (listener, broker) = listen().await;
        tokio::spawn(async move {
            let (socket, _) = listener.accept().await.unwrap();
            let mut socket = tokio_tungstenite::accept_async(socket).await.unwrap();
            for message in [
                json!({"stream": "authorization", "data": {"status": status}}),
                json!({"stream": "listening", "data": {"streams": streams}}),
            ] {
                socket.next().await;
                let _ = socket.send(Message::binary(message.to_string())).await;
            }
            let _ = socket.send(Message::Pong(Bytes::new())).await;
        });
        let calls = AtomicU32::new(0);
        let ended = broker
            .stream_order_updates(&|_| {
                calls.fetch_add(1, Relaxed);
            })
            .await;
        assert_eq!(calls.into_inner(), expected_calls);
        assert_eq!(
            matches!(ended, Err(BrokerError::Unauthorized(_))),
            status == "unauthorized"
        );
    }
}

#[tokio::test]
async fn mutated_responses_never_panic() {
    let values = json!([
        null,
        "",
        "ééééééé",
        -1,
        1e300,
        "9999999999999",
        "1e-28",
        [],
        [null],
        {},
        true,
        "replaced",
        "held",
        "9999-12-31T23:59:59-23:00",
        "0000-01-01T00:00:00Z",
        [row(json!({}))],
    ]);
    let random = Mutex::new(fastrand::Rng::with_seed(69));
    let broker = serve(Arc::new(move |request| {
        let mut random = random.lock();
        let mut mutated = || {
            let mut row = row(json!({"order_class": "bracket"}));
            for field in row.as_object_mut().unwrap().values_mut() {
                if random.u8(..6) == 0 {
                    *field = random.choice(values.as_array().unwrap()).unwrap().clone();
                }
            }
            row
        };
        match request.path.ends_with('s') {
            true => (0..8).map(|_| mutated()).collect(),
            false => mutated(),
        }
    }))
    .await;
    for _ in 0..50 {
        let _ = find_order(&broker).await;
        let _ = broker.list_orders(true).await;
        let _ = broker.fetch_account_snapshot().await;
        let _ = broker.fetch_net_deposits_today().await;
        let _ = broker.fetch_fill_page(0, None).await;
        let _ = broker.fetch_charges_since(0).await;
    }
}
