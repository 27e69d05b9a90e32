//! Formats responses, with one renderer for each of etcdctl's output formats.
//!
//! A renderer converts an [`Output`] to bytes, or returns an error if its format does not support
//! that kind of output. Renderers never contact a server.

mod fields;
mod json;
mod protobuf;
mod simple;
mod table;

use std::io::Write;

use quorate_proto::etcdserverpb as pb;
use serde::Serialize;

use crate::failure::Failure;

/// The output formats that `--write-out` can select.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    /// Human-readable text; the default.
    Simple,
    /// `"Name" : value` lines.
    Fields,
    /// One line of JSON.
    Json,
    /// A human-readable table.
    Table,
    /// The protobuf-encoded response.
    Protobuf,
}

/// A command's result, to be printed in the selected format.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Output<'a> {
    /// The result of `put`.
    Put(&'a pb::PutResponse),
    /// The result of `get`.
    Range(&'a pb::RangeResponse),
    /// The result of `del`.
    Delete(&'a pb::DeleteRangeResponse),
    /// The result of `txn`.
    Txn(&'a pb::TxnResponse),
    /// One response of `watch`.
    Watch(&'a pb::WatchResponse),
    /// The result of `lease grant`.
    Grant(&'a pb::LeaseGrantResponse),
    /// The lease ID and the result of `lease revoke`.
    Revoke(i64, &'a pb::LeaseRevokeResponse),
    /// One response of `lease keep-alive`.
    KeepAlive(&'a pb::LeaseKeepAliveResponse),
    /// The result of `lease timetolive`, and whether `--keys` was set.
    TimeToLive(&'a pb::LeaseTimeToLiveResponse, bool),
    /// The result of `lease list`.
    Leases(&'a pb::LeaseLeasesResponse),
    /// The result of `member list`.
    Members(&'a pb::MemberListResponse),
    /// The member name and the result of `member add`.
    MemberAdded(&'a str, &'a pb::MemberAddResponse),
    /// The result of `member remove`, `update` or `promote`.
    MemberChanged {
        id: u64,
        /// The words that describe the change in the `simple` output format, such as "removed
        /// from".
        verb: &'a str,
        /// The response, as a member list. The responses of `MemberRemove`, `MemberUpdate` and
        /// `MemberPromote` all have the same fields and encoding as `MemberListResponse`.
        list: &'a pb::MemberListResponse,
    },
    /// The results of `endpoint health`.
    Health(&'a [Health]),
    /// The results of `endpoint status`.
    Status(&'a [Status]),
    /// The results of `endpoint hashkv`.
    HashKv(&'a [HashKv]),
    /// The result of `alarm list` or `alarm disarm`.
    Alarms(&'a pb::AlarmResponse),
    /// The result of `auth status`.
    AuthStatus(&'a pb::AuthStatusResponse),
    /// The user name and the result of `user get`.
    User(&'a str, &'a pb::AuthUserGetResponse),
    /// The result of `user list`.
    Users(&'a pb::AuthUserListResponse),
    /// The role name and the result of `role get`.
    Role(&'a str, &'a pb::AuthRoleGetResponse),
    /// The result of `role list`.
    Roles(&'a pb::AuthRoleListResponse),
    /// A successful response that contains only a header.
    Confirmation {
        /// The message that the `simple` output format prints, such as "Role r created".
        message: &'a str,
        /// The response header, which the other output formats print in place of `message`.
        header: &'a Option<pb::ResponseHeader>,
    },
    /// The result of `downgrade validate`, `enable` or `cancel`.
    Downgrade {
        /// The subcommand's name.
        verb: &'a str,
        response: &'a pb::DowngradeResponse,
    },
    /// The result of `move-leader`.
    MoveLeader {
        /// The previous leader's member ID.
        from: u64,
        /// The new leader's member ID.
        to: u64,
        response: &'a pb::MoveLeaderResponse,
    },
}

/// The result of one endpoint's health check.
#[derive(Clone, Debug)]
pub(crate) struct Health {
    /// The endpoint's address, as configured.
    pub(crate) endpoint: String,
    /// The latency of the check, formatted as a Go duration.
    pub(crate) took: String,
    /// The error message; empty if the endpoint is healthy.
    pub(crate) error: String,
}

/// One endpoint's status response.
#[derive(Clone, Debug)]
pub(crate) struct Status {
    /// The endpoint's address, as configured.
    pub(crate) endpoint: String,
    pub(crate) response: pb::StatusResponse,
}

/// One endpoint's KV hash.
#[derive(Clone, Debug)]
pub(crate) struct HashKv {
    /// The endpoint's address, as configured.
    pub(crate) endpoint: String,
    pub(crate) response: pb::HashKvResponse,
}

/// Prints command results in one output format.
#[derive(Clone, Debug)]
pub(crate) struct Printer {
    pub(crate) format: Format,
    /// Whether `--hex` is set.
    pub(crate) is_hex: bool,
    /// Whether `--print-value-only` is set.
    pub(crate) values_only: bool,
}

impl Format {
    /// Parses the value of `--write-out`.
    pub(crate) fn parse(name: &str) -> Result<Self, Failure> {
        match name {
            "simple" => Ok(Self::Simple),
            "fields" => Ok(Self::Fields),
            "json" => Ok(Self::Json),
            "table" => Ok(Self::Table),
            "protobuf" => Ok(Self::Protobuf),
            _ => Err(Failure::feature("unsupported output format")),
        }
    }
}

impl Printer {
    /// Renders `output` and writes it to stdout.
    pub(crate) fn print(&self, output: Output<'_>) -> Result<(), Failure> {
        let bytes = match self.format {
            Format::Simple => simple::render(self, &output),
            Format::Fields => fields::render(self, &output)?,
            Format::Json => json::render(self, &output),
            Format::Table => table::render(&output)?,
            Format::Protobuf => protobuf::render(&output)?,
        };
        write(&bytes)
    }

    /// Prints the result of an RPC whose response has only a header. The `simple` output format
    /// prints `message`, and the other formats print `header`.
    pub(crate) fn confirm(
        &self,
        message: &str,
        header: &Option<pb::ResponseHeader>,
    ) -> Result<(), Failure> {
        self.print(Output::Confirmation { message, header })
    }

    /// Prints the result of a command that exists only in quoratectl, such as `top`. With
    /// `--write-out=json` it prints `report` as JSON, and otherwise the string that `text` returns.
    pub(crate) fn report(
        &self,
        report: &impl Serialize,
        text: impl FnOnce() -> String,
    ) -> Result<(), Failure> {
        write(match self.format {
            Format::Json => serde_json::to_string(report).expect("reports serialize") + "\n",
            _ => text(),
        })
    }
}

/// Writes to stdout and flushes, so that the consumer of a watch sees each event immediately.
pub(crate) fn write(bytes: impl AsRef<[u8]>) -> Result<(), Failure> {
    let mut stdout = std::io::stdout().lock();
    stdout.write_all(bytes.as_ref())?;
    Ok(stdout.flush()?)
}

fn unsupported(format: &str) -> Failure {
    Failure::feature(format!("{format} not supported as output format"))
}
