//! PURE: fault injection, configured per account through the control API.

use std::time::{Duration, SystemTime};

use serde::Deserialize;

use super::order::Delays;

/// An injected fault.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Fault {
    pub(super) fault: FaultKind,
    #[serde(default = "once")]
    times: u32,
    /// Restricts the fault to requests with this HTTP method.
    method: Option<String>,
    /// Delay in milliseconds, for faults that delay something.
    #[serde(default)]
    pub(super) ms: u64,
    /// HTTP status of an injected failure.
    #[serde(default = "unavailable")]
    pub(super) status: u16,
}

#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "snake_case")]
pub(super) enum FaultKind {
    /// Returns an error without executing the request.
    Fail,
    /// Executes the request, but returns an error.
    FailAfter,
    /// Executes the request, then closes the connection without a response.
    #[serde(rename = "lose_answer")]
    LoseResponse,
    /// Executes the request after a delay, even if the caller has disconnected.
    Delay,
    /// Omits one order update from the stream.
    DropUpdate,
    /// Fills half of an order, and the rest after a delay.
    PartFill,
    /// Completes a cancel only after a delay, as outside market hours.
    LateCancel,
    /// Fills an order after it was canceled.
    LateFill,
    /// Releases the shares of a canceled order only after a delay.
    LateShares,
    /// Keeps reporting the current positions for a while, even if they change.
    LatePositions,
    /// Rejects a request because the user has a competing session elsewhere.
    LoggedInElsewhere,
    /// Ends the broker session and starts a new one.
    NewSession,
    /// Returns an empty order list, as before the broker has loaded the orders.
    BlankList,
    /// Accepts an order and rejects it asynchronously.
    RefuseLater,
    /// Accepts a bracket's entry but rejects its exits.
    RefuseExits,
}

impl FaultKind {
    /// Returns whether the fault applies to the next HTTP request as a whole.
    fn affects_request(self) -> bool {
        matches!(
            self,
            Self::Fail | Self::FailAfter | Self::LoseResponse | Self::Delay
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
            fault.fault.affects_request() && matches
        })
    }

    /// Consumes a `DropUpdate` fault, and returns whether there was one.
    pub(super) fn take_dropped_update(&mut self) -> bool {
        self.take(FaultKind::DropUpdate)
    }

    /// Consumes a fault of this kind, and returns whether there was one.
    pub(super) fn take(&mut self, kind: FaultKind) -> bool {
        self.take_matching(|fault| fault.fault == kind).is_some()
    }

    /// Consumes the faults that affect a cancel at `now`, and returns the resulting delays.
    pub(super) fn take_cancel_delays(&mut self, now: SystemTime) -> Delays {
        let mut late = Delays::default();
        for (kind, then) in [
            (FaultKind::LateCancel, &mut late.cancel_at),
            (FaultKind::LateFill, &mut late.late_fill_at),
            (FaultKind::LateShares, &mut late.shares_released_at),
        ] {
            let fault = self.take_matching(|fault| fault.fault == kind);
            *then = fault.map(|fault| now + Duration::from_millis(fault.ms));
        }
        late
    }

    fn take_matching(&mut self, matches: impl Fn(&Fault) -> bool) -> Option<Fault> {
        self.0.retain(|fault| fault.times > 0);
        let fault = self.0.iter_mut().find(|fault| matches(fault))?;
        fault.times -= 1;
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
                .map(|fault| (fault.fault, fault.status))
        };
        assert_eq!(next("GET"), Some((FaultKind::Fail, 429)));
        assert_eq!(next("POST"), Some((FaultKind::LoseResponse, 503)));
        assert_eq!(next("POST"), Some((FaultKind::Fail, 429)));
        assert_eq!(next("POST"), None);
        assert_eq!(
            [faults.take_dropped_update(), faults.take_dropped_update()],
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
            (None, Delays::default())
        );
    }
}
