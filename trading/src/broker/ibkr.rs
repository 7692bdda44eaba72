//! Interactive Brokers' Web API: through its gateway, where a person logs in, or with a login of the program's own.
//!
//! | module | what it is |
//! |---|---|
//! | `link` | requests, and the session that they need |
//! | `session` | the login of a program |
//! | `tickets` | PURE: orders as they are sent |
//! | `questions` | PURE: what is answered when the broker asks back |
//! | `answers` | PURE: what the broker says to a new order |
//! | `orders` | PURE: its lists of orders and trades |
//! | `proof` | PURE: what they prove of an order |
//! | `lookup` | asks what became of orders |
//! | `funds` | PURE: what an account is worth |
//! | `fills` | what was traded |
//! | `fees` | PURE: what it charges |

use std::{
    collections::{HashMap, HashSet},
    num::NonZeroU32,
    time::{Duration, Instant},
};

use async_trait::async_trait;
use futures_util::{SinkExt, StreamExt};
use hyper::Method;
use rust_decimal::Decimal;
use serde_json::{Value, json};
use tokio::{
    sync::{Mutex, OnceCell},
    time::timeout,
};
use tokio_tungstenite::tungstenite::Message;

use self::{
    api_client::Link,
    lookup::{Lists, is_number},
    orders::no_exit,
    portfolio::{funds, position, today},
    responses::{OrderAnswer, said},
};
use super::{Broker, Changed, Failure, Funds, PLAY, Position, choose, id_text};
use crate::{
    client::Client,
    fees::Charge,
    fill::FillPage,
    hours::Hours,
    limits::Limits,
    order::{Listed, Order, Touched, View},
    order_types::Kind,
    timestamp::now_ms,
};

mod api_client;
mod auth;
mod confirmations;
mod fees;
mod fills;
mod lookup;
mod market;
mod orders;
mod portfolio;
mod reconcile;
mod responses;
mod tickets;

pub(crate) use auth::Program;

/// A session ends unless somebody says now and then that it is wanted.
const TICKLE: Duration = Duration::from_secs(50);
/// Questions that one order may raise.
const QUESTIONS: usize = 20;
/// Positions that a page has, and pages that are read.
const PAGES: (usize, usize) = (100, 100);

pub(crate) struct Ibkr {
    link: Link,
    /// The account that is meant, if the login has several.
    pub(crate) chosen: Option<String>,
    /// What its owner allows answers some of the broker's questions.
    pub(crate) limits: Limits,
    /// The account's number, and whether it is on paper.
    account: OnceCell<(String, bool)>,
    /// The numbers of contracts, by their symbols.
    contracts: Mutex<HashMap<String, u64>>,
    lists: Lists,
    /// The currency that the account is kept in.
    currency: Mutex<Option<String>>,
    /// What was won today, as its stream says.
    profit: Mutex<Option<Decimal>>,
}

impl Ibkr {
    /// `url` is where its API begins, `rate` how many requests it takes in a minute.
    pub(crate) fn new(
        client: Client,
        url: &str,
        program: Option<Program>,
        rate: NonZeroU32,
    ) -> Self {
        Self {
            link: Link::new(client, url, program, rate),
            chosen: None,
            limits: Limits::default(),
            account: OnceCell::new(),
            contracts: Mutex::default(),
            lists: Lists::default(),
            currency: Mutex::default(),
            profit: Mutex::default(),
        }
    }

    async fn account(&self) -> Result<&(String, bool), Failure> {
        let account = self.account.get_or_try_init(async || {
            let found = self.link.accounts().await?;
            self.ready().await;
            let all = found["accounts"].as_array().into_iter().flatten();
            let all = all.filter_map(Value::as_str).map(str::to_owned);
            let all: Vec<String> = all.collect();
            let number = choose(&all, self.chosen.as_deref())?;
            Ok::<_, Failure>((number.to_owned(), found["isPaper"] == true))
        });
        let account = account.await?;
        self.link.select(&account.0).await?;
        Ok(account)
    }

    async fn contract(&self, symbol: &str) -> Result<u64, Failure> {
        let mut contracts = self.contracts.lock().await;
        if let Some(known) = contracts.get(symbol) {
            return Ok(*known);
        }
        // It writes a space where others have a point.
        let name = symbol.replace('.', " ");
        let query = form_urlencoded::Serializer::new(String::new())
            .append_pair("symbols", &name)
            .finish();
        let found = self.link.get(&format!("/trsrv/stocks?{query}")).await?;
        self.ready().await;
        if found[&name].is_null() {
            let why = format!("the broker does not say what {symbol} is");
            return Err(Failure::Unclear(why));
        }
        let number = tickets::contract(symbol, &found[&name]).map_err(Failure::Rejected)?;
        contracts.insert(symbol.to_owned(), number);
        Ok(number)
    }

    /// What an order is sent to, and what is sent.
    async fn written(&self, order: &Order) -> Result<(String, Value), Failure> {
        let account = &self.account().await?.0;
        let contract = self.contract(&order.wish.symbol).await?;
        let body = tickets::tickets(order, account, contract).map_err(Failure::Rejected)?;
        Ok((format!("/iserver/account/{account}/orders"), body))
    }

