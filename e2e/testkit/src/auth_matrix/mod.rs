//! Authorization matrix: calls every RPC as every kind of caller and records the responses in a
//! table.
//!
//! The matrix runs against any server, and `table.txt` holds the result for etcd 3.7.4. This module
//! only builds requests; it has no knowledge of the authorization rules.
//!
//! - Each row is one request, defined in `calls.rs`.
//! - Each column is one kind of caller: auth disabled, no token, an invalid token, a user's token
//!   or a client certificate.
//! - Each cell holds the status code and message that the caller received. The row's setup runs as
//!   root before the request, and its cleanup runs as root afterward.

mod calls;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use quorate_client::transport::BytesCodec;
use quorate_proto::etcdserverpb as pb;
use tempfile::TempDir;
use tokio_stream::StreamExt as _;
use tonic::Status;
use tonic::client::Grpc;
use tonic::transport::Channel;

use self::calls::{Call, Row};
use crate::member::Member;
use crate::ports::free_address;
use crate::requests;
use crate::tls::{CertificateAuthority, tls_channel};

/// The expected results: a text table of the responses of etcd 3.7.4, recorded with
/// `quorate-bench auth-matrix`.
pub const ETCD_TABLE: &str = include_str!("table.txt");

/// Timeout for one call, including the wait for a stream's first message.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Common names of the client certificates. The last one matches no user.
const CERTIFICATES: [&str; 3] = ["alice", "root", "unknown"];

