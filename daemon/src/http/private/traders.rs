//! Status reports from traders, stored verbatim for the admin page, and commands for those traders.
//!
//! The node cannot connect to a trader. An admin's command is included in the response to each of
//! the trader's reports until the trader acknowledges it.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use serde::Serialize;
use serde_json::{Map, Value};
use tidings_common::clock::now_ms;

use super::{
    PrivateApi, emit::ApiResult, error::ApiError, fields::JsonBodyFields, response::JsonResponse,
};

/// Maximum number of traders.
const MAX_TRADERS: usize = 16;
/// Maximum size of a report.
const MAX_STATUS_REPORT_BYTES: usize = 256 * 1024;
/// Time without a status report after which a trader is considered gone.
const STATUS_REPORT_TTL_MS: u64 = 3_600_000;
/// Time after which an undelivered command is dropped, since the admin no longer expects it to run.
const COMMAND_TTL_MS: u64 = 30_000;
/// Maximum number of pending commands per trader.
const MAX_PENDING_COMMANDS: usize = 200;

/// Latest report and pending commands of each trader, by name.
#[derive(Debug, Default)]
pub(super) struct TraderRegistry(Mutex<BTreeMap<String, TraderState>>);

#[derive(Debug, Default)]
struct TraderState {
    /// Time of the trader's latest status report, in Unix milliseconds.
    reported_at_ms: u64,
    latest_status_report: Value,
    pending_commands: Vec<ClosePositionsCommand>,
}

/// An admin's request to cancel an account's orders and, unless `cancel_only` is set, close its
/// positions.
#[derive(Clone, Debug, PartialEq, Serialize)]
struct ClosePositionsCommand {
    id: String,
    #[serde(skip)]
    requested_at_ms: u64,
    account: String,
    #[serde(rename = "cancelOnly")]
    cancel_orders_only: bool,
}

#[derive(Serialize)]
struct PendingCommandsBody {
    #[serde(rename = "wanted")]
    commands: Vec<ClosePositionsCommand>,
}

#[derive(Serialize)]
struct QueuedCommandBody {
    id: String,
}

#[derive(Serialize)]
struct ReportsBody {
    #[serde(rename = "executors")]
    reports: Vec<ReportBody>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ReportBody {
    name: String,
    at_ms: u64,
    report: Value,
}

impl TraderRegistry {
    /// Stores a trader's status report and returns its pending commands. Returns `None` if too many
    /// traders are registered.
    fn record_report(
        &self,
        name: &str,
        report: Value,
        now: u64,
    ) -> Option<Vec<ClosePositionsCommand>> {
        let mut all = self.0.lock();
        all.retain(|_, it| now.saturating_sub(it.reported_at_ms) < STATUS_REPORT_TTL_MS);
        if all.len() >= MAX_TRADERS && !all.contains_key(name) {
            return None;
        }
        let trader = all.entry(name.to_owned()).or_default();
        let acked = report["obeyed"].as_array().cloned().unwrap_or_default();
        trader.pending_commands.retain(|commands| {
            let is_new = now.saturating_sub(commands.requested_at_ms) < COMMAND_TTL_MS;
            is_new && !acked.iter().any(|id| *id == commands.id)
        });
        (trader.reported_at_ms, trader.latest_status_report) = (now, report);
        Some(trader.pending_commands.clone())
    }

    /// Queues a command for a trader to cancel an account's orders and, unless `cancel_orders_only`
    /// is set, close its positions. Returns the command's id.
    fn queue_close_positions_command(
        &self,
        name: &str,
        account: String,
        cancel_orders_only: bool,
        now: u64,
    ) -> Result<String, ApiError> {
        let mut all = self.0.lock();
        let trader = all
            .get_mut(name)
            .filter(|it| now.saturating_sub(it.reported_at_ms) < COMMAND_TTL_MS);
        let trader = trader
            .ok_or_else(|| ApiError::not_found("no trader of this name has reported recently"))?;
        if trader.latest_status_report["obeys"] != true {
            let message = "this trader does not accept commands from the node; set its `hook_secret` to \
                 allow them";
            return Err(ApiError::conflict(message));
        }
        if trader.pending_commands.len() >= MAX_PENDING_COMMANDS {
            return Err(ApiError::conflict(
                "too many commands are pending for this trader",
            ));
        }
        let id = format!("page-{now}-{}", trader.pending_commands.len());
        trader.pending_commands.push(ClosePositionsCommand {
            id: id.clone(),
            requested_at_ms: now,
            account,
            cancel_orders_only,
        });
        Ok(id)
    }

