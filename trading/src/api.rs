//! The HTTP API: programs on this machine place orders and look at them.

use std::{
    path::PathBuf,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use hyper::{Request, StatusCode, body::Incoming};
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};
use tidings_base::{prometheus, reloadable::Live};
use tokio::sync::mpsc;
use uuid::Uuid;

use crate::{
    account_worker::{AccountStanding, Desk, OrderRefusal},
    book::Book,
    discord::Discord,
    http::{self, Disconnected, HttpRequest, HttpResponse},
    journal::{self, Journal},
    limits::Role,
    metrics::Figures,
    notifier,
    oauth::{NoLogin, OAuth},
    order::{Order, Wish},
    order_json, serve,
    settings::{Admission, Keys, Scope, Secret},
};

mod accounts;
mod flatten;
mod health;
mod requests;
mod strict;
mod trades;

pub(crate) use accounts::{AccountChange, AccountCommand};
use requests::{Back, Settled};
pub(crate) use requests::{Change, Wanted};
pub(crate) use strict::{Id, from_object};
use strict::{body, reject_ignored_input};

/// Orders that a list has, unless it is asked for more; and at most.
const LISTED: (usize, usize) = (100, 1_000);

#[derive(Clone)]
pub(crate) struct Api {
    pub(crate) keys: Keys,
    /// What the node signs with.
    pub(crate) hook_secret: Option<Secret>,
    pub(crate) oauth: Arc<OAuth>,
    pub(crate) figures: Arc<Figures>,
    pub(crate) discord: Arc<Discord>,
    pub(crate) desks: Vec<Arc<Desk>>,
    pub(crate) data_dir: PathBuf,
    pub(crate) journal: Journal,
    /// Has the settings read anew.
    pub(crate) reload: mpsc::Sender<serve::ReloadRequest>,
    pub(crate) account_commands: mpsc::Sender<AccountCommand>,
}

