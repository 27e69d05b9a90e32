//! The Go client's watches. Those with the same context metadata share one stream, which creates
//! them one at a time and buffers their responses without a limit.

use std::time::Duration;

use quorate_core::primitives::error::RequestError;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::{Call, Client, Context, failure};

/// The path of the `Watch` RPC.
pub const WATCH_PATH: &str = "/etcdserverpb.Watch/Watch";

const BACKOFF_MAX: Duration = Duration::from_millis(100);
const BROADCAST_ID: i64 = -1;

/// One watch. Dropping it cancels the watch.
#[derive(Debug)]
pub struct Watch<'c> {
    client: &'c Client,
    endpoint: Option<usize>,
    events: UnboundedReceiver<(Option<usize>, WatchEvent)>,
    commands: UnboundedSender<Command>,
}

/// A step in the life of a [`Watch`].
#[derive(Debug)]
pub enum WatchEvent {
    /// A response has arrived. Each stream starts with a `created` response.
    Response(pb::WatchResponse),
    /// The stream has failed. The watch resumes at this revision, unnoticed by the application.
    Interrupted(Status, i64),
    /// The watch has ended with this error.
    Closed(Status),
}

#[derive(Debug)]
pub(super) enum Command {
    Add(Subscriber),
    CancelDropped,
}

/// The stream's side of a [`Watch`].
#[derive(Debug)]
pub(super) struct Subscriber {
    /// The request that resumes the watch.
    request: pb::WatchCreateRequest,
    /// The watch's ID on the current stream.
    id: Option<i64>,
    events: UnboundedSender<(Option<usize>, WatchEvent)>,
}

impl Client {
    /// Starts a watch. The stream outlives its watches' contexts, so it has no deadline.
    pub fn watch(&self, mut context: Context, request: pb::WatchCreateRequest) -> Watch<'_> {
        context.deadline = None;
        let background = &mut *self.background();
        let slot = &mut background.watches[usize::from(context.requires_leader)];
        let commands = slot.get_or_insert_with(|| {
            let (client, (sender, commands)) = (self.for_task(), unbounded_channel());
            background.tasks.spawn(run(client, context, commands));
            sender
        });
        let ((events, receiver), id) = (unbounded_channel(), None);
        let add = Command::Add(Subscriber {
            request,
            id,
            events,
        });
        commands.send(add).expect("the task outlives its senders");
        Watch {
            client: self,
            endpoint: None,
            events: receiver,
            commands: commands.clone(),
        }
    }

    /// Puts later watches on new streams, like `clientv3.NewWatcher`. An application needs this when
    /// the token of a stream has expired.
    pub fn replace_watcher(&self) {
        self.background().watches = [None, None];
    }

    /// Returns the age of the token that the watches with this value of `hasleader` share.
    pub fn watch_token_age(&self, requires_leader: bool) -> Duration {
        let login = self.watch_logins.lock().expect("no task panics")[usize::from(requires_leader)];
        login.map_or(Duration::ZERO, |it| it.elapsed())
    }
}

impl Watch<'_> {
    /// Returns the URL that the last event came from, if that was a response.
    pub fn url(&self) -> Option<&str> {
        Some(&self.client.urls[self.endpoint?])
    }

    /// Waits for the next event. The watch is over after a `canceled` response or an error.
    pub async fn next(&mut self) -> WatchEvent {
        let (endpoint, event) = self.events.recv().await.expect("the watch is not over");
        self.endpoint = endpoint;
        event
    }
}

impl Drop for Watch<'_> {
    fn drop(&mut self) {
        self.events.close();
        let _ = self.commands.send(Command::CancelDropped);
    }
}

