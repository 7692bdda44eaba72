//! Alpaca's trading API.

use std::{
    collections::HashSet,
    num::NonZeroU32,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use hyper::Method;
use rust_decimal::Decimal;
use serde_json::{Value, json};
use time::OffsetDateTime;
use tokio::time::timeout;
use tokio_tungstenite::tungstenite::Message;

use self::parse::{
    is_meant, listed, live, position, replaced, restriction, traded, understood, view,
};
use super::{
    Broker, Changed, Credentials, Failure, Funds, PLAY, Position, decimal, perhaps,
    rate_limit::Limit,
};
use crate::{
    client::Client,
    fees::Charge,
    fill::FillPage,
    hours::Hours,
    logins::Login,
    order::{Fills, Listed, Order, Touched, View},
    order_types::{Exits, Kind, Trail},
    timestamp,
};

mod activities;
mod fees;
mod market;
pub(crate) mod oauth;
mod parse;
mod transfers;

/// A stream that is silent for longer is dead: it answers pings.
const SILENCE: Duration = Duration::from_secs(30);

/// Of orders that have ended, the newer ones are looked at again.
const DAY: Duration = Duration::from_secs(24 * 3_600);

/// How requests are authenticated.
pub(crate) enum Auth {
    Key(Credentials),
    OAuth(Arc<Login>),
}

pub(crate) struct Alpaca {
    client: Client,
    url: String,
    auth: Auth,
    limit: Limit,
    /// Whether it is an exchange with play money.
    is_play: AtomicBool,
}

impl Alpaca {
    /// `url` is where its API begins, `rate` how many requests it takes in a minute.
    pub(crate) fn new(client: Client, url: &str, auth: Auth, rate: NonZeroU32) -> Self {
        Self {
            client,
            url: url.trim_end_matches('/').to_owned(),
            auth,
            limit: Limit::new(rate, Duration::from_secs(60)),
            is_play: AtomicBool::new(false),
        }
    }

    async fn ask(&self, method: Method, path: &str, body: Option<Value>) -> Result<Value, Failure> {
        self.ask_at(&self.url, method, path, body).await
    }

    async fn ask_at(
        &self,
        url: &str,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Result<Value, Failure> {
        let full = format!("{url}{path}");
        let bearer;
        let login = match &self.auth {
            Auth::Key(Credentials { key, secret }) => {
                vec![
                    ("APCA-API-KEY-ID", &**key),
                    ("APCA-API-SECRET-KEY", &**secret),
                ]
            }
            Auth::OAuth(login) => {
                bearer = format!("Bearer {}", login.token()?);
                vec![("Authorization", &*bearer)]
            }
        };
        let answer = self
            .client
            .send(method, &full, &login, body.as_ref())
            .await?;
        self.is_play
            .store(answer.headers.contains_key(PLAY), Relaxed);
        let answer = understood(&answer);
        match (&answer, &self.auth) {
            // Market data has a limit and a scope of its own.
            _ if url != self.url => {}
            (Err(Failure::Busy(pause)), _) => self.limit.pause(*pause),
            (Err(Failure::Login(why)), Auth::OAuth(login)) => return Err(login.is_over(why)),
            (Ok(_), Auth::OAuth(login)) => login.mark_valid(),
            _ => {}
        }
        answer
    }

    async fn order(&self, id: &str) -> Result<Value, Failure> {
        let path = format!("/v2/orders/{id}?nested=true");
        self.ask(Method::GET, &path, None).await
    }

    /// What was filled of an order since it was seen, if its trades tell that. Its average price says little of a part.
    async fn part(&self, view: &View, seen: &View) -> Option<Fills> {
        let is_later = !seen.filled.is_zero() && view.filled > seen.filled;
        if !is_later || view.replaced.is_some() {
            return None;
        }
        self.ready().await;
        let path = "/v2/account/activities/FILL?direction=desc&page_size=100";
        let trades = self.ask(Method::GET, path, None).await.ok()?;
        Some(traded(&trades, &view.id, seen.filled))
    }

    /// An order together with those that it has replaced and that have replaced it, and its exits.
    async fn whole(&self, found: Value, seen: Option<&View>) -> Result<View, Failure> {
        let (found, mut whole) = self.follow(found, seen).await?;
        let known = seen.map(|seen| &seen.legs[..]).unwrap_or_default();
        for leg in live(&found) {
            let seen = known.iter().find(|known| leg["id"] == json!(known.id));
            whole.legs.push(self.follow(leg.clone(), seen).await?.1);
        }
        Ok(whole)
    }

    /// The last in a row of orders that have replaced each other, with what all have filled.
    async fn follow(
        &self,
        mut found: Value,
        seen: Option<&View>,
    ) -> Result<(Value, View), Failure> {
        let mut view = view(&found)?;
        let known = seen.filter(|seen| seen.id == view.id);
        let known = known.and_then(|seen| seen.replaced.as_ref());
        let mut earlier = match known {
            Some(known) => Fills {
                quantity: known.filled,
                cost: known.cost,
            },
            None => self.before(&found).await?,
        };
        // Until then, the old one may still be filled.
        while found["status"] == "replaced"
            && let Some(next) = found["replaced_by"].as_str()
        {
            earlier = earlier + view.fills();
            self.ready().await;
            found = self.order(next).await?;
            view = self::view(&found)?;
        }
        if found["replaces"].is_string() {
            view.replaced = Some(replaced(&found, earlier).into());
            let Fills { quantity, cost } = earlier + view.fills();
            (view.filled, view.cost) = (quantity, cost);
        }
        Ok((found, view))
    }

    /// What the orders have filled that this one has replaced.
    async fn before(&self, found: &Value) -> Result<Fills, Failure> {
        let mut fills = Fills::default();
        let mut before = found["replaces"].as_str().map(str::to_owned);
        while let Some(id) = before {
            self.ready().await;
            let found = self.order(&id).await?;
            fills = fills + view(&found)?.fills();
            before = found["replaces"].as_str().map(str::to_owned);
        }
        Ok(fills)
    }
}

#[async_trait]
impl Broker for Alpaca {
    async fn ready(&self) {
        self.limit.ready().await;
    }

    fn shut_out(&self) -> Option<Duration> {
        self.limit.shut_out()
    }

    /// Its documents: «if the existing open order is filled before the replacing order reaches the execution venue, the
    /// replacing order is rejected». An order that is filled in part is replaced by one for all of it, as people report:
    /// so only those of which nothing is filled are changed.
    async fn change(&self, order: &Order, kind: Kind) -> Result<(), Failure> {
        let Some(seen) = &order.seen else {
            return Err(Failure::Rejected("the order is not known yet".into()));
        };
        let mut wanted = json!({});
        for (name, value) in [("limit_price", kind.limit()), ("stop_price", kind.stop())] {
            if let Some(value) = value {
                wanted[name] = json!(value);
            }
        }
        let path = format!("/v2/orders/{}", seen.id);
        let next = self.ask(Method::PATCH, &path, Some(wanted)).await?;
        match next["id"].as_str() {
            Some(id) if id != seen.id => Ok(()),
            _ => Err(Failure::Rejected("the broker has not replaced it".into())),
        }
    }

    async fn send(&self, order: &Order) -> Result<View, Failure> {
        let wish = &order.wish;
        let mut wanted = json!({
            "client_order_id": order.name(),
            "symbol": wish.symbol,
            "qty": order.quantity(),
            "side": wish.side.name(),
            "type": wish.kind.name(),
            "limit_price": wish.kind.limit(),
            "stop_price": wish.kind.stop(),
            "time_in_force": wish.holds.name(),
        });
        if let Some(Exits { profit, loss }) = wish.exits {
            wanted["order_class"] = json!("bracket");
            wanted["take_profit"] = json!({ "limit_price": profit.limit() });
            wanted["stop_loss"] = json!({"stop_price": loss.stop(), "limit_price": loss.limit()});
        }
        match wish.kind.trail() {
            Some(Trail::Amount(amount)) => wanted["trail_price"] = json!(amount),
            Some(Trail::Percent(percent)) => wanted["trail_percent"] = json!(percent),
            None => {}
        }
        if let Some(loss) = wish.or_stop {
            wanted["order_class"] = json!("oco");
            wanted["take_profit"] = json!({ "limit_price": wish.kind.limit() });
            wanted["stop_loss"] = json!({"stop_price": loss.stop(), "limit_price": loss.limit()});
        }
        let taken = self.ask(Method::POST, "/v2/orders", Some(wanted)).await?;
        self.whole(taken, None).await
    }

    async fn look(&self, order: &Order, _: &HashSet<String>) -> Result<Option<View>, Failure> {
        if let Some(seen) = &order.seen {
            return match self.order(&seen.id).await? {
                Value::Null => Ok(None),
                found => {
                    let view = self.whole(found, Some(seen)).await?;
                    let part = self.part(&view, seen).await;
                    Ok(Some(View { part, ..view }))
                }
            };
        }
        let query = form_urlencoded::Serializer::new(String::new())
            .append_pair("client_order_id", &order.name())
            .finish();
        let path = format!("/v2/orders:by_client_order_id?{query}");
        let mut found = self.ask(Method::GET, &path, None).await?;
        if found.is_null() {
            return Ok(None);
        }
        if !is_meant(&found, order) {
            return Err(Failure::Taken);
        }
        if order.has_exits()
            && let Some(id) = found["id"].as_str()
        {
            // The exits are shown only to whoever asks by the broker's name.
            self.ready().await;
            found = self.order(id).await?;
        }
        self.whole(found, None).await.map(Some)
    }

    async fn cancel(&self, id: &str) -> Result<(), Failure> {
        let path = format!("/v2/orders/{id}");
        self.ask(Method::DELETE, &path, None).await.map(drop)
    }

    async fn positions(&self) -> Result<Vec<Position>, Failure> {
        self.ready().await;
        let positions = self.ask(Method::GET, "/v2/positions", None).await?;
        let missing = || Failure::Unclear("the answer is no list of positions".into());
        let positions = positions.as_array().ok_or_else(missing)?;
        Ok(positions.iter().map(position).collect())
    }

    async fn funds(&self) -> Result<Funds, Failure> {
        self.ready().await;
        let account = self.ask(Method::GET, "/v2/account", None).await?;
        let positions = self.positions().await?;
        let number = account["account_number"].as_str();
        let missing = || Failure::Unclear("the answer is no account: is `url` right?".into());
        let number = number.ok_or_else(missing)?;
        let total = decimal(&account["equity"]);
        let equities = perhaps(&account["equity"]).zip(perhaps(&account["last_equity"]));
        let day_change = equities.map(|(now, before)| now - before);
        Ok(Funds {
            number: number.to_owned(),
            // So the broker marks accounts on paper.
            is_live: !number.starts_with("PA"),
            is_play: self.is_play.load(Relaxed),
            cash: decimal(&account["cash"]),
            power: perhaps(&account["buying_power"]),
            total,
            day_change: day_change.unwrap_or_default(),
            lacks_day_change: day_change.is_none(),
            positions,
            ..Funds::default()
        })
    }

    async fn restriction(&self) -> Result<Option<String>, Failure> {
        self.ready().await;
        let account = self.ask(Method::GET, "/v2/account", None).await?;
        Ok(restriction(&account))
    }

    async fn price(&self, symbol: &str) -> Result<Option<Decimal>, Failure> {
        self.ready().await;
        self.last_price(symbol).await
    }

    async fn net_deposits_today(&self) -> Result<Decimal, Failure> {
        self.net_deposits(timestamp::now_ms()).await
    }

    async fn hours(&self) -> Result<Option<Hours>, Failure> {
        self.ready().await;
        self.market_hours().await
    }

    async fn fills(&self, since_ms: u64, page: Option<&str>) -> Result<FillPage, Failure> {
        self.fill_page(since_ms, page).await
    }

    async fn charges(&self, since: u64) -> Result<Vec<Charge>, Failure> {
        self.charged(since).await
    }

    fn charges_by_day(&self) -> bool {
        true
    }

    async fn ping(&self) -> Result<(), Failure> {
        self.ask(Method::GET, "/v2/clock", None).await.map(drop)
    }

    async fn list(&self, is_open: bool) -> Result<Vec<Listed>, Failure> {
        self.ready().await;
        let path = match is_open {
            true => "/v2/orders?status=open&limit=500".to_owned(),
            false => {
                let since = timestamp::written(OffsetDateTime::now_utc() - DAY);
                format!("/v2/orders?status=closed&limit=500&after={since}")
            }
        };
        let found = self.ask(Method::GET, &path, None).await?;
        found.as_array().into_iter().flatten().map(listed).collect()
    }

    async fn listen(&self, changed: &Changed<'_>) -> Result<(), Failure> {
        self.ready().await;
        let mut stream = self
            .client
            .socket(&format!("{}/stream", self.url), None)
            .await?;
        let login = match &self.auth {
            Auth::Key(Credentials { key, secret }) => {
                json!({"action": "auth", "key": key, "secret": secret})
            }
            Auth::OAuth(login) => {
                json!({"action": "authenticate", "data": {"oauth_token": login.token()?}})
            }
        };
        let listen = json!({"action": "listen", "data": {"streams": ["trade_updates"]}});
        for said in [login, listen] {
            stream.send(Message::text(said.to_string())).await?;
        }
        let mut was_asked = false;
        loop {
            let message = match timeout(SILENCE, stream.next()).await {
                Ok(Some(message)) => message?,
                Err(_) if !was_asked => {
                    was_asked = true;
                    stream.send(Message::Ping(Bytes::new())).await?;
                    continue;
                }
                Ok(None) | Err(_) => return Ok(()),
            };
            was_asked = false;
            let said: Value = serde_json::from_slice(&message.into_data()).unwrap_or_default();
            match said["stream"].as_str() {
                // What happened before is not told.
                Some("listening") => changed(None),
                Some("authorization") if said["data"]["status"] == "unauthorized" => {
                    return Err(Failure::Login("the stream is not authorized".into()));
                }
                Some("trade_updates") => {
                    let order = &said["data"]["order"];
                    let text = |name: &str| order[name].as_str().unwrap_or_default();
                    changed(Some(Touched {
                        name: text("client_order_id"),
                        id: text("id"),
                    }));
                }
                _ => {}
            }
        }
    }
}
