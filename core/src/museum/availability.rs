//! Injected bugs in adaptive availability.

use quorate_proto::raftpb::{Message, MessageType};

use super::registry::Bug;
use super::switch::planted;
use crate::decisions::availability::Extension;

pub(crate) fn misread(message: Message) -> Message {
    match Extension::of(&message) {
        Some(Extension::Proposal) if planted(Bug::DuplicatedProposal) => Message {
            log_term: 0,
            ..message
        },
        Some(Extension::Receipt) if planted(Bug::EarlyAcknowledgment) && !message.reject => {
            Message {
                r#type: MessageType::MsgAppResp.into(),
                term: message.log_term,
                ..message
            }
        }
        _ => message,
    }
}
