//! Finds the clients that use the most IO thread time, with the Space-Saving heavy-hitters
//! algorithm (Metwally et al.).
//!
//! Each IO thread has a table of at most [`CLIENTS_MAX`] clients (the algorithm's *sketch*). The
//! table holds two values per client: a *cost*, which the metrics report, and a *weight*, which
//! decides evictions. Time spent on a client is added to both values. When the table is full, a new
//! client evicts the client with the lowest weight. The new client inherits the evicted client's
//! weight, but not its cost.
//!
//! A client that accounts for more than 1/[`CLIENTS_MAX`] of the total time is always in the table.
//! A client's cost covers only the time since the client entered the table, so the cost is never
//! overestimated.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::mem;
use std::ops::AddAssign;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::lock;

/// The maximum number of clients whose costs one IO thread tracks per measurement period.
const CLIENTS_MAX: usize = 64;

/// The maximum number of clients whose costs are exported as metrics.
const TOP_CLIENTS_MAX: usize = 10;

/// Client costs are accumulated in periods of this length. The exported metrics cover the current
/// and the previous period.
const PERIOD: Duration = Duration::from_secs(30);

/// Limits the length of each name, because clients control these strings.
const NAME_CHARACTERS_MAX: usize = 64;

/// The identity of a client in diagnostics: its user name, or else its address and user agent.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Client {
    /// A hash of the other fields. The derived comparisons check this field first, so they rarely
    /// need to compare the strings.
    hash: u64,
    /// The authenticated user, or empty if unknown.
    pub user: String,
    /// The client's address without the port. Empty if `user` is set.
    pub address: String,
    /// The client's user agent. Empty if the client sent none, or if `user` is set.
    pub agent: String,
}

/// The resources that a client has consumed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Cost {
    /// The number of unary RPCs, streams and HTTP requests.
    pub requests: u64,
    /// The number of bytes received from the client.
    pub received_bytes: u64,
    /// The number of bytes sent to the client.
    pub sent_bytes: u64,
    /// The time that IO threads spent serving the client's connections.
    pub time: Duration,
}

/// A client's cost, and the number of its requests that admission control has held back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Usage {
    pub(super) cost: Cost,
    pub(super) delayed: u64,
    pub(super) rejected: u64,
}

/// The resources that each client has recently consumed on one IO thread.
#[derive(Debug, Default)]
pub(crate) struct Costs(Mutex<Periods>);

#[derive(Debug, Default)]
struct Periods {
    period_index: u32,
    current: Sketch,
    previous: Sketch,
}

#[derive(Debug, Default)]
struct Sketch(Vec<Entry>);

#[derive(Debug)]
struct Entry {
    client: Arc<Client>,
    usage: Usage,
    /// The eviction weight: the IO thread time spent on this client, plus the weight inherited from
    /// the entry that this client replaced. When the table is full, a new client evicts the entry
    /// with the lowest weight.
    weight: Duration,
}

impl Client {
    /// Identifies a client by its user name.
    pub(crate) fn user(name: &str) -> Self {
        Self::new(name, "", "")
    }

    /// Identifies a client without a known user by its address and user agent.
    pub(crate) fn anonymous(address: &str, agent: &str) -> Self {
        Self::new("", address, agent)
    }

    fn new(user: &str, address: &str, agent: &str) -> Self {
        let [user, address, agent] = [user, address, agent].map(printable);
        let mut hasher = DefaultHasher::new();
        (&user, &address, &agent).hash(&mut hasher);
        Self {
            hash: hasher.finish(),
            user,
            address,
            agent,
        }
    }
}

/// Truncates `text` to [`NAME_CHARACTERS_MAX`] characters, and escapes unprintable characters.
fn printable(text: &str) -> String {
    let mut escaped = String::new();
    for character in text.chars().take(NAME_CHARACTERS_MAX) {
        if matches!(character, '\'' | '"' | '\\') {
            escaped.push(character);
        } else {
            escaped.extend(character.escape_debug());
        }
    }
    escaped
}

impl AddAssign for Cost {
    fn add_assign(&mut self, other: Self) {
        self.requests += other.requests;
        self.received_bytes += other.received_bytes;
        self.sent_bytes += other.sent_bytes;
        self.time += other.time;
    }
}

impl AddAssign for Usage {
    fn add_assign(&mut self, other: Self) {
        self.cost += other.cost;
        self.delayed += other.delayed;
        self.rejected += other.rejected;
    }
}

impl From<Cost> for Usage {
    fn from(cost: Cost) -> Self {
        Self {
            cost,
            ..Self::default()
        }
    }
}

impl Costs {
    /// Adds `cost` to the client's total for the current period.
    pub(crate) fn add(&self, client: &Arc<Client>, cost: Cost) {
        lock(&self.0).current.add(client, cost.into());
    }

    pub(crate) fn add_throttled(&self, client: &Arc<Client>, is_rejected: bool) {
        let usage = Usage {
            cost: Cost::default(),
            delayed: u64::from(!is_rejected),
            rejected: u64::from(is_rejected),
        };
        lock(&self.0).current.add(client, usage);
    }

    /// Starts a new measurement period if the current one has ended. Only the costs of the current
    /// and the previous period are kept. `now` is the time since startup.
    pub(crate) fn advance(&self, now: Duration) {
        lock(&self.0).advance(now);
    }
}

