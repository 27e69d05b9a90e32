//! The end of the program when nobody reads its output any more, as after `| head`: quiet, as that of other programs.
//!
//! `println!` panics then. That is as well: servers that were started are ended on the way out, which a signal would not do.

use std::any::Any;
use std::panic::{self, AssertUnwindSafe};
use std::process::ExitCode;

/// How shells show it.
const SIGPIPE_EXIT_CODE: u8 = 128 + 13;

/// Runs the program.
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

/// Whether it is `println!` that has panicked, since its pipe is closed.
fn is_closed_output(panic: &(dyn Any + Send)) -> bool {
    let message = panic.downcast_ref::<String>();
    message.is_some_and(|message| {
        message.starts_with("failed printing to stdout") && message.contains("Broken pipe")
    })
}
