//! Runs the load generator against a fake server with injected faults, and checks its reports.
#![expect(
    clippy::unwrap_used,
    reason = "the helpers of a test fail by panic, as it does"
)]
#![cfg(target_os = "linux")]

mod fake;
mod tls;
mod wire;

use std::{net::SocketAddr, process::Command, time::Instant};

use fake::{FakeServer, Fault};
use serde_json::Value;

const CLIENT_COUNT: u64 = 20;
/// Arguments for a run with all clients in one room: two warm-up events per client, then ten
/// measured ones.
const SINGLE_ROOM_ARGS: &[&str] = &["--rate=500", "--warm-up=0.004", "--seconds=0.02"];
const ROOM_PER_CLIENT_ARGS: &[&str] = &[
    "--rooms=20",
    "--rate=4000",
    "--warm-up=0.01",
    "--seconds=0.05",
];
/// Arguments for a run with each client in three of six rooms: one warm-up batch, then ten measured
/// ones.
const OVERLAPPING_ROOMS_ARGS: &[&str] = &[
    "--rooms=6",
    "--rooms-per-client=3",
    "--batch=8",
    "--rate=4000",
    "--warm-up=0.002",
    "--seconds=0.02",
];

/// Runs the load generator. Returns its report, together with its stderr if it fails.
fn run_load_generator(
    target: SocketAddr,
    command: &str,
    more: &[&str],
) -> Result<Value, (Value, String)> {
    let mut load_generator = Command::new(env!("CARGO_BIN_EXE_tidings-load"));
    // Connect one client at a time, so that the fault hits the first client.
    let concurrency = if more.contains(&"--retry") { 20 } else { 1 };
    load_generator.args([command, "--path=/live/", "--clients=20"]);
    load_generator.arg(format!("--concurrency={concurrency}"));
    load_generator.args([
        r#"--auth={"userId":"u{n}"}"#,
        r#"--subscribe=["subscribe:bench",{rooms}]"#,
    ]);
    load_generator
        .arg(format!("--target={target}"))
        .arg(format!("--pid={}", std::process::id()));
    if command != "connect" {
        let path = if more.contains(&"--stream") {
            "stream"
        } else {
            "emit"
        };
        load_generator
            .arg(format!("--emit-url=http://{target}/{path}"))
            .arg("--emit-header=X-Key: k");
        load_generator.arg(r#"--emit-body={"ts":{now},"symbol":"S{room}","seq":{seq}}"#);
    }
    let output = load_generator.args(more).output().unwrap();
    let report = serde_json::from_slice(&output.stdout).unwrap_or(Value::Null);
    match output.status.success() {
        true => Ok(report),
        false => Err((report, String::from_utf8(output.stderr).unwrap())),
    }
}

/// Runs `command` against a new fake server. Only a run that waits for something that never
/// arrives gets a short grace period. Others keep the default, so that a slow machine cannot change
/// their result.
fn run_with_fault(fault: Fault, command: &str, more: &[&str]) -> Result<Value, (Value, String)> {
    let grace: &[&str] = match fault {
        // A conflated run ends when events stop arriving, however many are missing.
        _ if more.contains(&"--conflated") => &[],
        Fault::DropEvent
        | Fault::StopDelivering
        | Fault::DeliverOnlyNewest
        | Fault::IgnoreProbes => &["--grace=0.5"],
        _ => &[],
    };
    run_load_generator(FakeServer::start(fault), command, &[more, grace].concat())
}

fn run_emit_scenario(fault: Fault, more: &[&[&str]]) -> Result<Value, (Value, String)> {
    run_with_fault(fault, "emit", &more.concat())
}

#[test]
fn run_against_fault_free_server_is_always_valid() {
    let (batch, stream, unpaced) = (
        &["--batch=4"][..],
        &["--stream", "--batch=4"][..],
        &["--rate=0", "--undelivered=60"][..],
    );
    for (rooms, emits, deliveries) in [
        (SINGLE_ROOM_ARGS, 10, 10 * CLIENT_COUNT),
        (ROOM_PER_CLIENT_ARGS, 200, 200),
        (OVERLAPPING_ROOMS_ARGS, 80, 0),
    ] {
        let report = run_emit_scenario(Fault::None, &[rooms]).unwrap();
        assert_eq!(report["emits"], emits, "{report}");
        assert_eq!(
            report["deliveries"], report["deliveries_unconflated"],
            "{report}"
        );
        assert!(
            deliveries == 0 || report["deliveries"] == deliveries,
            "{report}"
        );
        for pointer in ["/latency_us/p50", "/answer_us/p50", "/seconds"] {
            assert!(
                report.pointer(pointer).unwrap().as_f64() > Some(0.0),
                "{pointer} {report}"
            );
        }
    }
    for mode in [batch, stream] {
        run_emit_scenario(Fault::None, &[ROOM_PER_CLIENT_ARGS, mode]).unwrap();
    }
    for rooms in [SINGLE_ROOM_ARGS, ROOM_PER_CLIENT_ARGS] {
        let rooms: Vec<&str> = rooms
            .iter()
            .filter(|option| !option.starts_with("--rate"))
            .copied()
            .collect();
        run_emit_scenario(Fault::None, &[&rooms[..], unpaced]).unwrap();
    }
}

#[test]
fn detects_delivery_faults_for_all_layouts_and_modes() {
    let stream = [ROOM_PER_CLIENT_ARGS, &["--stream", "--batch=4"]].concat();
    for rooms in [
        SINGLE_ROOM_ARGS,
        ROOM_PER_CLIENT_ARGS,
        OVERLAPPING_ROOMS_ARGS,
        &stream,
    ] {
        for (fault, report_key) in [
            (Fault::DuplicateEvent, "repeated"),
            (Fault::SwapEvents, "out_of_order"),
            (Fault::DropEvent, "inexact_clients"),
            (Fault::StopDelivering, "newest_missing"),
            (Fault::SendEventToWrongClient, "inexact_clients"),
            (Fault::CloseConnection, "lost"),
        ] {
            if rooms == OVERLAPPING_ROOMS_ARGS && fault == Fault::SwapEvents {
                // Swapping events of different rooms is not a fault.
                continue;
            }
            let (report, _) = run_emit_scenario(fault, &[rooms]).unwrap_err();
            assert!(
                report[report_key] != 0 && !report[report_key].is_null(),
                "{fault:?} {report}"
            );
        }
        let (_, error) = run_emit_scenario(Fault::FailEmit, &[rooms]).unwrap_err();
        assert!(error.starts_with("tidings-load: emit refused: "), "{error}");
    }
}

#[test]
fn skipped_events_fail_run_without_conflated_flag() {
    let conflated = &["--conflated"][..];
    for fault in [
        Fault::DeliverOnlyNewest,
        Fault::DropEvent,
        Fault::DuplicateEvent,
    ] {
        run_emit_scenario(fault, &[OVERLAPPING_ROOMS_ARGS, conflated]).unwrap();
    }
    assert!(run_emit_scenario(Fault::DeliverOnlyNewest, &[OVERLAPPING_ROOMS_ARGS]).is_err());
    let (report, _) =
        run_emit_scenario(Fault::StopDelivering, &[OVERLAPPING_ROOMS_ARGS, conflated]).unwrap_err();
    assert!(
        matches!(report["newest_missing"].as_u64(), Some(1..=3)),
        "{report}"
    );
    let (report, _) =
        run_emit_scenario(Fault::SwapEvents, &[SINGLE_ROOM_ARGS, conflated]).unwrap_err();
    assert_eq!(report["out_of_order"], 1, "{report}");
}

#[test]
fn run_fails_unless_probes_are_acked() {
    let probes = &["--probes=4", "--probe-interval-ms=50"][..];
    let started_at = Instant::now();
    let report = run_emit_scenario(Fault::None, &[SINGLE_ROOM_ARGS, probes]).unwrap();
    // Each probe is sent at least once, and at most once in each interval.
    let intervals = started_at.elapsed().as_millis() / 50 + 1;
    let acks = u128::from(report["probes"]["acks"].as_u64().unwrap());
    assert!((4..=4 * intervals).contains(&acks), "{report}");
    assert!(report["ack_us"]["p50"].as_f64() > Some(0.0), "{report}");
    let (report, _) =
        run_emit_scenario(Fault::RejectProbes, &[SINGLE_ROOM_ARGS, probes]).unwrap_err();
    assert_eq!(report["probes"]["refused"], report["probes"]["acks"]);
    let (report, _) =
        run_emit_scenario(Fault::IgnoreProbes, &[SINGLE_ROOM_ARGS, probes]).unwrap_err();
    assert_eq!(report["probes"]["missing"], 4);
}

#[test]
fn rejected_client_fails_run_unless_retry_is_set() {
    let (_, error) = run_emit_scenario(Fault::RejectConnects(1), &[SINGLE_ROOM_ARGS]).unwrap_err();
    assert!(
        error.contains("after 0 were ready") && error.contains("no room"),
        "{error}"
    );
    let connect = |fault, more: &[&str]| run_with_fault(fault, "connect", more);
    let report = connect(Fault::None, &["--retry"]).unwrap();
    assert_eq!(
        (&report["ready"], &report["refused"]),
        (&20.into(), &0.into())
    );
    assert!(connect(Fault::RejectConnects(3), &[]).is_err());
    let report = connect(Fault::RejectConnects(3), &["--retry"]).unwrap();
    assert_eq!(
        (&report["ready"], &report["refused"]),
        (&20.into(), &3.into())
    );
    assert!(
        report["ready_us"]["max"].as_f64() >= Some(100_000.0),
        "time to ready must include retry delays: {report}"
    );
    let in_time = ["--retry", "--connect-timeout=1.5"];
    let (report, _) = connect(Fault::RejectConnects(u64::MAX), &in_time).unwrap_err();
    assert_eq!(report["ready"], 0);
    let (report, _) = connect(Fault::IgnoreSubscribe, &in_time).unwrap_err();
    assert_eq!(report["refused"], 0, "{report}");
}

#[test]
fn idle_scenario_measures_memory_and_verifies_flood() {
    let options = [
        "--settle=0.01",
        "--flood=30",
        "--flood-settle=0.02",
        "--undelivered=20",
    ];
    let idle = |fault| run_with_fault(fault, "idle", &options);
    let report = idle(Fault::None).unwrap();
    assert!(report["empty_kib"].as_f64() > Some(100.0), "{report}");
    assert!(
        report["after_flood"]["peak_kib_per_connection"].is_number(),
        "{report}"
    );
    assert!(idle(Fault::DuplicateEvent).is_err());
}
