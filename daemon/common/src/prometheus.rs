//! Rendering of metrics in the Prometheus text format.
//!
//! The programs count in plain numbers, and a new `metrics` registry is filled from them for each
//! scrape. A series that is no longer reported therefore disappears.

use metrics::{Label, counter, describe_counter, describe_gauge, gauge, with_local_recorder};
use metrics_exporter_prometheus::{
    LabelSet, PrometheusBuilder, PrometheusRecorder,
    formatting::{write_help_line, write_metric_line, write_type_line},
};

use crate::histogram::HistogramSnapshot;

/// Content type of version 0.0.4 of the text format. See prometheus.io, "Exposition formats".
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Collects the metric families of one scrape.
pub struct MetricsPage {
    /// Prefix of all metric names.
    name_prefix: &'static str,
    /// Counters and gauges.
    registry: PrometheusRecorder,
    /// Families that the registry cannot render: pre-bucketed histograms, and families without
    /// samples.
    prerendered_families: Vec<String>,
}

/// Renders the metrics that `fill` adds. Runs on a blocking thread, since it takes a few
/// milliseconds.
pub async fn render_page(
    name_prefix: &'static str,
    fill: impl FnOnce(&mut MetricsPage) + Send + 'static,
) -> String {
    let page = tokio::task::spawn_blocking(move || {
        let mut page = MetricsPage {
            name_prefix,
            registry: PrometheusBuilder::new().build_recorder(),
            prerendered_families: Vec::new(),
        };
        fill(&mut page);
        page.render()
    });
    page.await.expect("rendering metrics does not panic")
}

impl MetricsPage {
    /// Adds a metric without labels. It is a counter if `name` ends in `_total`, and a gauge
    /// otherwise.
    pub fn add_metric(&mut self, name: &str, help: &'static str, value: f64) {
        self.add_family(name, help, [], [([""; 0], value)]);
    }

    /// Adds a counter or gauge with one sample per combination of label values.
    pub fn add_family<const N: usize, V: ToString>(
        &mut self,
        name: &str,
        help: &'static str,
        labels: [&'static str; N],
        samples: impl IntoIterator<Item = ([V; N], f64)>,
    ) {
        let full = format!("{}{name}", self.name_prefix);
        let is_counter = name.ends_with("_total");
        let mut samples = samples.into_iter().peekable();
        if samples.peek().is_none() {
            let kind = if is_counter { "counter" } else { "gauge" };
            self.prerendered_families
                .push(format_family_header(&full, kind, help));
        }
        with_local_recorder(&self.registry, || {
            match is_counter {
                true => describe_counter!(full.clone(), help),
                false => describe_gauge!(full.clone(), help),
            }
            for (values, value) in samples {
                let values = values.iter().map(V::to_string);
                let labels = labels.into_iter().zip(values);
                let labels: Vec<Label> = labels.map(|(name, it)| Label::new(name, it)).collect();
                match is_counter {
                    true => counter!(full.clone(), labels).absolute(value as u64),
                    false => gauge!(full.clone(), labels).set(value),
                }
            }
        });
    }

    /// Adds a histogram of durations.
    pub fn add_histogram(&mut self, name: &str, help: &'static str, snapshot: &HistogramSnapshot) {
        let name = format!("{}{name}", self.name_prefix);
        let mut text = format_family_header(&name, "histogram", help);
        let none = LabelSet::from_key_and_global(&"".into(), &Default::default());
        let mut line = |part, bound: Option<(_, String)>, value: String| {
            write_metric_line(&mut text, &name, Some(part), &none, bound, value, None);
        };
        for (bound, count) in &snapshot.cumulative_buckets {
            let bound = bound.as_secs_f64().to_string();
            line("bucket", Some(("le", bound)), count.to_string());
        }
        let all = snapshot.sample_count.to_string();
        line("bucket", Some(("le", "+Inf".to_owned())), all.clone());
        line("sum", None, snapshot.sum_seconds.to_string());
        line("count", None, all);
        self.prerendered_families.push(text);
    }

    /// Renders all families sorted by name, since the registry's order is arbitrary.
    fn render(self) -> String {
        let text = self.registry.handle().render();
        let sorted = text.split_terminator("\n\n").map(|family| {
            let mut lines: Vec<&str> = family.lines().collect();
            lines.sort_unstable();
            lines.join("\n") + "\n"
        });
        let mut families: Vec<String> = sorted.chain(self.prerendered_families).collect();
        families.sort_unstable();
        families.join("\n")
    }
}

/// Returns the `# HELP` and `# TYPE` lines of a metric family.
fn format_family_header(name: &str, kind: &str, help: &str) -> String {
    let mut text = String::new();
    write_help_line(&mut text, name, None, None, help);
    write_type_line(&mut text, name, None, None, kind);
    text
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn renders_all_metric_types() {
        let text = render_page("t_", |page| {
            page.add_family(
                "peers",
                "Those \\ that\nthere are.",
                ["peer"],
                [([""; 1], 0.0); 0],
            );
            page.add_metric("b_seconds", "How long.", 0.25);
            let shards = (0..3).map(|shard| ([shard], 9e15 + f64::from(shard)));
            page.add_family("a_total", "How many.", ["shard"], shards);
            let urls = [(["a \"b\"\\", "x"], 7.0)];
            page.add_family("c", "By two.", ["url", "outcome"], urls);
            let snapshot = HistogramSnapshot {
                cumulative_buckets: vec![
                    (Duration::from_micros(500), 1),
                    (Duration::from_secs(1), 2),
                ],
                sample_count: 3,
                sum_seconds: 2.5,
            };
            page.add_histogram("d_seconds", "In buckets.", &snapshot);
        });
        let expected = r#"# HELP t_a_total How many.
# TYPE t_a_total counter
t_a_total{shard="0"} 9000000000000000
t_a_total{shard="1"} 9000000000000001
t_a_total{shard="2"} 9000000000000002

# HELP t_b_seconds How long.
# TYPE t_b_seconds gauge
t_b_seconds 0.25

# HELP t_c By two.
# TYPE t_c gauge
t_c{url="a \"b\"\\",outcome="x"} 7

# HELP t_d_seconds In buckets.
# TYPE t_d_seconds histogram
t_d_seconds_bucket{le="0.0005"} 1
t_d_seconds_bucket{le="1"} 2
t_d_seconds_bucket{le="+Inf"} 3
t_d_seconds_sum 2.5
t_d_seconds_count 3

# HELP t_peers Those \\ that\nthere are.
# TYPE t_peers gauge
"#;
        assert_eq!(text.await, expected);
    }
}
