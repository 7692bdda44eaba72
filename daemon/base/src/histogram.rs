//! How long something takes, counted by duration: what Prometheus calls a histogram.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

/// The upper bounds of the buckets. What takes longer than the last is in one more.
pub const BUCKET_BOUNDS: [Duration; 13] = [
    Duration::from_micros(500),
    Duration::from_millis(1),
    Duration::from_micros(2500),
    Duration::from_millis(5),
    Duration::from_millis(10),
    Duration::from_millis(25),
    Duration::from_millis(50),
    Duration::from_millis(100),
    Duration::from_millis(250),
    Duration::from_millis(500),
    Duration::from_secs(1),
    Duration::from_millis(2500),
    Duration::from_secs(10),
];

/// Counts durations. Cheap where one thread counts; others may, too.
#[derive(Debug, Default)]
pub struct Histogram {
    buckets: [AtomicU64; BUCKET_BOUNDS.len() + 1],
    sum_nanos: AtomicU64,
}

/// What was counted up to some moment.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct HistogramSnapshot {
    /// Times, and how many took at most so long.
    pub cumulative: Vec<(Duration, u64)>,
    /// How many there were.
    pub count: u64,
    /// How long all of them took together.
    pub sum_seconds: f64,
}

impl Histogram {
    /// One took so long.
    pub fn record(&self, duration: Duration) {
        let bucket = BUCKET_BOUNDS.partition_point(|bound| *bound < duration);
        self.buckets[bucket].fetch_add(1, Relaxed);
        // Centuries fit.
        self.sum_nanos
            .fetch_add(duration.as_nanos() as u64, Relaxed);
    }
}

impl HistogramSnapshot {
    /// What several have counted.
    pub fn merge<'a>(histograms: impl IntoIterator<Item = &'a Histogram>) -> Self {
        let mut all = Self {
            cumulative: BUCKET_BOUNDS.map(|bound| (bound, 0)).into(),
            ..Self::default()
        };
        for histogram in histograms {
            let mut sum = 0;
            for (bucket, (_, cumulative)) in histogram.buckets.iter().zip(&mut all.cumulative) {
                sum += bucket.load(Relaxed);
                *cumulative += sum;
            }
            let overflow = histogram.buckets[BUCKET_BOUNDS.len()].load(Relaxed);
            all.count += sum + overflow;
            all.sum_seconds += histogram.sum_nanos.load(Relaxed) as f64 / 1e9;
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_bounds_are_inclusive() {
        let (one, other) = (Histogram::default(), Histogram::default());
        for micros in [0, 500, 501, 1000, 20_000_000] {
            one.record(Duration::from_micros(micros));
        }
        other.record(Duration::from_millis(3));
        let snapshot = HistogramSnapshot::merge([&one, &other]);
        let cumulative: Vec<u64> = snapshot
            .cumulative
            .iter()
            .map(|(_, count)| *count)
            .collect();
        assert_eq!(cumulative[..4], [2, 4, 4, 5]);
        assert_eq!(cumulative[BUCKET_BOUNDS.len() - 1], 5);
        assert_eq!(snapshot.count, 6);
        assert!((snapshot.sum_seconds - 20.005_001).abs() < 1e-9);
    }
}
