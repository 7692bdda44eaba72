//! Reads the CPU time and resident memory of processes from `/proc`.

use std::{fs, time::Instant};

use anyhow::{Context, Result};
use serde_json::{Value, json};

/// CPU time of the server and of the load generator at one instant.
pub(crate) struct CpuSample {
    server_pids: Vec<u32>,
    taken_at: Instant,
    server_cpu: CpuTime,
    load_generator_cpu: CpuTime,
}

/// Wall-clock and CPU time used between two samples.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CpuDelta {
    pub(crate) elapsed_secs: f64,
    server_cpu: CpuTime,
    load_generator_cpu: CpuTime,
}

/// CPU seconds used by all threads of a process, including exited ones.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct CpuTime {
    /// User time.
    user_secs: f64,
    /// User plus system time.
    total_secs: f64,
}

impl CpuSample {
    /// Takes a sample. The server's time is the sum over `server_pids`.
    pub(crate) fn take(server_pids: Vec<u32>) -> Result<Self> {
        let mut server_cpu = CpuTime::default();
        for pid in &server_pids {
            let one = read_cpu_time(*pid)?;
            server_cpu = CpuTime {
                user_secs: server_cpu.user_secs + one.user_secs,
                total_secs: server_cpu.total_secs + one.total_secs,
            };
        }
        let load_generator_cpu = read_cpu_time(std::process::id())?;
        Ok(Self {
            server_pids,
            taken_at: Instant::now(),
            server_cpu,
            load_generator_cpu,
        })
    }

    /// Returns the CPU time used since this sample. Wall-clock time is counted only up to `end`,
    /// when the work finished.
    pub(crate) fn cpu_used_until(&self, end: Instant) -> Result<CpuDelta> {
        let now = Self::take(self.server_pids.clone())?;
        let since = |now: CpuTime, then: CpuTime| CpuTime {
            user_secs: now.user_secs - then.user_secs,
            total_secs: now.total_secs - then.total_secs,
        };
        Ok(CpuDelta {
            elapsed_secs: (end - self.taken_at).as_secs_f64(),
            server_cpu: since(now.server_cpu, self.server_cpu),
            load_generator_cpu: since(now.load_generator_cpu, self.load_generator_cpu),
        })
    }
}

impl CpuDelta {
    /// Returns the server's CPU microseconds divided by `count`.
    pub(crate) fn server_cpu_micros_per_item(&self, count: u64) -> f64 {
        self.server_cpu.total_secs * 1e6 / count as f64
    }

    /// Returns the server's user-mode CPU microseconds divided by `count`.
    pub(crate) fn server_user_micros_per_item(&self, count: u64) -> f64 {
        self.server_cpu.user_secs * 1e6 / count as f64
    }

    /// Reports the duration and the average number of cores used by each side. If a thread of the
    /// load generator uses nearly a whole core, it may be the bottleneck.
    pub(crate) fn json_report(&self) -> Value {
        json!({
            "seconds": self.elapsed_secs,
            "server_cores": self.server_cpu.total_secs / self.elapsed_secs,
            "load_cores": self.load_generator_cpu.total_secs / self.elapsed_secs,
        })
    }
}

/// Reads a process's CPU time. The resolution is one clock tick, usually 10 ms.
fn read_cpu_time(pid: u32) -> Result<CpuTime> {
    let stat = read_proc_file(pid, "stat")?;
    parse_cpu_time(&stat).with_context(|| format!("process {pid} has no CPU time"))
}

/// Parses fields 14 and 15 of `proc_pid_stat(5)`. The name in field 2 may contain spaces and
/// parentheses, so counting starts after the last `)`.
fn parse_cpu_time(stat: &str) -> Option<CpuTime> {
    let (_, after_name) = stat.rsplit_once(')')?;
    let mut fields = after_name.split_ascii_whitespace().skip(11);
    let mut time = || {
        Some(fields.next()?.parse::<f64>().ok()? / rustix::param::clock_ticks_per_second() as f64)
    };
    let (user_secs, system) = (time()?, time()?);
    Some(CpuTime {
        user_secs,
        total_secs: user_secs + system,
    })
}

/// Reads a memory field in KiB: `VmRSS` for the resident size, `VmHWM` for its peak.
pub(crate) fn read_memory_kib(pid: u32, field: &str) -> Result<f64> {
    let status = read_proc_file(pid, "status")?;
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    let kib = line.and_then(|value| value.trim().strip_suffix(" kB")?.parse().ok());
    kib.with_context(|| format!("process {pid} has no {field}"))
}

fn read_proc_file(pid: u32, file: &str) -> Result<String> {
    let path = format!("/proc/{pid}/{file}");
    fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_stat_with_parentheses_in_process_name() {
        let stat = "7 (a) b (c) S 1 7 7 0 -1 4194560 90 0 0 0 250 125 0 0 20 0 1 0 5 9 9";
        let found = parse_cpu_time(stat).unwrap();
        assert_eq!(found.total_secs / found.user_secs, 1.5);
        assert_eq!(parse_cpu_time("7 (a) S 1 7 7"), None);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn reading_stats_works_for_own_pid_and_fails_for_unknown_pid() {
        let own = std::process::id();
        let resident = read_memory_kib(own, "VmRSS").unwrap();
        assert!(resident > 100.0 && read_memory_kib(own, "VmHWM").unwrap() >= resident / 2.0);
        CpuSample::take(vec![own, own])
            .unwrap()
            .cpu_used_until(Instant::now())
            .unwrap();
        let error = read_memory_kib(u32::MAX, "VmRSS").unwrap_err().to_string();
        assert!(error.contains("/proc/4294967295/status"), "{error}");
    }
}