    /// Sends an order, or a change of one, and answers what the broker asks back. Gives what it has taken, and why it has
    /// refused parts of that.
    async fn submit(
        &self,
        path: &str,
        body: &Value,
        order: &Order,
        read: impl Fn(&Value) -> Result<OrderAnswer, Failure> + Send + Sync,
    ) -> Result<(View, Vec<String>), Failure> {
        let alone = self.link.alone().await;
        let mut answer = alone.post(path, body).await.map_err(refused)?;
        for _ in 0..QUESTIONS {
            let question = match read(&answer)? {
                OrderAnswer::Refused(why) => return Err(Failure::Rejected(why)),
                OrderAnswer::Taken(view, refused) => return Ok((*view, refused)),
                OrderAnswer::Asked(question) => question,
            };
            self.ready().await;
            let path = format!("/iserver/reply/{}", question.id);
            let is_yes = question.is_answered_with_yes(&self.limits, order.only_closes());
            let reply = alone.post(&path, &json!({ "confirmed": is_yes })).await;
            if !is_yes {
                // Without a yes, it is not taken.
                return Err(Failure::Rejected(question.text));
            }
            answer = match reply {
                // Something has made the question void: this one can be sent again.
                Err(Failure::Rejected(why)) => return Err(Failure::Unclear(why)),
                reply => reply?,
            };
        }
        Err(Failure::Unclear("the broker asks on and on".into()))
    }

    /// All that the account holds.
    async fn held(&self, account: &str) -> Result<Vec<Value>, Failure> {
        let rows = |found: Value| match found {
            Value::Array(rows) => Ok(rows),
            _ => Err(Failure::Unclear(
                "the broker does not say what is held".into(),
            )),
        };
        let path = format!("/portfolio2/{account}/positions");
        match self.link.get(&path).await {
            // Older gateways have pages alone.
            Err(Failure::Unclear(_)) => {}
            found => return rows(found?),
        }
        let path = format!("/portfolio/{account}/positions");
        let (empties, nothing) = (format!("{path}/invalidate"), json!({}));
        self.ready().await;
        // They come from a cache; if that cannot be emptied, they are older.
        drop(self.link.ask(Method::POST, &empties, &nothing).await);
        let mut all = vec![];
        for page in 0..PAGES.1 {
            self.ready().await;
            let found = rows(self.link.get(&format!("{path}/{page}")).await?)?;
            let is_last = found.len() < PAGES.0;
            all.extend(found);
            if is_last {
                return Ok(all);
            }
        }
        Err(Failure::Unclear(
            "the broker lists positions on and on".into(),
        ))
    }
}

#[async_trait]
impl Broker for Ibkr {
    async fn ready(&self) {
        self.link.limit.ready().await;
    }

    fn shut_out(&self) -> Option<Duration> {
        self.link.limit.shut_out()
    }

    async fn send(&self, order: &Order) -> Result<View, Failure> {
        let (path, body) = self.written(order).await.map_err(unsent)?;
        let (view, refused) = self
            .submit(&path, &body, order, |answer| said(answer, order))
            .await?;
        if refused.len() > 1 {
            let legs = refused.iter().map(|why| no_exit(why)).collect();
            return Ok(View { legs, ..view });
        }
        if !refused.is_empty() {
            self.lists.refuse(order.name(), refused);
        }
        Ok(view)
    }

    /// It stays the same order there, with the same number.
    async fn change(&self, order: &Order, kind: Kind) -> Result<(), Failure> {
        let seen = order.seen.as_ref().filter(|seen| is_number(&seen.id));
        let missing = || Failure::Unclear("the order is not known yet".into());
        let id = &seen.ok_or_else(missing)?.id;
        let account = &self.account().await?.0;
        let contract = self.contract(&order.wish.symbol).await?;
        let body = tickets::changed(order, kind, account, contract).map_err(Failure::Rejected)?;
        let path = format!("/iserver/account/{account}/order/{id}");
        let answered = self.submit(&path, &body, order, responses::changed).await;
        self.lists.forget().await;
        answered.map(drop)
    }

    async fn look(&self, order: &Order, taken: &HashSet<String>) -> Result<Option<View>, Failure> {
        self.find(order, taken).await
    }

    async fn cancel(&self, id: &str) -> Result<(), Failure> {
        if !is_number(id) {
            let why = format!("the broker has no order {id}");
            return Err(Failure::Rejected(why));
        }
        let account = &self.account().await?.0;
        let path = format!("/iserver/account/{account}/order/{id}");
        let answer = self.link.ask(Method::DELETE, &path, &Value::Null).await?;
        match answer["error"].as_str() {
            Some(why) => Err(Failure::Rejected(why.to_owned())),
            None => Ok(()),
        }
    }

