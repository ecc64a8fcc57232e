//! The server's side of TLS: encrypts accepted connections.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;

use parking_lot::Mutex;
use retcd_api::certificates::{Authorities, Certificate, Names};
use tokio::time::{Instant, timeout_at};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::server::{Acceptor as HelloReader, NoServerSessionStorage};
use tokio_rustls::rustls::{ServerConfig, SupportedProtocolVersion};
use tokio_rustls::server::TlsStream;

use super::alerts::Records;
use super::identity::{self, Identity};
use super::revocation::{Admission, RevocationList};
use super::trusted::Trusted;
use super::turns::{Stage, Turns};
use super::verify::{AllowedNames, ClientVerifier};
use super::{Error, HANDSHAKE_LIMIT, Settings, go_errors, peer_address};
use crate::Stream;

/// Encrypts connections to https URLs that this member listens on.
#[derive(Debug)]
pub struct Acceptor {
    template: Template,
    /// None: clients need no certificate.
    trusted: Option<Trusted>,
    current: Mutex<Current>,
    revoked: Option<Arc<RevocationList>>,
    checks_address: bool,
    turns: Turns,
}

/// What never changes in a configuration.
#[derive(Debug)]
struct Template {
    provider: Arc<CryptoProvider>,
    versions: Vec<&'static SupportedProtocolVersion>,
    protocols: Vec<Vec<u8>>,
    identity: Arc<Identity>,
    allowed: AllowedNames,
}

/// The configuration for the authorities that are trusted now: clients learn from it which certificates are accepted.
#[derive(Debug)]
struct Current {
    authorities: Option<Authorities>,
    config: Arc<ServerConfig>,
}

/// Why a connection was refused.
#[derive(Debug, thiserror::Error)]
#[error("{reason}")]
pub struct Rejected {
    pub reason: Reason,
    /// The name that the client expects here (SNI); empty if it sent none.
    pub server_name: String,
    /// Of the client's certificate, once that was verified.
    pub names: Option<Names>,
}

#[derive(Debug, thiserror::Error)]
pub enum Reason {
    /// Our own certificate cannot be read.
    #[error(transparent)]
    Identity(#[from] Error),
    /// The client has closed the connection in the middle of the handshake.
    #[error("EOF")]
    Eof,
    #[error("{0}")]
    Handshake(String),
    /// The client's certificate was verified, but is revoked or belongs to another address.
    #[error("{0}")]
    Certificate(String),
}

impl Acceptor {
    /// `protocols` are offered by ALPN, the most wanted first. `checks_address`: a certificate that names hosts must name the
    /// one that the connection comes from.
    ///
    /// # Errors
    /// Files that are missing or hold something else, and settings that contradict each other.
    pub fn new(
        settings: &Settings,
        protocols: &[&str],
        checks_address: bool,
    ) -> Result<Self, Error> {
        let provider = settings.provider();
        let (identity, _) = identity::of_settings(settings, &provider)?;
        let template = Template {
            provider,
            versions: settings.versions(),
            protocols: protocols.iter().map(|name| name.as_bytes().to_vec()).collect(),
            identity,
            allowed: AllowedNames::new(settings)?,
        };
        let needs_certificates = settings.requires_client_certificates();
        let trusted = needs_certificates.then(|| Trusted::load(settings)).transpose()?;
        let current = template.config(trusted.as_ref().map(Trusted::current))?;
        let revoked = RevocationList::of(settings);
        // etcd starts too, and the file may appear later.
        if let Some(Err(error)) = revoked.as_ref().map(|list| list.reload()) {
            tracing::warn!(%error, "the CRL file is not usable; all certificates are refused");
        }
        Ok(Self {
            template,
            trusted,
            current: Mutex::new(current),
            revoked,
            checks_address: checks_address && !settings.skips_client_san_verification,
            turns: Turns::for_all_cores(),
        })
    }

