//! Makes clients with the settings of the global flags.

use std::time::Duration;

use retcd_client::{Client, Error, Tls};
use retcd_health::Shell;

use crate::security::Security;

/// The global flags that configure a client, apart from TLS and the login.
#[derive(Clone, Default)]
pub(crate) struct Config {
    pub(crate) endpoints: Vec<String>,
    pub(crate) dial_timeout: Duration,
    pub(crate) keepalive_time: Duration,
    pub(crate) keepalive_timeout: Duration,
    pub(crate) request_bytes_max: usize,
    pub(crate) response_bytes_max: usize,
    pub(crate) token: Option<String>,
}

/// The settings of a command's clients, and its login.
#[derive(Clone)]
pub(crate) struct Connector {
    pub(crate) config: Config,
    pub(crate) tls: Option<Tls>,
    /// The flags from which `tls` was made.
    pub(crate) security: Security,
    /// The client of all endpoints. The others act as its user.
    pub(crate) client: Client,
    pub(crate) command_timeout: Duration,
    /// Whether requests carry a token or a password.
    pub(crate) has_secret: bool,
    /// The user and the password, for a login at a single endpoint.
    pub(crate) login: Option<(String, String)>,
    /// How a printed command gets the same settings.
    pub(crate) shell: Shell,
}

impl Connector {
    /// Whether a URL of the member list may be called unasked. A secret that is given for endpoints with TLS is not sent without.
    pub(crate) fn may_call(&self, url: &str) -> bool {
        !self.has_secret
            || self.is_encrypted(url)
            || !self.config.endpoints.iter().all(|given| self.is_encrypted(given))
    }

    /// Whether connections to an endpoint use TLS.
    pub(crate) fn is_encrypted(&self, endpoint: &str) -> bool {
        let scheme = endpoint.split(':').next().unwrap_or_default().to_ascii_lowercase();
        ["https", "unixs"].contains(&&*scheme) || scheme != "http" && self.tls.is_some()
    }

    /// A client with connections of its own, and without a time limit.
    pub(crate) fn client_of(&self, endpoints: &[String]) -> Result<Client, Error> {
        let config = Config { endpoints: endpoints.to_vec(), ..self.config.clone() };
        Ok(build(&config, self.tls.as_ref())?.with_login_of(&self.client))
    }
}

/// A client that has not logged in.
pub(crate) fn build(config: &Config, tls: Option<&Tls>) -> Result<Client, Error> {
    // Commands without a time limit wait for a cluster, as in etcd, unless waiting cannot help.
    let mut builder = Client::builder(&config.endpoints)
        .connect_timeout(Duration::MAX)
        .fail_fast()
        .dial_timeout(config.dial_timeout)
        .keep_alive(config.keepalive_time, config.keepalive_timeout)
        .size_limits(config.request_bytes_max, config.response_bytes_max);
    if let Some(token) = &config.token {
        builder = builder.token(token);
    }
    match tls {
        Some(tls) => builder.tls(tls.clone()).build(),
        None => builder.build(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_not_sent_with_less_encryption_than_it_was_given_for() {
        let may_call = |given: &str, has_secret, url| {
            let config = Config { endpoints: vec![given.to_owned()], ..Config::default() };
            let tls = Some(Tls::new().insecure_skip_verify());
            let client = build(&config, tls.as_ref()).unwrap();
            let security = Security::default();
            Connector {
                config,
                tls,
                security,
                client,
                command_timeout: Duration::ZERO,
                has_secret,
                login: None,
                shell: Shell::default(),
            }
            .may_call(url)
        };
        assert!(
            !may_call("https://a:1", true, "http://b:1") && !may_call("a:1", true, "http://b:1")
        );
        assert!(may_call("https://a:1", true, "https://b:1"));
        assert!(
            may_call("https://a:1", false, "http://b:1")
                && may_call("http://a:1", true, "http://b:1")
        );
    }
}
