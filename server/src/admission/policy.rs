//! The admission policy: two-level fair queuing for one scarce resource. It has no clock or lock.
//!
//! While the resource is free, a request is admitted at once. Otherwise it waits, and the clients
//! are served in turn, weighted by cost. The connections of one client share its turns in the same
//! way, so opening more of them gains nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::accounting::Source;
use super::reclaim::Timeouts;

/// A small request waits behind all admitted ones. While other connections send small requests, a
/// large one therefore takes this multiple of its cost, so that fewer are admitted at a time.
const CONTENDED_WEIGHT: u64 = 3;
/// The number of large requests for which one small request has that effect.
const CONTENDED_REQUESTS: u32 = 32;
/// Otherwise it delays nobody, and takes this fraction of its cost, which keeps a long link busy.
const UNCONTENDED_DIVISOR: u64 = 4;
/// A request can use the headroom if it costs at most this fraction of it: 2 MiB of 128.
const ORDINARY_DIVISOR: u64 = 64;

/// The size and the kind of a resource.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rules {
    /// The total cost at which requests start to wait. The last admitted one can exceed it.
    pub(crate) capacity: u64,
    /// Whether each connection has a minimum and a maximum share. See [`FairQueue::has_room`].
    pub(crate) has_shares: bool,
    /// The cost beyond the capacity for connections that hold nothing, so that slow ones delay no other.
    pub(crate) headroom: u64,
    pub(crate) timeouts: Option<Timeouts>,
    /// The cost above which a request is large. See [`CONTENDED_WEIGHT`].
    pub(crate) large_cost: u64,
    /// The total size of the waiting requests at which those over their share are rejected. At
    /// twice this size, all are.
    pub(crate) queue_size: u64,
    /// The least size of a waiting request, which bounds their number.
    pub(crate) size_min: u64,
}

impl Rules {
    /// Returns the rules of a plain semaphore with an unlimited queue.
    pub(super) fn new(capacity: usize) -> Self {
        Self {
            capacity: capacity as u64,
            has_shares: false,
            headroom: 0,
            timeouts: None,
            large_cost: u64::MAX,
            queue_size: u64::MAX,
            size_min: 1,
        }
    }

    /// Adds [`Timeouts`], given in seconds.
    pub(super) fn reclaimed_after(self, resource: &'static str, stalled: u64) -> Self {
        let stalled = Duration::from_secs(stalled);
        let timeouts = Some(Timeouts { resource, stalled });
        Self { timeouts, ..self }
    }
}

/// A request for part of a resource.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Claim {
    pub(crate) source: Source,
    pub(crate) cost: u64,
    /// The memory that the request occupies while it waits.
    pub(crate) size: u64,
}

/// The holders of a resource, and the requests that wait for it. `T` notifies a waiting request.
#[derive(Debug)]
pub(super) struct FairQueue<T> {
    rules: Rules,
    used: u64,
    /// The cost that each client and each connection holds. Empty unless `rules.has_shares`.
    by_client: BTreeMap<u64, u64>,
    by_connection: BTreeMap<Source, u64>,
    /// The waiting requests by client, connection and ID.
    waiting: Turns<Turns<BTreeMap<u64, (Claim, T)>>>,
    next_id: u64,
    /// The source of the latest large request.
    last_large: Source,
    /// The number of further large requests that take [`CONTENDED_WEIGHT`].
    contended: u32,
}

/// Self-clocked fair queuing (Golestani, 1994) over the flows that have waiting requests.
#[derive(Debug)]
struct Turns<Q> {
    /// The virtual time: the latest turn that was served.
    now: u64,
    /// The size of the waiting requests of all flows.
    size: u64,
    flows: BTreeMap<u64, Flow<Q>>,
    /// The turn and the key of every flow.
    order: BTreeSet<(Turn, u64)>,
}

/// A virtual time, and a request ID that orders equal times by arrival.
type Turn = (u64, u64);

#[derive(Debug)]
struct Flow<Q> {
    turn: Turn,
    size: u64,
    queue: Q,
}

impl<T> FairQueue<T> {
    pub(super) fn new(rules: Rules) -> Self {
        Self {
            rules,
            used: 0,
            by_client: BTreeMap::new(),
            by_connection: BTreeMap::new(),
            waiting: Turns::default(),
            next_id: 0,
            last_large: Source::default(),
            contended: 0,
        }
    }

    pub(super) fn used(&self) -> u64 {
        self.used
    }

