//! [`Policy`]: the columns that all rows have.

/// Who may call a route while authentication is on, and what the audit log records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Policy {
    pub permission: Permission,
    /// Request options that need another permission.
    pub options: &'static [(&'static str, Permission)],
    pub effect: Effect,
    /// The fields that an audit line may have, besides those of every line.
    pub audit_fields: &'static [&'static str],
}

/// What a caller needs. The root role has every permission of the client port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Permission {
    Anyone,
    /// A valid token, or a client certificate with a common name.
    Login,
    /// Permission for all keys of the request.
    Read,
    Write,
    ReadWrite,
    /// Permission for all keys of the lease.
    ReadLease,
    WriteLease,
    ReadAllLeases,
    /// The request names the caller, or one of the caller's roles.
    Owner,
    Root,
    /// A member has authorized its client itself, who may have no token to forward.
    RootOrMember,
    /// A peer credential.
    Member,
    /// The random ID that a member got when it opened the database.
    TransferId,
    /// A join token or a peer certificate.
    JoinToken,
}

/// When a call is written to the audit log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// Always: a state change, a login, or a copy of all data.
    Change,
    /// With `--access-log-reads`.
    Read,
    /// Never.
    Probe,
}
