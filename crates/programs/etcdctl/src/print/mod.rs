//! Output formats (`--write-out`).
//!
//! A format is a function from [`Reply`] to bytes, one file each. When a format does not support a reply, the program
//! ends with exit code 4, after the request has been carried out, as etcdctl does.

pub(crate) mod aligned;
pub(crate) mod color;
pub(crate) mod escape;
mod fields;
pub(crate) mod history;
pub(crate) mod json;
pub(crate) mod limits;
pub(crate) mod migration;
mod protobuf;
mod simple;
mod table;

use std::time::Duration;

use prost::Message;
use retcd_api::etcdserverpb::{
    AlarmResponse, AuthRoleGetResponse, AuthRoleListResponse, AuthStatusResponse,
    AuthUserGetResponse, AuthUserListResponse, DeleteRangeResponse, DowngradeResponse,
    HashKvResponse, LeaseGrantResponse, LeaseKeepAliveResponse, LeaseLeasesResponse,
    LeaseRevokeResponse, LeaseTimeToLiveResponse, MemberAddResponse, MemberListResponse,
    PutResponse, RangeResponse, ResponseHeader, StatusResponse, TxnResponse, WatchResponse,
};

use retcd_api::retcdpb::{KindsResponse, LimitsResponse, MigrationResponse, RollbackState};

use crate::input;
use retcd_command_line::{Exit, Failure, is_terminal, write_err};
use retcd_go_format::bidi;
use retcd_go_format::quote::quote;

pub(crate) use retcd_command_line::units::size;
pub(crate) use simple::range;
pub(crate) use table::status_columns;

/// The value of `--write-out`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    /// Plain lines. `values_only` leaves the keys out.
    Simple {
        values_only: bool,
    },
    Fields,
    Json,
    Protobuf,
    Table,
}

impl Format {
    pub(crate) fn from_name(name: &str) -> Result<Self, Failure> {
        match name {
            "simple" => Ok(Format::Simple { values_only: false }),
            "fields" => Ok(Format::Fields),
            "json" => Ok(Format::Json),
            "protobuf" => Ok(Format::Protobuf),
            "table" => Ok(Format::Table),
            _ => Err(Failure::new(Exit::BadFeature, "unsupported output format")),
        }
    }
}

