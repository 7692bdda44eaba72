//! The desk of one account: it carries out the account's orders.

use std::{
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, OnceLock, atomic::AtomicBool},
    time::Duration,
};

use futures_util::future::Either;
use tokio::sync::Notify;

mod actions;
mod close;
mod errors;
mod external_trades;
mod fees;
mod fills;
mod flatten;
mod halt;
mod holdings;
mod market;
mod notices;
mod positions;
mod reconcile;
mod risk_checks;
mod statement;
#[cfg(test)]
mod tests;

pub(crate) use external_trades::ExternalTrade;
pub(crate) use flatten::Flattening;
pub(crate) use halt::{HaltScope, set_halt};
pub(crate) use notices::Notice;

use self::{external_trades::FillLog, halt::Halt, holdings::HoldingsLog};
use crate::{
    book::{Book, Record},
    broker::{Broker, Failure, Funds},
    files,
    journal::{Journal, Lost},
    locks::lock,
    log, logins,
    metrics::Figures,
    order::{Capabilities, Event, Listed, News, Order, State, Terms, Wish},
    settings::Account,
    timestamp::now_ms,
};

/// From a failure to the next try.
const PAUSE: Duration = Duration::from_secs(1);
/// The same, at most.
const LONGEST: Duration = Duration::from_secs(60);

/// Why an order is not taken.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OrderRefusal {
    #[error("another order has this id")]
    Taken,
    #[error("{0}")]
    Wrong(String),
    #[error("{0}")]
    Fixed(String),
    #[error("the account is disconnected: give it a new key, or log in again")]
    Disconnected,
    #[error(transparent)]
    Lost(#[from] Lost),
}

/// What the broker says of the account itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AccountStanding {
    /// It has not answered yet.
    Asked,
    Good,
    /// The account's key or login was deleted on request.
    Disconnected,
    /// It is not the account that was meant.
    Wrong(String),
}

pub(crate) struct Desk {
    pub(crate) name: String,
    pub(crate) account: Account,
    broker: Box<dyn Broker>,
    journal: Journal,
    book: Mutex<Book>,
    standing: Mutex<AccountStanding>,
    /// The last failure, until something succeeds.
    trouble: Mutex<Option<Failure>>,
    /// Why the broker takes no orders, or only some.
    restriction: Mutex<Option<String>>,
    /// The broker's number for the account.
    known: OnceLock<String>,
    /// Why its owner is not told, if that is so.
    unheard: Mutex<Option<String>>,
    /// Open orders that the user has made elsewhere.
    elsewhere: Mutex<Vec<Listed>>,
    /// Somebody has logged in at the broker.
    login: Notify,
    /// Something has happened to an order that is not known.
    is_strange: Notify,
    changed: Notify,
    figures: Arc<Figures>,
    recent: risk_checks::Recent,
    /// Held from the check of an order until it is in the book, so that the next check counts it.
    admission: tokio::sync::Mutex<()>,
    flattenings: flatten::Flattenings,
    market: market::Market,
    fills: Mutex<FillLog>,
    fill_paths: external_trades::Paths,
    has_external_trade: Notify,
    holdings: Mutex<HoldingsLog>,
    /// Changed only while the book is locked.
    is_closed: AtomicBool,
    fees: fees::Fees,
    notices: notices::Notices,
    /// Whether the gateway has the last portfolio.
    pub(crate) is_shown: AtomicBool,
    halt: Halt,
    /// Holds the broker's number for the account.
    number: PathBuf,
}