/// Keeps a stream open whenever there are watches.
async fn run(client: Client, context: Context, mut commands: UnboundedReceiver<Command>) {
    while let Some(command) = commands.recv().await {
        let Command::Add(first) = command else {
            continue;
        };
        let (mut watches, mut backoff) = (vec![first], Duration::from_millis(1));
        while !watches.is_empty() {
            let slot = usize::from(context.requires_leader);
            client.watch_logins.lock().expect("no task panics")[slot] = Some(Instant::now());
            let result = match client.open_stream(context, WATCH_PATH).await {
                Ok(stream) => serve(stream, &mut watches, &mut commands).await,
                Err(status) => Err(status),
            };
            let Err(status) = result else { break };
            let resumes =
                failure(&status).reopens_stream() && !failure(&status).is(&RequestError::NoLeader);
            watches.retain_mut(|watch| {
                watch.id = None;
                let event = match resumes {
                    true => WatchEvent::Interrupted(status.clone(), watch.request.start_revision),
                    false => WatchEvent::Closed(status.clone()),
                };
                watch.events.send((None, event)).is_ok() && resumes
            });
            backoff = (backoff * 5 / 4).min(BACKOFF_MAX);
            sleep(backoff).await;
        }
    }
}

/// Runs one stream until it fails or its last watch ends.
async fn serve(
    mut stream: Call,
    watches: &mut Vec<Subscriber>,
    commands: &mut UnboundedReceiver<Command>,
) -> Result<(), Status> {
    let (mut is_creating, mut partial) = (false, None);
    while watches.iter().any(|it| !it.events.is_closed()) {
        for dropped in watches.extract_if(.., |it| it.id.is_some() && it.events.is_closed()) {
            let watch_id = dropped.id.expect("the watch was created");
            let request = pb::WatchCancelRequest { watch_id };
            let request_union = Some(RequestUnion::CancelRequest(request));
            stream.send(&pb::WatchRequest { request_union }, false);
        }
        if !is_creating && let Some(next) = watches.iter().find(|it| it.id.is_none()) {
            let request_union = Some(RequestUnion::CreateRequest(next.request.clone()));
            stream.send(&pb::WatchRequest { request_union }, false);
            is_creating = true;
        }
        tokio::select! {
            biased;
            Some(command) = commands.recv() => if let Command::Add(watch) = command {
                watches.push(watch);
            },
            response = stream.receive() => if let Some(response) = merge(&mut partial, response?) {
                is_creating &= !response.created;
                dispatch(watches, stream.endpoint, &response);
            },
        }
    }
    Ok(())
}

/// Returns a response once it is complete. The stream has only one buffer, so the client loses
/// events if a server sends anything between two fragments.
fn merge(
    partial: &mut Option<pb::WatchResponse>,
    next: pb::WatchResponse,
) -> Option<pb::WatchResponse> {
    match partial.as_mut().filter(|_| !next.created && !next.canceled) {
        Some(partial) if partial.watch_id == next.watch_id => {
            partial.events.extend(next.events);
            partial.fragment = next.fragment;
        }
        Some(_) => {}
        None => *partial = Some(next),
    }
    partial.take_if(|it| !it.fragment)
}

fn dispatch(watches: &mut Vec<Subscriber>, endpoint: usize, response: &pb::WatchResponse) {
    let id = Some(response.watch_id);
    if response.created
        && let Some(watch) = watches.iter_mut().find(|it| it.id.is_none())
    {
        watch.id = id;
    }
    let revision = response.header.map_or(0, |it| it.revision);
    let last = response.events.last().and_then(|it| it.kv.as_ref());
    let is_broadcast = id == Some(BROADCAST_ID) && !response.canceled;
    let receives = |it: &&mut Subscriber| it.id == id || (is_broadcast && it.id.is_some());
    for watch in watches.iter_mut().filter(receives) {
        if !response.created {
            watch.request.start_revision = last.map_or(revision, |it| it.mod_revision) + 1;
        } else if watch.request.start_revision == 0 {
            // Like the real client, this resumes a watch from "now" one revision too early.
            watch.request.start_revision = revision;
        }
        let event = WatchEvent::Response(response.clone());
        let _ = watch.events.send((Some(endpoint), event));
    }
    // A rejected watch needs no cancel request.
    watches.retain(|it| it.id != Some(BROADCAST_ID));
}
