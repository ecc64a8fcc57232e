//! etcdutl as its users run it.

mod backups;
mod check;
mod command_line;
mod files;