    fn unexpired_reports(&self, now: u64) -> Vec<ReportBody> {
        let all = self.0.lock();
        let live = all
            .iter()
            .filter(|(_, it)| now.saturating_sub(it.reported_at_ms) < STATUS_REPORT_TTL_MS);
        live.map(|(name, it)| ReportBody {
            name: name.clone(),
            at_ms: it.reported_at_ms,
            report: it.latest_status_report.clone(),
        })
        .collect()
    }

    /// Returns the number of traders that have reported recently.
    pub(super) fn active_trader_count(&self) -> usize {
        self.unexpired_reports(now_ms()).len()
    }
}

/// Accepts a trader's report, and responds with its pending commands.
pub(super) fn handle_trader_status_report(api: &PrivateApi, name: &str, body: &[u8]) -> ApiResult {
    if body.len() > MAX_STATUS_REPORT_BYTES {
        let message = format!("a report may have at most {MAX_STATUS_REPORT_BYTES} bytes");
        return Err(ApiError::invalid_params(message));
    }
    JsonBodyFields::parse_allowing_unknown_fields(body)?;
    let report: Map<String, Value> =
        serde_json::from_slice(body).map_err(|error| ApiError::invalid_json(error.to_string()))?;
    let commands = api
        .trader_registry
        .record_report(name, Value::Object(report), now_ms());
    match commands {
        None => Err(ApiError::conflict(format!(
            "the limit of {MAX_TRADERS} traders has been reached"
        ))),
        Some(commands) if commands.is_empty() => Ok(JsonResponse::no_content()),
        Some(commands) => Ok(JsonResponse::ok(&PendingCommandsBody { commands })),
    }
}

/// Asks a trader to cancel all orders of an account and close its positions.
pub(super) fn handle_close_positions_request(
    api: &PrivateApi,
    name: &str,
    body: &[u8],
) -> ApiResult {
    let fields = JsonBodyFields::parse(body, &["account", "cancelOnly"])?;
    let (account, cancel_only) = (
        fields.required_string("account")?,
        fields.bool_or_false("cancelOnly")?,
    );
    let id =
        api.trader_registry
            .queue_close_positions_command(name, account, cancel_only, now_ms())?;
    Ok(JsonResponse::accepted(&QueuedCommandBody { id }))
}

/// Responds with the latest report of each trader.
pub(super) fn list_status_reports(api: &PrivateApi) -> ApiResult {
    let reports = api.trader_registry.unexpired_reports(now_ms());
    Ok(JsonResponse::ok(&ReportsBody { reports }))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn keeps_latest_report_until_it_expires() {
        let traders = TraderRegistry::default();
        for (at, report) in [(1, 1), (2, 2)] {
            assert_eq!(
                traders.record_report("a", json!({ "n": report }), at),
                Some(vec![])
            );
        }
        let reports = json!([{"name": "a", "atMs": 2, "report": {"n": 2}}]);
        assert_eq!(
            json!(traders.unexpired_reports(STATUS_REPORT_TTL_MS)),
            reports
        );
        for number in 1..MAX_TRADERS {
            assert!(
                traders
                    .record_report(&number.to_string(), json!({}), 3)
                    .is_some()
            );
        }
        assert!(traders.record_report("one more", json!({}), 4).is_none());
        assert!(
            traders
                .record_report("one more", json!({}), STATUS_REPORT_TTL_MS + 3)
                .is_some()
        );
        assert_eq!(traders.unexpired_reports(STATUS_REPORT_TTL_MS + 3).len(), 1);
    }

    #[test]
    fn command_is_repeated_until_acked_or_expired() {
        let traders = TraderRegistry::default();
        let request_flatten = |now| {
            traders
                .queue_close_positions_command("a", "ann".into(), true, now)
                .map_err(|it| it.status().as_u16())
        };
        assert_eq!(request_flatten(0), Err(404));
        traders.record_report("a", json!({}), 0);
        assert_eq!(request_flatten(0), Err(409));
        traders.record_report("a", json!({"obeys": true}), 0);
        let id = request_flatten(1).unwrap();
        let expected = json!([{"id": id, "account": "ann", "cancelOnly": true}]);
        for at in [2, 3] {
            assert_eq!(
                json!(traders.record_report("a", json!({"obeys": true}), at)),
                expected
            );
        }
        assert_eq!(
            json!(traders.record_report("a", json!({"obeys": true, "obeyed": [id]}), 4)),
            json!([])
        );
        let _ = request_flatten(5).unwrap();
        assert_eq!(
            json!(traders.record_report("a", json!({"obeys": true}), 5 + COMMAND_TTL_MS)),
            json!([])
        );
    }
}
