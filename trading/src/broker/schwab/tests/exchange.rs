//! Tests of the client against the simulated exchange, and of its stream.

use futures_util::{SinkExt, StreamExt};
use tokio::{
    sync::{mpsc, oneshot},
    time::timeout,
};

use super::*;

/// Starts an exchange and logs in. Returns its URL and a client for each of the login's two accounts.
async fn log_in() -> (String, [Arc<SchwabBroker>; 2]) {
    let config = tidings_exchange::ExchangeConfig {
        price_seed: 1,
        initial_cash: 1_000.into(),
        requests_per_minute: None,
    };
    let (announce, address) = oneshot::channel();
    tokio::spawn(tidings_exchange::serve(
        ([127, 0, 0, 1], 0).into(),
        config,
        |at| announce.send(at).unwrap(),
    ));
    let (url, client) = (
        format!("http://{}", address.await.unwrap()),
        HttpClient::direct(),
    );
    let key = [("APCA-API-KEY-ID", "ann"), ("APCA-API-SECRET-KEY", "s")];
    let quirks = json!({"more_accounts": 1, "order_history_days": 60});
    client
        .send_json(
            Method::PUT,
            &format!("{url}/exchange/schwab"),
            &key,
            Some(&quirks),
        )
        .await
        .unwrap();
    let page =
        format!("{url}/v1/oauth/authorize?client_id=key&response_type=code&redirect_uri={url}");
    let form = [("user", "ann"), ("password", "s"), ("answer", "allow")];
    let redirect = client.post_form(&page, &[], &form).await.unwrap();
    let (_, query) = redirect.headers["location"]
        .to_str()
        .unwrap()
        .split_once('?')
        .unwrap();
    let (_, code) = form_urlencoded::parse(query.as_bytes())
        .find(|(name, _)| name == "code")
        .unwrap();
    let form = [("grant_type", "authorization_code"), ("code", &code)];
    let tokens = request_tokens(&client, &url, &credentials(), &form)
        .await
        .unwrap();
    let numbers = fetch_account_numbers(&client, &url, &tokens.access_token)
        .await
        .unwrap();
    let login = Arc::new(BrokerLogin::from_token(&tokens.refresh_token.unwrap()));
    let brokers = [0, 1].map(|index| {
        let mut broker = connect(&url, login.clone());
        broker.configured_account_number = Some(numbers[index].clone());
        Arc::new(broker)
    });
    (url, brokers)
}

/// The callbacks of one run of an account's stream.
struct Updates(mpsc::Receiver<String>);

impl Updates {
    fn start(broker: Arc<SchwabBroker>) -> Self {
        let (sender, receiver) = mpsc::channel(100);
        tokio::spawn(async move {
            let on_update: &OrderUpdateCallback<'_> = &|update| {
                let _ = sender.try_send(update.map_or("all", |it| it.broker_order_id).into());
            };
            broker.stream_order_updates(on_update).await
        });
        Self(receiver)
    }

    /// Returns an order id or `all`, or `None` once the stream has ended.
    async fn next(&mut self) -> Option<String> {
        timeout(Duration::from_secs(20), self.0.recv())
            .await
            .unwrap()
    }
}

#[tokio::test]
async fn accounts_of_one_login_share_one_connection() {
    let (url, brokers) = log_in().await;
    let mut streams = brokers.clone().map(Updates::start);
    for stream in &mut streams {
        assert_eq!(stream.next().await.unwrap(), "all");
    }
    let report = brokers[0].send_order(&our_order(now_ms())).await.unwrap();
    for stream in &mut streams {
        assert_eq!(stream.next().await.unwrap(), report.id);
    }
    let token = brokers[0].client.access_token(None).await.unwrap();
    assert_eq!(brokers[1].client.access_token(None).await.unwrap(), token);

    // Another program takes the login's connection, which ends both streams.
    let mut other = HttpClient::direct()
        .connect_websocket(&format!("{url}/ws"), &[])
        .await
        .unwrap();
    let login =
        json!({"service": "ADMIN", "command": "LOGIN", "parameters": {"Authorization": token}});
    other.send(login.to_string().into()).await.unwrap();
    for stream in &mut streams {
        while stream.next().await.is_some() {}
    }
}

/// The codes are those of Schwab's streamer guide.
#[tokio::test]
async fn stream_calls_back_once_subscribed_and_ends_on_a_refusal() {
    for (login, subscription, expected) in [(3, 0, None), (0, 22, None), (0, 0, Some("all"))] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("ws://{}", listener.local_addr().unwrap());
        let schwab =
            Scripted::start(move |_| (200, json!({"streamerInfo": [{"streamerSocketUrl": url}]})))
                .await;
        let mut updates = Updates::start(Arc::new(schwab.broker));
        let mut socket = tokio_tungstenite::accept_async(listener.accept().await.unwrap().0)
            .await
            .unwrap();
        socket.next().await;
        for frame in [
            json!({"response": [{"service": "ADMIN", "content": {"code": login}}]}),
            json!({"response": [{"service": "ACCT_ACTIVITY", "content": {"code": subscription}}]}),
            json!({"notify": [{"heartbeat": "1"}]}),
            json!({"data": [{"content": [{"2": "SUBSCRIBED", "3": ""}]}]}),
            json!({"notify": [{"service": "ADMIN", "content": {"code": 30}}]}),
        ] {
            socket.feed(frame.to_string().into()).await.unwrap();
        }
        socket.flush().await.unwrap();
        assert_eq!(updates.next().await.as_deref(), expected);
        assert_eq!(updates.next().await, None);
    }
}

#[tokio::test]
async fn exchange_refuses_what_schwab_refuses() {
    let (url, [broker, _]) = log_in().await;
    let bearer = format!("Bearer {}", broker.client.access_token(None).await.unwrap());
    let headers = [
        ("Authorization", &*bearer),
        ("Content-Type", "application/json"),
    ];
    let account = broker.resolve_account_path().await.unwrap();
    let old = format_query_time(now_ms() - 61 * DAY_MS);
    let old_orders = format!("{account}/orders?fromEnteredTime={old}&toEnteredTime={old}");
    for (path, headers, status) in [
        (&*account, &headers[..1], 200),
        (&account, &headers, 400),
        (&old_orders, &headers[..1], 400),
        ("/trader/v1/accounts/1", &headers[..1], 400),
    ] {
        let response = broker
            .client
            .http_client
            .send_json(Method::GET, &format!("{url}{path}"), headers, None)
            .await;
        assert_eq!(response.unwrap().status, status, "{path}");
    }
    let mut cover = our_order(now_ms());
    cover.request.close_only = Some(true);
    assert_eq!(
        broker.send_order(&cover).await.unwrap().status,
        BrokerOrderStatus::Rejected
    );
}
