//! An application's requests, watch streams and timers.

use std::collections::VecDeque;
use std::task::{Poll, Waker};

use quorate_core::primitives::error::RequestError;
use quorate_core::primitives::types::MemberId;
use quorate_core::protocol::interface::Response;
use quorate_core::store::watch::StreamId;
use quorate_proto::etcdserverpb as pb;

use crate::engine::check::outcome::Checked;
use crate::engine::clients::workload::call::{Call, Reply};
use crate::engine::clients::workload::client::{ClientResult, OperationId};
use crate::engine::world::World;
use crate::engine::world::event::Event;
use crate::engine::world::trace_event::MemberEvent;
use crate::runtime::record::{self, EventLocation};

/// The number of a channel, which is also the number of its operation in reports.
pub(crate) type ChannelId = u64;

/// A message from the engine to an application.
#[derive(Debug)]
pub(crate) enum Message {
    Response(Response),
    Range(pb::RangeResponse),
    Watch(pb::WatchResponse),
    Error(RequestError),
    /// The member is down, and did not receive the request.
    Refused,
    /// The member has exited since it received the request.
    Reset,
    TimerExpired,
}

/// An event on the network between an application and the members.
#[derive(Debug)]
pub(crate) enum ApplicationEvent {
    Request(OperationId, MemberId, Call),
    Deliver(ChannelId, Message),
}

#[derive(Default)]
pub(super) struct Channel {
    /// The number of the client or watcher in reports.
    client: usize,
    /// The member whose current process serves the channel.
    member: Option<MemberId>,
    stream: Option<StreamId>,
    inbox: VecDeque<Message>,
    waker: Option<Waker>,
}

impl World {
    pub(crate) fn open_channel(&mut self, client: usize) -> ChannelId {
        let application = self.application();
        application.channels_opened += 1;
        let channel = Channel {
            client,
            ..Channel::default()
        };
        application
            .channels
            .insert(application.channels_opened, channel);
        application.channels_opened
    }

    /// Closes a channel. A request that is on its way still reaches its member.
    pub(crate) fn close_channel(&mut self, id: ChannelId) {
        if let Some(Channel {
            member: Some(member),
            stream: Some(stream),
            ..
        }) = self.application().channels.remove(&id)
        {
            self.cx.machines.process_mut(member).hub.close(stream);
        }
    }

    pub(crate) fn start_timer(&mut self, id: ChannelId, after_ns: u64) {
        let event = Box::new(ApplicationEvent::Deliver(id, Message::TimerExpired));
        self.cx.schedule(
            self.cx.now_ns.saturating_add(after_ns),
            Event::Application(event),
        );
    }

    pub(crate) fn send_request(&mut self, id: ChannelId, member: MemberId, call: Call) {
        let operation = self.operation_id(id);
        self.cx.recorder.operation_start(operation, member, &call);
        self.transmit(ApplicationEvent::Request(operation, member, call));
    }

    /// Records the result that the application took for its request. `rejection` is the error, if
    /// the application knows that the request had no effect.
    pub(crate) fn end_request(
        &mut self,
        id: ChannelId,
        message: &Message,
        rejection: Option<String>,
    ) {
        let operation = self.operation_id(id);
        let result = match message {
            Message::Response(response) => ClientResult::Response(response),
            Message::Range(response) => ClientResult::Read(response),
            _ => ClientResult::Failed,
        };
        self.cx.recorder.operation_end(operation, &result);
        record::add(|record| {
            let index = record.operation(EventLocation::Client(operation.client), id);
            if let Some((index, rejection)) = index.zip(rejection) {
                record.operations[index].answer = Some(rejection);
            }
        });
    }

    /// Turns a channel into a watch stream on a running member.
    pub(crate) fn open_watch_stream(&mut self, id: ChannelId, member: MemberId) {
        let now = self.cx.read_clock(member);
        let stream = self.cx.machines.process_mut(member).hub.open(now);
        let channel = self.channel(id);
        channel.member = Some(member);
        channel.stream = Some(stream);
    }

    pub(crate) fn send_watch_request(&mut self, id: ChannelId, request: pb::WatchRequest) {
        let channel = self.channel(id);
        if let Some((member, stream)) = channel.member.zip(channel.stream) {
            let now = self.cx.read_clock(member);
            let process = self.cx.machines.process_mut(member);
            process
                .hub
                .handle(now, stream, request, &process.node.view());
            self.cx.wake(member);
        }
    }

