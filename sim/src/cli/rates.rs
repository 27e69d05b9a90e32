//! Compares the `rate` of each `[[load]]` with the rate that its clients have reached.

/// A load that reaches less than this share of its rate did not do what its file says.
const SHARE_MIN: f64 = 0.5;

/// The operations of each `[[load]]`, summed over seeds.
#[derive(Debug, Default)]
pub(crate) struct Rates(Vec<Operations>);

#[derive(Clone, Copy, Debug, Default)]
struct Operations {
    requested: f64,
    started: u64,
}

impl Rates {
    /// Adds a run. `requested` is `None` for a load without a `rate`.
    pub(crate) fn add(&mut self, requested: &[Option<f64>], started: &[u64]) {
        self.0.resize(requested.len(), Operations::default());
        for ((sum, requested), started) in self.0.iter_mut().zip(requested).zip(started) {
            sum.requested += requested.unwrap_or(0.0);
            sum.started += started;
        }
    }

    /// Returns a message for each load that fell short.
    pub(crate) fn shortfalls(&self) -> Vec<String> {
        let loads = (1..).zip(&self.0);
        let short = loads.filter(|(_, it)| (it.started as f64) < SHARE_MIN * it.requested);
        let describe = |(number, it): (u64, &Operations)| {
            format!(
                "load {number} reached only {:.1}% of its rate, because each client waits for its \
                 response; add clients, or use [[traffic]]",
                100.0 * it.started as f64 / it.requested
            )
        };
        short.map(describe).collect()
    }
}
