//! etcdctl as its users see it: in scripts, in shells and on terminals, with real servers.

mod causes;
mod completion;
mod console;
mod contexts;
mod coordination;
mod declared;
mod discovery;
mod doctor;
mod golden;
mod interactive;
mod kv;
mod kv_history;
mod kv_model;
mod lasting;
mod lock_and_elect;
mod lock_jobs;
mod maintenance;
mod majority;
mod new_member;
mod printed;
mod restored_values;
mod snapshots;
mod status;
mod tls;
mod top;
