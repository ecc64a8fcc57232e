//! Incidents: after one or two faults, an operator who knows nothing follows the plan of `doctor`.
//!
//! | file | job |
//! |---|---|
//! | `rounds.rs` | the step: runs `doctor` and its plan until `doctor` is satisfied |
//! | `incident.rs` | what the operator knows, and the truth that only the checks may use |
//! | `troubles.rs` | injects the faults |
//! | `repairs.rs` | what the operator does when a step asks for a repair or a decision |
//! | `diagnosis.rs` | the JSON output of `doctor` |
//! | `plan.rs` | carries out the steps of a plan, and checks that they are safe |
//! | `shell.rs` | the shells in which the commands run |
//! | `claims.rs` | takes voters away whenever a tool says that this is safe |
//! | `aftermath.rs` | checks that one healthy cluster with all data remains, or can be recovered |

mod aftermath;
mod claims;
mod diagnosis;
mod incident;
mod plan;
mod repairs;
mod rounds;
mod shell;
mod troubles;
