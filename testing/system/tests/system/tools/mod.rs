//! The benchmark and the lifecycle tester.

mod bench_conditions;
mod bench_workloads;
mod lifecycle;
