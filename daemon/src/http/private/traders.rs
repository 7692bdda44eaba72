//! What programs that take orders to brokers say of themselves, for the admin page. It is kept as it was said.
//!
//! The node cannot reach them. What an admin wants of one is in the answer to its next report, until it says that
//! it has heard of it.

use std::{collections::BTreeMap, sync::Mutex};

use serde_json::{Map, Value, json};

use super::{Api, emit::Outcome, error::ApiRefusal, fields::Fields, response::JsonAnswer};
use crate::clock::now_ms;
use crate::locks::lock;

/// How many there may be, and the bytes of a report.
const MOST: (usize, usize) = (16, 256 * 1024);
/// Whoever is silent for so long has left.
const KEPT_MS: u64 = 3_600_000;
/// What an admin wants is forgotten after so long: nobody expects it any more.
const WANTED_MS: u64 = 30_000;
/// What may wait for one.
const WAITING: usize = 200;

/// What is known of each, by its name.
#[derive(Debug, Default)]
pub(super) struct Executors(Mutex<BTreeMap<String, Executor>>);

#[derive(Debug, Default)]
struct Executor {
    /// When its last report came.
    at: u64,
    report: Value,
    wanted: Vec<Wanted>,
}

/// An account that an admin wants to be left.
#[derive(Debug)]
struct Wanted {
    id: String,
    at: u64,
    account: String,
    cancel_only: bool,
}

impl Executors {
    /// Takes a report in; gives what is wanted of its program, or none if there is no room for it.
    fn keep(&self, name: &str, report: Value, now: u64) -> Option<Vec<Value>> {
        let mut all = lock(&self.0);
        all.retain(|_, it| now.saturating_sub(it.at) < KEPT_MS);
        if all.len() >= MOST.0 && !all.contains_key(name) {
            return None;
        }
        let executor = all.entry(name.to_owned()).or_default();
        let heard = report["obeyed"].as_array().cloned().unwrap_or_default();
        executor.wanted.retain(|wanted| {
            let is_new = now.saturating_sub(wanted.at) < WANTED_MS;
            is_new && !heard.iter().any(|id| *id == wanted.id)
        });
        (executor.at, executor.report) = (now, report);
        let wanted = executor
            .wanted
            .iter()
            .map(|it| json!({"id": it.id, "account": it.account, "cancelOnly": it.cancel_only}));
        Some(wanted.collect())
    }

    /// Has a program asked to leave an account; gives the name of that wish.
    fn want(
        &self,
        name: &str,
        account: String,
        cancel_only: bool,
        now: u64,
    ) -> Result<String, ApiRefusal> {
        let mut all = lock(&self.0);
        let executor = all
            .get_mut(name)
            .filter(|it| now.saturating_sub(it.at) < WANTED_MS);
        let executor =
            executor.ok_or_else(|| ApiRefusal::not_found("no such program has reported lately"))?;
        if executor.report["obeys"] != true {
            let why = "it takes no orders from this node: its setting `hook_secret` allows that";
            return Err(ApiRefusal::conflict(why));
        }
        if executor.wanted.len() >= WAITING {
            return Err(ApiRefusal::conflict(
                "it has not heard of the last ones yet",
            ));
        }
        let id = format!("page-{now}-{}", executor.wanted.len());
        executor.wanted.push(Wanted {
            id: id.clone(),
            at: now,
            account,
            cancel_only,
        });
        Ok(id)
    }

    fn shown(&self, now: u64) -> Vec<Value> {
        let all = lock(&self.0);
        let there = all
            .iter()
            .filter(|(_, it)| now.saturating_sub(it.at) < KEPT_MS);
        there
            .map(|(name, it)| json!({"name": name, "atMs": it.at, "report": it.report}))
            .collect()
    }

    /// How many there are.
    pub(super) fn count(&self) -> usize {
        self.shown(now_ms()).len()
    }
}

/// Takes a report in.
pub(super) fn report(api: &Api, name: &str, body: &[u8]) -> Outcome {
    if body.len() > MOST.1 {
        let message = format!("a report may have {} bytes", MOST.1);
        return Err(ApiRefusal::params(message));
    }
    Fields::any(body)?;
    let report: Map<String, Value> =
        serde_json::from_slice(body).map_err(|error| ApiRefusal::json(error.to_string()))?;
    let wanted = api.executors.keep(name, Value::Object(report), now_ms());
    match wanted {
        None => Err(ApiRefusal::conflict(format!("{} others are there", MOST.0))),
        Some(wanted) if wanted.is_empty() => Ok(JsonAnswer::deleted()),
        Some(wanted) => Ok(JsonAnswer::ok(&json!({ "wanted": wanted }))),
    }
}

/// Wants all orders of an account canceled, and its positions closed.
pub(super) fn flatten(api: &Api, name: &str, body: &[u8]) -> Outcome {
    let fields = Fields::parse(body, &["account", "cancelOnly"])?;
    let (account, cancel_only) = (fields.required("account")?, fields.flag("cancelOnly")?);
    let id = api.executors.want(name, account, cancel_only, now_ms())?;
    Ok(JsonAnswer::accepted(&json!({ "id": id })))
}

/// Shows all reports.
pub(super) fn show(api: &Api) -> Outcome {
    let shown = api.executors.shown(now_ms());
    Ok(JsonAnswer::ok(&json!({ "executors": shown })))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_report_counts_until_its_program_is_silent() {
        let executors = Executors::default();
        for (at, report) in [(1, 1), (2, 2)] {
            assert_eq!(
                executors.keep("a", json!({ "n": report }), at),
                Some(vec![])
            );
        }
        let shown = json!([{"name": "a", "atMs": 2, "report": {"n": 2}}]);
        assert_eq!(json!(executors.shown(KEPT_MS)), shown);
        for number in 1..MOST.0 {
            assert!(executors.keep(&number.to_string(), json!({}), 3).is_some());
        }
        assert!(executors.keep("one more", json!({}), 4).is_none());
        assert!(executors.keep("one more", json!({}), KEPT_MS + 3).is_some());
        assert_eq!(executors.shown(KEPT_MS + 3).len(), 1);
    }

    #[test]
    fn what_is_wanted_is_said_until_it_was_heard_or_is_old() {
        let executors = Executors::default();
        let want = |now| {
            executors
                .want("a", "ann".into(), true, now)
                .map_err(|it| it.status().as_u16())
        };
        assert_eq!(want(0), Err(404));
        executors.keep("a", json!({}), 0);
        assert_eq!(want(0), Err(409));
        executors.keep("a", json!({"obeys": true}), 0);
        let id = want(1).unwrap();
        let said = json!([{"id": id, "account": "ann", "cancelOnly": true}]);
        for at in [2, 3] {
            assert_eq!(json!(executors.keep("a", json!({"obeys": true}), at)), said);
        }
        assert_eq!(
            json!(executors.keep("a", json!({"obeys": true, "obeyed": [id]}), 4)),
            json!([])
        );
        let _ = want(5).unwrap();
        assert_eq!(
            json!(executors.keep("a", json!({"obeys": true}), 5 + WANTED_MS)),
            json!([])
        );
    }
}
