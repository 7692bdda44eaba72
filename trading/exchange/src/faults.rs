//! PURE: fault injection, configured per account through the control API.

use std::time::{Duration, SystemTime};

use serde::Deserialize;

use super::order::InjectedDelays;

/// An injected fault.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Fault {
    #[serde(rename = "fault")]
    pub(super) kind: FaultKind,
    #[serde(default = "once")]
    #[serde(rename = "times")]
    remaining_uses: u32,
    /// Restricts the fault to requests with this HTTP method.
    method: Option<String>,
    /// Delay in milliseconds, for faults that delay something.
    #[serde(default)]
    #[serde(rename = "ms")]
    pub(super) delay_ms: u64,
    /// HTTP status of an injected failure.
    #[serde(default = "unavailable")]
    #[serde(rename = "status")]
    pub(super) http_status: u16,
}

#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "snake_case")]
pub(super) enum FaultKind {
    /// Returns an error without executing the request.
    #[serde(rename = "fail")]
    FailWithoutExecuting,
    /// Executes the request, but returns an error.
    #[serde(rename = "fail_after")]
    FailAfterExecuting,
    /// Executes the request, then closes the connection without a response.
    #[serde(rename = "lose_answer")]
    LoseResponse,
    /// Executes the request after a delay, even if the caller has disconnected.
    Delay,
    /// Omits one order update from the stream.
    #[serde(rename = "drop_update")]
    DropOrderUpdate,
    /// Fills half of an order, and the rest after a delay.
    #[serde(rename = "part_fill")]
    PartialFill,
    /// Completes a cancel only after a delay, as outside market hours.
    LateCancel,
    /// Fills an order after it was canceled.
    #[serde(rename = "late_fill")]
    FillAfterCancel,
    /// Releases the shares of a canceled order only after a delay.
    #[serde(rename = "late_shares")]
    LateShareRelease,
    /// Keeps reporting the current positions for a while, even if they change.
    #[serde(rename = "late_positions")]
    StalePositions,
    /// Rejects a request because the user has a competing session elsewhere.
    LoggedInElsewhere,
    /// Ends the broker session and starts a new one.
    #[serde(rename = "new_session")]
    RestartSession,
    /// Returns an empty order list, as before the broker has loaded the orders.
    #[serde(rename = "blank_list")]
    EmptyOrderList,
    /// Accepts an order and rejects it asynchronously.
    #[serde(rename = "refuse_later")]
    RejectAfterAccepting,
    /// Accepts a bracket's entry but rejects its exits.
    #[serde(rename = "refuse_exits")]
    RejectBracketExits,
}

impl FaultKind {
    /// Returns whether the fault applies to the next HTTP request as a whole.
    fn affects_whole_request(self) -> bool {
        matches!(
            self,
            Self::FailWithoutExecuting
                | Self::FailAfterExecuting
                | Self::LoseResponse
                | Self::Delay
        )
    }
}

fn once() -> u32 {
    1
}

fn unavailable() -> u16 {
    503
}

/// Pending faults of one account.
#[derive(Debug, Default)]
pub(super) struct FaultQueue(Vec<Fault>);

impl FaultQueue {
    pub(super) fn add(&mut self, fault: Fault) {
        self.0.push(fault);
    }

    /// Consumes and returns the fault for a request with this method, if any.
    pub(super) fn take_for_request(&mut self, method: &str) -> Option<Fault> {
        self.take_matching(|fault| {
            let matches = fault.method.as_ref().is_none_or(|only| only == method);
            fault.kind.affects_whole_request() && matches
        })
    }

    /// Consumes a `DropUpdate` fault, and returns whether there was one.
    pub(super) fn take_drop_order_update_fault(&mut self) -> bool {
        self.take_fault_of_kind(FaultKind::DropOrderUpdate)
    }

    /// Consumes a fault of this kind, and returns whether there was one.
    pub(super) fn take_fault_of_kind(&mut self, kind: FaultKind) -> bool {
        self.take_matching(|fault| fault.kind == kind).is_some()
    }

    /// Consumes the faults that affect a cancel at `now`, and returns the resulting delays.
    pub(super) fn take_cancel_delays(&mut self, now: SystemTime) -> InjectedDelays {
        let mut late = InjectedDelays::default();
        for (kind, then) in [
            (FaultKind::LateCancel, &mut late.cancel_at),
            (FaultKind::FillAfterCancel, &mut late.late_fill_at),
            (FaultKind::LateShareRelease, &mut late.shares_released_at),
        ] {
            let fault = self.take_matching(|fault| fault.kind == kind);
            *then = fault.map(|fault| now + Duration::from_millis(fault.delay_ms));
        }
        late
    }

    fn take_matching(&mut self, matches: impl Fn(&Fault) -> bool) -> Option<Fault> {
        self.0.retain(|fault| fault.remaining_uses > 0);
        let fault = self.0.iter_mut().find(|fault| matches(fault))?;
        fault.remaining_uses -= 1;
        Some(fault.clone())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn each_fault_fires_configured_number_of_times() {
        let mut faults = FaultQueue::default();
        for fault in [
            json!({"fault": "lose_answer", "method": "POST"}),
            json!({"fault": "fail", "times": 2, "status": 429}),
            json!({"fault": "drop_update"}),
        ] {
            faults.add(from_value(fault).unwrap());
        }
        let mut next = |method| {
            faults
                .take_for_request(method)
                .map(|fault| (fault.kind, fault.http_status))
        };
        assert_eq!(next("GET"), Some((FaultKind::FailWithoutExecuting, 429)));
        assert_eq!(next("POST"), Some((FaultKind::LoseResponse, 503)));
        assert_eq!(next("POST"), Some((FaultKind::FailWithoutExecuting, 429)));
        assert_eq!(next("POST"), None);
        assert_eq!(
            [
                faults.take_drop_order_update_fault(),
                faults.take_drop_order_update_fault()
            ],
            [true, false]
        );

        let late = json!({"fault": "late_fill", "ms": 5});
        faults.add(from_value(late).unwrap());
        assert!(faults.take_for_request("DELETE").is_none());
        let now = SystemTime::UNIX_EPOCH;
        let late = faults.take_cancel_delays(now);
        assert_eq!(late.late_fill_at, Some(now + Duration::from_millis(5)));
        assert_eq!(
            (late.cancel_at, faults.take_cancel_delays(now)),
            (None, InjectedDelays::default())
        );
    }
}
