//! The intended breaks since the last release. Each has its upgrade step under "Action required" in
//! the changelog. An entry that no longer applies fails its test, so every release empties both
//! lists.

/// The beginnings of the changed or removed rows of the reference, as `tables.rs` prints them.
#[allow(dead_code, reason = "the build script reads only the programs")]
pub(super) const ROWS: &[&str] = &[
    "configuration.md: `--client-crl-file` |  | text | ",
    "configuration.md: `--cors` | `*` | list | `cors`",
    "configuration.md: `--peer-crl-file` |  | text | ",
    "openapi.json: paths /v3/inspection/load ",
    "openapi.json: paths /v3/inspection/members ",
    "openapi.json: paths /v3/inspection/redundancy ",
    "openapi.json: components schemas retcdpb.LoadRe",
    "openapi.json: components schemas retcdpb.MembersRe",
    "openapi.json: components schemas retcdpb.RedundancyRe",
    "openapi.json: components schemas retcdpb.Series ",
    "openapi.json: components schemas retcdpb.MemberState ",
    "openapi.json: components schemas retcdpb.MemberOverview properties state $ref",
];

/// Documented programs that no longer compile or run, by their names in `programs.rs`.
#[allow(dead_code, reason = "only the build script reads it")]
pub(super) const PROGRAMS: &[&str] = &["election", "kv", "mutex", "session", "stm", "txn", "watch"];
