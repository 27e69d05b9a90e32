//! One running member: the node's state machine, and the order of its disk operations.

pub mod node;
pub mod replica;
