//! Injected bugs in adaptive availability. They have their own switch, because [`super::Bug`] is a
//! released, exhaustive enum.

use std::cell::Cell;

use quorate_proto::raftpb::{Message, MessageType};

use crate::availability::Extension;

/// A bug that can be injected into adaptive availability.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum AvailabilityBug {
    /// A member ignores the term of a fenced proposal, so a late copy commits as well as the retry.
    DuplicatedProposal,
    /// The leader takes a receipt for an acknowledgment, so a write succeeds before it is durable.
    EarlyAcknowledgment,
}

impl AvailabilityBug {
    /// Every bug, with its name on the command line.
    pub const ALL: &[(&str, Self)] = &[
        ("duplicated-proposal", Self::DuplicatedProposal),
        ("early-acknowledgment", Self::EarlyAcknowledgment),
    ];
}

thread_local! {
    static INJECTED: Cell<Option<AvailabilityBug>> = const { Cell::new(None) };
}

/// Enables `bug` on the current thread, in place of any other availability bug.
pub fn inject(bug: Option<AvailabilityBug>) {
    INJECTED.set(bug);
}

pub(crate) fn misread(message: Message) -> Message {
    match INJECTED.get().zip(Extension::of(&message)) {
        Some((AvailabilityBug::DuplicatedProposal, Extension::Proposal)) => Message {
            log_term: 0,
            ..message
        },
        Some((AvailabilityBug::EarlyAcknowledgment, Extension::Receipt)) if !message.reject => {
            Message {
                r#type: MessageType::MsgAppResp.into(),
                term: message.log_term,
                ..message
            }
        }
        _ => message,
    }
}
