//! Injected bugs in adaptive availability.

use quorate_proto::raftpb::{Message, MessageType};

use super::registry::Bug;
use super::switch::is_injected;
use crate::decisions::availability::Extension;

pub(crate) fn misread(message: Message) -> Message {
    match Extension::of(&message) {
        Some(Extension::Proposal) if is_injected(Bug::DuplicatedProposal) => Message {
            log_term: 0,
            ..message
        },
        Some(Extension::Receipt) if is_injected(Bug::EarlyAcknowledgment) && !message.reject => {
            Message {
                r#type: MessageType::MsgAppResp.into(),
                term: message.log_term,
                ..message
            }
        }
        _ => message,
    }
}
