//! Schwab's trader API. It knows no names for orders: what was sent is found again by what it looks like.
//!
//! | module | what it is |
//! |---|---|
//! | `link` | requests, and the login that they need |
//! | `tickets` | PURE: orders as the broker wants them |
//! | `read` | PURE: what its answers mean |
//! | `search` | PURE: which of the broker's orders is one that was sent |
//! | `seen_orders` | what the broker had before an order left |
//! | `groups` | PURE: orders that belong together, and what stands in their place once they are replaced |
//! | `replacements` | replaces orders, and follows those that are |
//! | `stream` | the stream that says that something has happened |
//! | `fills`, `fees` | what was traded; what it charges |

use std::{collections::HashSet, num::NonZeroU32, sync::Arc, time::Duration};

use async_trait::async_trait;
use hyper::Method;
use rust_decimal::Decimal;
use serde_json::Value;
use tokio::sync::OnceCell;

use self::{
    api_client::{Link, unsent},
    parse::{all, funds, id, listed_group, restriction, view},
    replacements::named,
    search::{AROUND, Search, is_akin, is_like},
    seen_orders::SeenOrders,
    tickets::written,
};
use super::{Broker, Changed, Credentials, Failure, Funds, choose, rate_limit::Limit};
use crate::{
    client::{Client, ClientResponse},
    fees::Charge,
    fill::FillPage,
    hours::Hours,
    logins::Login,
    order::{Listed, Order, Standing, View},
    order_types::Kind,
    timestamp,
};

mod api_client;
mod fees;
mod fills;
mod groups;
mod market;
mod parse;
mod replacements;
mod search;
mod seen_orders;
mod stream;
mod tickets;
mod transfers;

pub(crate) use api_client::{accounts, tokens};
pub(crate) use tickets::holds;

/// Orders may be open for so long.
const OPEN: Duration = Duration::from_secs(180 * 24 * 3_600);
const DAY: Duration = Duration::from_secs(24 * 3_600);

pub(crate) struct Schwab {
    link: Link,
    /// The account that is meant, as the settings say.
    pub(crate) chosen: Option<String>,
    /// What stands for the account in paths.
    account: OnceCell<String>,
    seen_orders: SeenOrders,
}

impl Schwab {
    /// `url` is where its API begins, `rate` how many requests it takes in a minute.
    pub(crate) fn new(
        client: Client,
        url: &str,
        program: Credentials,
        login: Arc<Login>,
        rate: NonZeroU32,
    ) -> Self {
        let limit = Limit::new(rate, Duration::from_secs(60));
        Self {
            link: Link::new(client, url, program, login, limit),
            chosen: None,
            account: OnceCell::new(),
            seen_orders: SeenOrders::default(),
        }
    }

    /// The path of the account.
    async fn account(&self) -> Result<String, Failure> {
        let found = self.account.get_or_try_init(async || {
            let all = self.link.numbers().await?;
            self.ready().await;
            let numbers: Vec<String> = all.iter().map(|(number, _)| number.clone()).collect();
            // The one that it was before, or that its user has chosen.
            let chosen = self.chosen.clone().or_else(|| self.link.login.account());
            let chosen = choose(&numbers, chosen.as_deref())?;
            let found = all.iter().find(|(number, _)| number == chosen);
            let found = found.map(|(_, hash)| hash.clone());
            found.ok_or_else(|| Failure::Unclear("this login has no account".into()))
        });
        Ok(format!("/trader/v1/accounts/{}", found.await?))
    }

    /// An order by its number; none, if the broker says that there is none.
    async fn order(&self, number: &str) -> Result<Option<Value>, Failure> {
        let path = format!("{}/orders/{number}", self.account().await?);
        match self.link.json(&path).await {
            Ok(found) => {
                self.seen_orders.saw(all(&found).into_iter().filter_map(id));
                Ok(Some(found))
            }
            Err(Failure::Rejected(_)) => Ok(None),
            Err(failure) => Err(failure),
        }
    }

    /// Orders that were entered since, by the broker's clock.
    async fn since(&self, from: u64) -> Result<Vec<Value>, Failure> {
        let (from, to) = (moment(from), moment(self.link.clock.now() + AROUND));
        let account = self.account().await?;
        let path = format!("{account}/orders?fromEnteredTime={from}&toEnteredTime={to}");
        let found = self.link.json(&path).await?;
        Ok(found.as_array().cloned().unwrap_or_default())
    }

    /// All orders that were entered within this time until now.
    async fn last(&self, ago: Duration) -> Result<Vec<Value>, Failure> {
        let ago = u64::try_from(ago.as_millis()).unwrap_or(u64::MAX);
        let found = self.since(self.link.clock.now().saturating_sub(ago));
        let found = found.await?;
        let ids = found.iter().flat_map(all).filter_map(id);
        self.seen_orders.saw_all(ids);
        Ok(found)
    }

    /// Looks for an order by what it looks like.
    async fn search(
        &self,
        order: &Order,
        taken: &HashSet<String>,
    ) -> Result<Option<View>, Failure> {
        let sent = self.link.clock.theirs(order.sent);
        let found = self.since(sent.saturating_sub(AROUND)).await?;
        let search = Search {
            order,
            taken,
            sent,
            now: self.link.clock.now(),
        };
        let it = search.of(&found, &self.seen_orders.before(&order.name()))?;
        it.map(view).transpose()
    }