    async fn positions(&self) -> Result<Vec<Position>, Failure> {
        self.ready().await;
        let number = &self.account().await?.0;
        if let Some(accounts) = self.link.portfolios().await? {
            let mut accounts = accounts.as_array().into_iter().flatten();
            let ours = accounts.find(|account| account["accountId"] == **number);
            let currency = ours.and_then(|account| account["currency"].as_str());
            *self.currency.lock().await = currency.map(str::to_owned);
        }
        self.held(number).await?.iter().map(position).collect()
    }

    async fn funds(&self) -> Result<Funds, Failure> {
        let positions = self.positions().await?;
        let (number, is_paper) = self.account().await?;
        self.ready().await;
        let path = format!("/portfolio/{number}/ledger");
        let funds = funds(&self.link.get(&path).await?)?;
        let profit = *self.profit.lock().await;
        Ok(Funds {
            number: number.clone(),
            is_live: !is_paper,
            is_play: self.link.is_play(),
            currency: funds.currency.or(self.currency.lock().await.clone()),
            day_change: profit.unwrap_or_default(),
            lacks_day_change: profit.is_none(),
            power: self.buying_power(number).await,
            positions,
            ..funds
        })
    }

    async fn restriction(&self) -> Result<Option<String>, Failure> {
        self.ready().await;
        let path = format!("/iserver/account/{}/summary", self.account().await?.0);
        let summary = self.link.get(&path).await?;
        // "If the account is currently non-tradeable, a status message will be displayed" (Web API, OpenAPI 2.28).
        let status = summary["status"]
            .as_str()
            .filter(|it| !it.trim().is_empty());
        Ok(status.map(str::to_owned))
    }

    async fn price(&self, symbol: &str) -> Result<Option<Decimal>, Failure> {
        self.ready().await;
        self.last_price(symbol).await
    }

    async fn instrument_id(&self, symbol: &str) -> Result<Option<String>, Failure> {
        Ok(Some(self.contract(symbol).await?.to_string()))
    }

    async fn hours(&self) -> Result<Option<Hours>, Failure> {
        self.ready().await;
        self.market_hours().await
    }

    async fn fills(&self, _: u64, _: Option<&str>) -> Result<FillPage, Failure> {
        let fills = self.recent_fills().await?;
        Ok(FillPage { fills, next: None })
    }

    /// All that it lists: an empty response proves nothing.
    fn fill_delay_ms(&self) -> u64 {
        7 * 24 * 3_600_000
    }

    async fn charges(&self, _: u64) -> Result<Vec<Charge>, Failure> {
        let account = &self.account().await?.0;
        // It has seven days, and no more.
        fees::charges(&self.trades().await?, account, now_ms())
    }

    async fn ping(&self) -> Result<(), Failure> {
        let path = format!("/portfolio/{}/positions/0", self.account().await?.0);
        self.link.get(&path).await.map(drop)
    }

    async fn list(&self, is_open: bool) -> Result<Vec<Listed>, Failure> {
        let all = self.orders(|orders| orders.is_whole).await?.listed()?;
        let is_meant = |listed: &Listed| listed.view.is_open() == is_open;
        Ok(all.into_iter().filter(is_meant).collect())
    }

    async fn listen(&self, changed: &Changed<'_>) -> Result<(), Failure> {
        self.ready().await;
        let mut stream = self.link.stream().await?;
        for wanted in ["sor+{}", "spl+{}"] {
            stream.send(Message::text(wanted)).await?;
        }
        let account = &self.account().await?.0;
        // What happened before is not told.
        changed(None);
        let mut tickled = Instant::now();
        loop {
            let message = match timeout(TICKLE, stream.next()).await {
                Ok(None) => return Ok(()),
                Ok(Some(message)) => Some(message?),
                Err(_) => None,
            };
            if tickled.elapsed() >= TICKLE {
                tickled = Instant::now();
                stream.send(Message::text("tic")).await?;
                self.ready().await;
                self.link.tickle().await?;
            }
            let Some(message) = message else { continue };
            let said: Value = serde_json::from_slice(&message.into_data()).unwrap_or_default();
            match said["topic"].as_str() {
                Some("sts") if said["args"]["authenticated"] == false => {
                    return Err(Failure::Unclear("the session has ended".into()));
                }
                Some("sor") => {
                    for order in said["args"].as_array().into_iter().flatten() {
                        // That is all that most of these have.
                        let id = id_text(&order["orderId"]).unwrap_or_default();
                        let name = order["order_ref"].as_str().unwrap_or_default();
                        changed(Some(Touched { name, id: &id }));
                    }
                }
                Some("spl") => {
                    if let Some(profit) = today(account, &said["args"]) {
                        *self.profit.lock().await = Some(profit);
                    }
                }
                _ => {}
            }
        }
    }
}

/// What has failed before an order could leave. What is wrong with the order itself stays so.
fn unsent(failure: Failure) -> Failure {
    match failure {
        Failure::Rejected(_) | Failure::Person { .. } => failure,
        other => Failure::Unsent(other.to_string()),
    }
}

/// The same of the request itself, where the broker has refused to look at it.
fn refused(failure: Failure) -> Failure {
    match failure {
        Failure::Busy(_) | Failure::Login(_) => Failure::Unsent(failure.to_string()),
        other => other,
    }
}
