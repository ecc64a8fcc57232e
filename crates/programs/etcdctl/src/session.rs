//! The session of a command: the client that the global flags describe.
//!
//! ```text
//!   flags.rs         the global flags and their variables
//!   settings.rs      their values: command line, then environment, then context
//!   context.rs       the flags that a context stores, as JSON
//!   context_files.rs the directory of contexts
//!   credentials.rs   the password: from a flag, a command or a prompt
//! ```

mod context;
pub(crate) mod context_files;
mod credentials;
mod flags;
mod settings;

use std::cell::Cell;
use std::pin::Pin;
use std::time::Duration;

use retcd_client::{Client, Error};
use tokio::runtime::Runtime;

pub(crate) use self::context::Context;
pub(crate) use self::credentials::Credentials;
pub(crate) use self::flags::GLOBAL_FLAGS;
use self::settings::Settings;
pub(crate) use self::settings::printer_of;
use crate::connector::{Config, Connector, build};
use crate::diagnosis::{self, Stage};
use crate::failure;
use crate::long_call;
use crate::password::Prompt;
use crate::print::{Printer, Reply};
use crate::security::Security;
use retcd_command_line::{Exit, Failure};
use retcd_command_line::{Flags, Invocation};
use retcd_net::discovery::{self, ClientRecord};

/// The client, printer and settings of a command.
pub(crate) struct Session {
    runtime: Runtime,
    connector: Connector,
    credentials: Option<Credentials>,
    is_timeout_given: bool,
    reports_delay: Cell<bool>,
    pub(crate) printer: Printer,
    /// The flags of the command line, completed by the environment and the context.
    pub(crate) flags: Flags,
    given: Flags,
}

impl Session {
    /// Reads the global flags. Nothing is sent yet.
    ///
    /// # Errors
    /// Flags and environment contradict each other, or have invalid values.
    pub(crate) fn open(invocation: &Invocation) -> Result<Self, Failure> {
        Self::open_without_login(invocation, Prompt::Stdout)?.logged_in()
    }

    /// As [`open`](Self::open), for a command whose stdout must not contain a password prompt.
    pub(crate) fn open_for_data(invocation: &Invocation) -> Result<Self, Failure> {
        Self::open_without_login(invocation, Prompt::Stderr)?.logged_in()
    }

    /// A logged-in session of a context alone. Of the invocation's flags and variables it takes
    /// only timeouts, size limits and the output format.
    ///
    /// Unanswered requests are [explained](diagnosis::explain) by the session that logged in last.
    pub(crate) fn of_context(invocation: &Invocation, name: &str) -> Result<Self, Failure> {
        let prompt = format!("Password for context {name}: ");
        Self::new(Settings::of_context(invocation, name)?, Prompt::Stderr(&prompt))?.logged_in()
    }

    /// As [`open`](Self::open), for a command that continues if [`log_in`](Self::log_in) fails.
    pub(crate) fn open_without_login(
        invocation: &Invocation,
        prompt: fn(&'static str) -> Prompt<'static>,
    ) -> Result<Self, Failure> {
        Self::new(Settings::read(invocation)?, prompt("Password: "))
    }

    fn new(settings: Settings, prompt: Prompt<'_>) -> Result<Self, Failure> {
        let flags = &settings.flags;
        // Before anything can print the URL.
        if has_login_in_url(flags) {
            return Err(Failure::bad_args("an endpoint must not contain a login; use --user"));
        }
        if flags.bool("debug") {
            settings.print();
        }
        let security = Security::read(flags)?;
        let printer = settings::printer(flags)?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|error| Failure::new(Exit::Error, error.to_string()))?;
        let mut config = config(flags);
        if let Some(found) = discovered(flags, &runtime)? {
            config.endpoints = found;
        } else if flags.is_changed("context") && !flags.is_changed("endpoints") {
            // The context would silently mean the local member.
            return Err(Failure::error(
                &"the context has no endpoints, and discovery has found none",
            ));
        }
        let tls = security.tls(&config.endpoints)?;
        let client = {
            let _entered = runtime.enter();
            build(&config, tls.as_ref()).map_err(|error| Failure::bad_args(error.to_string()))?
        };
        let credentials =
            if config.token.is_none() { Credentials::of_flags(flags, prompt)? } else { None };
        let command_timeout = flags.duration("command-timeout");
        let has_secret = credentials.is_some() || config.token.is_some();
        let login = credentials.as_ref().map(|it| (it.name.clone(), it.password.clone()));
        let shell = settings.shell(credentials.as_ref().map(|it| it.name.as_str()));
        let connector =
            Connector { config, tls, security, client, command_timeout, has_secret, login, shell };
        Ok(Session {
            runtime,
            connector,
            credentials,
            is_timeout_given: flags.is_changed("command-timeout"),
            reports_delay: Cell::new(false),
            printer,
            flags: settings.flags,
            given: settings.given,
        })
    }

