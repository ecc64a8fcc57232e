//! The URLs of a peer, and failover between them.

use parking_lot::Mutex;
use retcd_net::url::Url;

/// Parses a peer's URLs. Invalid ones are logged and skipped.
pub(super) fn parse_urls(id: u64, urls: &[String]) -> Vec<Url> {
    let parse = |url: &String| {
        let parsed = Url::parse(url);
        parsed.inspect_err(|error| {
            tracing::warn!(remote_peer_id = %format!("{id:x}"), %error, "ignored a peer URL");
        })
    };
    urls.iter().map(parse).filter_map(Result::ok).collect()
}

/// Picks the same URL until it fails, then moves to the next in round-robin order.
#[derive(Debug)]
pub(crate) struct UrlPicker {
    state: Mutex<(Vec<Url>, usize)>,
}

impl UrlPicker {
    pub(super) fn new(urls: Vec<Url>) -> Self {
        assert!(!urls.is_empty(), "a peer without URLs cannot be reached");
        Self { state: Mutex::new((urls, 0)) }
    }

    pub(super) fn update(&self, urls: Vec<Url>) {
        *self.state.lock() = (urls, 0);
    }

    pub(crate) fn len(&self) -> usize {
        self.state.lock().0.len()
    }

    pub(crate) fn contains(&self, url: &Url) -> bool {
        self.state.lock().0.contains(url)
    }

    pub(crate) fn to_strings(&self) -> Vec<String> {
        self.state.lock().0.iter().map(Url::to_string).collect()
    }

    pub(crate) fn pick(&self) -> Url {
        let (urls, picked) = &*self.state.lock();
        urls[*picked].clone()
    }

    /// Moves to the next URL after `url` has failed, unless another task has already done so.
    pub(crate) fn avoid(&self, url: &Url) {
        let (urls, picked) = &mut *self.state.lock();
        if urls[*picked] == *url {
            *picked = (*picked + 1) % urls.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_url_fails_over_to_the_next() {
        let parse = |text| Url::parse(text).unwrap();
        let (a, b) = (parse("http://a:1"), parse("http://b:1"));
        let picker = UrlPicker::new(vec![a.clone(), b.clone()]);
        assert_eq!(picker.pick(), a);
        picker.avoid(&a);
        // A repeated failure of `a` must not move the picker off `b`.
        picker.avoid(&a);
        assert_eq!(picker.pick(), b);
        picker.avoid(&b);
        assert_eq!(picker.pick(), a);
        picker.update(vec![b.clone()]);
        picker.avoid(&b);
        assert_eq!(picker.pick(), b);
    }
}
