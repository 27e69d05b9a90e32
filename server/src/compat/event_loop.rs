//! Lets a program that plays the node itself drive an IO thread with the released types.

use std::sync::Arc;

use quorate_core::boundary::Input;
use quorate_core::internal::interface::{self, RequestIds};

use crate::host::queue::Queue;
use crate::io::IoThread;

#[doc(hidden)]
#[rustfmt::skip]
pub mod mailbox {
    use quorate_core::{RequestError, Ticket, internal::interface::Response};

    pub use crate::event_loop::mailbox::Mailbox;

    #[derive(Debug)] pub struct Reply { pub ticket: Ticket, pub result: Result<Response, RequestError> }
    #[derive(Debug, Default)] pub struct Delivery { pub replies: Vec<Reply>, pub store_advanced: bool, pub stopped: bool }

    impl Mailbox {
        #[doc(hidden)]
        pub fn deliver(&self, replies: &mut Vec<Reply>, store_advanced: bool) {
            let convert = |Reply { ticket, result }| crate::event_loop::mailbox::Reply { ticket, result: result.map_err(Into::into) };
            self.post(&mut replies.drain(..).map(convert).collect(), store_advanced);
        }
    }
}

#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct LoopParts {
    pub inbox: Arc<Queue<Input>>,
    pub mailbox: Arc<mailbox::Mailbox>,
    pub state: Arc<crate::state::ServerState>,
    pub ids: RequestIds,
    pub clock: crate::host::clock::Clock,
    pub seed: u64,
    pub peers: Option<Arc<quorate_net::peer::Transport>>,
}

#[rustfmt::skip]
impl IoThread {
    #[doc(hidden)]
    pub fn start(number: usize, parts: LoopParts) -> std::io::Result<Self> {
        let LoopParts { inbox, mailbox, state, ids, clock, seed, peers } = parts;
        let (released, inbox) = (inbox, Arc::new(Queue::default()));
        let forwarder = forward(Arc::clone(&inbox), released);
        Self::spawn_with(number, crate::event_loop::LoopParts { inbox, mailbox, state, ids, clock, seed, peers }, forwarder)
    }
}

async fn forward(inbox: Arc<Queue<interface::Input>>, released: Arc<Queue<Input>>) {
    let mut batch = Vec::new();
    while inbox.take_async(&mut batch).await {
        released.append(&mut batch.drain(..).map(Into::into).collect());
    }
}

#[cfg(test)]
#[tokio::test]
async fn inputs_reach_the_released_inbox() {
    let (inbox, released) = (Arc::new(Queue::default()), Arc::new(Queue::default()));
    inbox.push(interface::Input::Unreachable(Default::default()));
    inbox.close();
    forward(inbox, Arc::clone(&released)).await;
    let mut inputs = Vec::new();
    released.take(&mut inputs, None);
    assert!(matches!(inputs[..], [Input::Unreachable(_)]));
}
