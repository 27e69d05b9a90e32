//! A client of a `[[traffic]]` table: the model of etcd's Go client, or that client itself.

use std::rc::Rc;
use std::time::Duration;

use quorate_net::client::ClientError;
use quorate_sim_clients::go::{self, Context, DialOptions};
use quorate_sim_clients::history::{CallResponse, Request};
use quorate_testkit::retry::until;
use serde_json::json;

use super::go_process::GoProcess;

pub(super) enum TrafficClient {
    Model(Box<go::Client>),
    /// The client with this ID in the process.
    Real(Rc<GoProcess>, u64),
}

impl TrafficClient {
    /// Starts to connect to `urls`, from within `process` if there is one.
    pub(super) async fn dial(
        process: Option<&Rc<GoProcess>>,
        id: u64,
        urls: &[String],
        options: DialOptions,
    ) -> Result<Self, String> {
        let Some(process) = process else {
            let client = go::Client::new(urls, None, go::WINDOW_BYTES, options);
            return Ok(Self::Model(Box::new(client)));
        };
        let command = json!({
            "do": "connect",
            "client": id,
            "endpoints": urls,
            "source": options.source,
            "keepalive": options.keepalive.map(|it| it.time.as_nanos() as u64),
            "timeout": options.keepalive.map(|it| it.timeout.as_nanos() as u64),
        });
        let connected = process.call::<()>(command).await;
        connected.map_err(|error| format!("cannot connect the Go client: {error}"))?;
        Ok(Self::Real(Rc::clone(process), id))
    }

    pub(super) async fn wait_until_connected(&self) -> Result<(), String> {
        let Self::Model(client) = self else {
            return Ok(());
        };
        let is_connected = async || match client.urls().len() - client.connected().count() {
            0 => Ok(()),
            count => Err(format!("{count} endpoints are not connected")),
        };
        until("connecting the clients", is_connected).await
    }

    /// Advances the model's rotation, which grpc-go starts at a random endpoint.
    pub(super) fn skip_endpoints(&self, count: usize) {
        if let Self::Model(client) = self {
            client.skip_endpoints(count);
        }
    }

    /// Sends a put, a get or a grant.
    pub(super) async fn call(
        &self,
        request: Request,
        timeout: Duration,
    ) -> Result<CallResponse, ClientError> {
        let (process, id) = match self {
            Self::Model(client) => return call_model(client, request, timeout).await,
            Self::Real(process, id) => (process, id),
        };
        let mut command = json!({"client": id, "timeout": timeout.as_nanos() as u64});
        let mut set =
            |name: &str, text: &[u8]| command[name] = json!(String::from_utf8_lossy(text));
        match request {
            Request::Put(put) => {
                set("do", b"put");
                set("key", &put.key);
                set("value", &put.value);
                process.call(command).await.map(CallResponse::Put)
            }
            Request::Range(range) => {
                set("do", b"get");
                set("key", &range.key);
                process.call(command).await.map(CallResponse::Range)
            }
            Request::Grant(grant) => {
                set("do", b"grant");
                (command["lease"], command["ttl"]) = (json!(grant.id), json!(grant.ttl));
                process.call(command).await.map(CallResponse::Grant)
            }
            other => unreachable!("no traffic sends {other:?}"),
        }
    }

    /// Renews `lease` until the client gives it up.
    pub(super) async fn keep_alive(&self, lease: i64, mut on_renewal: impl FnMut()) {
        match self {
            Self::Model(client) => client.keep_alive(lease, on_renewal).await,
            Self::Real(process, id) => {
                let command = json!({"do": "keep-alive", "client": id, "lease": lease});
                let mut replies = process.send(command).await;
                while replies.recv().await.is_some_and(|it| it.error.is_none()) {
                    on_renewal();
                }
            }
        }
    }
}

async fn call_model(
    client: &go::Client,
    request: Request,
    timeout: Duration,
) -> Result<CallResponse, ClientError> {
    let context = Context::with_timeout(timeout);
    match request {
        Request::Put(put) => client.call(context, put).await.map(CallResponse::Put),
        Request::Range(range) => client.call(context, range).await.map(CallResponse::Range),
        Request::Grant(grant) => client.call(context, grant).await.map(CallResponse::Grant),
        other => unreachable!("no traffic sends {other:?}"),
    }
}