    /// Does the handshake with a client. `remote` is its address; a unix socket has none.
    ///
    /// # Errors
    /// [`Rejected`] is for the log: the client has received an alert already, or is gone.
    #[expect(clippy::result_large_err, reason = "returned once per connection")]
    pub async fn accept(
        &self,
        stream: Stream,
        remote: Option<SocketAddr>,
    ) -> Result<Stream, Rejected> {
        let mut server_name = String::new();
        let handshake = self.handshake(stream, &mut server_name).await;
        let rejected = |reason, server_name, names| Rejected { reason, server_name, names };
        let mut stream = match handshake {
            Ok(stream) => stream,
            Err(reason) => return Err(rejected(reason, server_name, None)),
        };
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
        if let Some(own) = chain.first() {
            let names = Certificate::read(own).map_or_default(|read| read.names);
            match self.check(chain, &names, remote).await {
                Ok(admission) => stream.get_mut().0.admission = admission,
                Err(reason) => return Err(rejected(reason, server_name, Some(names))),
            }
        }
        Ok(Stream::Tls(Box::new(stream.into())))
    }

    async fn handshake(
        &self,
        stream: Stream,
        server_name: &mut String,
    ) -> Result<TlsStream<Records>, Reason> {
        let mut deadline = Instant::now() + HANDSHAKE_LIMIT;
        let timed_out = || Reason::Handshake("i/o timeout".to_owned());
        let hello = LazyConfigAcceptor::new(HelloReader::default(), Records::new(stream));
        let hello = timeout_at(deadline, hello)
            .await
            .map_err(|_| timed_out())?
            .map_err(|it| failed(&it))?;
        server_name.push_str(hello.client_hello().server_name().unwrap_or_default());
        let mut queued = Instant::now();
        let mut turn = tokio::select! {
            biased;
            () = hello.io.closed() => return Err(Reason::Eof),
            turn = self.turns.next(Stage::New) => Some(turn),
        };
        self.template.identity.refresh()?;
        let mut handshake = hello.into_stream(self.config()?);
        loop {
            // The wait for a turn is not the client's fault.
            deadline += queued.elapsed();
            // Polls once, and then waits for the socket without a turn.
            let step = poll_fn(|context| match turn.take() {
                Some(_turn) => Pin::new(&mut handshake).poll(context).map(Some),
                None => Poll::Ready(None),
            });
            match timeout_at(deadline, step).await.map_err(|_| timed_out())? {
                Some(outcome) => return outcome.map_err(|error| failed(&error)),
                None if Instant::now() >= deadline => return Err(timed_out()),
                None => queued = Instant::now(),
            }
            turn = Some(self.turns.next(Stage::Started).await);
        }
    }

    fn config(&self) -> Result<Arc<ServerConfig>, Error> {
        let authorities = self.trusted.as_ref().map(Trusted::current);
        let mut current = self.current.lock();
        if current.authorities != authorities {
            *current = self.template.config(authorities)?;
        }
        Ok(current.config.clone())
    }

    /// Checks a verified certificate against the client's address and the revocation list.
    async fn check(
        &self,
        chain: &[CertificateDer<'_>],
        names: &Names,
        remote: Option<SocketAddr>,
    ) -> Result<Option<Arc<Admission>>, Reason> {
        if let (true, Some(remote)) = (self.checks_address, remote) {
            peer_address::check(names, remote.ip()).await.map_err(Reason::Certificate)?;
        }
        // A list that cannot be read refuses every certificate, as it might have named it.
        let admit = |list: &Arc<RevocationList>| list.reload().and_then(|()| list.admit(chain));
        self.revoked
            .as_ref()
            .map(admit)
            .transpose()
            .map_err(|it| Reason::Certificate(it.to_string()))
    }
}

impl Template {
    fn config(&self, authorities: Option<Authorities>) -> Result<Current, Error> {
        let builder = ServerConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(&self.versions)
            .map_err(|error| Error::Unusable(error.to_string()))?;
        let builder = match &authorities {
            Some(authorities) => {
                let (authorities, allowed) = (authorities.clone(), self.allowed.clone());
                let clients = ClientVerifier::new(authorities, allowed, &self.provider);
                builder.with_client_cert_verifier(Arc::new(clients))
            }
            None => builder.with_no_client_auth(),
        };
        let mut config = builder.with_cert_resolver(self.identity.clone());
        config.alpn_protocols.clone_from(&self.protocols);
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Current { authorities, config: Arc::new(config) })
    }
}

fn failed(error: &io::Error) -> Reason {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => Reason::Eof,
        _ => Reason::Handshake(go_errors::handshake(error)),
    }
}
