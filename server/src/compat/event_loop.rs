//! Lets a program that plays the node itself drive an IO thread with the released types.

use std::sync::Arc;

use quorate_core::boundary::Input;
use quorate_core::internal::interface::{self, RequestIds};

use crate::host::queue::{InlineWorker, Queue};
use crate::host::sync::Instant;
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
        let inbox = Arc::new(Queue::inline_only(Box::new(Forwarder(inbox))));
        Self::spawn(number, crate::event_loop::LoopParts { inbox, mailbox, state, ids, clock, seed, peers })
    }
}

struct Forwarder(Arc<Queue<Input>>);

#[rustfmt::skip]
impl InlineWorker<interface::Input> for Forwarder {
    fn can_run_inline(&self, _: &[interface::Input]) -> bool { true }
    fn work(&mut self, batch: &mut Vec<interface::Input>) { self.0.append(&mut batch.drain(..).map(Into::into).collect()) }
    fn deadline(&self) -> Option<Instant> { None }
    fn on_close(self: Box<Self>) {}
}

#[cfg(test)]
#[test]
fn inputs_reach_the_released_inbox() {
    let (released, mut inputs) = (Arc::new(Queue::default()), Vec::new());
    let inbox = Queue::inline_only(Box::new(Forwarder(Arc::clone(&released))));
    for _ in 0..2 {
        inbox.append_or_run_inline(&mut vec![interface::Input::Unreachable(Default::default())]);
    }
    released.take(&mut inputs, None);
    assert!(matches!(
        inputs[..],
        [Input::Unreachable(_), Input::Unreachable(_)]
    ));
}
