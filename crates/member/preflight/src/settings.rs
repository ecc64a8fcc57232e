//! Checks of the keys, log outputs and limits that a valid configuration depends on.

use std::path::Path;

use retcd_config::logging::{self, LineOutput, Output};
use retcd_config::{Config, Warning};
use retcd_ports::connection_limit::Shares;
use retcd_startup::{auth_file, files};
use retcd_storage::encryption::{Keys, Source};
use retcd_tokens::Tokens;

use crate::{Report, Topic, check_creatable, check_writable};

/// Returns the encryption keys; none if they cannot be read.
pub(crate) fn check(config: &Config, report: &mut Report) -> Keys {
    for ignored in config.warnings.iter().filter_map(Warning::ignored_setting) {
        report.warn(Topic::Settings, ignored);
    }
    if config.force_new_cluster {
        report.warn(Topic::Settings, "--force-new-cluster removes all other members at the start");
    }
    if config.memory_mlock {
        let needs = "--memory-mlock needs Linux, and LimitMEMLOCK=infinity or CAP_IPC_LOCK for the service; this was not checked";
        report.warn(Topic::Settings, needs);
    }
    report.require(Topic::Settings, Shares::new(1 + config.client_threads()));
    let tokens = Tokens::load(&config.auth_token);
    report.require(Topic::Settings, tokens.map_err(|error| format!("--auth-token: {error}")));
    report.require(Topic::Settings, auth_file::check(config));
    for output in config.log.outputs.iter().chain(config.access_log.iter().map(|log| &log.output)) {
        report.require(Topic::Settings, check_output(output));
    }
    report.require(Topic::Settings, files::check_backup(config));
    let source = Source::of(&config.encryption.key_file, &config.encryption.key_command);
    let keys = source.and_then(|source| report.require(Topic::Settings, source.read()));
    Keys::new(&keys.unwrap_or_default())
}

/// Checks that a log output can be opened, without creating it.
fn check_output(output: &Output) -> Result<(), logging::Error> {
    let (path, writable) = match output {
        Output::Stderr | Output::Stdout | Output::Journal => {
            return LineOutput::open(output).map(drop);
        }
        // These name descriptors of the member, not of this process.
        Output::File(path) if ["/dev/stdout", "/dev/stderr"].map(Path::new).contains(&&**path) => {
            return Ok(());
        }
        Output::File(path) | Output::Rotated(path, _) if path.is_dir() => {
            (path, Err(std::io::ErrorKind::IsADirectory.into()))
        }
        Output::File(path) if !path.exists() => {
            (path, check_writable(&Path::new(".").join(path).with_file_name(".")))
        }
        // The directories of a rotated file are created.
        Output::File(path) | Output::Rotated(path, _) => (path, check_creatable(path)),
    };
    writable.map_err(|source| logging::Error::Open { path: path.clone(), source })
}