    pub(super) fn is_full(&self) -> bool {
        self.used >= self.rules.capacity
    }

    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.flows.is_empty()
    }

    /// Returns the first request of each connection whose share `holder` reduces.
    pub(super) fn siblings(&self, holder: Source) -> impl Iterator<Item = &T> {
        let is_reduced = move |connection: u64| {
            let held = self.by_connection.get(&Source {
                connection,
                ..holder
            });
            connection == holder.connection || held < Some(&(self.rules.capacity / 4))
        };
        let client = self.waiting.flows.get(&holder.client);
        let flows = client.into_iter().flat_map(|it| &it.queue.flows);
        let flows = flows.filter(move |it| is_reduced(*it.0));
        flows.filter_map(|it| Some(&it.1.queue.values().next()?.1))
    }

    /// Returns whether another connection waits although it is below its maximum share. One whose
    /// next request can use the headroom waits only for its own client to read.
    pub(super) fn delays_others_than(&self, holder: Source) -> bool {
        let mut sources = self.waiting.keys().flat_map(|it| self.candidates(it));
        sources.any(|source| {
            let first = self.first_request(source);
            source != holder && first.is_some_and(|(_, cost)| !self.fits_headroom(cost))
        })
    }

    /// Returns the ID and the cost of the oldest waiting request of a waiting connection.
    fn first_request(&self, source: Source) -> Option<(u64, u64)> {
        let requests = &self.waiting.flows[&source.client].queue.flows[&source.connection].queue;
        let (id, (claim, _)) = requests.first_key_value()?;
        Some((*id, claim.cost))
    }

    /// Iterates over the waiting connections of `client` that are below their maximum share.
    fn candidates(&self, client: u64) -> impl Iterator<Item = Source> {
        let connections = self.waiting.flows[&client].queue.keys();
        let sources = connections.map(move |connection| Source { client, connection });
        sources.filter(|source| self.is_below_maximum(*source))
    }

    /// Takes `cost` for `source` if it need not wait, and returns the amount to release.
    ///
    /// This overtakes no waiting request that could run, provided that the caller calls
    /// [`Self::admit_next`] until it returns `None` after every release.
    pub(super) fn try_admit(&mut self, source: Source, cost: u64) -> Option<u64> {
        self.has_room(source, cost).then(|| self.take(source, cost))
    }

    /// Takes `cost` regardless of the capacity, for a resource that is already in use. Returns the
    /// amount to release.
    pub(super) fn take(&mut self, source: Source, cost: u64) -> u64 {
        let cost = self.weigh(source, cost);
        self.used += cost;
        if self.rules.has_shares {
            *self.by_client.entry(source.client).or_default() += cost;
            *self.by_connection.entry(source).or_default() += cost;
        }
        cost
    }

    pub(super) fn release(&mut self, source: Source, cost: u64) {
        self.used -= cost;
        if self.rules.has_shares && cost > 0 {
            subtract(&mut self.by_client, source.client, cost);
            subtract(&mut self.by_connection, source, cost);
        }
    }

    /// Queues a request and returns its ID, or returns `None` to reject it.
    pub(super) fn enqueue(&mut self, claim: Claim, notifier: T) -> Option<u64> {
        let Claim { source, size, .. } = claim;
        if self.waiting.size >= self.rules.queue_size
            && (self.waiting.size / 2 >= self.rules.queue_size || self.is_over_share(source))
        {
            return None;
        }
        self.next_id += 1;
        let (id, cost) = (self.next_id, claim.cost);
        let connections = self.waiting.push(source.client, id, cost, size);
        let requests = connections.push(source.connection, id, cost, size);
        requests.insert(id, (claim, notifier));
        Some(id)
    }

    /// Removes a request, if it is still waiting.
    pub(super) fn cancel(&mut self, source: Source, id: u64) -> Option<(Claim, T)> {
        let connections = &mut self.waiting.flows.get_mut(&source.client)?.queue;
        let requests = &mut connections.flows.get_mut(&source.connection)?.queue;
        let (claim, notifier) = requests.remove(&id)?;
        let is_empty = requests.is_empty();
        connections.pop(source.connection, claim.size, is_empty);
        let is_empty = connections.flows.is_empty();
        self.waiting.pop(source.client, claim.size, is_empty);
        Some((claim, notifier))
    }

    /// Lets a client's other connections overtake those whose first request `is_suspect`.
    pub(super) fn postpone(&mut self, is_suspect: impl Fn(&T) -> bool) {
        for Turns { flows, order, .. } in self.waiting.flows.values_mut().map(|it| &mut it.queue) {
            for (key, flow) in flows {
                if flow
                    .queue
                    .values()
                    .next()
                    .is_some_and(|it| is_suspect(&it.1))
                {
                    order.remove(&(flow.turn, *key));
                    flow.turn.0 = flow.turn.0.saturating_add(self.rules.capacity);
                    order.insert((flow.turn, *key));
                }
            }
        }
    }

    /// Admits the waiting request whose turn it is, if there is room for one. The returned claim's
    /// cost is the amount to release.
    pub(super) fn admit_next(&mut self) -> Option<(Claim, T)> {
        if !self.rules.has_shares && self.is_full() {
            return None;
        }
        let (source, id, cost) = self.waiting.keys().find_map(|client| {
            // While any headroom is left, one connection that holds nothing can overtake a slow one.
            let mut candidates = self.candidates(client);
            let first = candidates.next()?;
            let idle = candidates.filter(|it| !self.by_connection.contains_key(it));
            let idle = idle.take(usize::from(self.fits_headroom(0)));
            std::iter::once(first).chain(idle).find_map(|source| {
                let (id, cost) = self.first_request(source)?;
                self.has_room(source, cost).then_some((source, id, cost))
            })
        })?;
        let connections = &mut self.waiting.flows.get_mut(&source.client)?.queue;
        connections.advance(source.connection, cost);
        self.waiting.advance(source.client, cost);
        let (claim, notifier) = self.cancel(source, id)?;
        let cost = self.take(source, cost);
        Some((Claim { cost, ..claim }, notifier))
    }

    /// With shares, even a full resource admits one request for each client, and a quarter of an
    /// equal share for each connection. Small requests thus neither wait for large ones nor end them.
    /// While the headroom lasts, it also admits one ordinary request for each connection.
    fn has_room(&self, source: Source, cost: u64) -> bool {
        if !self.is_full() {
            return self.is_below_maximum(source);
        }
        let minimum = self.rules.capacity / 4 / (self.by_connection.len() as u64 + 1);
        let held = self.by_connection.get(&source).unwrap_or(&0);
        let is_guaranteed = held + cost <= minimum
            || !self.by_client.contains_key(&source.client)
            || *held == 0 && self.fits_headroom(cost);
        self.rules.has_shares && is_guaranteed
    }

    fn fits_headroom(&self, cost: u64) -> bool {
        let Rules {
            capacity, headroom, ..
        } = self.rules;
        headroom > 0
            && cost <= headroom / ORDINARY_DIVISOR
            && self.used + cost <= capacity + headroom
    }

    /// The maximum shrinks from a third to a 128th as the client's other connections take more (a
    /// dynamic threshold, Choudhury and Hahne, 1998).
    pub(super) fn is_below_maximum(&self, source: Source) -> bool {
        let held = self.by_connection.get(&source);
        let capacity = self.rules.capacity;
        held.is_none_or(|&it| {
            it < capacity / 128 || it + 2 * self.by_client[&source.client] < capacity
        })
    }

    /// Returns the amount that an admitted request holds.
    fn weigh(&mut self, source: Source, cost: u64) -> u64 {
        if self.rules.has_shares {
            // One huge response must not block its client's other connections.
            return cost.clamp(1, self.rules.capacity.div_ceil(2));
        }
        if cost <= self.rules.large_cost {
            if source != self.last_large {
                self.contended = CONTENDED_REQUESTS;
            }
            return cost;
        }
        let weighed = match self.contended {
            0 => cost / UNCONTENDED_DIVISOR,
            _ => cost * CONTENDED_WEIGHT,
        };
        self.last_large = source;
        self.contended = self.contended.saturating_sub(1);
        weighed
    }

    fn is_over_share(&self, source: Source) -> bool {
        let client = self.waiting.above_average(source.client);
        client.is_some_and(|it| it.above_average(source.connection).is_some())
    }
}