/// A status with its code and a message.
pub(crate) type ApiFailure = (StatusCode, &'static str, String);

pub(crate) type Outcome = Result<(StatusCode, Value), ApiFailure>;

pub(crate) fn wrong(message: String) -> ApiFailure {
    (StatusCode::BAD_REQUEST, "bad_request", message)
}

pub(crate) fn missing(what: &str) -> ApiFailure {
    (
        StatusCode::NOT_FOUND,
        "not_found",
        format!("there is no {what}"),
    )
}

fn no_login(why: NoLogin) -> ApiFailure {
    let (status, code) = match &why {
        NoLogin::Needless(_) | NoLogin::Unknown | NoLogin::Other(_) | NoLogin::NoKey => {
            (StatusCode::CONFLICT, "no_login")
        }
        NoLogin::Refused(_) => (StatusCode::FORBIDDEN, "refused"),
        NoLogin::Broker(_) => (StatusCode::BAD_GATEWAY, "broker"),
        NoLogin::Disk(_) => (StatusCode::INTERNAL_SERVER_ERROR, "storage"),
    };
    (status, code, why.to_string())
}

fn refused(desk: &Desk, refusal: OrderRefusal) -> ApiFailure {
    let code = match refusal {
        OrderRefusal::Taken => "id_taken",
        OrderRefusal::Wrong(_) => "wrong_account",
        OrderRefusal::Fixed(_) => "not_replaceable",
        OrderRefusal::Disconnected => "disconnected",
        OrderRefusal::Lost(_) => return unwritten(desk),
    };
    (StatusCode::CONFLICT, code, refusal.to_string())
}

/// Nothing may be planned for a disconnected account: it would happen whenever that is connected again.
fn ensure_connected(desk: &Desk) -> Result<(), ApiFailure> {
    match desk.standing() == AccountStanding::Disconnected {
        true => Err(refused(desk, OrderRefusal::Disconnected)),
        false => Ok(()),
    }
}

/// A limit of the account's own forbids it.
fn forbidden(why: String) -> ApiFailure {
    (StatusCode::UNPROCESSABLE_ENTITY, "limit", why)
}

/// Why a desk has not written something.
fn unwritten(desk: &Desk) -> ApiFailure {
    if !desk.is_closed() {
        return lost(());
    }
    let message = "the account was changed or removed during the request, and nothing was done";
    (
        StatusCode::SERVICE_UNAVAILABLE,
        "account_changed",
        message.into(),
    )
}

fn lost<E>(_: E) -> ApiFailure {
    let message = journal::Lost.to_string();
    (StatusCode::INTERNAL_SERVER_ERROR, "storage", message)
}

impl Api {
    pub(crate) async fn answer(
        api: Live<Self>,
        request: Request<Incoming>,
    ) -> Result<HttpResponse, Disconnected> {
        let asked = match HttpRequest::read(request).await? {
            Ok(asked) => asked,
            Err(too_large) => return Ok(too_large),
        };
        // The accounts and keys of now, however long the body took.
        api.keep().respond(asked).await
    }

    async fn respond(self: Arc<Self>, asked: HttpRequest) -> Result<HttpResponse, Disconnected> {
        if asked.path == "/metrics" {
            let figures = self.figures.clone().metrics().await;
            return Ok(http::text(prometheus::TYPE, figures));
        }
        // What was asked for is done even if the caller leaves meanwhile.
        let work = tokio::spawn(async move {
            if asked.path == "/login" {
                let (page, account) = self.oauth.page(&asked).await;
                if let Some(desk) = account.and_then(|name| self.desk(&name).ok()) {
                    desk.has_login();
                }
                return page;
            }
            let done = match self.table(&asked).await {
                Some(table) => table,
                None => self
                    .act(&asked)
                    .await
                    .map(|(status, body)| http::json(status, &body)),
            };
            done.unwrap_or_else(|(status, code, message)| {
                let error = json!({"error": {"code": code, "message": message}});
                http::json(status, &error)
            })
        });
        work.await.map_err(|_| Disconnected)
    }

    async fn act(&self, asked: &HttpRequest) -> Outcome {
        let path = asked.path.trim_matches('/').split('/');
        let path = path.map(|part| percent_decode_str(part).decode_utf8_lossy());
        let path: Vec<_> = path.collect();
        let path: Vec<&str> = path.iter().map(|part| &**part).collect();
        if path == ["health"] {
            return Ok(self.health());
        }
        if path == ["health", "live"] {
            return Ok((StatusCode::OK, json!({"status": "ok"})));
        }
        if path == ["api", "health", "detailed"] || path == ["api", "v1", "health"] {
            self.admit(asked)?;
            return Ok(self.detailed_health());
        }
        if path == ["hook"] {
            return self.hook(asked).await;
        }
        self.admit(asked)?;
        let ["api", "v1", path @ ..] = &path[..] else {
            return Err(missing("such route"));
        };
        reject_ignored_input(asked)?;
        match (asked.method.as_str(), path) {
            ("GET", ["accounts"]) => {
                let accounts = self.desks.iter().map(|desk| self.account(desk)).collect();
                Ok((StatusCode::OK, accounts))
            }
            ("POST", ["accounts"]) => self.add_account(asked).await,
            ("PATCH", ["accounts", name]) => self.update_account(name, asked).await,
            ("DELETE", ["accounts", name]) => {
                self.change_account(name, AccountChange::Remove).await
            }
            ("POST", ["accounts", name, "disconnect"]) => {
                self.disconnect_account(name, asked).await
            }
            ("GET", ["accounts", name]) => {
                let desk = self.desk(name)?;
                let funds = desk
                    .funds()
                    .await
                    .map_err(|failure| (StatusCode::BAD_GATEWAY, "broker", failure.to_string()))?;
                let mut shown = self.account(desk);
                shown["portfolio"] = notifier::portfolio(&funds);
                Ok((StatusCode::OK, shown))
            }
            ("POST", ["accounts", name, "login"]) => {
                let desk = self.desk(name)?;
                let url = self.oauth.begin(&desk.name).map_err(no_login)?;
                Ok((StatusCode::OK, json!({ "url": url })))
            }
            ("POST", ["login"]) => {
                let back: Back = body(asked)?;
                let number = back.number.as_deref();
                let ended = self.oauth.end(&back.state, back.code(), number).await;
                let ended = ended.map_err(no_login)?;
                let desk = self.desk(&ended.account)?;
                desk.has_login();
                let mut shown = self.account(desk);
                if !ended.choices.is_empty() {
                    shown["choices"] = json!(ended.choices);
                }
                Ok((StatusCode::OK, shown))
            }
            ("POST", ["accounts", name, "orders"]) => {
                let desk = self.desk(name)?;
                let mut wanted: Wanted = body(asked)?;
                let new = || Uuid::from_u128(fastrand::u128(..)).to_string();
                wanted.id.get_or_insert_with(|| Id(new()));
                self.place(desk, wanted).await
            }
            ("GET", ["accounts", name, "orders"]) => {
                let limit = asked.query("limit").map_err(wrong)?.unwrap_or(LISTED.0);
                let state: Option<String> = asked.query("state").map_err(wrong)?;
                let is_open = match state.as_deref() {
                    None | Some("all") => false,
                    Some("open") => true,
                    Some(_) => return Err(wrong("state is open or all".into())),
                };
                Ok((
                    StatusCode::OK,
                    list(self.desk(name)?, is_open, limit.min(LISTED.1)).collect(),
                ))
            }
            ("GET", ["orders", id]) => {
                let (desk, order) = self.order(id)?;
                Ok((StatusCode::OK, shown(desk, &order)))
            }
            ("DELETE", ["orders", id]) => {
                let (desk, _) = self.order(id)?;
                self.cancel(desk, id).await
            }
            ("PATCH", ["orders", id]) => {
                let (desk, order) = self.order(id)?;
                self.replace(desk, &order, &body(asked)?).await
            }
            ("POST", ["orders", id, "settle"]) => {
                let (desk, _) = self.order(id)?;
                let Settled { broker_id } = body(asked)?;
                let order = desk
                    .settle(id, broker_id)
                    .await
                    .map_err(|why| refused(desk, why))?;
                let order = order.ok_or_else(|| missing("such order"))?;
                Ok((StatusCode::OK, shown(desk, &order)))
            }
            ("GET", ["orders", id, "story"]) => Ok((StatusCode::OK, self.story(id).await?)),
            ("POST", ["reload"]) => self.reload().await,
            (method, ["accounts", name, "flatten"]) => {
                self.flatten(method, self.desk(name)?, asked).await
            }
            ("POST", [word @ ("halt" | "resume")]) => self.halt(*word == "halt", asked),
            _ => Err(missing("such route")),
        }
    }

    /// Lets those in whose key is for what they ask.
    fn admit(&self, asked: &HttpRequest) -> Result<(), ApiFailure> {
        let path = asked.path.trim_matches('/');
        let path = path.strip_prefix("api/v1/").unwrap_or(path);
        let path: Vec<&str> = path.split('/').collect();
        let needed = Scope::needed(&asked.method, &path);
        let message = match self.keys.admit(asked.token().unwrap_or_default(), needed) {
            Admission::Granted => return Ok(()),
            Admission::Unknown => {
                let message = "the key is missing, or is none of this program";
                return Err((StatusCode::UNAUTHORIZED, "unauthorized", message.into()));
            }
            Admission::Lacking => match needed {
                Some(scope) => format!("this key lacks the scope {:?}", scope.name()),
                None => "only the api_key of this program may do that".into(),
            },
        };
        Err((StatusCode::FORBIDDEN, "forbidden", message))
    }

    /// Takes an order. By its id a repeat is told from another one.
    pub(crate) async fn place(&self, desk: &Desk, wanted: Wanted) -> Outcome {
        let wish = wanted.wish().map_err(wrong)?;
        let Some(id) = wanted.id.as_ref().map(|id| &*id.0) else {
            let message = "give the order an id, and say it again if you repeat it";
            return Err(wrong(message.into()));
        };
        let is_good =
            (1..=80).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_graphic());
        if id.ends_with(".profit") || id.ends_with(".loss") {
            return Err(wrong(
                "ids that end in .profit and .loss are those of exits".into(),
            ));
        }
        if !is_good || id.contains('/') {
            return Err(wrong(
                "an id has 1 to 80 visible ASCII characters, and no /".into(),
            ));
        }
        let is_elsewhere =
            |other: &&Arc<Desk>| other.name != desk.name && other.book().order(id).is_some();
        let is_taken = self.desks.iter().any(|other| is_elsewhere(&other));
        ensure_connected(desk)?;
        let _admission = desk.admit(&wish).await;
        // A repeat is the same order, and was allowed.
        if !is_taken && desk.book().order(id).is_none() {
            if let Some(why) = desk.leaves() {
                return Err((StatusCode::CONFLICT, "flattening", why));
            }
            desk.check(id, &wish, Role::Order)
                .await
                .map_err(forbidden)?;
        }
        let placed = match is_taken {
            true => Err(OrderRefusal::Taken),
            false => desk.place(id, wish).await,
        };
        let order = placed.map_err(|why| refused(desk, why))?;
        Ok((StatusCode::CREATED, shown(desk, &order)))
    }

    pub(crate) async fn cancel(&self, desk: &Desk, id: &str) -> Outcome {
        ensure_connected(desk)?;
        let order = desk.cancel(id).await.map_err(|_| unwritten(desk))?;
        let order = order.ok_or_else(|| missing(&format!("order {id:?}")))?;
        Ok((StatusCode::ACCEPTED, shown(desk, &order)))
    }

    pub(crate) async fn replace(&self, desk: &Desk, order: &Order, change: &Change) -> Outcome {
        ensure_connected(desk)?;
        let terms = change.terms(order).map_err(wrong)?;
        let wish = Wish {
            kind: terms.kind,
            quantity: terms.quantity,
            ..order.wish.clone()
        };
        let _admission = desk.admit(&wish).await;
        if !order.state.is_final() && !order.is_meant(&terms) {
            let role = if order.is_leg {
                Role::Exit
            } else {
                Role::Order
            };
            desk.check(&order.id, &wish, role)
                .await
                .map_err(forbidden)?;
        }
        let order = desk
            .replace(&order.id, terms)
            .await
            .map_err(|why| refused(desk, why))?;
        let order = order.ok_or_else(|| missing("such order"))?;
        Ok((StatusCode::ACCEPTED, shown(desk, &order)))
    }

    pub(crate) fn desk(&self, name: &str) -> Result<&Arc<Desk>, ApiFailure> {
        let desk = self.desks.iter().find(|desk| desk.name == name);
        desk.ok_or_else(|| {
            let new = "if it is new in the settings, `tidings-trader reload` takes it over";
            missing(&format!("account {name:?}; {new}"))
        })
    }

    fn order(&self, id: &str) -> Result<(&Desk, Order), ApiFailure> {
        let mut desks = self.desks.iter();
        let found = desks.find_map(|desk| Some((&**desk, desk.book().order(id)?.clone())));
        found.ok_or_else(|| missing(&format!("order {id:?}")))
    }

    /// An order and all that happened to it, also if it ended long ago.
    async fn story(&self, id: &str) -> Result<Value, ApiFailure> {
        // An exit begins with its entry.
        let entry = [".profit", ".loss"]
            .iter()
            .find_map(|end| id.strip_suffix(end));
        let ids = entry.into_iter().chain([id]).map(str::to_owned);
        let (journal, ids) = (self.journal.clone(), ids.collect::<Vec<_>>());
        let stories = tokio::task::spawn_blocking(move || {
            ids.iter()
                .map(|id| journal.story(id))
                .collect::<Result<Vec<_>, _>>()
        });
        let stories = stories.await.ok().and_then(Result::ok);
        let mut stories = stories.ok_or_else(|| lost(()))?;
        // An account that is gone may have used the same id.
        let latest = stories.iter().flatten().max_by_key(|record| record.at);
        let owner = self.order(id).ok().map(|(desk, _)| desk.name.clone());
        let owner = owner.or_else(|| Some(latest?.account.clone()));
        for story in &mut stories {
            story.retain(|record| Some(&record.account) == owner.as_ref());
        }
        let order = match self.order(id) {
            Ok((desk, order)) => shown(desk, &order),
            Err(unknown) => {
                let mut all = stories.concat();
                all.sort_by_key(|record| record.at);
                let order = Book::retold(&all, id).ok_or(unknown)?;
                order_json::order(&all[0].account, &order)
            }
        };
        let story = stories.last().into_iter().flatten();
        let story: Vec<Value> = story.map(order_json::event).collect();
        Ok(json!({"order": order, "story": story}))
    }

    /// An account, and until when its user's login holds.
    pub(crate) fn account(&self, desk: &Desk) -> Value {
        let mut shown = account(desk);
        let ends = self.oauth.ends(&desk.name);
        shown["loginEnds"] = json!(ends.map(order_json::moment));
        shown
    }
}