    /// Takes a channel's next message, or arranges for `waker` to be woken when there may be one.
    pub(crate) fn poll_channel(&mut self, id: ChannelId, waker: &Waker) -> Poll<Message> {
        let channel = self.channel(id);
        if let Some(message) = channel.inbox.pop_front() {
            return Poll::Ready(message);
        }
        channel.waker = Some(waker.clone());
        let (watcher, Some((member, stream))) =
            (channel.client, channel.member.zip(channel.stream))
        else {
            return Poll::Pending;
        };
        let now = self.cx.read_clock(member);
        let process = self.cx.machines.process_mut(member);
        if let Some(response) = process
            .hub
            .next(stream, &process.node.view())
            .map(|it| it.response)
        {
            self.cx
                .recorder
                .member_event(member, MemberEvent::NotifiesWatcher(watcher, &response));
            return Poll::Ready(Message::Watch(response));
        }
        // The member scans a long history a little at a time.
        if process.hub.deadline() <= now {
            self.cx.wake(member);
        }
        Poll::Pending
    }

    pub(crate) fn on_application_event(&mut self, event: ApplicationEvent) -> Checked {
        match event {
            ApplicationEvent::Request(id, member, _) if !self.cx.machines.is_running(member) => {
                self.transmit(ApplicationEvent::Deliver(id.number, Message::Refused));
            }
            ApplicationEvent::Request(id, member, call) => {
                if let Some(channel) = self.application().channels.get_mut(&id.number) {
                    channel.member = Some(member);
                }
                if call.is_serializable_read() {
                    self.reply_to_application(member, id.number, &call, &Ok(Response::ReadReady));
                }
                self.submit(member, id, call)?;
            }
            ApplicationEvent::Deliver(id, message) => {
                if let Some(channel) = self.application().channels.get_mut(&id) {
                    channel.inbox.push_back(message);
                    channel.waker.take().into_iter().for_each(Waker::wake);
                }
            }
        }
        Ok(())
    }

    /// Sends a member's response to the application, if the run has one.
    pub(crate) fn reply_to_application(
        &mut self,
        member: MemberId,
        id: ChannelId,
        call: &Call,
        reply: &Reply,
    ) {
        if self.application.is_none() {
            return;
        }
        let view = self.cx.machines.process(member).node.view();
        let message = reply.clone().and_then(|response| match call {
            Call::Read(range) | Call::SerializableRead(range) => {
                view.range(range).map(Message::Range)
            }
            Call::ReadTxn(txn) => view.read_txn(txn).map(Response::Txn).map(Message::Response),
            _ => Ok(Message::Response(response)),
        });
        self.transmit(ApplicationEvent::Deliver(
            id,
            message.unwrap_or_else(Message::Error),
        ));
    }

    /// Wakes the application's readers of the member's watch streams in `ready`.
    pub(crate) fn wake_channels(&mut self, member: MemberId, ready: &[StreamId]) {
        for (_, channel) in self.channels_of(member) {
            if channel.stream.is_some_and(|it| ready.contains(&it)) {
                channel.waker.take().into_iter().for_each(Waker::wake);
            }
        }
    }

    /// Breaks the application's connections to a member that has exited.
    pub(crate) fn reset_channels(&mut self, member: MemberId) {
        let broken: Vec<_> = self.channels_of(member).map(|(id, _)| *id).collect();
        for id in broken {
            self.channel(id).member = None;
            self.transmit(ApplicationEvent::Deliver(id, Message::Reset));
        }
    }

    fn transmit(&mut self, event: ApplicationEvent) {
        let application = self.application();
        let (min_ns, max_ns) = application.latency_ns;
        let latency_ns = application.latency_stream.between(min_ns, max_ns);
        self.cx
            .schedule_after(latency_ns, Event::Application(Box::new(event)));
    }

    fn operation_id(&mut self, number: ChannelId) -> OperationId {
        let client = self.channel(number).client;
        OperationId { client, number }
    }

    fn channel(&mut self, id: ChannelId) -> &mut Channel {
        self.application()
            .channels
            .get_mut(&id)
            .expect("the channel is open")
    }

    fn channels_of(
        &mut self,
        member: MemberId,
    ) -> impl Iterator<Item = (&ChannelId, &mut Channel)> {
        let channels = self.application.iter_mut().flat_map(|it| &mut it.channels);
        channels.filter(move |(_, it)| it.member == Some(member))
    }
}
