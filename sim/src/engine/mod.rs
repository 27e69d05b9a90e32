//! The cluster engine. Random runs, scenarios, crash points and the embedded cluster are all
//! configurations of it.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `run` | Runs one seed, and reports the result |
//! | `world` | The event loop, and the state that all parts share |
//! | `machine` | One machine: a disk, a clock and a member process |
//! | `members` | The members' work, as the server's threads would do it |
//! | `clients` | Workloads, requests and watches |
//! | `faults` | Fault injection |
//! | `operator` | Membership changes, and the handling of alarms |
//! | `backup` | Automatic backups and their object store |
//! | `recovery` | Offline tools, on copies of the disks |
//! | `check` | The checkers of safety, timeliness and liveness |

mod backup;
pub mod check;
pub mod clients;
mod faults;
pub(crate) mod machine;
mod members;
mod operator;
mod recovery;
pub mod run;
pub mod world;
