//! Exits quietly on a broken stdout pipe, as in `quorate-bench ... | head`.
//!
//! `println!` panics on a broken pipe, and this module silences that panic. Unwinding is preferable
//! to dying from SIGPIPE, because unwinding runs the destructors that kill any servers that this
//! process started.

use std::any::Any;
use std::panic::{self, AssertUnwindSafe};
use std::process::ExitCode;

/// The exit code that shells report for a process killed by SIGPIPE.
const SIGPIPE_EXIT_CODE: u8 = 128 + 13;

/// Runs `main`, and turns a panic caused by a broken stdout pipe into a silent exit.
pub(crate) fn exit_quietly_on_broken_pipe(main: impl FnOnce() -> ExitCode) -> ExitCode {
    let default_hook = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        if !is_closed_output(panic.payload()) {
            default_hook(panic);
        }
    }));
    match panic::catch_unwind(AssertUnwindSafe(main)) {
        Ok(code) => code,
        Err(panic) if is_closed_output(&*panic) => ExitCode::from(SIGPIPE_EXIT_CODE),
        Err(panic) => panic::resume_unwind(panic),
    }
}

/// Whether the panic came from `println!` writing to a closed pipe.
fn is_closed_output(panic: &(dyn Any + Send)) -> bool {
    let message = panic.downcast_ref::<String>();
    message.is_some_and(|message| {
        message.starts_with("failed printing to stdout") && message.contains("Broken pipe")
    })
}
