//! Errors of calls, with the texts of etcd's own client.

use std::borrow::Cow;
use std::fmt;

use retcd_api::error::{Code, RpcError};

use crate::connect_failure::ConnectFailure;

/// Why a call failed.
///
/// The text of each error begins as the one that etcd's Go client prints, because programs and people look for it. Where a
/// server could not be reached, the endpoint and the reason follow.
///
/// ```no_run
/// # async fn example(client: retcd_client::Client) {
/// use retcd_client::{Error, Get, RpcError};
///
/// match client.range(Get::key("k").at(7)).await {
///     Ok(reply) => println!("{reply:?}"),
///     Err(Error::Rpc(RpcError::Compacted)) => println!("revision 7 is history"),
///     Err(error) => println!("{error}"),
/// }
/// # }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Error {
    /// A server answered with this error.
    Rpc(RpcError),
    /// The time of the call is over. `last_attempt` is the error of the last attempt before, if there was one. A write may
    /// have been carried out: see [`Self::outcome`].
    DeadlineExceeded {
        /// Why the last attempt before that had failed, for instance that the connection was refused.
        last_attempt: Option<Interruption>,
    },
    /// The call got no response: its connection broke, or none could be made. A write that ends
    /// like this is not sent again: see [`Self::may_have_happened`].
    ConnectionLost(Interruption),
    /// A server refused to create a watch, for this reason.
    WatchRefused(String),
    /// Certificates or keys that cannot be read or used.
    BadTls(String),
    /// Every member lags behind what this client has seen already ([`Client::ordered`]).
    ///
    /// [`Client::ordered`]: crate::Client::ordered
    NoGreaterRevision,
    /// An endpoint that is not an address.
    BadEndpoint(String),
    /// The client was given no endpoint.
    NoEndpoints,
}

/// Why an attempt got no response. It prints as in gRPC's Go client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Interruption {
    cause: Cause,
    /// Over all attempts of the call.
    outcome: Outcome,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Cause {
    Dial(Box<ConnectFailure>),
    Other(String),
}

/// The interruption of a request that may have been sent.
impl<T: Into<String>> From<T> for Interruption {
    fn from(reason: T) -> Self {
        Interruption { cause: Cause::Other(reason.into()), outcome: Outcome::Unknown }
    }
}

impl fmt::Display for Interruption {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.cause {
            Cause::Dial(failure) => write!(
                formatter,
                "connection error: desc = \"transport: Error while dialing: {failure}\""
            ),
            Cause::Other(reason) => formatter.write_str(reason),
        }
    }
}

impl std::error::Error for Interruption {}

/// How far the request of a failed write got; see [`Error::outcome`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Outcome {
    /// No member has got the request.
    Unsent,
    /// A member or this library has refused the request, and it was not applied.
    Refused,
    /// The request may have been applied, or may still be.
    Unknown,
}

impl fmt::Display for Error {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.message())?;
        let Error::DeadlineExceeded { last_attempt: Some(last) } = self else { return Ok(()) };
        match &last.cause {
            Cause::Dial(failure) => write!(formatter, ": {failure}"),
            Cause::Other(reason) => write!(formatter, ": {reason}"),
        }
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        let Error::DeadlineExceeded { last_attempt } = self else { return None };
        last_attempt.as_ref().map(|last| last as _)
    }
}