    fn logged_in(mut self) -> Result<Self, Failure> {
        self.log_in().map_err(|error| login_failure(&error))?;
        Ok(self)
    }

    /// Logs in as `--user`, if that is given. After an error the session stays anonymous.
    pub(crate) fn log_in(&mut self) -> Result<(), Error> {
        let connector = &mut self.connector;
        if let Some(credentials) = &self.credentials {
            diagnosis::remember(connector, Stage::Login);
            let timeout = connector.config.dial_timeout;
            let client = log_in(&self.runtime, &connector.client, timeout, credentials);
            // Beside --password, all of `name:password` has been taken for the name.
            for (flag, value) in &mut connector.shell.flags {
                if client.is_err() && *flag == flags::USER.name {
                    *value = flags::USER.shown(value);
                }
            }
            connector.client = client?;
        }
        diagnosis::remember(connector, Stage::Requests);
        Ok(())
    }

    pub(crate) fn block_on<T>(&self, work: impl Future<Output = T>) -> T {
        let mut output = None;
        // With a trait object, tokio's scheduler is compiled once instead of once per command.
        let work: Pin<Box<dyn Future<Output = ()>>> = Box::pin(async { output = Some(work.await) });
        self.runtime.block_on(work);
        output.expect("the future has completed")
    }

    pub(crate) fn print(&self, reply: &Reply<'_>) -> Result<(), Failure> {
        self.printer.print(reply)
    }

    /// The client for short calls.
    pub(crate) fn client(&self) -> Client {
        self.connector.client.with_timeout(self.command_timeout())
    }

    /// The client for calls that may take long: only an explicit `--command-timeout` limits them.
    pub(crate) fn client_without_default_timeout(&self) -> Client {
        if self.is_timeout_given {
            return self.client();
        }
        self.report_delay(|| true);
        self.connector.client.clone()
    }

    /// Makes a call whose duration grows with the data. Without an explicit `--command-timeout` it
    /// may take as long as the member keeps responding to status requests.
    pub(crate) async fn while_responsive<T>(
        &self,
        client: &Client,
        call: impl AsyncFnOnce(Client) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let patient = client.without_timeout();
        let first_probe = tokio::time::timeout(long_call::PROBE_INTERVAL, patient.status());
        // An unreachable member gets the call with its timeout, so that it fails as in etcd.
        if self.is_timeout_given || first_probe.await.is_err() {
            return call(client.clone()).await;
        }
        let probe = async || client.status().await.map(drop);
        long_call::while_responsive(call(patient.clone()), probe, self.command_timeout()).await
    }

    /// The client for streams, without a time limit.
    pub(crate) fn stream_client(&self) -> Client {
        let client = self.connector.client.clone();
        self.report_delay(move || !client.has_connected());
        self.connector.client.clone()
    }

    fn report_delay(&self, is_waiting: impl Fn() -> bool + Send + Sync + 'static) {
        if !self.reports_delay.replace(true) {
            self.runtime.spawn(diagnosis::report_delay(self.connector.clone(), is_waiting));
        }
    }

    pub(crate) fn connector(&self) -> &Connector {
        &self.connector
    }

    /// The name with which it has logged in.
    pub(crate) fn user(&self) -> Option<&str> {
        self.credentials.as_ref().map(|credentials| credentials.name.as_str())
    }

    /// The endpoints as given or discovered.
    pub(crate) fn endpoints(&self) -> &[String] {
        &self.connector.config.endpoints
    }

    /// Whether the command line sets this global flag for this session.
    pub(crate) fn is_given(&self, flag: &str) -> bool {
        self.given.is_changed(flag)
    }

    /// How long a short command may take.
    pub(crate) fn command_timeout(&self) -> Duration {
        self.connector.command_timeout
    }

    pub(crate) fn is_timeout_given(&self) -> bool {
        self.is_timeout_given
    }

    /// A client that only talks to `endpoint`.
    pub(crate) fn client_of(&self, endpoint: &str) -> Result<Client, Error> {
        Ok(self.connector.client_of(&[endpoint.to_owned()])?.with_timeout(self.command_timeout()))
    }

    /// Clients that share no connection, with each other or with any other client.
    pub(crate) fn separate_clients(&self, count: usize) -> Result<Vec<Client>, Failure> {
        (0..count)
            .map(|_| self.connector.client_of(self.endpoints()))
            .collect::<Result<_, _>>()
            .map_err(|error| Failure::bad_args(error.to_string()))
    }

