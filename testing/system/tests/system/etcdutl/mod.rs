//! etcdutl as its users run it.

mod check;
mod command_line;
mod files;
