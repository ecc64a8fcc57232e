//! Tests of the watch hub with a small store: scripts with the responses of clients, and random histories.

mod client;
mod model;
mod scripts;
mod shared_work;
mod slow_clients;
mod store;