fn account(desk: &Desk) -> Value {
    let (standing, trouble) = (desk.standing(), desk.trouble());
    let state = match &standing {
        AccountStanding::Asked => "asked",
        AccountStanding::Disconnected => "disconnected",
        AccountStanding::Wrong(_) => "wrong",
        AccountStanding::Good if trouble.is_some() => "trouble",
        AccountStanding::Good if desk.is_halted() => "halted",
        AccountStanding::Good => "ok",
    };
    let reason = match standing {
        AccountStanding::Wrong(why) => Some(why),
        AccountStanding::Disconnected => Some(OrderRefusal::Disconnected.to_string()),
        AccountStanding::Asked | AccountStanding::Good => trouble,
    };
    json!({
        "name": desk.name,
        "user": desk.account.user,
        "broker": desk.account.broker.name(),
        "environment": desk.account.environment.name(),
        "state": state,
        "hasTraded": desk.book().has_traded(),
        "isShown": desk.is_shown.load(Relaxed),
        "limits": desk.account.limits.shown(),
        "flattening": desk.leaves().is_some(),
        "flattenResult": desk.flatten_result(),
        "reason": reason,
        "number": desk.number(),
        "restriction": desk.restriction(),
    })
}

/// An order, and why it waits.
pub(crate) fn shown(desk: &Desk, order: &Order) -> Value {
    let mut shown = order_json::order(&desk.name, order);
    if let Some(why) = desk.waits(order) {
        shown["reason"] = json!(why);
    }
    shown
}

/// The newest first, and then the open ones that were made elsewhere.
pub(crate) fn list(desk: &Desk, is_open: bool, limit: usize) -> impl Iterator<Item = Value> {
    let orders: Vec<Order> = {
        let book = desk.book();
        let mut orders: Vec<&Order> = book.orders().collect();
        orders.retain(|order| !is_open || !order.state.is_final());
        orders.sort_by_key(|order| std::cmp::Reverse(order.created));
        orders.into_iter().take(limit).cloned().collect()
    };
    let orders = orders.into_iter().map(|order| shown(desk, &order));
    let elsewhere = desk.elsewhere().into_iter();
    orders.chain(elsewhere.map(|listed| order_json::elsewhere(&desk.name, &listed)))
}
