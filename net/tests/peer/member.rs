//! Test fixture for a member's peer port. It combines the real peer `Transport` and `Service` with
//! a stub in place of the Raft node.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::primitives::types::{ClusterId, MemberId};
use quorate_core::protocol::interface::Peer;
use quorate_net::peer::{
    Endpoint, Identity, PeerClient, PeerEvent, PeerStatus, Service, Transport, TransportConfig,
};
use quorate_proto::raftpb::{Entry, Message, MessageType};
use tokio::io::AsyncReadExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::fixed_node::FixedNode;

pub(crate) const CLUSTER: ClusterId = ClusterId(0xc1);

/// Timeout for every wait. Only a stuck test reaches it.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct Member {
    pub(crate) id: MemberId,
    pub(crate) address: SocketAddr,
    pub(crate) transport: Arc<Transport>,
    pub(crate) node: Arc<FixedNode>,
    pub(crate) events: mpsc::UnboundedReceiver<PeerEvent>,
    server: JoinHandle<()>,
}

impl Member {
    pub(crate) async fn start(id: u64) -> Self {
        Self::start_at(id, "127.0.0.1:0".parse().unwrap()).await
    }

    pub(crate) async fn start_at(id: u64, address: SocketAddr) -> Self {
        let listener = TcpListener::bind(address).await.unwrap();
        Self::serve(MemberId(id), CLUSTER, listener, config())
    }

    pub(crate) fn serve(
        id: MemberId,
        cluster: ClusterId,
        listener: TcpListener,
        config: TransportConfig,
    ) -> Self {
        let address = listener.local_addr().unwrap();
        let identity = Identity {
            member: id,
            cluster,
            peer_urls: vec![format!("http://{address}")],
            process: id.0,
        };
        let (sender, events) = mpsc::unbounded_channel();
        let on_events = move |batch| {
            for event in batch {
                // The receiver is dropped when the test ends.
                let _ = sender.send(event);
            }
        };
        let transport = Transport::new(identity, config, Handle::current(), on_events);
        let transport = Arc::new(transport);
        let node = Arc::new(FixedNode::default());
        let service = Arc::new(Service::new(Arc::clone(&transport), Arc::clone(&node)));
        let server = tokio::spawn(service.serve(listener, std::future::pending()));
        Self {
            id,
            address,
            transport,
            node,
            events,
            server,
        }
    }

    /// Stops the member, closing its connections and releasing its port.
    pub(crate) async fn stop(self) {
        self.server.abort();
        let _ = self.server.await;
    }

    pub(crate) fn peer(&self) -> Peer {
        Peer {
            member: self.id,
            peer_urls: vec![format!("http://{}", self.address)],
        }
    }

    pub(crate) fn endpoint(&self) -> Endpoint {
        Endpoint::parse(&self.peer().peer_urls[0]).unwrap()
    }

    /// Replaces this member's peer list with the single peer `member`, at `url`.
    pub(crate) fn set_peer(&self, member: MemberId, url: String) {
        let peer_urls = vec![url];
        self.transport
            .update_peers(vec![Peer { member, peer_urls }]);
    }

    /// Replaces this member's peer list with the single peer `member`. Returns a raw TCP listener
    /// at that peer's URL, so that the test can play the peer.
    pub(crate) async fn set_fake_peer(&self, member: MemberId) -> TcpListener {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        self.set_peer(member, format!("http://{}", listener.local_addr().unwrap()));
        listener
    }

    pub(crate) fn send(&self, to: MemberId, messages: impl IntoIterator<Item = Message>) {
        let addressed = messages.into_iter().map(|mut message| {
            (message.from, message.to) = (self.id.0, to.0);
            (to, message)
        });
        self.transport.send(addressed.collect());
    }

    pub(crate) async fn event(&mut self) -> PeerEvent {
        timeout(TEST_TIMEOUT, self.events.recv())
            .await
            .unwrap()
            .unwrap()
    }

    /// Returns the next received message, skipping all other events.
    pub(crate) async fn message(&mut self) -> Message {
        loop {
            if let PeerEvent::Received { from, message } = self.event().await {
                assert_eq!(from.0, message.from);
                return message;
            }
        }
    }

    pub(crate) async fn wait(&self, peer: MemberId, condition: impl Fn(&PeerStatus) -> bool) {
        let mut ticker = tokio::time::interval(Duration::from_millis(2));
        let waited = timeout(TEST_TIMEOUT, async {
            let is_met = |status: &PeerStatus| status.member == peer && condition(status);
            while !self.transport.statuses().iter().any(is_met) {
                ticker.tick().await;
            }
        });
        waited.await.unwrap_or_else(|_| {
            panic!("timed out; link statuses: {:?}", self.transport.statuses())
        });
    }

    /// Waits until the two streams that carry Raft messages to `peer`, `msgapp` and `message`, are
    /// open.
    pub(crate) async fn wait_for_streams(&self, peer: MemberId) {
        self.wait(peer, |status| status.streams == [true, true])
            .await;
    }
}

pub(crate) fn config() -> TransportConfig {
    TransportConfig::new(Duration::from_secs(1))
}

pub(crate) fn peer_client() -> PeerClient {
    PeerClient::new(&config())
}

/// Starts two members that have each other as peers.
pub(crate) async fn pair() -> (Member, Member) {
    let (one, two) = (Member::start(1).await, Member::start(2).await);
    one.transport.update_peers(vec![two.peer()]);
    two.transport.update_peers(vec![one.peer()]);
    (one, two)
}

pub(crate) fn append(index: u64, content: &[u8]) -> Message {
    let entry = Entry {
        r#type: None,
        term: 3,
        index: index + 1,
        data: Some(content.to_vec().into()),
    };
    Message {
        r#type: MessageType::MsgApp.into(),
        term: 3,
        log_term: 3,
        index,
        entries: vec![entry],
        ..Message::default()
    }
}

pub(crate) fn heartbeat(commit: u64) -> Message {
    Message {
        r#type: MessageType::MsgHeartbeat.into(),
        term: 3,
        commit,
        ..Message::default()
    }
}

/// Accepts the next request, and returns its method and path together with the connection.
pub(crate) async fn next_request(listener: &TcpListener) -> (String, TcpStream) {
    let (mut stream, _) = listener.accept().await.unwrap();
    let mut request = vec![0; 4096];
    let read = stream.read(&mut request).await.unwrap();
    let request = String::from_utf8_lossy(&request[..read]);
    let line = request.split(" HTTP").next().unwrap_or_default();
    (line.to_owned(), stream)
}
