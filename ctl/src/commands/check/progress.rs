//! How far a long command has come, on one line of a terminal. A file or a pipe gets nothing.

use std::io::{IsTerminal as _, Write as _};

use crate::failure::print_stderr;

/// Characters of the bar.
const WIDTH: u64 = 40;

/// A line that is written anew as things go on, until it is dropped.
pub(super) struct Progress {
    total: u64,
    /// What stands there, in thousandths.
    drawn_thousandths: Option<u64>,
    is_terminal: bool,
}

impl Progress {
    pub(super) fn new(total: u64) -> Self {
        Self {
            total,
            drawn_thousandths: None,
            is_terminal: std::io::stderr().is_terminal(),
        }
    }

    pub(super) fn show(&mut self, done: u64) {
        let thousandths = done * 1000 / self.total;
        if self.is_terminal && self.drawn_thousandths != Some(thousandths) {
            self.drawn_thousandths = Some(thousandths);
            // A progress line that cannot be written is no loss.
            let _ = write!(std::io::stderr(), "\r{}", line(done, self.total));
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.drawn_thousandths.is_some() {
            print_stderr("");
        }
    }
}

fn line(done: u64, total: u64) -> String {
    let filled = (done * WIDTH / total) as usize;
    let bar = "=".repeat(filled);
    let width = WIDTH as usize;
    let percent = done * 100 / total;
    format!("{done} / {total} [{bar:-<width$}] {percent}%")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bar_length_is_proportional_to_progress() {
        let rest = "-".repeat(30);
        assert_eq!(line(15, 60), format!("15 / 60 [=========={rest}] 25%"));
        assert_eq!(line(60, 60), format!("60 / 60 [{}] 100%", "=".repeat(40)));
    }
}
