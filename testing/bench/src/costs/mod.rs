//! The `costs` command: what fixed amounts of work cost two servers, at two sizes.
//!
//! A *workload* starts its own servers, and yields one or more *rows*, such as `pods/list`. A *run*
//! is one workload on one server at one size. Runs never overlap.
//!
//! | module | content |
//! |---|---|
//! | `command` | the options, and the order of runs |
//! | `workloads` | the workloads, one file per subject |
//! | `run` | the definition of a workload; records the values and failures of a run |
//! | `cluster` | the servers of a run, and what they have used |
//! | `watch_stream`, `probe` | calls that several workloads make |
//! | `table`, `chart` | the result |

mod chart;
mod cluster;
mod command;
mod probe;
mod run;
mod table;
mod watch_stream;
mod workloads;

pub(crate) use command::Costs;
