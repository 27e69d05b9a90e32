//! One running member: the node's state machine, and the order of its disk operations.

pub(crate) mod node;
pub(crate) mod replica;
