//! Revocation lists: refuse new connections, and end open ones.
//!
//! While connections with certificates are open, a thread reads the list every second. When it
//! finds the certificate of one, the connection's calls are notified, and shortly afterwards its
//! reads and writes fail.

use std::collections::HashSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::Context;
use std::time::Duration;

use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use retcd_api::certificates::{Certificate, pem, revoked_serials};
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_util::sync::CancellationToken;

use super::settings::is_none;
use super::{Error, Settings, identity};

const RELOAD_INTERVAL: Duration = Duration::from_secs(1);
/// The time for sending an error to the client. Without one, it would only try to connect again.
const NOTICE: Duration = Duration::from_millis(200);

/// A revocation list, in DER or PEM.
#[derive(Debug, Default)]
pub(super) struct RevocationList {
    path: PathBuf,
    /// The last usable content, and the serial numbers in it.
    current: Mutex<(Vec<u8>, HashSet<Vec<u8>>)>,
    /// Not empty exactly while a thread follows the file. Locked before `current`.
    open: Mutex<Vec<Weak<Admission>>>,
}

/// The right of one connection to continue.
#[derive(Debug, Default)]
pub(super) struct Admission {
    serials: Vec<Vec<u8>>,
    pub(super) revoked: CancellationToken,
    is_closed: AtomicBool,
    reader: AtomicWaker,
    writer: AtomicWaker,
}

impl RevocationList {
    pub(super) fn of(settings: &Settings) -> Option<Arc<Self>> {
        let path = settings.crl_file.clone();
        (!is_none(&path)).then(|| Arc::new(Self { path, ..Self::default() }))
    }

    /// Reads the file. After an error the previous list stays.
    pub(super) fn reload(&self) -> Result<(), Error> {
        let text = identity::read(&self.path)?;
        let mut current = self.current.lock();
        if current.0 != text || text.is_empty() {
            let serials =
                serials(&text).ok_or_else(|| Error::NoRevocationList(self.path.clone()))?;
            *current = (text, serials);
        }
        Ok(())
    }

    /// Checks the chain of a new connection, and keeps checking it while the result lives.
    pub(super) fn admit(
        self: &Arc<Self>,
        chain: &[CertificateDer<'_>],
    ) -> Result<Arc<Admission>, Error> {
        let serials = chain.iter().filter_map(|der| Certificate::read(der)).map(|it| it.serial);
        let admission = Arc::new(Admission { serials: serials.collect(), ..Admission::default() });
        self.check(&admission)?;
        let mut open = self.open.lock();
        if open.is_empty() {
            let list = self.clone();
            let thread = std::thread::Builder::new().name("crl".to_owned());
            thread.spawn(move || list.follow()).map_err(|it| Error::Unusable(it.to_string()))?;
        }
        open.push(Arc::downgrade(&admission));
        Ok(admission)
    }

    fn check(&self, admission: &Admission) -> Result<(), Error> {
        let (_, revoked) = &*self.current.lock();
        let found = admission.serials.iter().find(|serial| revoked.contains(*serial));
        found.map_or(Ok(()), |serial| Err(Error::Revoked(hex(serial))))
    }

    /// Runs until no connection is open.
    fn follow(&self) {
        loop {
            std::thread::sleep(RELOAD_INTERVAL);
            // A file that is being replaced must not end all connections.
            let _ = self.reload();
            let (mut open, mut revoked) = (self.open.lock(), Vec::new());
            open.retain(|admission| {
                let Some(admission) = admission.upgrade() else { return false };
                let Err(error) = self.check(&admission) else { return true };
                admission.revoked.cancel();
                revoked.push((admission, error));
                false
            });
            let is_last = open.is_empty();
            drop(open);
            if !revoked.is_empty() {
                std::thread::sleep(NOTICE);
            }
            for (admission, error) in revoked {
                admission.is_closed.store(true, Ordering::Release);
                admission.reader.wake();
                admission.writer.wake();
                tracing::warn!(%error, "closing a connection whose certificate is revoked");
            }
            if is_last {
                return;
            }
        }
    }
}

impl Admission {
    pub(super) fn check_read(&self, context: &Context<'_>) -> io::Result<()> {
        self.check(&self.reader, context)
    }

    pub(super) fn check_write(&self, context: &Context<'_>) -> io::Result<()> {
        self.check(&self.writer, context)
    }

    /// Registers before checking, to avoid a lost wake-up.
    fn check(&self, waker: &AtomicWaker, context: &Context<'_>) -> io::Result<()> {
        waker.register(context.waker());
        if self.is_closed.load(Ordering::Acquire) {
            return Err(io::Error::new(
                io::ErrorKind::ConnectionAborted,
                "the certificate is revoked",
            ));
        }
        Ok(())
    }
}

/// Reads a revocation list as a handshake does.
///
/// # Errors
/// The file is missing or holds something else, so every certificate would be refused.
pub fn check_revocation_list(path: &Path) -> Result<(), Error> {
    RevocationList { path: path.to_owned(), ..RevocationList::default() }.reload()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |text, byte| text + &format!("{byte:02x}"))
}

fn serials(text: &[u8]) -> Option<HashSet<Vec<u8>>> {
    let owned = |der: &[u8]| {
        let serials = revoked_serials(der)?;
        Some(serials.into_iter().map(<[u8]>::to_vec).collect::<Vec<_>>())
    };
    let mut lists = pem::blocks(text);
    lists.retain(|block| block.label == "X509 CRL");
    // A list that is skipped as malformed may name any certificate.
    let begun = String::from_utf8_lossy(text).matches("-----BEGIN X509 CRL").count();
    if lists.is_empty() || lists.len() < begun {
        return owned(text).map(HashSet::from_iter);
    }
    let all: Option<Vec<Vec<Vec<u8>>>> = lists.iter().map(|list| owned(&list.der)).collect();
    Some(all?.into_iter().flatten().collect())
}
