//! A single-line progress bar on stderr, drawn only if stderr is a terminal.

use std::io::{IsTerminal as _, Write as _};

use crate::failure::print_stderr;

/// Width of the bar in characters.
const WIDTH: u64 = 40;

/// A progress bar that is redrawn in place. Dropping it ends the line.
pub(super) struct Progress {
    total: u64,
    /// The progress last drawn, in thousandths, or `None` before the first draw.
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
            // The progress bar is cosmetic, so ignore write errors.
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