impl Error {
    /// The text that etcd's own client has for this error, without the reason why no server could be reached.
    ///
    /// ```
    /// use retcd_client::Error;
    ///
    /// let error = Error::DeadlineExceeded { last_attempt: Some("connection refused".into()) };
    /// assert_eq!(error.message(), "context deadline exceeded");
    /// assert_eq!(error.to_string(), "context deadline exceeded: connection refused");
    /// ```
    pub fn message(&self) -> Cow<'_, str> {
        match self {
            Error::Rpc(error) if is_known_to_clients(error) => error.message().into(),
            // All others show their code, too.
            Error::Rpc(error) => {
                format!("rpc error: code = {} desc = {}", error.code(), error.message()).into()
            }
            Error::DeadlineExceeded { .. } => RpcError::ContextDeadlineExceeded.message().into(),
            Error::ConnectionLost(text) => {
                format!("rpc error: code = Unavailable desc = {text}").into()
            }
            Error::WatchRefused(text) | Error::BadTls(text) | Error::BadEndpoint(text) => {
                text.into()
            }
            Error::NoGreaterRevision => "etcdclient: no cluster members have a revision higher than the previously received revision".into(),
            Error::NoEndpoints => "etcdclient: no available endpoints".into(),
        }
    }

    /// Why the last attempt to connect has failed, for a call that has not reached a server.
    ///
    /// ```no_run
    /// # async fn example(client: retcd_client::Client) {
    /// if let Some(failure) = client.status().await.err().and_then(|error| error.connect_failure()) {
    ///     println!("{}: {:?}", failure.address, failure.kind);
    /// }
    /// # }
    /// ```
    pub fn connect_failure(&self) -> Option<ConnectFailure> {
        match self {
            Error::DeadlineExceeded {
                last_attempt: Some(Interruption { cause: Cause::Dial(failure), .. }),
            }
            | Error::ConnectionLost(Interruption { cause: Cause::Dial(failure), .. }) => {
                Some((**failure).clone())
            }
            _ => None,
        }
    }

    /// The answer of the server, if there was one.
    pub fn rpc(&self) -> Option<&RpcError> {
        match self {
            Error::Rpc(error) => Some(error),
            Error::DeadlineExceeded { .. }
            | Error::ConnectionLost(_)
            | Error::WatchRefused(_)
            | Error::BadEndpoint(_)
            | Error::BadTls(_)
            | Error::NoGreaterRevision
            | Error::NoEndpoints => None,
        }
    }

    /// Whether a write that ended with this error may have been carried out nevertheless, now or a little later.
    ///
    /// The library never repeats such a write by itself. Whoever does should make it harmless to repeat first, for
    /// instance by a transaction that compares the mod revision. `false` is certain: nothing has happened, and
    /// nothing will.
    ///
    /// ```
    /// use retcd_client::Error;
    ///
    /// assert!(Error::ConnectionLost("connection reset".into()).may_have_happened());
    /// assert!(!Error::NoEndpoints.may_have_happened());
    /// ```
    pub fn may_have_happened(&self) -> bool {
        self.outcome() == Outcome::Unknown
    }

    /// How far the request of a write that ended with this error got, over all its attempts.
    ///
    /// ```
    /// use retcd_client::{Error, Outcome, RpcError};
    ///
    /// assert_eq!(Error::Rpc(RpcError::PermissionDenied).outcome(), Outcome::Refused);
    /// ```
    pub fn outcome(&self) -> Outcome {
        match self {
            Error::ConnectionLost(last) | Error::DeadlineExceeded { last_attempt: Some(last) } => {
                last.outcome
            }
            // etcd's servers answer `NoSpace` also to the write that has filled the database.
            Error::DeadlineExceeded { last_attempt: None } | Error::Rpc(RpcError::NoSpace) => {
                Outcome::Unknown
            }
            Error::Rpc(error) if is_oversized_response(error) => Outcome::Unknown,
            // A server may have proposed the request before it responds with `Unavailable` or a timeout.
            Error::Rpc(error) => match error.code() {
                Code::Unavailable
                | Code::DeadlineExceeded
                | Code::Canceled
                | Code::Unknown
                | Code::Internal
                | Code::Aborted
                | Code::DataLoss => Outcome::Unknown,
                _ => Outcome::Refused,
            },
            Error::WatchRefused(_) | Error::NoGreaterRevision => Outcome::Refused,
            Error::BadEndpoint(_) | Error::BadTls(_) | Error::NoEndpoints => Outcome::Unsent,
        }
    }

    /// The same timeout, for a call that may have sent a request.
    pub(crate) fn maybe_sent(mut self) -> Self {
        if let Error::DeadlineExceeded { last_attempt: Some(last) } = &mut self {
            last.outcome = Outcome::Unknown;
        }
        self
    }

    /// The error of a write whose earlier attempt has ended with `lost`, and may have been applied.
    pub(crate) fn after_lost(self, lost: &str) -> Self {
        match self {
            Error::DeadlineExceeded { .. } => self.maybe_sent(),
            _ => Error::ConnectionLost(format!("{lost}; the next attempt failed: {self}").into()),
        }
    }
}