    /// The order that the broker has just taken. Its answer may name another one, which was triggered at that moment, or
    /// none, as when it is filled at once (both are reported of the API that Schwab took over).
    async fn taken(&self, order: &Order, answer: &ClientResponse) -> Result<Option<View>, Failure> {
        // What it had before is another one.
        let before = |number: &String| self.seen_orders.before(&order.name()).had(number);
        let number = named(answer).filter(|number| !before(number));
        let mut akin = None;
        if let Some(number) = number
            && let Some(found) = self.order(&number).await?
        {
            if is_like(&found, order) {
                return view(&found).map(Some);
            }
            akin = Some(found).filter(|found| is_akin(found, order));
        }
        match self.search(order, &HashSet::new()).await? {
            Some(view) => Ok(Some(view)),
            // The broker has changed it on its way.
            None => akin.as_ref().map(view).transpose(),
        }
    }
}

/// A time in ms since 1970, as queries have it.
fn moment(ms: u64) -> String {
    let text = timestamp::written(timestamp::at(ms / 1_000 * 1_000));
    // It wants milliseconds.
    text.replace('Z', ".000Z")
}

#[async_trait]
impl Broker for Schwab {
    fn is_repeatable(&self) -> bool {
        false
    }

    fn sells_short(&self) -> bool {
        // That would be another instruction, which it is never given.
        false
    }

    async fn ready(&self) {
        self.link.limit.ready().await;
    }

    fn shut_out(&self) -> Option<Duration> {
        self.link.limit.shut_out()
    }

    async fn send(&self, order: &Order) -> Result<View, Failure> {
        let body = written(order).map_err(Failure::Rejected)?;
        let path = format!("{}/orders", self.account().await.map_err(unsent)?);
        if !self.seen_orders.is_whole() {
            // Once: later lists are there already.
            self.last(DAY).await.map_err(unsent)?;
        }
        self.seen_orders.leaves(&order.name());
        let answer = self.link.ask(Method::POST, &path, Some(&body)).await?;
        // The broker has it now, so no failure may say that nothing was done.
        let late = || "the broker has taken it, and does not show it yet".to_owned();
        match self.taken(order, &answer).await {
            Ok(view) => view.ok_or_else(|| Failure::Unclear(late())),
            Err(why) => Err(Failure::Unclear(format!("{}: {why}", late()))),
        }
    }

    async fn look(&self, order: &Order, taken: &HashSet<String>) -> Result<Option<View>, Failure> {
        let known = order.seen.as_ref().map(|seen| &seen.id);
        match known.or(order.chosen.as_ref()) {
            Some(number) => self.follow(order, number, taken).await,
            None => self.search(order, taken).await,
        }
    }

    async fn change(&self, order: &Order, kind: Kind) -> Result<(), Failure> {
        self.replace(order, kind).await
    }

    async fn cancel(&self, id: &str) -> Result<(), Failure> {
        let path = format!("{}/orders/{id}", self.account().await?);
        self.link.ask(Method::DELETE, &path, None).await.map(drop)
    }

    async fn funds(&self) -> Result<Funds, Failure> {
        self.ready().await;
        let path = format!("{}?fields=positions", self.account().await?);
        let answer = self.link.ask(Method::GET, &path, None).await?;
        funds(&answer)
    }

    async fn restriction(&self) -> Result<Option<String>, Failure> {
        self.ready().await;
        let account = self.account().await?;
        Ok(restriction(&self.link.json(&account).await?))
    }

    async fn price(&self, symbol: &str) -> Result<Option<Decimal>, Failure> {
        self.ready().await;
        self.last_price(symbol).await
    }

    async fn net_deposits_today(&self) -> Result<Decimal, Failure> {
        self.net_deposits().await
    }

    async fn hours(&self) -> Result<Option<Hours>, Failure> {
        self.ready().await;
        self.market_hours().await
    }

    async fn fills(&self, since_ms: u64, page: Option<&str>) -> Result<FillPage, Failure> {
        self.fill_page(since_ms, page).await
    }

    /// Schwab documents no delay. This allows for the next business day after a long weekend.
    fn fill_delay_ms(&self) -> u64 {
        4 * 24 * 3_600_000
    }

    async fn charges(&self, since: u64) -> Result<Vec<Charge>, Failure> {
        self.charged(since).await
    }

    async fn ping(&self) -> Result<(), Failure> {
        self.link.numbers().await.map(drop)
    }

    async fn list(&self, is_open: bool) -> Result<Vec<Listed>, Failure> {
        self.ready().await;
        let found = self.last(if is_open { OPEN } else { DAY }).await?;
        let groups = found.iter().map(listed_group);
        let all = groups.collect::<Result<Vec<_>, _>>()?.concat();
        let is_meant = |listed: &Listed| (listed.view.standing == Standing::Open) == is_open;
        Ok(all.into_iter().filter(is_meant).collect())
    }

    async fn listen(&self, changed: &Changed<'_>) -> Result<(), Failure> {
        self.ready().await;
        stream::listen(&self.link, &self.seen_orders, changed).await
    }
}
