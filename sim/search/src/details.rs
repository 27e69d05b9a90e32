//! The part of a failure report that follows its [`Report`](crate::Report) lines.

use std::fmt;

/// The violated property, the faults and the events of one failed run.
#[derive(Clone, Debug)]
pub struct Details {
    /// A sentence that states the violated property.
    pub rule: String,
    /// The observation that violates it.
    pub evidence: String,
    /// The number and the time in nanoseconds of the event after which a check failed. `None` if
    /// the failure is an outage, whose events are shown instead of the last ones.
    pub detected: Option<(u64, u64)>,
    /// One line for each scheduled fault that was injected.
    pub faults: Vec<String>,
    /// One [`Self::event_line`] for each event to show.
    pub events: Vec<String>,
}

impl Details {
    /// How many events before the failure a report shows.
    pub const RECENT_EVENTS: usize = 25;

    /// Formats an event as a row of the table.
    pub fn event_line(number: u64, at_ns: u64, location: &str, description: &str) -> String {
        let seconds = at_ns as f64 / 1e9;
        format!("{number:>8} {seconds:>11.6}  {location:<10} {description}")
    }
}

impl fmt::Display for Details {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "Violated property: {}", self.rule)?;
        writeln!(f, "Full evidence: {}", self.evidence)?;
        if let Some((event, at_ns)) = self.detected {
            let seconds = at_ns as f64 / 1e9;
            writeln!(
                f,
                "Detected after event {event}, at {seconds:.3} s of simulated time."
            )?;
        }
        let none = if self.faults.is_empty() { " none" } else { "" };
        writeln!(f, "Scheduled faults injected before the failure:{none}")?;
        for fault in &self.faults {
            writeln!(f, "  {fault}")?;
        }
        let title = match self.detected {
            Some(_) => "Last events before the failure",
            None => "Events of the outage",
        };
        writeln!(f, "\n{title}:\n   event     seconds  where      what")?;
        self.events.iter().try_for_each(|it| writeln!(f, "{it}"))
    }
}
