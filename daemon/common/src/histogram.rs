//! Lock-free latency histograms in the Prometheus style.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

/// Inclusive upper bounds of the buckets. Longer durations go into an extra overflow bucket.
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

/// A histogram of durations. Thread-safe, and cheapest when only one thread records.
#[derive(Debug, Default)]
pub struct Histogram {
    bucket_counts: [AtomicU64; BUCKET_BOUNDS.len() + 1],
    sum_nanos: AtomicU64,
}

/// The values of one or more histograms at a point in time.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct HistogramSnapshot {
    /// Upper bound of each bucket, with the number of samples at or below it.
    pub cumulative_buckets: Vec<(Duration, u64)>,
    /// Total number of samples.
    pub sample_count: u64,
    /// Sum of all samples, in seconds.
    pub sum_seconds: f64,
}

impl Histogram {
    /// Records one sample.
    pub fn record(&self, duration: Duration) {
        let bucket = BUCKET_BOUNDS.partition_point(|bound| *bound < duration);
        self.bucket_counts[bucket].fetch_add(1, Relaxed);
        // A `u64` of nanoseconds holds centuries.
        self.sum_nanos
            .fetch_add(duration.as_nanos() as u64, Relaxed);
    }
}

impl HistogramSnapshot {
    /// Returns a snapshot of the sum of several histograms.
    pub fn merge<'a>(histograms: impl IntoIterator<Item = &'a Histogram>) -> Self {
        let mut all = Self {
            cumulative_buckets: BUCKET_BOUNDS.map(|bound| (bound, 0)).into(),
            ..Self::default()
        };
        for histogram in histograms {
            let mut sum = 0;
            for (bucket, (_, cumulative)) in histogram
                .bucket_counts
                .iter()
                .zip(&mut all.cumulative_buckets)
            {
                sum += bucket.load(Relaxed);
                *cumulative += sum;
            }
            let overflow = histogram.bucket_counts[BUCKET_BOUNDS.len()].load(Relaxed);
            all.sample_count += sum + overflow;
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
            .cumulative_buckets
            .iter()
            .map(|(_, count)| *count)
            .collect();
        assert_eq!(cumulative[..4], [2, 4, 4, 5]);
        assert_eq!(cumulative[BUCKET_BOUNDS.len() - 1], 5);
        assert_eq!(snapshot.sample_count, 6);
        assert!((snapshot.sum_seconds - 20.005_001).abs() < 1e-9);
    }
}