fn subtract<K: Ord>(held: &mut BTreeMap<K, u64>, key: K, cost: u64) {
    let total = held.get_mut(&key).expect("the cost was taken");
    *total -= cost;
    if *total == 0 {
        held.remove(&key);
    }
}

impl<Q> Default for Turns<Q> {
    fn default() -> Self {
        Self {
            now: 0,
            size: 0,
            flows: BTreeMap::new(),
            order: BTreeSet::new(),
        }
    }
}

impl<Q: Default> Turns<Q> {
    /// Iterates over the keys of the flows, in the order of their turns.
    fn keys(&self) -> impl Iterator<Item = u64> {
        self.order.iter().map(|(_, key)| *key)
    }

    /// Accounts for a new request, and returns the queue to put it in. A new flow pays in advance,
    /// or one that sends its expensive requests one at a time would always go first.
    fn push(&mut self, key: u64, id: u64, cost: u64, size: u64) -> &mut Q {
        if self.flows.is_empty() {
            self.now = 0;
        }
        let flow = self.flows.entry(key).or_insert_with(|| {
            let turn = (self.now.saturating_add(cost), id);
            self.order.insert((turn, key));
            Flow {
                turn,
                size: 0,
                queue: Q::default(),
            }
        });
        self.size += size;
        flow.size += size;
        &mut flow.queue
    }

