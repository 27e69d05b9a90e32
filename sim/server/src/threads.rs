//! Simulated threads: madsim tasks with their own stack, so that synchronous code can block.
//!
//! While one thread waits in an fsync, the member's other threads keep running, and the machine can
//! lose power.

use std::cell::RefCell;
use std::future::{pending, poll_fn};
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use madsim::runtime::Handle;
use quorate_server::simulated::EXITED;

use crate::sys::{Coroutine, Wait, suspend};

/// The resolution of madsim's timers.
const SLEEP_MIN: Duration = Duration::from_millis(1);

/// Runs `body` on a simulated thread. If the thread exits the process, kills its machine's tasks.
pub(crate) async fn run(body: impl Future<Output = ()> + 'static) {
    let waker = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
    // The future outlives the coroutine, so that its destructors do not run during unwinding.
    let body = Rc::new(RefCell::new(Box::pin(body)));
    let mut coroutine = Coroutine::new({
        let (body, waker) = (Rc::clone(&body), waker.clone());
        move || {
            let mut context = Context::from_waker(&waker);
            while body.borrow_mut().as_mut().poll(&mut context).is_pending() {
                suspend(Wait::ForWakeup);
            }
        }
    });
    loop {
        match coroutine.resume() {
            Ok(None) => return,
            Ok(Some(Wait::ForWakeup)) => next_wakeup().await,
            Ok(Some(Wait::For(time))) => {
                match time < SLEEP_MIN {
                    true => tokio::task::yield_now().await,
                    false => tokio::time::sleep(time).await,
                }
                // The wait may have consumed a wakeup that was meant for `body`.
                waker.wake_by_ref();
            }
            Err(panic) => {
                if !panic
                    .downcast_ref::<String>()
                    .is_some_and(|it| it.contains(EXITED))
                {
                    std::panic::resume_unwind(panic);
                }
                Handle::current().kill(madsim::plugin::node());
                return pending().await;
            }
        }
    }
}

/// Blocks the calling thread for `time`.
pub(crate) fn block(time: Duration) {
    suspend(Wait::For(time));
}

async fn next_wakeup() {
    let mut state = Poll::Pending;
    poll_fn(|_| std::mem::replace(&mut state, Poll::Ready(()))).await;
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn blocked_thread_lets_others_run_and_can_be_killed() {
        madsim::runtime::Runtime::new().block_on(async {
            let steps = Rc::new(Cell::new(0));
            let counted = Rc::clone(&steps);
            let thread = tokio::task::spawn_local(run(async move {
                loop {
                    block(Duration::from_secs(2));
                    counted.set(counted.get() + 1);
                }
            }));
            tokio::time::sleep(Duration::from_secs(5)).await;
            thread.abort();
            tokio::time::sleep(Duration::from_secs(5)).await;
            assert_eq!(steps.get(), 2);
        });
    }
}