/// Whether this client, a member or a proxy may have dropped the response to an executed request
/// for its size. A server that refuses an oversized request uses the first of these texts too.
fn is_oversized_response(error: &RpcError) -> bool {
    const TEXTS: [&str; 3] = [
        "grpc: received message larger than max",
        "grpc: trying to send message larger than max",
        "etcdserver: the write is done",
    ];
    error.code() == Code::ResourceExhausted
        && TEXTS.iter().any(|text| error.message().starts_with(text))
}

/// Whether etcd's client libraries know this error by its text.
fn is_known_to_clients(error: &RpcError) -> bool {
    !matches!(
        error,
        RpcError::Other(..)
            | RpcError::InvalidClientApiVersion
            | RpcError::WatchCanceled
            | RpcError::PermissionNotGiven
            | RpcError::TimeoutWaitAppliedIndex
            | RpcError::Canceled
            | RpcError::DeadlineExceeded
            | RpcError::NotPrimaryLessor
            | RpcError::LeaderTransferTimeout
            | RpcError::UnknownMethod
            | RpcError::NoPasswordUser
            | RpcError::VerifyOnlyKey
            | RpcError::PasswordTooLong
            | RpcError::ProposalDropped
            | RpcError::RaftStopped
            | RpcError::LeaderFieldMissing
            | RpcError::ElectionNotLeader
            | RpcError::ElectionNoLeader
            | RpcError::SessionExpired
            | RpcError::ContextCanceled
            | RpcError::ContextDeadlineExceeded
            | RpcError::StreamCustomSort
            | RpcError::StreamRevisionFilter
    )
}

/// How one attempt failed, as far as the retry rule needs to know.
#[derive(Debug, Clone)]
pub(crate) enum Failure {
    /// No connection: the request was not sent.
    Unconnected(Box<ConnectFailure>),
    /// There was a connection, but it closed before the request was put on it, or the server says that it never looked at it.
    Unsent(String),
    /// The connection broke, or the stream ended without a status, after the request was sent.
    Lost(String),
    /// The server answered with an error.
    Answered(RpcError),
}

impl Failure {
    pub(crate) fn into_interruption(self) -> Interruption {
        let (cause, outcome) = match self {
            Failure::Unconnected(failure) => (Cause::Dial(failure), Outcome::Unsent),
            Failure::Unsent(reason) => (Cause::Other(reason), Outcome::Unsent),
            Failure::Lost(reason) => return format!("error reading from server: {reason}").into(),
            Failure::Answered(error) => return error.to_string().into(),
        };
        Interruption { cause, outcome }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.clone().into_interruption().fmt(formatter)
    }
}

impl From<ConnectFailure> for Failure {
    fn from(failure: ConnectFailure) -> Self {
        Failure::Unconnected(Box::new(failure))
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Answered(error) => Error::Rpc(error),
            Failure::Unconnected(_) | Failure::Unsent(_) | Failure::Lost(_) => {
                Error::ConnectionLost(failure.into_interruption())
            }
        }
    }
}

/// Reads an answer. Like etcd's clients this trusts the text first: proxies and old servers differ in codes.
pub(crate) fn rpc_error(code: Code, text: String) -> RpcError {
    RpcError::from_message(&text).unwrap_or_else(|| RpcError::other(code, text))
}

/// Parses an error in the format of grpc-go, in which members write why they refuse a watch.
pub(crate) fn parse_status(reason: &str) -> Option<RpcError> {
    let (name, text) = reason.strip_prefix("rpc error: code = ")?.split_once(" desc = ")?;
    let code = (1..=16).map(Code::from_number).find(|code| code.to_string() == name)?;
    Some(rpc_error(code, text.to_owned()))
}

