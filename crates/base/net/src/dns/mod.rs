//! Name resolution without libc, so that glibc and musl builds behave alike, and as etcd does.
//!
//! [`retcd_api::resolver`] shares lookups and keeps their answers. This module is its source in the
//! programs: `local_files` reads `/etc/hosts` and `/etc/nsswitch.conf`, [`retcd_api::dns`] queries
//! the name servers, and `lookups` combines them on one thread.

mod local_files;
mod lookups;

pub use retcd_api::dns::{Resolver, Service, fuzz};

pub(crate) use local_files::HostsFile;
pub(crate) use lookups::NAMES;
pub use lookups::install;