    /// Accounts for a request that has left its queue.
    fn pop(&mut self, key: u64, size: u64, is_last: bool) {
        let flow = self.flows.get_mut(&key).expect("the flow is waiting");
        self.size -= size;
        flow.size -= size;
        if is_last {
            self.order.remove(&(flow.turn, key));
            self.flows.remove(&key);
        }
    }

    /// Serves a flow's turn, and schedules its next one.
    fn advance(&mut self, key: u64, cost: u64) {
        let flow = self.flows.get_mut(&key).expect("the flow is waiting");
        self.order.remove(&(flow.turn, key));
        self.now = self.now.max(flow.turn.0);
        flow.turn.0 = self.now.saturating_add(cost);
        self.order.insert((flow.turn, key));
    }

    /// Returns the queue of a flow, if it is at least as large as the average one.
    fn above_average(&self, key: u64) -> Option<&Q> {
        let flow = self.flows.get(&key)?;
        (flow.size >= self.size / self.flows.len() as u64).then_some(&flow.queue)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn queue(capacity: usize, has_shares: bool, queue_size: u64) -> FairQueue<()> {
        FairQueue::new(Rules {
            has_shares,
            large_cost: 25,
            queue_size,
            ..Rules::new(capacity)
        })
    }

    fn claim(client: u64, connection: u64, cost: u64) -> Claim {
        let (source, size) = (Source { client, connection }, 1);
        Claim { source, cost, size }
    }

    /// Serves `count` requests one at a time, and returns the cost by source. `claims` are queued at
    /// the start, and each is queued again once it has been served.
    fn serve(claims: &[Claim], count: usize) -> BTreeMap<(u64, u64), u64> {
        let (mut queue, mut served) = (queue(1, false, u64::MAX), BTreeMap::new());
        queue.rules.large_cost = u64::MAX;
        for claim in claims {
            queue.enqueue(*claim, ()).unwrap();
        }
        for _ in 0..count {
            let (claim, ()) = queue.admit_next().unwrap();
            assert!(queue.admit_next().is_none());
            let Source { client, connection } = claim.source;
            *served.entry((client, connection)).or_default() += claim.cost;
            queue.enqueue(claim, ()).unwrap();
            queue.release(claim.source, claim.cost);
        }
        served
    }

    #[test]
    fn slow_connections_delay_no_other_until_the_headroom_is_used_up() {
        let mut queue = queue(640, true, u64::MAX);
        queue.rules.headroom = 640;
        let source = |connection| claim(1, connection, 10).source;
        for connection in 0..100 {
            assert!(queue.try_admit(source(connection), 10).is_some());
        }
        for connection in 0..100 {
            assert!(queue.try_admit(source(connection), 10).is_none());
            queue.enqueue(claim(1, connection, 10), ()).unwrap();
        }
        assert!(!queue.delays_others_than(source(0)));
        queue.release(source(50), 10);
        assert_eq!(queue.admit_next().unwrap().0.source, source(50));
        assert!(queue.admit_next().is_none());

        let more = (100..).map_while(|connection| queue.try_admit(source(connection), 10));
        assert_eq!(more.count(), 28);
        queue.enqueue(claim(1, 200, 10), ()).unwrap();
        assert!(queue.delays_others_than(source(0)));
    }

    fn hold_all(queue: &mut FairQueue<()>, client: u64, connection: u64) -> usize {
        let source = Source { client, connection };
        (0..).map_while(|_| queue.try_admit(source, 1)).count()
    }

    #[test]
    fn a_lone_client_gets_the_whole_capacity() {
        assert_eq!(hold_all(&mut queue(90, false, 0), 1, 1), 90);
    }

    #[test]
    fn fewer_large_requests_are_admitted_while_another_connection_sends_small_ones() {
        let mut queue = queue(300, false, 0);
        let mut admit = |connection, cost| {
            let source = claim(1, connection, cost).source;
            let held: Vec<_> = std::iter::from_fn(|| queue.try_admit(source, cost)).collect();
            held.iter().for_each(|it| queue.release(source, *it));
            held.len()
        };
        assert_eq!([admit(1, 50), admit(1, 1), admit(1, 50)], [25, 300, 25]);
        assert_eq!(admit(2, 1), 300);
        for _ in 0..CONTENDED_REQUESTS / 2 {
            assert_eq!(admit(1, 50), 2);
        }
        assert_eq!(admit(1, 50), 25);
    }

    #[test]
    fn more_connections_and_more_requests_gain_nothing() {
        let mut claims = vec![claim(2, 0, 1), claim(1, 0, 1)];
        claims.extend((0..900).map(|it| claim(1, 1 + it % 9, 1)));
        let served = serve(&claims, 2_000);
        assert_eq!(served[&(2, 0)], 1_000);
        assert!((0..10).all(|it| served[&(1, it)] == 100), "{served:?}");
    }

    #[test]
    fn clients_get_equal_cost_however_they_split_it() {
        for expensive in [1, 50] {
            let mut claims = vec![claim(1, 1, 100); expensive];
            claims.extend([claim(2, 2, 1); 50]);
            let served = serve(&claims, 1_010);
            assert_eq!((served[&(1, 1)], served[&(2, 2)]), (1_000, 1_000));
        }
    }

    #[test]
    fn stalled_holders_leave_room_for_other_connections_and_clients() {
        let mut queue = queue(90, true, 0);
        assert_eq!(hold_all(&mut queue, 1, 1), 30);
        assert_eq!(hold_all(&mut queue, 1, 2), 10);
        assert_eq!(hold_all(&mut queue, 2, 3), 30);
        assert_eq!(hold_all(&mut queue, 4, 1_001), 20);
        assert_eq!(hold_all(&mut queue, 1, 4), 3);
        (5..1_000).for_each(|it| _ = hold_all(&mut queue, 1, it));
        assert!((94..=120).contains(&queue.used()));
        assert_eq!(hold_all(&mut queue, 3, 1_000), 1);
    }

    #[test]
    fn lost_writes_do_not_block_their_clients_reads() {
        let mut queue = queue(90, true, 0);
        let [own, other] = [1, 2].map(|it| claim(it, it, 0).source);
        for source in [own, other] {
            assert!(queue.try_admit(source.for_writes(), 45).is_some());
        }
        assert!(queue.is_full());
        assert!(queue.try_admit(own, 45).is_some());
        assert!(queue.try_admit(own, 45).is_none());
        assert!(queue.try_admit(own.for_writes(), 45).is_none());
    }

    #[test]
    fn a_full_queue_rejects_only_the_source_that_is_over_its_share() {
        let mut queue = queue(1, false, 10);
        let mut fill = |client, connection| {
            let accepted = |_: &u32| queue.enqueue(claim(client, connection, 1), ()).is_some();
            (0..).take_while(accepted).count()
        };
        assert_eq!(fill(1, 1), 10);
        assert_eq!(fill(1, 2), 9);
        assert_eq!(fill(2, 3), 1, "twice the size is a hard limit");
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(69), ..Default::default() })]

        #[test]
        fn every_request_is_served_or_canceled_and_nothing_leaks(
            has_shares: bool,
            steps in prop::collection::vec((0..4_u8, 0..3_u64, 0..3_u64, 1..30_u64), 0..200),
        ) {
            let mut queue = queue(40, has_shares, u64::MAX);
            let (mut held, mut ids, mut waiting) = (Vec::<Claim>::new(), Vec::new(), 0);
            for (action, client, connection, cost) in steps {
                let claim = claim(client, connection, cost);
                match action {
                    0 if !held.is_empty() => {
                        let done = held.swap_remove(cost as usize % held.len());
                        queue.release(done.source, done.cost);
                        while let Some((claim, ())) = queue.admit_next() {
                            held.push(claim);
                            waiting -= 1;
                        }
                    }
                    1 if !ids.is_empty() => {
                        let (source, id) = ids.swap_remove(cost as usize % ids.len());
                        waiting -= u64::from(queue.cancel(source, id).is_some());
                    }
                    _ => match queue.try_admit(claim.source, cost) {
                        Some(cost) => held.push(Claim { cost, ..claim }),
                        None => {
                            ids.push((claim.source, queue.enqueue(claim, ()).unwrap()));
                            waiting += 1;
                        }
                    },
                }
                prop_assert_eq!(queue.waiting.size, waiting);
                let overshoot = if has_shares { 3 * 20 } else { CONTENDED_WEIGHT * 30 };
                prop_assert!(queue.used() < 40 + overshoot);
            }
            while let Some(done) = held.pop() {
                queue.release(done.source, done.cost);
                held.extend(std::iter::from_fn(|| queue.admit_next()).map(|it| it.0));
            }
            prop_assert_eq!((queue.used(), queue.waiting.size), (0, 0));
            prop_assert!(queue.waiting.order.is_empty() && queue.by_connection.is_empty());
        }
    }
}
