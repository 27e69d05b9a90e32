//! The decisions of etcd's Go client 3.7 on grpc-go, as pure rules.
//!
//! The simulator's open-loop clients follow them in simulated time, and `quorate-sim-clients` on
//! sockets. The rules keep that client's weaknesses, because a server must work with them. Times
//! are measured from any origin that the caller chooses.

pub mod connection;
pub mod lease;
pub mod retry;
