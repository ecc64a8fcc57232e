//! A trial start: locks, converts and opens the files in a scratch directory with the code of a
//! real start, and stops before any thread would run.

use std::io;
use std::sync::Arc;

use retcd_config::Config;
use retcd_conversion::Sample;
use retcd_net::in_process::{Connecting, Route};
use retcd_net::{Dialer, Url};
use retcd_storage::data_dir::Layout;
use retcd_storage::directories::Directories;
use retcd_storage::encryption::Keys;
use retcd_storage_thread::damage;
use tokio::runtime::Runtime;
use tokio_util::sync::CancellationToken;

use crate::files::{self, Error};
use crate::lifeline::Lifeline;
use crate::member_profile::MemberProfile;
use crate::{Files, StartContext};

/// Starts on `scratch`, which must have a log with entries. The trial has no listeners, reaches no
/// other member, and reports damage instead of replacing the member.
///
/// # Errors
/// Those of a real start.
pub fn start(
    config: &Config,
    profile: MemberProfile,
    scratch: &Layout,
    keys: &Keys,
    runtime: &Runtime,
) -> Result<(), Error> {
    let mut config = config.clone();
    scratch.data_dir().clone_into(&mut config.data_dir);
    config.wal_dir = Some(scratch.wal_dir());
    config.joining.urls.clear();
    let context = StartContext {
        keys,
        profile: &MemberProfile { layout: scratch.clone(), ..profile },
        runtime,
        dialer: &Dialer::default().with_route(Arc::new(Unreachable)),
        listeners: &[],
        client_listeners: &[],
        files: &Files { segment_bytes_max: Sample::SEGMENT_BYTES, ..Files::default() },
        directories: &Directories::default(),
        lifeline: &Lifeline {
            report_failure: Arc::new(drop),
            stop: CancellationToken::new(),
            halt: CancellationToken::new(),
        },
    };
    let data_dir = files::lock(scratch, false)?;
    files::boot(&config, &data_dir, &context, &damage::Reporter::default(), 0)?;
    Ok(context.directories.open(scratch)?)
}

/// Refuses all connections, as members that are down do.
#[derive(Debug)]
struct Unreachable;

impl Route for Unreachable {
    fn connect(&self, _: &Url) -> Option<Connecting> {
        Some(Box::pin(async { Err(io::ErrorKind::ConnectionRefused.into()) }))
    }
}
