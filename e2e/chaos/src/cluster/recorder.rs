//! Records the committed history by watching all keys. The watches bypass the client proxy.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_net::client::Client;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::Event;

use crate::state::State;
use crate::trace::Change;

const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Follows one member from revision `start` onward. With a recorder on each member, the history
/// stays complete while a member is faulty, even if the client compacts.
pub(super) async fn record(state: Arc<State>, client: Arc<Client>, mut start: i64) {
    loop {
        let mut watches = client.watches();
        let everything = pb::WatchCreateRequest {
            key: Bytes::from_static(&[0]),
            range_end: Bytes::from_static(&[0]),
            start_revision: start,
            ..Default::default()
        };
        watches.add(everything).await;
        while let Ok((_, response)) = watches.next().await {
            if response.canceled {
                start = start.max(response.compact_revision);
                break;
            }
            let revision = |event: &Event| event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
            for events in response.events.chunk_by(|a, b| revision(a) == revision(b)) {
                let changes = events.iter().filter_map(change).collect();
                let number = revision(&events[0]);
                state.trace().commit(state.now(), number, changes);
                start = number + 1;
            }
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Copies an event, so that the trace does not keep the connection's buffer alive.
fn change(event: &Event) -> Option<Change> {
    let kv = event.kv.as_ref()?;
    Some(Change {
        key: Bytes::copy_from_slice(&kv.key),
        value: (kv.version > 0).then(|| Bytes::copy_from_slice(&kv.value)),
        lease: kv.lease,
    })
}