/// A reply to print.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Reply<'a> {
    Put(&'a PutResponse),
    Range(&'a RangeResponse),
    DeleteRange(&'a DeleteRangeResponse),
    Txn(&'a TxnResponse),
    Watch(&'a WatchResponse),
    LeaseGrant(&'a LeaseGrantResponse),
    LeaseRevoke(i64, &'a LeaseRevokeResponse),
    LeaseKeepAlive(&'a LeaseKeepAliveResponse),
    LeaseTimeToLive(&'a LeaseTimeToLiveResponse, WithKeys),
    LeaseLeases(&'a LeaseLeasesResponse),
    MemberList(&'a MemberListResponse, &'a Kinds),
    MemberAdd(&'a MemberAddResponse, &'a Kinds),
    MemberChange(&'a MemberChange),
    MoveLeader(&'a Done),
    Downgrade(&'static str, &'a DowngradeResponse),
    Alarm(&'a AlarmResponse),
    /// A change of users or roles.
    Done(&'a Done),
    /// With the name of the role.
    RoleGet(&'a str, &'a AuthRoleGetResponse),
    RoleList(&'a AuthRoleListResponse),
    /// With the name of the user.
    UserGet(&'a str, &'a AuthUserGetResponse),
    UserList(&'a AuthUserListResponse),
    AuthStatus(&'a AuthStatusResponse),
    EndpointHealth(&'a [Health]),
    EndpointStatus(&'a [EndpointStatus]),
    EndpointHashKv(&'a [FromEndpoint<HashKvResponse>]),
}

/// Whether the keys of a lease were requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WithKeys(pub(crate) bool);

/// The observers and arbiters of a cluster. Only if it has some, replies name the kinds of members.
#[derive(Debug, Clone, Default)]
pub(crate) struct Kinds(pub(crate) KindsResponse);

impl Kinds {
    /// None from a member of etcd, which does not know the question.
    pub(crate) async fn ask(client: &retcd_client::Client) -> Self {
        Kinds(client.inspection().kinds().await.unwrap_or_default())
    }

    pub(crate) fn of(&self, member: u64) -> Option<&'static str> {
        let KindsResponse { observers, arbiters, .. } = &self.0;
        if observers.contains(&member) {
            Some("observer")
        } else if arbiters.contains(&member) {
            Some("arbiter")
        } else {
            (!observers.is_empty() || !arbiters.is_empty()).then_some("full")
        }
    }
}

/// A change of a member, with the list of members after it.
#[derive(Debug)]
pub(crate) struct MemberChange {
    pub(crate) id: u64,
    /// As in `Member ID removed from cluster ID`.
    pub(crate) done: &'static str,
    /// The replies to all changes have the shape of a list.
    pub(crate) reply: MemberListResponse,
}

/// A reply with nothing but a header.
#[derive(Debug)]
pub(crate) struct Done {
    pub(crate) header: Option<ResponseHeader>,
    /// The line of the simple format. Not always UTF-8, because it may contain a key.
    pub(crate) sentence: Vec<u8>,
}

/// A reply and the endpoint that it is from.
#[derive(Debug)]
pub(crate) struct FromEndpoint<T> {
    pub(crate) endpoint: String,
    pub(crate) reply: T,
}

/// The status of one endpoint.
#[derive(Debug)]
pub(crate) struct EndpointStatus {
    pub(crate) endpoint: String,
    pub(crate) reply: StatusResponse,
    /// By which rules the cluster computes; 0 for those of etcd, or if they were not requested.
    pub(crate) rules_level: u32,
    /// See [`Kinds::of`].
    pub(crate) kind: Option<&'static str>,
    /// Empty for an etcd member.
    pub(crate) migration: MigrationResponse,
    /// Such as "retcd 0.2.2", if it was requested.
    pub(crate) release: Option<String>,
    /// The conditions that do not make the member unfit to serve.
    pub(crate) notices: Vec<String>,
}

impl EndpointStatus {
    fn errors_and_notices(&self) -> String {
        let notices = self.notices.iter().map(|notice| format!("notice: {notice}"));
        self.reply.errors.iter().cloned().chain(notices).collect::<Vec<_>>().join(", ")
    }

    /// The rollback state of a member that holds the cluster version. Other members' output stays that of etcd.
    fn held_rollback(&self) -> Option<&RollbackState> {
        self.migration.rollback.as_ref().filter(|rollback| rollback.is_held)
    }
}

/// The health of one endpoint.
#[derive(Debug)]
pub(crate) struct Health {
    pub(crate) endpoint: String,
    pub(crate) took: Duration,
    /// Why the endpoint is not healthy.
    pub(crate) error: Option<String>,
    /// What has led to the error. It is not in the formats that programs read.
    pub(crate) cause: Option<String>,
}

/// The format of replies.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Printer {
    pub(crate) format: Format,
    /// Bytes, and in some formats ids, as hexadecimal digits.
    pub(crate) hex: bool,
}

impl Printer {
    /// Refuses every format but the simple one, for output that has only one form.
    pub(crate) fn simple_only(self) -> Result<(), Failure> {
        match self.format {
            Format::Simple { .. } => Ok(()),
            Format::Fields => Err(unsupported("fields")),
            Format::Json => Err(unsupported("json")),
            Format::Protobuf => Err(unsupported("protobuf")),
            Format::Table => Err(unsupported("table")),
        }
    }

    /// Refuses every format but these two. Returns true for JSON.
    pub(crate) fn simple_or_json(self) -> Result<bool, Failure> {
        if self.format == Format::Json { Ok(true) } else { self.simple_only().map(|()| false) }
    }

    /// Writes a reply that scripts must not rely on to stderr. People read that, so it is never protobuf.
    pub(crate) fn print_unconfirmed(self, reply: &Reply<'_>) -> Result<(), Failure> {
        let is_binary = self.format == Format::Protobuf;
        let output =
            if is_binary { simple::render(reply, self.hex, false) } else { self.render(reply)? };
        write_err(&output.out);
        Ok(())
    }

    /// Writes a reply to stdout; `simple` writes about unhealthy endpoints to stderr.
    pub(crate) fn print(self, reply: &Reply<'_>) -> Result<(), Failure> {
        self.render(reply)?.write()
    }

    /// As [`print`](Self::print), but a full pipe does not block the runtime, which may have a
    /// lease to renew.
    pub(crate) async fn print_async(self, reply: &Reply<'_>) -> Result<(), Failure> {
        let (output, (sender, written)) = (self.render(reply)?, tokio::sync::oneshot::channel());
        // The runtime would wait for a blocking task at the exit.
        std::thread::Builder::new()
            .spawn(move || drop(sender.send(output.write())))
            .map_err(|error| Failure::error(&error))?;
        written.await.map_err(|error| Failure::error(&error))?
    }

    pub(crate) fn print_limits(self, reply: &LimitsResponse) -> Result<(), Failure> {
        let rows = || limits::rows(&reply.limits);
        match self.format {
            Format::Simple { .. } => write_out(
                rows().iter().map(|row| row.join(", ") + "\n").collect::<String>().as_bytes(),
            ),
            Format::Table => {
                write_out(retcd_command_line::table::draw(&limits::HEADER, &rows()).as_bytes())
            }
            Format::Json => write_out(escape::for_stdout(&(json::limits(reply) + "\n")).as_bytes()),
            Format::Protobuf => write_out(&reply.encode_to_vec()),
            Format::Fields => Err(unsupported("fields")),
        }
    }

    fn render(self, reply: &Reply<'_>) -> Result<Output, Failure> {
        match self.format {
            Format::Simple { values_only } => Ok(simple::render(reply, self.hex, values_only)),
            Format::Fields => fields::render(reply, self.hex),
            Format::Json => Ok(json::render(reply, self.hex)),
            Format::Protobuf => protobuf::render(reply),
            Format::Table => table::render(reply),
        }
    }
}

/// Writes to stdout at once, so that readers of a pipe see each reply when it comes.
pub(crate) fn write_out(bytes: &[u8]) -> Result<(), Failure> {
    input::print_above(bytes)
}

/// Writes lines to stdout, in color if it takes colors.
pub(crate) fn write_lines(lines: &[color::Line]) -> Result<(), Failure> {
    let is_colored = color::is_enabled();
    write_out(lines.iter().map(|it| it.render(is_colored) + "\n").collect::<String>().as_bytes())
}

/// Writes JSON to stdout, in one line.
pub(crate) fn write_json(value: &serde_json::Value) -> Result<(), Failure> {
    write_out(escape::for_stdout(&format!("{value}\n")).as_bytes())
}

/// Stdout for output of any length, which is written in batches.
#[derive(Default)]
pub(crate) struct Batched(Vec<u8>);

impl Batched {
    const BYTES: usize = 64 << 10;

    pub(crate) fn write(&mut self, bytes: impl AsRef<[u8]>) -> Result<(), Failure> {
        self.0.extend_from_slice(bytes.as_ref());
        if self.0.len() < Self::BYTES { Ok(()) } else { self.flush() }
    }

    pub(crate) fn flush(&mut self) -> Result<(), Failure> {
        write_out(&std::mem::take(&mut self.0))
    }
}

/// A key, or a part of one, within a line: quoted if it has control characters or is no UTF-8. On a
/// terminal, invisible characters count as control characters.
pub(crate) fn printable(key: &[u8]) -> String {
    let is_unsafe = |c: char| c.is_control() || escape::is_invisible(c) && is_terminal();
    match std::str::from_utf8(key) {
        Ok(text) if !text.contains(is_unsafe) => text.to_owned(),
        Ok(_) | Err(_) => escape::for_stdout(&quote(key)).into_owned(),
    }
}

/// Text from a member must not control the terminal or add lines.
pub(crate) fn without_controls(text: &str) -> String {
    bidi::escape(text).replace(char::is_control, "\u{fffd}")
}

fn unsupported(format: &str) -> Failure {
    Failure::new(Exit::BadFeature, format!("{format} not supported as output format"))
}

/// A rendered reply.
#[derive(Debug, Default, PartialEq, Eq)]
struct Output {
    out: Vec<u8>,
    err: Vec<u8>,
}

impl Output {
    fn write(&self) -> Result<(), Failure> {
        write_out(&self.out)?;
        write_err(&self.err);
        Ok(())
    }

    /// Adds a line to stdout.
    fn line(&mut self, line: impl AsRef<[u8]>) {
        self.out.extend_from_slice(line.as_ref());
        self.out.push(b'\n');
    }
}