impl Periods {
    fn advance(&mut self, now: Duration) {
        let index = period(now);
        if index == self.period_index {
            return;
        }
        mem::swap(&mut self.current, &mut self.previous);
        self.current.0.clear();
        if index != self.period_index + 1 {
            self.previous.0.clear();
        }
        self.period_index = index;
    }
}

impl Sketch {
    fn add(&mut self, client: &Arc<Client>, usage: Usage) {
        let entries = &mut self.0;
        let is_same = |entry: &Entry| Arc::ptr_eq(&entry.client, client) || entry.client == *client;
        if let Some(index) = entries.iter().position(is_same) {
            entries[index].usage += usage;
            entries[index].weight += usage.cost.time;
            // Move the entry one step toward the front, so that the linear search finds frequent
            // clients quickly.
            entries.swap(index, index.saturating_sub(1));
            return;
        }
        let mut entry = Entry {
            client: Arc::clone(client),
            usage,
            weight: usage.cost.time,
        };
        if entries.len() < CLIENTS_MAX {
            entries.push(entry);
        } else if let Some(lightest) = entries.iter_mut().min_by_key(|entry| entry.weight) {
            entry.weight += lightest.weight;
            *lightest = entry;
        }
    }
}

fn period(now: Duration) -> u32 {
    (now.as_secs() / PERIOD.as_secs()) as u32
}

/// Sums each client's costs over all IO threads. Returns the clients that used the most IO thread
/// time, in descending order. Also returns the length of the measurement window.
pub(super) fn top_clients<'a>(
    per_thread: impl Iterator<Item = &'a Costs>,
    now: Duration,
) -> (Vec<(Arc<Client>, Usage)>, Duration) {
    let mut sums = BTreeMap::<Arc<Client>, Usage>::new();
    for costs in per_thread {
        let mut periods = lock(&costs.0);
        periods.advance(now);
        for entry in periods.current.0.iter().chain(&periods.previous.0) {
            *sums.entry(Arc::clone(&entry.client)).or_default() += entry.usage;
        }
    }
    let mut clients: Vec<_> = sums.into_iter().collect();
    clients.sort_by_key(|(_, usage)| std::cmp::Reverse(usage.cost.time));
    clients.truncate(TOP_CLIENTS_MAX);
    let window_start = PERIOD * period(now).saturating_sub(1);
    // The caller divides the costs by the window length. Return at least one second, because a rate
    // over a shorter window would be meaningless.
    (clients, (now - window_start).max(Duration::from_secs(1)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cost(microseconds: u64) -> Cost {
        Cost {
            requests: 1,
            time: Duration::from_micros(microseconds),
            ..Cost::default()
        }
    }

    fn top_request_counts(costs: &Costs, now: Duration) -> Vec<(String, u64)> {
        let (clients, _) = top_clients([costs].into_iter(), now);
        let name = |(client, it): (Arc<Client>, Usage)| (client.address.clone(), it.cost.requests);
        clients.into_iter().map(name).collect()
    }

    #[test]
    fn heavy_hitter_is_found_among_thousands_of_clients() {
        let costs = Costs::default();
        let heavy_hitter = Arc::new(Client::anonymous("greedy", ""));
        for number in 0..20_000 {
            let address = format!("10.0.{}.{}", number / 200, number % 200);
            let other = Arc::new(Client::anonymous(&address, ""));
            costs.add(&other, cost(10));
            if number % 10 == 0 {
                costs.add(&heavy_hitter, cost(10));
            }
        }
        assert!(lock(&costs.0).current.0.len() <= CLIENTS_MAX);
        let top = top_request_counts(&costs, Duration::ZERO);
        assert_eq!(top.len(), TOP_CLIENTS_MAX);
        assert_eq!(top[0].0, "greedy");
        let counted = top[0].1;
        assert!((1_500..=2_000).contains(&counted), "{counted} of 2,000");
    }

    #[test]
    fn connections_and_threads_of_one_client_add_up() {
        let costs = [Costs::default(), Costs::default()];
        for thread in [0, 1, 1] {
            costs[thread].add(&Arc::new(Client::anonymous("a", "x/1")), cost(1));
        }
        costs[0].add(&Arc::new(Client::anonymous("a", "x/2")), cost(9));
        let (clients, _) = top_clients(costs.iter(), Duration::ZERO);
        let requests: Vec<_> = clients.iter().map(|(_, it)| it.cost.requests).collect();
        assert_eq!(requests, [1, 3]);
    }

    #[test]
    fn costs_older_than_a_minute_expire() {
        let (costs, client) = (Costs::default(), Arc::new(Client::user("root")));
        let at = Duration::from_secs;
        costs.add(&client, cost(1));
        assert_eq!(top_request_counts(&costs, at(59)).len(), 1);
        assert_eq!(top_request_counts(&costs, at(60)).len(), 0);
        costs.add(&client, cost(1));
        // The cost also expires when the clock jumps over many measurement periods at once.
        assert_eq!(top_request_counts(&costs, at(1_000)).len(), 0);
        let (_, window) = top_clients([&costs].into_iter(), at(1_000));
        assert_eq!(window, at(1_000 - 32 * 30));
    }

    #[test]
    fn names_are_short_and_printable() {
        let client = Client::anonymous("10.0.0.1", "a\u{1b}[2J\n\u{202e}\"\\é");
        assert_eq!(client.agent, "a\\u{1b}[2J\\n\\u{202e}\"\\é");
        let client = Client::user(&"é".repeat(1_000));
        assert_eq!(client.user, "é".repeat(NAME_CHARACTERS_MAX));
    }
}
