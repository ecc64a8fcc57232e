//! The TLS flags.

use retcd_client::Tls;
use retcd_command_line::{Failure, Flags};
use retcd_go_format::os_error;
use retcd_go_format::stray::shown_value;

/// The TLS settings of the flags.
#[derive(Debug, Clone, Default)]
pub(crate) struct Security {
    /// Files; empty for none.
    pub(crate) cert: String,
    pub(crate) key: String,
    pub(crate) authorities: String,
    /// Whether connections are encrypted only if an endpoint or a file requires it.
    pub(crate) is_insecure: bool,
    pub(crate) skips_verification: bool,
    /// The name that the certificate must have, if not that of the endpoint; empty for none.
    pub(crate) server_name: String,
}

impl Security {
    pub(crate) fn read(flags: &Flags) -> Result<Self, Failure> {
        for name in ["cert", "key", "cacert"] {
            if flags.is_changed(name) && flags.text(name).is_empty() {
                return Err(Failure::bad_args(format!(
                    "empty string is passed to --{name} option"
                )));
            }
        }
        let is_discovery_secure = !flags.bool("insecure-discovery");
        Ok(Security {
            cert: flags.text("cert").to_owned(),
            key: flags.text("key").to_owned(),
            authorities: flags.text("cacert").to_owned(),
            is_insecure: flags.bool("insecure-transport"),
            skips_verification: flags.bool("insecure-skip-tls-verify"),
            server_name: if is_discovery_secure {
                flags.text("discovery-srv").to_owned()
            } else {
                String::new()
            },
        })
    }

    /// `None` when the endpoints decide by their scheme, without anything special.
    pub(crate) fn tls(&self, endpoints: &[String]) -> Result<Option<Tls>, Failure> {
        if self.cert.is_empty() != self.key.is_empty() {
            return Err(Failure::bad_args(format!(
                "KeyFile and CertFile must both be present[key: {}, cert: {}]",
                shown_value(&self.key),
                shown_value(&self.cert)
            )));
        }
        for file in [&self.authorities, &self.cert, &self.key] {
            require_readable(file)?;
        }
        let has_files = !self.cert.is_empty() || !self.authorities.is_empty();
        let is_wanted = has_files || !self.is_insecure;
        let is_everywhere = endpoints.iter().all(|endpoint| {
            endpoint
                .split_once("://")
                .is_some_and(|(scheme, _)| scheme.eq_ignore_ascii_case("https"))
        });
        let is_demanded = is_wanted || self.skips_verification && is_everywhere;
        if !is_demanded {
            return Ok(None);
        }
        let mut tls = Tls::new();
        if !self.authorities.is_empty() {
            tls = tls.ca_file(&self.authorities);
        }
        if !self.cert.is_empty() {
            tls = tls.identity_files(&self.cert, &self.key);
        }
        if !self.server_name.is_empty() {
            tls = tls.server_name(&self.server_name);
        }
        if self.skips_verification {
            tls = tls.insecure_skip_verify();
        }
        Ok(Some(tls))
    }
}

/// The error, with Go's text, if a file cannot be read. An empty name means no file.
fn require_readable(file: &str) -> Result<(), Failure> {
    if file.is_empty() {
        return Ok(());
    }
    retcd_api::certificates::read_file(file.as_ref()).map(|_| ()).map_err(|error| {
        Failure::bad_args(format!("open {}: {}", shown_value(file), os_error(&error)))
    })
}
