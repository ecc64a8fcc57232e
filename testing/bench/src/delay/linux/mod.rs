//! Delays on Linux: seccomp notifications for syncs, and a TCP relay for links.

mod injector;
mod link;
mod queue;
mod syncs;
mod sys;

pub(crate) use injector::Injector;
pub(crate) use sys::kill_with_parent;
