//! PURE: faults that were asked for: what is to go wrong, and how often.

use std::time::{Duration, SystemTime};

use serde::Deserialize;

use super::order::Delays;

/// One thing that is to go wrong.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Fault {
    pub(super) fault: FaultKind,
    #[serde(default = "once")]
    times: u32,
    /// Only requests with this method.
    method: Option<String>,
    /// How late a request is.
    #[serde(default)]
    pub(super) ms: u64,
    /// What a failure is answered with.
    #[serde(default = "unavailable")]
    pub(super) status: u16,
}

#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "snake_case")]
pub(super) enum FaultKind {
    /// Nothing is done, and the answer says so.
    Fail,
    /// It is done, and the answer says that it failed.
    FailAfter,
    /// It is done, and the connection ends without an answer.
    #[serde(rename = "lose_answer")]
    LoseResponse,
    /// It is done later, even if nobody waits any more.
    Delay,
    /// The stream says nothing of something that happened.
    DropUpdate,
    /// Only half of an order is filled, and the rest later.
    PartFill,
    /// A cancel ends its order only later: off hours it waits for the open.
    LateCancel,
    /// An order that was canceled is filled all the same.
    LateFill,
    /// The shares of an order that was canceled can be sold again only later.
    LateShares,
    /// What is held is shown as it is now.
    LatePositions,
    /// The user has logged in elsewhere, and a request is refused for that.
    LoggedInElsewhere,
    /// The session ends, and another one begins.
    NewSession,
    /// The list of orders is empty, as long as the broker does not know them yet.
    BlankList,
    /// An order is taken, and refused a moment later.
    RefuseLater,
    /// An order is taken without its exits.
    RefuseExits,
}

impl FaultKind {
    /// Whether it happens to the request that comes next.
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

/// All that is to go wrong with one account.
#[derive(Debug, Default)]
pub(super) struct FaultQueue(Vec<Fault>);

impl FaultQueue {
    pub(super) fn add(&mut self, fault: Fault) {
        self.0.push(fault);
    }

    /// What goes wrong with this request.
    pub(super) fn take_for_request(&mut self, method: &str) -> Option<Fault> {
        self.take_matching(|fault| {
            let matches = fault.method.as_ref().is_none_or(|only| only == method);
            fault.fault.affects_request() && matches
        })
    }

    /// Whether the stream is silent about what happened now.
    pub(super) fn take_dropped_update(&mut self) -> bool {
        self.take(FaultKind::DropUpdate)
    }

    /// Whether this happens now.
    pub(super) fn take(&mut self, kind: FaultKind) -> bool {
        self.take_matching(|fault| fault.fault == kind).is_some()
    }

    /// What comes late after an order is canceled now.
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
