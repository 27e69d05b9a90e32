//! The programs of the docs, as tests.

mod guide;
mod lock_without_fencing;
mod names;
mod shrunk;
mod simulated;
mod testing_your_code;
mod time_to_ready;
