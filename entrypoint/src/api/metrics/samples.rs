//! Collects metric samples and renders them. Unknown values are omitted, never reported as zero.

use std::borrow::Cow;
use std::collections::HashMap;
use std::fmt::Write;
use std::time::Duration;

use super::list::{ALL, Metric};

/// A label and its value.
pub(crate) type Label<'a> = (&'static str, &'a str);

#[derive(Clone, Debug, PartialEq)]
pub struct MetricSample {
    /// The labels that distinguish this sample from others of the same metric.
    pub labels: Vec<(&'static str, String)>,
    /// The sample's value, which is always finite.
    pub value: f64,
}

/// A type that converts to a metric value.
pub trait MetricValue {
    /// Converts to the `f64` that Prometheus and CloudWatch use.
    fn number(self) -> f64;
}

impl MetricValue for f64 {
    fn number(self) -> f64 {
        self
    }
}

impl MetricValue for u64 {
    fn number(self) -> f64 {
        // Exact up to 2^53 (8 PiB), and close enough above that.
        self as f64
    }
}

impl MetricValue for i64 {
    fn number(self) -> f64 {
        self as f64
    }
}

impl MetricValue for usize {
    fn number(self) -> f64 {
        self as f64
    }
}

impl MetricValue for bool {
    fn number(self) -> f64 {
        f64::from(u8::from(self))
    }
}

impl MetricValue for Duration {
    fn number(self) -> f64 {
        self.as_secs_f64()
    }
}

/// The samples of one scrape, by metric name.
#[derive(Debug, Default)]
pub struct MetricSamples {
    all: HashMap<&'static str, Vec<MetricSample>>,
}

impl MetricSamples {
    /// Adds a sample without labels. `None` adds nothing.
    pub fn put<F: MetricValue>(&mut self, metric: &'static Metric, value: Option<F>) {
        self.put_labeled(metric, &[], value);
    }

    /// Adds a sample with labels. `None` and non-finite values add nothing.
    pub fn put_labeled<F: MetricValue>(
        &mut self,
        metric: &'static Metric,
        labels: &[Label<'_>],
        value: Option<F>,
    ) {
        let value = value.map(MetricValue::number);
        let Some(value) = value.filter(|value| value.is_finite()) else {
            return;
        };
        let labels = labels
            .iter()
            .map(|(name, value)| (*name, (*value).to_owned()));
        let labels = labels.collect();
        let samples = self.all.entry(metric.name).or_default();
        samples.push(MetricSample { labels, value });
    }

    pub fn for_metric(&self, metric: &Metric) -> &[MetricSample] {
        self.all.get(metric.name).map_or(&[], Vec::as_slice)
    }

    /// Renders the Prometheus text format (0.0.4), in declaration order.
    ///
    /// This is handwritten because the library that Qdrant uses cannot write untyped metrics, and the OpenMetrics
    /// library writes counter names that `promtool check metrics` rejects.
    pub fn to_prometheus_text(&self) -> String {
        let mut text = String::with_capacity(16 << 10);
        for metric in ALL {
            let samples = self.for_metric(metric);
            if samples.is_empty() {
                continue;
            }
            let (name, kind) = (metric.name, metric.kind.name());
            // Writing to a String cannot fail, so the results are ignored.
            let _ = writeln!(text, "# HELP {name} {}\n# TYPE {name} {kind}", metric.help);
            for sample in samples {
                text.push_str(name);
                for (nth, (label, value)) in sample.labels.iter().enumerate() {
                    let sign = if nth == 0 { '{' } else { ',' };
                    let _ = write!(text, "{sign}{label}=\"{}\"", escaped(value));
                }
                if !sample.labels.is_empty() {
                    text.push('}');
                }
                let _ = writeln!(text, " {}", sample.value);
            }
        }
        text
    }
}

/// Escapes a label value, which may be user-supplied.
fn escaped(value: &str) -> Cow<'_, str> {
    match value.contains(['\\', '"', '\n']) {
        false => value.into(),
        true => value
            .replace('\\', "\\\\")
            .replace('"', "\\\"")
            .replace('\n', "\\n")
            .into(),
    }
}

#[cfg(test)]
mod tests {
    use super::super::list;
    use super::*;

    #[test]
    fn label_values_are_escaped() {
        let mut samples = MetricSamples::default();
        samples.put_labeled(&list::ALARM, &[("name", "a\"} 1\nb\\")], Some(1.0));
        let text = samples.to_prometheus_text();
        let last = text.lines().last().unwrap();
        assert_eq!(last, r#"entrypoint_alarm{name="a\"} 1\nb\\"} 1"#);
        assert_eq!(text.lines().count(), 3);
    }

    #[test]
    fn unknown_values_are_omitted() {
        let mut samples = MetricSamples::default();
        samples.put(&list::READY, None::<u64>);
        samples.put(&list::SET_AGE, Some(f64::NAN));
        assert_eq!(samples.to_prometheus_text(), "");
    }
}
