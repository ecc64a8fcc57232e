//! Parameters in the query of a URL.

/// The query of a URL, without its question mark.
pub(super) struct Query<'a>(pub(super) &'a str);

impl Query<'_> {
    /// The values of a parameter, in order. A parameter without `=` has an empty value.
    pub(super) fn values(&self, name: &str) -> impl Iterator<Item = String> {
        let pairs = form_urlencoded::parse(self.0.as_bytes());
        pairs.filter(move |(key, _)| key == name).map(|(_, value)| value.into_owned())
    }
}
