//! [`diagnose`]: all errors of a configuration, where [`load`](crate::load()) stops at the first.

use super::check::check;
use super::error::Error;
use super::load::{Read, Sources, read};
use super::member_config::Config;
use super::settings::Settings;

/// A configuration and its errors.
#[derive(Debug)]
pub struct Diagnosis {
    /// The configuration without the refused settings. `None` if the configuration file cannot be read, or if the arguments ask for
    /// help or the version.
    pub config: Option<Config>,
    /// The first one is the error of a real start.
    pub errors: Vec<Error>,
}

/// Reads and validates the sources as a start does, but continues after errors.
pub fn diagnose(sources: &Sources<'_>) -> Diagnosis {
    let mut errors = Vec::new();
    let (settings, origin) = match read(sources, &mut errors) {
        Ok(Read::Settings(settings, origin)) => (settings, origin),
        other => {
            errors.extend(other.err());
            return Diagnosis { config: None, errors };
        }
    };
    let validate = |settings| check(settings, origin, sources.default_host);
    match validate(settings.clone()) {
        Ok(config) => return Diagnosis { config: Some(config), errors },
        Err(error) => errors.push(error),
    }
    let (valid, refused) = partition(&settings, &|settings| validate(settings).is_ok());
    for name in refused {
        match validate(settings.only(&[&valid[..], &[name]].concat())) {
            // These errors only follow from leaving out another refused setting.
            Err(Error::UnsetAdvertiseClientUrls) if settings.is_given("advertise-client-urls") => {}
            Err(Error::Needs(_, other)) if settings.names().contains(&other) => {}
            Err(error) if errors.iter().all(|known| known.to_string() != error.to_string()) => {
                errors.push(error);
            }
            _ => {}
        }
    }
    Diagnosis { config: validate(settings.only(&valid)).ok(), errors }
}

/// Splits the given settings into a set that is valid, and the rest. Some settings are valid only in pairs.
fn partition(
    settings: &Settings,
    is_valid: &dyn Fn(Settings) -> bool,
) -> (Vec<&'static str>, Vec<&'static str>) {
    let (mut valid, mut rest) = (Vec::new(), settings.names());
    // If the backup conflicts with encryption, the key must stay: later checks need it.
    rest.sort_by_key(|name| *name == "backup-url");
    loop {
        let singles = rest.iter().map(|name| [*name, *name]);
        let pairs = rest.iter().flat_map(|a| rest.iter().map(move |b| [*a, *b]));
        let fits = |more: &[&str; 2]| is_valid(settings.only(&[&valid[..], more].concat()));
        let Some(more) = singles.chain(pairs).find(fits) else { return (valid, rest) };
        valid.extend(more);
        rest.retain(|name| !more.contains(name));
    }
}
