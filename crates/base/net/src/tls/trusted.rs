//! The authorities that the other side's certificate may come from.

use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use retcd_api::certificates::{Authorities, load_error, pem};

use super::settings::is_none;
use super::{Error, Settings, identity};

/// Authorities out of a file that may change at any time, or those of the system.
#[derive(Debug)]
pub(super) struct Trusted {
    path: PathBuf,
    current: Mutex<Current>,
}

#[derive(Debug)]
struct Current {
    text: Vec<u8>,
    authorities: Authorities,
    /// Why the file cannot be used now.
    problem: Option<String>,
}

impl Trusted {
    /// Reads `trusted_ca_file`. Without such a file, the system's authorities are trusted.
    pub(super) fn load(settings: &Settings) -> Result<Self, Error> {
        let path = settings.trusted_ca_file.clone();
        let (text, authorities) =
            if is_none(&path) { (Vec::new(), Authorities::of_system()) } else { read(&path)? };
        Ok(Self { path, current: Mutex::new(Current { text, authorities, problem: None }) })
    }

    /// Those of now. As long as the file is missing or broken, those that it had before stay trusted: to trust none would
    /// cut off everybody.
    pub(super) fn current(&self) -> Authorities {
        let mut current = self.current.lock();
        if !is_none(&self.path) {
            match read_changed(&self.path, &current.text) {
                Ok(None) => current.problem = None,
                Ok(Some((text, authorities))) => {
                    *current = Current { text, authorities, problem: None };
                }
                Err(error) => {
                    let problem = Some(error.to_string());
                    if current.problem != problem {
                        tracing::warn!(%error, "the CA file is not usable; the previous CAs stay trusted");
                        current.problem = problem;
                    }
                }
            }
        }
        current.authorities.clone()
    }
}

fn read(path: &Path) -> Result<(Vec<u8>, Authorities), Error> {
    read_changed(path, &[])?.ok_or_else(|| Error::NoAuthority(path.to_owned()))
}

/// None if the file has still this text.
fn read_changed(path: &Path, known: &[u8]) -> Result<Option<(Vec<u8>, Authorities)>, Error> {
    let text = identity::read(path)?;
    if text == known {
        return Ok(None);
    }
    let unreadable = |reason| Error::Unreadable { what: "certificate", path: path.into(), reason };
    // A file that is being replaced must not shorten the list of trusted CAs.
    if !known.is_empty() && pem::is_truncated(&text) {
        return Err(unreadable("the file is truncated".to_owned()));
    }
    let given = pem::certificates(&text);
    if given.is_empty() {
        return Err(Error::NoAuthority(path.to_owned()));
    }
    let authorities = Authorities::new(given).map_err(|error| unreadable(load_error(&error)))?;
    Ok(Some((text, authorities)))
}
