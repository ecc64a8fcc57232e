//! The benchmark and the testers of applications and lifecycles.

mod applications;
mod bench_conditions;
mod bench_workloads;
mod lifecycle;
