//! Stands for TLS in a library without it: endpoints that need encryption are refused.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;

use super::io::{Duplex, Io};
use crate::connect_failure::ConnectFailureKind;
use crate::error::Error;

/// There are no settings.
#[derive(Debug, Clone)]
pub(crate) struct Tls(Infallible);

impl Tls {
    pub(crate) fn of_system() -> Result<Arc<Self>, Error> {
        let reason = "an encrypted endpoint needs the feature `tls` of the client library";
        Err(Error::BadTls(reason.to_owned()))
    }

    pub(crate) fn for_probe() -> Option<Arc<Self>> {
        None
    }

    pub(super) fn tentative(&self) -> Self {
        match self.0 {}
    }

    pub(crate) fn check(&self, _: &str) -> Result<(), Error> {
        match self.0 {}
    }

    #[allow(clippy::unused_async, reason = "as with TLS")]
    pub(crate) async fn connect(&self, _: &str, _: impl Duplex + 'static) -> io::Result<Io> {
        match self.0 {}
    }
}

pub(super) fn verdict(_: &io::Error) -> Option<(ConnectFailureKind, String, bool)> {
    None
}
