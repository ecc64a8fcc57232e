//! `ETCD_*` variables: every flag has one, and a flag on the command line must not have both.

use std::collections::{BTreeMap, BTreeSet};

use super::error::Error;
use super::flags::Known;
use super::secrets::shown;
use super::settings::Settings;
use super::warnings::Warning;

/// Adds the settings of the variables. `shadowing` holds the variables of the flags on the command line.
pub(super) fn read(
    variables: &BTreeMap<String, String>,
    shadowing: &BTreeSet<String>,
    settings: &mut Settings,
    errors: &mut Vec<Error>,
) {
    let known: BTreeMap<String, Known> =
        Known::all().map(|known| (known.variable(), known)).collect();
    for (name, value) in variables.iter().filter(|(name, _)| name.starts_with("ETCD_")) {
        if shadowing.contains(name) {
            errors.push(Error::ShadowedVariable(name.clone()));
            continue;
        }
        // An empty variable is an unset one.
        if value.is_empty() {
            continue;
        }
        if name == "ETCD_VERSION" {
            settings.warnings.push(Warning::VersionVariable(value.clone()));
            continue;
        }
        let Some(known) = known.get(name) else {
            settings.warnings.push(Warning::VariableUnknown(name.clone()));
            continue;
        };
        let stored = settings.set_stored(*known, value);
        let (name, value) = (name.clone(), shown(known.name(), value));
        match stored {
            Ok(()) => settings.warnings.push(Warning::VariableUsed { name, value }),
            Err(reason) => errors.push(Error::VariableValue { variable: name, value, reason }),
        }
    }
}