    /// A client of a cluster with the users of this one: restored from its backup, say. All flags apply to it, too.
    pub(crate) fn client_of_restored_cluster(&self, endpoint: &str) -> Result<Client, Failure> {
        let config =
            Config { endpoints: vec![endpoint.to_owned()], ..self.connector.config.clone() };
        let client = {
            let _entered = self.runtime.enter();
            let client = build(&config, self.connector.tls.as_ref());
            client.map_err(|error| Failure::bad_args(error.to_string()))?
        };
        let client = match &self.credentials {
            Some(credentials) => log_in(&self.runtime, &client, config.dial_timeout, credentials)
                .map_err(|error| login_failure(&error))?,
            None => client,
        };
        Ok(client.with_timeout(self.command_timeout()))
    }

    /// A client of another cluster, with the time and size limits of this one.
    pub(crate) fn client_of_other_cluster(
        &self,
        endpoint: String,
        security: &Security,
        credentials: Option<&Credentials>,
    ) -> Result<Client, Failure> {
        let config =
            Config { endpoints: vec![endpoint], token: None, ..self.connector.config.clone() };
        let tls = security.tls(&config.endpoints)?;
        let client = {
            let _entered = self.runtime.enter();
            build(&config, tls.as_ref()).map_err(|error| Failure::bad_args(error.to_string()))?
        };
        match credentials {
            Some(credentials) => log_in(&self.runtime, &client, config.dial_timeout, credentials)
                .map_err(|error| login_failure(&error)),
            None => Ok(client),
        }
    }
}

/// The endpoints that `--discovery-srv` finds, if there are any.
fn discovered(flags: &Flags, runtime: &Runtime) -> Result<Option<Vec<String>>, Failure> {
    let domain = flags.text("discovery-srv");
    if domain.is_empty() {
        return Ok(None);
    }
    let found = runtime
        .block_on(discovery::find_clients(domain, flags.text("discovery-srv-name")))
        .map_err(|error| Failure::new(Exit::Error, error.to_string()))?;
    let accepts_all = flags.bool("insecure-discovery");
    let accepted = found.iter().map(ClientRecord::url).filter(|endpoint| {
        let is_accepted = accepts_all || !endpoint.starts_with("http://");
        if !is_accepted {
            eprintln!("ignoring discovered insecure endpoint {endpoint:?}");
        }
        is_accepted
    });
    let accepted: Vec<String> = accepted.collect();
    Ok(Some(accepted).filter(|endpoints| !endpoints.is_empty()))
}

/// The same client as a user, who is logged in now and again whenever the cluster wants that, for instance when a member
/// has restarted. Without a password, which no server would accept, it stays as it is.
fn log_in(
    runtime: &Runtime,
    client: &Client,
    timeout: Duration,
    credentials: &Credentials,
) -> Result<Client, Error> {
    if credentials.name.is_empty() || credentials.password.is_empty() {
        return Ok(client.clone());
    }
    let log_in_with = |password: &str| {
        let user = client.with_credentials(&credentials.name, password);
        let limited = if timeout.is_zero() { user.clone() } else { user.with_timeout(timeout) };
        runtime.block_on(limited.log_in_now()).map(|()| user)
    };
    // Kubernetes puts the file of a Secret into a variable as it is.
    let line = retcd_tokens::auth_file::password_in_file(credentials.password.as_bytes());
    match log_in_with(&credentials.password) {
        Err(Error::Rpc(retcd_client::RpcError::AuthFailed))
            if let Ok(line) = line
                && line != credentials.password =>
        {
            log_in_with(&line)
        }
        user => user,
    }
}

fn login_failure(error: &Error) -> Failure {
    failure::request_with(Exit::BadConnection, error)
}

fn has_login_in_url(flags: &Flags) -> bool {
    flags.list("endpoints").iter().any(|url| url.contains('@') && !url.starts_with("unix"))
}

fn config(flags: &Flags) -> Config {
    let size = |name| usize::try_from(flags.int(name)).unwrap_or(0);
    let token = flags.text("auth-jwt-token");
    Config {
        endpoints: flags.list("endpoints"),
        dial_timeout: flags.duration("dial-timeout"),
        keepalive_time: flags.duration("keepalive-time"),
        keepalive_timeout: flags.duration("keepalive-timeout"),
        request_bytes_max: size("max-request-bytes"),
        response_bytes_max: size("max-recv-bytes"),
        token: (!token.is_empty()).then(|| token.to_owned()),
    }
}