impl Desk {
    pub(crate) fn new(
        name: &str,
        account: Account,
        broker: Box<dyn Broker>,
        journal: Journal,
        records: &[Record],
        folder: &Path,
        figures: Arc<Figures>,
    ) -> io::Result<Self> {
        let fill_paths = external_trades::Paths::new(folder, name);
        let is_logged_out = account.has_login() && logins::is_disconnected(folder, name);
        let standing = match account.is_disconnected || is_logged_out {
            true => AccountStanding::Disconnected,
            false => AccountStanding::Asked,
        };
        let halt = Halt::new(folder, name);
        let mut book = Book::new(account.rate);
        book.capabilities = Capabilities {
            is_repeatable: broker.is_repeatable(),
            sells_short: broker.sells_short(),
        };
        records.iter().for_each(|record| book.apply(record));
        book.loaded(now_ms());
        book.may_send = !halt.is_active();
        let flattenings = flatten::Flattenings::open(folder, name);
        book.leaves = flattenings.prefix();
        Ok(Self {
            name: name.to_owned(),
            account,
            broker,
            journal,
            book: Mutex::new(book),
            standing: Mutex::new(standing),
            trouble: Mutex::default(),
            restriction: Mutex::default(),
            known: OnceLock::new(),
            unheard: Mutex::default(),
            elsewhere: Mutex::default(),
            login: Notify::new(),
            is_strange: Notify::new(),
            changed: Notify::new(),
            figures,
            recent: risk_checks::Recent::default(),
            admission: tokio::sync::Mutex::default(),
            flattenings,
            market: market::Market::default(),
            fills: Mutex::new(FillLog::open(fill_paths.clone(), now_ms())?),
            fill_paths,
            has_external_trade: Notify::new(),
            holdings: Mutex::new(HoldingsLog::new(folder, name)),
            is_closed: AtomicBool::new(false),
            fees: fees::Fees::open(folder, name),
            notices: notices::Notices::default(),
            is_shown: AtomicBool::new(false),
            halt,
            number: folder.join(format!("account-{name}")),
        })
    }

