//! A member's metrics, parsed from Prometheus's text format.

#[derive(Debug, Clone, Default)]
pub struct Metrics {
    pub samples: Vec<Sample>,
}

#[derive(Debug, Clone)]
pub struct Sample {
    pub name: String,
    /// Names and values. Escape sequences in values are kept.
    pub labels: Vec<(String, String)>,
    pub value: f64,
}

impl Metrics {
    /// Ignores comments and malformed lines.
    pub fn parse(page: &str) -> Self {
        let lines = page.lines().filter(|line| !line.starts_with('#'));
        Metrics { samples: lines.filter_map(Sample::parse).collect() }
    }

    pub fn named(&self, name: &str) -> impl Iterator<Item = &Sample> {
        self.samples.iter().filter(move |sample| sample.name == name)
    }

    /// The sum of a metric over all its labels; `None` if it is absent.
    pub fn sum(&self, name: &str) -> Option<f64> {
        self.named(name).map(|sample| sample.value).reduce(|sum, value| sum + value)
    }

    /// As [`sum`](Self::sum), rounded towards zero.
    #[expect(clippy::cast_possible_truncation, reason = "the conversion saturates")]
    pub fn integer(&self, name: &str) -> Option<i64> {
        self.sum(name).map(|sum| sum as i64)
    }

    /// The sample with this value of a label, rounded towards zero.
    #[expect(clippy::cast_possible_truncation, reason = "the conversion saturates")]
    pub(crate) fn integer_with(&self, name: &str, label: &str, value: &str) -> Option<i64> {
        let sample = self.named(name).find(|sample| sample.label(label) == Some(value))?;
        Some(sample.value as i64)
    }

    /// The values of a label in the samples that are above 0.
    pub fn active(&self, name: &str, label: &str) -> impl Iterator<Item = &str> {
        self.named(name)
            .filter(|sample| sample.value > 0.0)
            .filter_map(move |sample| sample.label(label))
    }

    /// The program and its version, such as "etcd 3.6.5".
    pub fn release(&self) -> Option<String> {
        if let Some(version) = self.active("retcd_build_info", "version").next() {
            return Some(format!("retcd {version}"));
        }
        Some(format!("etcd {}", self.active("etcd_server_version", "server_version").next()?))
    }
}

impl Sample {
    pub fn label(&self, name: &str) -> Option<&str> {
        self.labels.iter().find(|(label, _)| label == name).map(|(_, value)| value.as_str())
    }

    fn parse(line: &str) -> Option<Self> {
        let (name, mut rest) = line.split_at(line.find(['{', ' '])?);
        let mut labels = Vec::new();
        while let Some((label, tail)) =
            rest.strip_prefix(['{', ',']).and_then(|it| it.split_once("=\""))
        {
            let mut is_escaped = false;
            let end = tail.bytes().position(|byte| {
                let is_end = byte == b'"' && !is_escaped;
                is_escaped = byte == b'\\' && !is_escaped;
                is_end
            })?;
            labels.push((label.to_owned(), tail[..end].to_owned()));
            rest = &tail[end + 1..];
        }
        let value = rest.split(' ').nth(1)?.parse().ok()?;
        Some(Sample { name: name.to_owned(), labels, value })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_are_summed_over_labels() {
        let page = "# HELP a_total a\n# TYPE a_total counter\na_total{x=\"1\",y=\"}\"} 2\na_total{x=\"2\"} 3.5\n\
                    a_total_other 9\nb 1.5e+08 1700000000\n";
        let sums = ["a_total", "b", "c"].map(|name| Metrics::parse(page).sum(name));
        assert_eq!(sums, [Some(5.5), Some(1.5e8), None]);
    }

    #[test]
    fn label_values_may_contain_quotes_and_backslashes() {
        let metrics = Metrics::parse(r#"a{x="\"} 7,\\",y="z"} 2"#);
        assert_eq!((metrics.integer("a"), metrics.active("a", "y").next()), (Some(2), Some("z")));
        assert!(Metrics::parse("a{x=\"open 1").samples.is_empty());
    }
}
