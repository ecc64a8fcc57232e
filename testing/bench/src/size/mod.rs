//! The `size` command: routine operations on three members with a large data set, under writes.
//!
//! A run loads the data, and then takes one *step* after another, such as a restart or a hash. Each
//! step affects one member and yields one row. No step has a time limit: see `monitor`.
//!
//! | module | content |
//! |---|---|
//! | `command` | the options, and the phases of a run |
//! | `data_set` | the keys and values, and their initial load |
//! | `estimate` | the disk space and memory that a run needs |
//! | `members` | calls that wait out an election, and messages in the members' logs |
//! | `writes` | updates at a fixed rate |
//! | `steps` | the operations, and their order |
//! | `monitor` | samples memory during a step, and ends a step that cannot succeed |
//! | `table` | the result |

mod command;
mod data_set;
mod estimate;
mod members;
mod monitor;
mod steps;
mod table;
mod writes;

pub(crate) use command::Size;
