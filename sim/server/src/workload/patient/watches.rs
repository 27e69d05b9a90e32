//! The waits of a watch: its creation, events, progress notifications and cancellation.

use std::time::Duration;

use quorate_client::{Update, WatchOptions, WatchStream};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_sim_clients::go::{self, Context};
use tokio::time::timeout;

use super::{Connection, Patient};
use crate::features::Route;
use crate::wait::Wait;

const VALUE_BYTES: usize = 200;
/// A member ignores a progress request while a watch is behind, so the client repeats it.
const PROGRESS_RETRY: Duration = Duration::from_millis(500);

enum Stream {
    Go(go::Call),
    Rust(WatchStream),
}

/// The parts of a watch response that the script needs.
struct Response {
    watch_id: i64,
    is_created: bool,
    is_canceled: bool,
    /// The revision of the last event.
    revision: Option<i64>,
}

impl Patient<'_> {
    pub(super) async fn watch(&mut self, connection: Connection<'_>) -> Option<()> {
        // Like etcd's proxy, ours does not support progress requests.
        let is_periodic = self.caller.route == Route::Proxy || self.actor.rng.chance(200_000);
        let key = self.key();
        let mut stream = match connection {
            Connection::Go(client) => {
                let call = self
                    .open(client, Context::default(), go::WATCH_PATH)
                    .await?;
                let mut stream = Stream::Go(call);
                stream.create(&key, 0, is_periodic).await?;
                stream
            }
            Connection::Rust(client) => {
                let opening = client.watch(key.clone(), Some(options(0, is_periodic)));
                Stream::Rust(self.wait(Wait::WatchCreation, opening).await?.ok()?)
            }
        };
        let created = stream.next_with(|it| it.is_created);
        let watch_id = self.wait(Wait::WatchCreation, created).await??.watch_id;

        self.idle().await;
        if self.actor.rng.chance(500_000) {
            stream.create("idle", 0, false).await?;
            let created = stream.next_with(|it| it.is_created);
            self.wait(Wait::WatchCreation, created).await??;
        }
        let (first, last) = self.write(&key).await?;
        let events = stream.next_with(|it| it.revision >= Some(last));
        self.wait(Wait::WatchEvent, events).await??;

        // This watch has to catch up, unless a compaction cancels it.
        stream.create(&key, first, false).await?;
        let events = stream.next_with(|it| it.watch_id != watch_id && it.revision >= Some(last));
        self.wait(Wait::WatchEvent, events).await??;

        if is_periodic {
            let progress = stream.next_with(|it| it.revision.is_none());
            self.wait(Wait::PeriodicProgress, progress).await??;
        } else {
            self.wait(Wait::WatchProgress, stream.progress()).await??;
        }
        stream.cancel(watch_id).await?;
        // The cancellation ends this wait, as it ends every other one.
        self.wait(Wait::WatchCancellation, stream.next_with(|_| false))
            .await?;
        Some(())
    }

    pub(super) async fn list_and_watch(&mut self, client: &quorate_client::Client) -> Option<()> {
        let key = self.key();
        let mut updates = client.list_and_watch(key.clone());
        let mut reach = async |wanted: i64| loop {
            let (Update::Snapshot { revision, .. } | Update::Events { revision, .. }) =
                updates.message().await.ok()?;
            if revision >= wanted {
                return Some(());
            }
        };
        self.wait(Wait::Read, reach(0)).await??;
        for _ in 0..2 {
            // The stream runs only while it is polled.
            tokio::select! {
                biased;
                _ = reach(i64::MAX) => return None,
                () = self.idle() => {}
            }
            let (_, last) = self.write(&key).await?;
            self.wait(Wait::WatchEvent, reach(last)).await??;
        }
        Some(())
    }

    fn key(&self) -> String {
        format!("patient/{}/", self.actor.number)
    }

    /// Writes `key` a few times, and returns the first and the last revision.
    async fn write(&mut self, key: &str) -> Option<(i64, i64)> {
        let mut revisions = Vec::new();
        for _ in 0..self.actor.rng.between(1, 3) {
            let put = pb::PutRequest {
                key: key.to_owned().into(),
                value: format!("{:VALUE_BYTES$}", self.actor.unique()).into(),
                ..Default::default()
            };
            revisions.push(self.helper.put(put).await.ok()?.header?.revision);
        }
        self.note(format!("has written {key} at revisions {revisions:?}"));
        Some((*revisions.first()?, *revisions.last()?))
    }
}

impl Stream {
    async fn create(&mut self, key: &str, start_revision: i64, is_periodic: bool) -> Option<()> {
        match self {
            Self::Go(call) => {
                let request = pb::WatchCreateRequest {
                    key: key.to_owned().into(),
                    start_revision,
                    progress_notify: is_periodic,
                    ..Default::default()
                };
                send(call, RequestUnion::CreateRequest(request))
            }
            Self::Rust(stream) => {
                let options = options(start_revision, is_periodic);
                stream.watch(key, Some(options)).await.ok()
            }
        }
    }

    async fn cancel(&mut self, watch_id: i64) -> Option<()> {
        let request = RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id });
        match self {
            Self::Go(call) => send(call, request),
            Self::Rust(stream) => stream.cancel(watch_id).await.ok(),
        }
    }

    async fn progress(&mut self) -> Option<Response> {
        loop {
            let request = RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
            match self {
                Self::Go(call) => send(call, request)?,
                Self::Rust(stream) => stream.request_progress().await.ok()?,
            }
            let progress = self.next_with(|it| it.revision.is_none());
            if let Ok(response) = timeout(PROGRESS_RETRY, progress).await {
                return response;
            }
        }
    }

    /// Returns the next wanted response, or `None` if a watch or the stream ends first.
    async fn next_with(&mut self, is_wanted: impl Fn(&Response) -> bool) -> Option<Response> {
        loop {
            let response = self.next().await.filter(|it| !it.is_canceled)?;
            if is_wanted(&response) {
                return Some(response);
            }
        }
    }

    async fn next(&mut self) -> Option<Response> {
        let response: quorate_client::WatchResponse = match self {
            Self::Go(call) => call.receive::<pb::WatchResponse>().await.ok()?.into(),
            Self::Rust(stream) => stream.message().await.ok()??,
        };
        let last = response.events().last().and_then(|it| it.kv());
        Some(Response {
            watch_id: response.watch_id(),
            is_created: response.created(),
            is_canceled: response.canceled(),
            revision: last.map(|it| it.mod_revision()),
        })
    }
}

fn send(call: &mut go::Call, request: RequestUnion) -> Option<()> {
    let request_union = Some(request);
    call.send(&pb::WatchRequest { request_union }, false);
    Some(())
}

fn options(start_revision: i64, is_periodic: bool) -> WatchOptions {
    let options = WatchOptions::new().with_start_revision(start_revision);
    match is_periodic {
        true => options.with_progress_notify(),
        false => options,
    }
}