    pub(crate) fn book(&self) -> MutexGuard<'_, Book> {
        lock(&self.book)
    }

    pub(crate) fn standing(&self) -> AccountStanding {
        lock(&self.standing).clone()
    }

    /// What goes wrong with the broker, or else with the gateway.
    pub(crate) fn trouble(&self) -> Option<String> {
        let unheard = || {
            let why = lock(&self.unheard).clone()?;
            Some(format!("its user is not told, as the node says: {why}"))
        };
        let trouble = lock(&self.trouble).clone().or_else(|| self.shut_out());
        trouble.map(|why| why.to_string()).or_else(unheard)
    }

    /// Why nothing new is sent, if that is so. Looks into the book.
    pub(crate) fn holds_back(&self) -> Option<String> {
        match self.standing() {
            _ if self.is_halted() => Some("halted".into()),
            AccountStanding::Good if self.book().is_settling() => {
                Some("the broker is asked about the open orders first".into())
            }
            AccountStanding::Good => self.ails(),
            AccountStanding::Wrong(why) => Some(why),
            AccountStanding::Disconnected => Some(OrderRefusal::Disconnected.to_string()),
            AccountStanding::Asked => {
                let why = self.ails().unwrap_or_else(|| "no answer yet".into());
                Some(format!("the broker has not confirmed the account: {why}"))
            }
        }
    }

    /// The gateway takes what happens, or does not.
    pub(crate) fn is_heard(&self, trouble: Option<String>) {
        let had_trouble = std::mem::replace(&mut *lock(&self.unheard), trouble.clone()).is_some();
        match trouble {
            Some(why) if !had_trouble => self.says(&format!("its user is not told: {why}")),
            None if had_trouble => self.says("its user is told again"),
            _ => {}
        }
    }

    /// Takes an order. One that is there already is the same order.
    pub(crate) async fn place(&self, id: &str, wish: Wish) -> Result<Order, OrderRefusal> {
        if let AccountStanding::Wrong(why) = self.standing() {
            return Err(OrderRefusal::Wrong(why));
        }
        let written = {
            let mut book = self.book();
            match book.knows(id, &wish) {
                Some(true) => None,
                Some(false) => return Err(OrderRefusal::Taken),
                None => Some(self.record(&mut book, id, Event::Wanted(wish))),
            }
        };
        match written {
            Some(written) => written.await?,
            None => self.journal.flushed().await?,
        }
        self.book().order(id).cloned().ok_or(OrderRefusal::Taken)
    }

    /// Wants an order to end; none, if there is no such order.
    pub(crate) async fn cancel(&self, id: &str) -> Result<Option<Order>, Lost> {
        let end = |book: &mut Book| {
            let order = book.order(id)?;
            let is_over = order.state.is_final() && order.state != State::NotPlaced;
            (!is_over && !order.wants_cancel).then_some(Event::CancelWanted)
        };
        self.follows(id, end).await?;
        Ok(self.book().order(id).cloned())
    }

    /// Wants another order in the place of one; none, if there is no such order.
    pub(crate) async fn replace(
        &self,
        id: &str,
        terms: Terms,
    ) -> Result<Option<Order>, OrderRefusal> {
        let written = {
            let mut book = self.book();
            let Some(order) = book.order(id) else {
                return Ok(None);
            };
            // Whoever missed the answer asks again.
            if order.is_meant(&terms) && !order.state.is_final() {
                None
            } else if let Some(why) = order.is_fixed(&terms) {
                return Err(OrderRefusal::Fixed(why.into()));
            } else {
                Some(self.record(&mut book, id, Event::ReplaceWanted(terms)))
            }
        };
        match written {
            Some(written) => written.await?,
            None => self.journal.flushed().await?,
        }
        Ok(self.book().order(id).cloned())
    }

    /// Takes in which order at the broker one is, as a person says; none, if there is no such order.
    pub(crate) async fn settle(
        &self,
        id: &str,
        broker_id: Option<String>,
    ) -> Result<Option<Order>, OrderRefusal> {
        let written = {
            let mut book = self.book();
            let Some(order) = book.order(id) else {
                return Ok(None);
            };
            if !matches!(order.state, State::Unknown | State::AskPerson) {
                return Err(OrderRefusal::Fixed("it is known what became of it".into()));
            }
            if broker_id
                .as_ref()
                .is_some_and(|id| book.taken().contains(id))
            {
                return Err(OrderRefusal::Fixed("that is another order's".into()));
            }
            self.record(&mut book, id, Event::Settled(broker_id))
        };
        written.await?;
        Ok(self.book().order(id).cloned())
    }

    /// Open orders at the broker that this program has not sent.
    pub(crate) fn elsewhere(&self) -> Vec<Listed> {
        lock(&self.elsewhere).clone()
    }

    /// Decides anew whether anything new may be sent.
    pub(crate) fn decide(&self) {
        let mut book = self.book();
        book.may_send = !self.is_halted();
        book.is_confirmed = self.standing() == AccountStanding::Good;
        drop(book);
        self.changed.notify_waiters();
    }

    /// Why the broker would take no request now, if that is so.
    fn shut_out(&self) -> Option<Failure> {
        self.broker.shut_out().map(Failure::Busy)
    }

    pub(crate) async fn funds(&self) -> Result<Funds, Failure> {
        if let Some(why) = self.shut_out() {
            return Err(why);
        }
        if self.account.is_disconnected {
            return Err(Failure::Unsent(OrderRefusal::Disconnected.to_string()));
        }
        let funds = self.broker.funds().await?;
        self.record_positions(&funds.positions);
        Ok(funds)
    }

    /// What its owner is to be told next, once it is certain.
    pub(crate) async fn next_news(&self) -> Result<(News, Order), Lost> {
        loop {
            let changed = self.changed.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();
            let news = {
                let book = self.book();
                let news = book.news();
                news.and_then(|news| Some((news.clone(), book.order(&news.order)?.clone())))
            };
            match news {
                Some(news) => {
                    self.journal.flushed().await?;
                    return Ok(news);
                }
                None => changed.await,
            }
        }
    }

    /// Its owner was told.
    pub(crate) async fn told(&self, news: News) -> Result<(), Lost> {
        let written = self.record(&mut self.book(), &news.order, Event::Told(news.id));
        self.fees.has_traded();
        written.await
    }

    /// Works until the disk fails.
    pub(crate) async fn run(&self) -> Lost {
        if self.account.is_disconnected {
            return std::future::pending().await;
        }
        let work = async {
            loop {
                if let Err(lost) = self.work().await {
                    return lost;
                }
            }
        };
        let rest = async {
            self.confirm().await;
            let more = async { tokio::join!(self.leave(), self.watch_hours(), self.mind()).0 };
            tokio::join!(self.listen(), self.review(), more, self.watch_fees()).0
        };
        tokio::select! {
            lost = work => lost,
            lost = self.expire() => lost,
            never = rest => match never {},
        }
    }

    /// Ends orders whose time is over, also while the broker takes no requests.
    async fn expire(&self) -> Lost {
        let mut was_shut_out = false;
        loop {
            tokio::time::sleep(PAUSE).await;
            self.apply_halt();
            let shut_out = self.shut_out();
            let is_known = was_shut_out || lock(&self.trouble).is_some();
            if let Some(why) = shut_out.as_ref().filter(|_| !is_known) {
                self.says(&why.to_string());
            }
            was_shut_out = shut_out.is_some();
            loop {
                let written = {
                    let mut book = self.book();
                    let Some((id, why)) = book.overdue(now_ms()) else {
                        break;
                    };
                    let why = self.late(&why);
                    self.record(&mut book, &id, Event::Refused(why))
                };
                if let Err(lost) = written.await {
                    return lost;
                }
            }
        }
    }

    /// Takes in what happens to an order, and has it written. Fails if the desk is closed.
    fn record(
        &self,
        book: &mut Book,
        order: &str,
        event: Event,
    ) -> impl Future<Output = Result<(), Lost>> + use<> {
        if self.is_closed() {
            return Either::Left(std::future::ready(Err(Lost)));
        }
        let record = Record {
            at: now_ms(),
            account: self.name.clone(),
            order: order.to_owned(),
            event,
        };
        let order = book.order(order);
        match (&record.event, order) {
            // Sent for the first time.
            (Event::Sending, Some(order)) if order.sent == 0 => {
                // One that takes the place of another has waited since that one's end.
                let since = order.took_over().unwrap_or(order.created);
                self.figures.is_sent(record.at.saturating_sub(since));
            }
            (Event::Rejected(_) | Event::Refused(_), _) => self.figures.is_refused(),
            _ => {}
        }
        book.apply(&record);
        self.changed.notify_waiters();
        Either::Right(self.journal.write(record))
    }

    /// Has something written that happens to an order.
    async fn happens(&self, order: &str, event: Event) -> Result<(), Lost> {
        self.follows(order, |_| Some(event)).await.map(drop)
    }

    /// Has written what follows for an order, if anything does; says whether that is so.
    async fn follows(
        &self,
        order: &str,
        what: impl FnOnce(&mut Book) -> Option<Event>,
    ) -> Result<bool, Lost> {
        let written = {
            let mut book = self.book();
            what(&mut book).map(|event| self.record(&mut book, order, event))
        };
        match written {
            Some(written) => written.await.map(|()| true),
            None => Ok(false),
        }
    }

    async fn rest(&self, failure: &Failure) {
        self.figures.has_failed();
        self.notes(failure);
        let pause = match failure {
            Failure::Busy(pause) => *pause,
            Failure::Login(_) | Failure::Person { .. } => PAUSE * 10,
            _ => PAUSE / 10,
        };
        match failure.is_login() {
            // That may be over any moment.
            true => drop(tokio::time::timeout(pause, self.login.notified()).await),
            false => tokio::time::sleep(pause).await,
        }
    }

    fn went_well(&self) {
        self.figures.is_answered();
        if lock(&self.trouble).take().is_some() {
            self.says("the broker answers again");
        }
    }

    fn says(&self, what: &str) {
        log::say(format_args!("account {}: {what}", self.name));
    }
}