/// The error for an HTTP status other than 200, as gRPC maps them.
pub(crate) fn http_error(status: Option<u16>) -> RpcError {
    let code = match status {
        Some(400) => Code::Internal,
        Some(401) => Code::Unauthenticated,
        Some(403) => Code::PermissionDenied,
        Some(404) => Code::Unimplemented,
        Some(429 | 502 | 503 | 504) => Code::Unavailable,
        Some(_) | None => Code::Unknown,
    };
    let status = status.map_or_else(|| "none".to_owned(), |status| status.to_string());
    RpcError::other(code, format!("unexpected HTTP status code received from server: {status}"))
}

/// The failure for an answer that breaks the protocol.
pub(crate) fn internal(text: &str) -> Failure {
    Failure::Answered(RpcError::other(Code::Internal, text.to_owned()))
}

/// The innermost source of an error, which has the cause, such as "connection refused".
pub(crate) fn innermost(error: &(dyn std::error::Error + 'static)) -> String {
    let mut innermost = error;
    while let Some(source) = innermost.source() {
        innermost = source;
    }
    let text = innermost.to_string();
    // Errors of the system look as in Go: without their number, and in lower case.
    match text.split_once(" (os error") {
        Some((reason, _)) => reason.to_lowercase(),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use std::error::Error as _;

    use super::*;
    use crate::ConnectFailureKind;

    #[test]
    fn answers_show_their_code_only_when_clients_do_not_know_them() {
        let text = |code, text: &str| {
            Error::from(Failure::Answered(rpc_error(code, text.to_owned()))).to_string()
        };
        let known = "etcdserver: mvcc: required revision has been compacted";
        assert_eq!(text(Code::Unknown, known), known);
        assert_eq!(
            text(Code::Unimplemented, "unknown method X for service Y"),
            "rpc error: code = Unimplemented desc = unknown method X for service Y"
        );
        let inner = Error::Rpc(RpcError::NotPrimaryLessor);
        assert_eq!(inner.to_string(), "rpc error: code = Unknown desc = not a primary lessor");
    }

    #[test]
    fn a_server_that_cannot_be_reached_is_named_with_the_reason() {
        let (address, kind) = ("127.0.0.1:1".to_owned(), ConnectFailureKind::NobodyListens);
        let reason = "connect: connection refused".to_owned();
        let failure = ConnectFailure { address, kind, reason, network: "tcp" };
        let refused = Failure::from(failure.clone());
        let last_attempt = Some(refused.clone().into_interruption());
        let error = Error::DeadlineExceeded { last_attempt };
        assert_eq!((error.outcome(), error.connect_failure()), (Outcome::Unsent, Some(failure)));
        assert_eq!(
            error.to_string(),
            "context deadline exceeded: dial tcp 127.0.0.1:1: connect: connection refused"
        );
        assert_eq!(error.source().unwrap().to_string(), refused.to_string());
        assert!(Error::DeadlineExceeded { last_attempt: None }.source().is_none());
    }

    #[test]
    fn the_wording_of_an_error_decides_nothing() {
        let text = "connection error: desc = \"transport: Error while dialing: dial tcp a:1: x\"";
        let sent = Error::ConnectionLost(text.into());
        assert_eq!((sent.outcome(), sent.connect_failure()), (Outcome::Unknown, None));
        assert_eq!(Error::from(Failure::Unsent("EOF".to_owned())).outcome(), Outcome::Unsent);
    }

    #[test]
    fn a_write_that_has_filled_the_database_may_have_happened() {
        let text = "etcdserver: mvcc: database space exceeded".to_owned();
        let full = Error::from(Failure::Answered(rpc_error(Code::ResourceExhausted, text)));
        assert!(full.may_have_happened());
        assert!(!Error::Rpc(RpcError::RequestTooLarge).may_have_happened());
    }

    #[test]
    fn errors_of_one_member_are_transient() {
        assert!(Error::Rpc(RpcError::NoLeader).is_transient());
        assert!(Error::Rpc(RpcError::RaftStopped).is_transient());
        assert!(Error::ConnectionLost("reset".into()).is_transient());
        assert!(Error::DeadlineExceeded { last_attempt: None }.is_transient());
        assert!(!Error::Rpc(RpcError::PermissionDenied).is_transient());
    }
}
