//! Parser of the flag `--auth-token`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use retcd_go_format::duration;

use super::jwt::{Error, Method, Options};

/// The value of `--auth-token`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AuthToken {
    None,
    Simple,
    Signed(Options),
}

/// The default of the option `ttl`.
const SIGNED_TTL: Duration = Duration::from_secs(300);

impl AuthToken {
    /// Parses `simple`, `jwt,pub-key=F,priv-key=F,sign-method=M,ttl=D`, or an empty text. Unknown options are ignored
    /// with a warning.
    pub fn parse(text: &str) -> Result<Self, Error> {
        let (kind, rest) =
            text.split_once(',').map_or((text, None), |(kind, rest)| (kind, Some(rest)));
        let mut options = BTreeMap::new();
        for option in rest.into_iter().flat_map(|rest| rest.split(',')) {
            let (name, value) = option.split_once('=').ok_or(Error::Options)?;
            if value.contains('=') || options.insert(name, value).is_some() {
                return Err(Error::Options);
            }
        }
        match kind {
            "" => Ok(AuthToken::None),
            "simple" => Ok(AuthToken::Simple),
            "jwt" => Self::signed(&options).map(AuthToken::Signed),
            _ => Err(Error::Options),
        }
    }

    fn signed(options: &BTreeMap<&str, &str>) -> Result<Options, Error> {
        let known = ["sign-method", "pub-key", "priv-key", "ttl"];
        let unknown: Vec<_> = options.keys().filter(|name| !known.contains(name)).collect();
        if !unknown.is_empty() {
            tracing::warn!(keys = ?unknown, "unknown JWT options");
        }
        let get = |name| options.get(name).copied().unwrap_or_default();
        let file = |name| Some(get(name)).filter(|path| !path.is_empty()).map(PathBuf::from);
        let ttl = match get("ttl") {
            "" => SIGNED_TTL,
            text => duration::parse(text).map_err(|_| Error::Options)?,
        };
        let method = Method::parse(get("sign-method")).ok_or(Error::Options)?;
        Ok(Options { method, public_key: file("pub-key"), private_key: file("priv-key"), ttl })
    }
}