/// The credentials that a call is made with. Each caller is one column of the matrix.
#[derive(Clone, Copy, Debug)]
enum Caller {
    /// A caller without credentials while auth is disabled.
    AuthDisabled,
    NoToken,
    WrongToken,
    User(&'static str),
    /// A caller with the client certificate at this index of [`CERTIFICATES`].
    Certificate(usize),
}

const COLUMNS: [(&str, Caller); 10] = [
    ("auth off", Caller::AuthDisabled),
    ("no token", Caller::NoToken),
    ("wrong token", Caller::WrongToken),
    ("outsider", Caller::User("outsider")),
    ("reader", Caller::User("reader")),
    ("alice", Caller::User("alice")),
    ("root", Caller::User("root")),
    ("CN alice", Caller::Certificate(0)),
    ("CN root", Caller::Certificate(1)),
    ("CN unknown", Caller::Certificate(2)),
];

/// The results of an authorization test that sends every request as every kind of caller. Each
/// element holds the name of one request, and one `(caller name, response)` pair per kind of
/// caller.
pub type Table = Vec<(String, Vec<(&'static str, String)>)>;

/// Sends every request of the authorization matrix to one member, and tracks whether that member
/// has auth enabled.
struct Runner {
    /// A plaintext connection, which has no client certificate.
    plain: Channel,
    /// One TLS connection for each name in [`CERTIFICATES`], in the same order.
    by_certificate: Vec<Channel>,
    /// Cached auth tokens, by user name.
    tokens: BTreeMap<&'static str, String>,
    auth_enabled: bool,
}

/// Starts a single-member cluster with the server `binary`, sends it every request as every kind of
/// caller, and returns the responses.
pub async fn run(binary: &Path) -> Result<Table, String> {
    let directory = TempDir::new().map_err(|error| error.to_string())?;
    let (ca, tls_address) = (CertificateAuthority::new(), free_address());
    let mut member = Member::new(binary, directory.path(), "default")
        .with_tls_listener(&tls_address)
        .with_certificate(&ca)
        .with_client_cert_auth(&ca)
        .with_flag("--bcrypt-cost", 4);
    member.try_launch()?;
    member.wait_until_serving().await?;
    let mut runner = Runner {
        plain: member.channel(),
        by_certificate: Vec::new(),
        tokens: BTreeMap::new(),
        auth_enabled: false,
    };
    for name in CERTIFICATES {
        ca.issue(name, name, &[]);
        let channel = tls_channel(&tls_address, &ca.identity(name)).await?;
        runner.by_certificate.push(channel);
    }
    let table = runner.run_all().await;
    table.map_err(|error| {
        format!(
            "{}: {error}\n{}",
            binary.display(),
            member.log().last_lines()
        )
    })
}

/// Formats the table as text. Under the name of each call, prints one line per distinct response,
/// together with the callers that received that response.
pub fn render(table: &Table) -> String {
    let mut text = String::new();
    for (row_name, responses) in table {
        let mut columns: Vec<(&str, Vec<&str>)> = Vec::new();
        for (column, response) in responses {
            match columns.iter_mut().find(|(known, _)| known == response) {
                Some((_, columns)) => columns.push(column),
                None => columns.push((response, vec![column])),
            }
        }
        writeln!(text, "{row_name}").unwrap();
        for (response, columns) in columns {
            writeln!(text, "    {response}  <- {}", columns.join(", ")).unwrap();
        }
    }
    text
}

fn row_name(row: &Row) -> String {
    match row.case {
        "" => row.call.method.to_owned(),
        case => format!("{}: {case}", row.call.method),
    }
}

impl Runner {
    async fn run_all(&mut self) -> Result<Table, String> {
        for call in calls::fixtures() {
            self.call_as_root(&call).await?;
        }
        let rows = calls::rows();
        let mut table: Table = rows.iter().map(|row| (row_name(row), Vec::new())).collect();
        for (column, caller) in COLUMNS {
            for (row, (name, responses)) in rows.iter().zip(&mut table) {
                let response = self.run_cell(row, caller).await;
                let response = response.map_err(|error| format!("{name}, {column}: {error}"))?;
                responses.push((column, response));
            }
        }
        Ok(table)
    }

    async fn run_cell(&mut self, row: &Row, caller: Caller) -> Result<String, String> {
        self.set_auth_enabled(!matches!(caller, Caller::AuthDisabled))
            .await?;
        for call in &row.before {
            self.call_as_root(call).await?;
        }
        let token = match caller {
            Caller::AuthDisabled | Caller::NoToken | Caller::Certificate(_) => None,
            Caller::WrongToken => Some("invented.1".to_owned()),
            Caller::User(user) => Some(self.token(user).await?),
        };
        let channel = match caller {
            Caller::Certificate(number) => self.by_certificate[number].clone(),
            _ => self.plain.clone(),
        };
        let response = describe_response(channel, &row.call, token).await;
        if matches!(
            row.call.method,
            "Auth/AuthEnable" | "Auth/AuthDisable" | "Auth/UserChangePassword"
        ) {
            self.tokens.clear();
            self.auth_enabled = self.fetch_auth_enabled().await?;
        }
        for call in &row.after {
            // Ignore errors: if the call under test was rejected, there is nothing to undo and the
            // cleanup call fails.
            let _ = self.call_as_root(call).await;
        }
        Ok(response.unwrap_or_else(|status| format!("{:?}: {}", status.code(), status.message())))
    }

    /// Enables or disables auth, unless it is already in that state.
    async fn set_auth_enabled(&mut self, enabled: bool) -> Result<(), String> {
        if self.auth_enabled == enabled {
            return Ok(());
        }
        let call = if enabled {
            calls::call("Auth/AuthEnable", pb::AuthEnableRequest {})
        } else {
            calls::call("Auth/AuthDisable", pb::AuthDisableRequest {})
        };
        self.call_as_root(&call).await?;
        self.tokens.clear();
        self.auth_enabled = enabled;
        Ok(())
    }

    async fn fetch_auth_enabled(&self) -> Result<bool, String> {
        let call = calls::call("Auth/AuthStatus", pb::AuthStatusRequest {});
        let result = first_message(self.plain.clone(), &call, None).await;
        let message = result.map_err(|status| status.to_string())?;
        let status = pb::AuthStatusResponse::decode(message.unwrap_or_default());
        Ok(status.map_err(|error| error.to_string())?.enabled)
    }

    /// Makes `call` as root. Returns an error if the call fails.
    async fn call_as_root(&mut self, call: &Call) -> Result<(), String> {
        let token = if self.auth_enabled {
            Some(self.token("root").await?)
        } else {
            None
        };
        let result = first_message(self.plain.clone(), call, token).await;
        result
            .map(drop)
            .map_err(|status| format!("root cannot {}: {status}", call.method))
    }

    async fn token(&mut self, user: &'static str) -> Result<String, String> {
        if let Some(token) = self.tokens.get(user) {
            return Ok(token.clone());
        }
        let request = requests::authenticate(user, &requests::password(user));
        let call = calls::call("Auth/Authenticate", request);
        let result = first_message(self.plain.clone(), &call, None).await;
        let message = result.map_err(|status| format!("{user} cannot log in: {status}"))?;
        let response = pb::AuthenticateResponse::decode(message.unwrap_or_default());
        let token = response.map_err(|error| error.to_string())?.token;
        self.tokens.insert(user, token.clone());
        Ok(token)
    }
}

/// Makes `call` and describes a successful response as text for the table.
async fn describe_response(
    channel: Channel,
    call: &Call,
    token: Option<String>,
) -> Result<String, Status> {
    let Some(message) = first_message(channel, call, token).await? else {
        return Ok("an end without an answer".to_owned());
    };
    if call.method != "Watch/Watch" {
        return Ok("OK".to_owned());
    }
    let watch =
        pb::WatchResponse::decode(message).map_err(|error| Status::data_loss(error.to_string()))?;
    Ok(match (watch.created, watch.canceled) {
        (true, false) => "OK".to_owned(),
        (created, true) => format!(
            "watch {} canceled, created={created}: {}",
            watch.watch_id, watch.cancel_reason
        ),
        (false, false) => format!("{watch:?}"),
    })
}

/// Makes `call` and returns the first response message. Also waits for the final gRPC status,
/// except for `Watch`, `LeaseKeepAlive` and `Observe`, whose responses never end.
async fn first_message(
    channel: Channel,
    call: &Call,
    token: Option<String>,
) -> Result<Option<Bytes>, Status> {
    let stays_open = matches!(call.method, "Watch/Watch" | "Lease/LeaseKeepAlive");
    let is_endless = stays_open || call.method == "v3electionpb.Election/Observe";
    let exchange = async {
        let mut grpc = Grpc::new(channel);
        let ready = grpc.ready().await;
        ready.map_err(|error| Status::unavailable(error.to_string()))?;
        let outgoing = tokio_stream::once(Bytes::from(call.message.clone()));
        let method = match call.method.split_once('/') {
            Some((service, _)) if service.contains('.') => format!("/{}", call.method),
            _ => format!("/etcdserverpb.{}", call.method),
        };
        let path = method.parse().unwrap();
        let request = requests::with_token(&token.unwrap_or_default(), outgoing);
        // Keep the request stream open only for bidirectional RPCs. For any other RPC, the server
        // waits for the request stream to close before it responds.
        let mut responses = if stays_open {
            let request = request.map(|outgoing| outgoing.chain(tokio_stream::pending()));
            grpc.streaming(request, path, BytesCodec)
                .await?
                .into_inner()
        } else {
            grpc.streaming(request, path, BytesCodec)
                .await?
                .into_inner()
        };
        let message = responses.message().await?;
        while !is_endless && responses.message().await?.is_some() {}
        Ok(message)
    };
    let result = tokio::time::timeout(CALL_TIMEOUT, exchange).await;
    result.unwrap_or_else(|_| Err(Status::deadline_exceeded("no response")))
}
