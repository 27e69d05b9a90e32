//! Tests that count steps, to check how the cost of watches grows with their number.

use super::*;

/// The number of watchers, and of keys, in a test.
const WATCHERS: usize = 100;

fn key(number: usize) -> String {
    format!("k{number:03}")
}

/// A driver that serves many streams, as the server's event loop does.
struct Driver {
    world: World,
    streams: Vec<StreamId>,
    /// The streams that were reported as ready and have not returned `None` since.
    readable: BTreeSet<StreamId>,
    /// The streams whose clients do not read.
    stalled: BTreeSet<StreamId>,
    /// The number of responses that a client reads in one turn of the event loop.
    responses_per_turn: usize,
    /// The revision of the last event of each watch.
    delivered: BTreeMap<(StreamId, i64), i64>,
    events: usize,
    responses: usize,
    /// The most rows that one call to the hub has read.
    call_rows_max: usize,
    rows: usize,
}

impl Driver {
    /// Writes `rounds` times to each of the `WATCHERS` keys in turn, after `unwatched` other rows.
    fn new(streams: usize, unwatched: usize, rounds: usize) -> Self {
        let mut world = World::new();
        (0..unwatched).for_each(|_| world.put("busy", "x"));
        (0..rounds * WATCHERS).for_each(|row| world.put(&key(row % WATCHERS), "x"));
        steps::take();
        Self {
            streams: (0..streams).map(|_| world.hub.open(Time(0))).collect(),
            world,
            readable: BTreeSet::new(),
            stalled: BTreeSet::new(),
            responses_per_turn: usize::MAX,
            delivered: BTreeMap::new(),
            events: 0,
            responses: 0,
            call_rows_max: 0,
            rows: 0,
        }
    }

    fn create(&mut self, number: usize, request: pb::WatchCreateRequest) {
        self.world.stream = self.streams[number % self.streams.len()];
        self.world.create(request);
    }

    fn count_call(&mut self) {
        let rows = steps::take().rows;
        self.rows += rows;
        self.call_rows_max = self.call_rows_max.max(rows);
    }

    /// Runs one turn of the event loop. Returns whether work remains.
    fn turn(&mut self) -> bool {
        let view = self.world.store.view();
        self.world.hub.advance(Time(0), &view);
        self.count_call();
        self.readable.extend(self.world.hub.ready());
        for id in &self.readable - &self.stalled {
            for _ in 0..self.responses_per_turn {
                let response = self.world.hub.next(id, &view).map(|it| it.response);
                self.count_call();
                let Some(response) = response else {
                    self.readable.remove(&id);
                    break;
                };
                self.receive(id, &response);
            }
        }
        !self.readable.is_subset(&self.stalled) || self.world.hub.deadline() == Time(0)
    }

    fn receive(&mut self, id: StreamId, response: &pb::WatchResponse) {
        let revision =
            |event: &quorate_proto::mvccpb::Event| event.kv.as_ref().unwrap().mod_revision;
        let (Some(first), Some(last)) = (response.events.first(), response.events.last()) else {
            return;
        };
        let before = self
            .delivered
            .insert((id, response.watch_id), revision(last));
        assert!(
            before < Some(revision(first)),
            "a revision was split or repeated"
        );
        self.events += response.events.len();
        self.responses += 1;
    }

    fn run(&mut self) {
        while self.turn() {}
        self.world.hub.check();
    }

    /// Checks that all watchers catch up within `passes` over the history, plus a few rows for each
    /// watcher and each of the `events`.
    fn check_cost(&mut self, name: &str, events: usize, passes: usize) {
        self.run();
        let history = usize::try_from(self.world.store.revision().0).unwrap();
        let (rows, responses) = (self.rows, self.responses);
        println!(
            "{name}: {history} revisions, {events} events, {responses} responses, {rows} rows"
        );
        assert_eq!((self.events, self.world.hub.watchers().1), (events, 0));
        // Each read includes one row of lookahead, which matters with the tiny limits of tests.
        let rows_max = passes * history * 3 / 2 + 20 * WATCHERS + 5 * events;
        assert!(rows <= rows_max, "{name}: {rows} rows exceed {rows_max}");
    }
}

#[test]
fn watchers_with_few_events_share_one_pass() {
    for streams in [1, WATCHERS] {
        for shape in ["quiet", "keys", "ranges", "identical", "starts"] {
            let mut driver = Driver::new(streams, 3000, 1);
            for number in 0..WATCHERS {
                let (start, end) = match shape {
                    "quiet" => (format!("quiet{number}"), String::new()),
                    "ranges" => (key(number), key(number + 1)),
                    "identical" => (key(50), key(51)),
                    _ => (key(number), String::new()),
                };
                let offset = if shape == "starts" {
                    number * 37 % 100 * 25
                } else {
                    0
                };
                let request = pb::WatchCreateRequest {
                    start_revision: 2 + offset as i64,
                    ..watch(&start, &end)
                };
                driver.create(number, request);
            }
            let events = if shape == "quiet" { 0 } else { WATCHERS };
            driver.check_cost(&format!("{shape}, {streams} streams"), events, 1);
        }
    }
}

#[test]
fn watchers_with_many_scattered_events_share_one_pass() {
    for (streams, responses_per_turn) in [(1, usize::MAX), (1, 1), (10, 1), (WATCHERS, usize::MAX)]
    {
        let mut driver = Driver::new(streams, 0, 60);
        driver.responses_per_turn = responses_per_turn;
        (0..WATCHERS).for_each(|number| driver.create(number, watch_from(&key(number), 2)));
        let name = format!("scattered, {streams} streams, {responses_per_turn} per turn");
        driver.check_cost(&name, 60 * WATCHERS, 1);
    }
}

#[test]
fn clients_that_read_at_different_speeds_share_passes() {
    let rounds = 12;
    let mut driver = Driver::new(WATCHERS, 0, rounds);
    driver.world.hub.config.response_bytes_max = 1;
    (0..WATCHERS).for_each(|number| driver.create(number, watch_from(&key(number), 2)));
    // Each client reads one response at a time, at an interval of its own. Between two reads, the
    // scan runs until it has nothing left to do.
    driver.responses_per_turn = 1;
    (0..2).for_each(|_| _ = driver.turn()); // All watchers join the first pass.
    let mut time = 0;
    while driver.events < rounds * WATCHERS {
        time += 1;
        let streams = driver.streams.iter().copied();
        driver.stalled = streams.filter(|id| time % (10 + id.0) != 0).collect();
        driver.turn();
        driver.stalled = driver.streams.iter().copied().collect();
        while driver.turn() {}
    }
    driver.stalled.clear();
    driver.check_cost("different speeds", rounds * WATCHERS, 20);
}

#[test]
fn reconnect_storm_costs_a_few_passes() {
    let mut driver = Driver::new(WATCHERS, 3000, 1);
    for number in 0..WATCHERS {
        driver.create(number, watch_from(&key(number), 2));
        (0..5).for_each(|_| _ = driver.turn());
    }
    driver.check_cost("storm", WATCHERS, 3);
}

#[test]
fn new_watchers_do_not_starve_an_earlier_one() {
    for arrives_near_head in [false, true] {
        let mut driver = Driver::new(2, 400, 1);
        for turn in 0..300 {
            driver.world.put("busy", "x");
            let near_head = driver.world.store.revision().0 - 20;
            driver.create(
                0,
                watch_from("quiet", if arrives_near_head { near_head } else { 2 }),
            );
            if turn == 10 {
                driver.create(1, watch_from(&key(99), 100));
            }
            driver.turn();
        }
        assert_eq!(driver.events, 1);
    }
}

#[test]
fn client_that_stops_reading_leaves_the_scan() {
    let mut driver = Driver::new(2, 100, 30);
    (0..4).for_each(|number| driver.create(number, watch_from(&key(number), 2)));
    (0..8).for_each(|_| _ = driver.turn());
    driver.stalled.insert(driver.streams[0]);
    driver.run();
    assert_eq!((driver.events, driver.world.hub.watchers()), (60, (4, 2)));
    let rows = driver.rows;
    driver.world.put("busy", "x");
    driver.run();
    assert_eq!(driver.rows, rows + 1, "only the new revision is read");
    driver.stalled.clear();
    driver.run();
    assert_eq!((driver.events, driver.world.hub.watchers()), (120, (4, 0)));
}

#[test]
fn compaction_cancels_only_the_watchers_that_the_scan_has_not_carried_past_it() {
    let mut driver = Driver::new(2, 1000, 1);
    (0..2).for_each(|number| driver.create(0, watch_from(&key(number), 2)));
    (0..30).for_each(|_| _ = driver.turn());
    driver.create(1, watch_from(&key(2), 2));
    driver.turn();
    driver.world.compact(50);
    assert!(driver.world.store.compact_step(usize::MAX));
    driver.run();
    assert_eq!((driver.events, driver.world.hub.compacted), (2, 1));
}

#[test]
fn dense_watcher_reads_the_history_once_in_full_responses() {
    for has_company in [false, true] {
        let mut driver = Driver::new(2, 3000, 0);
        driver.create(0, watch_from("busy", 4));
        if has_company {
            driver.stalled.insert(driver.streams[1]);
            driver.create(1, watch_from("quiet", 4));
        }
        driver.run();
        println!(
            "dense: {} responses, {} rows",
            driver.responses, driver.rows
        );
        assert_eq!(
            (driver.events, driver.responses),
            (3000, 3000 / PULL_ROWS_MAX.get())
        );
        assert!(driver.rows <= 3000 + driver.responses);
    }
}

#[test]
fn huge_revision_is_read_in_bounded_steps() {
    for start_revision in [0, 4] {
        let mut driver = Driver::new(1, 0, 0);
        let create = |driver: &mut Driver| {
            (0..WATCHERS).for_each(|number| {
                let watched = format!("{}-0", key(number));
                driver.create(0, watch_from(&watched, start_revision));
            });
        };
        if start_revision == 0 {
            create(&mut driver);
        }
        let keys = (0..3000).map(|row| format!("{}-{}", key(row / 30), row % 30));
        let keys: Vec<_> = keys.collect();
        let writes: Vec<_> = keys.iter().map(|key| (key.as_str(), Some("x"))).collect();
        driver.world.txn(&writes);
        if start_revision != 0 {
            create(&mut driver);
        }
        driver.run();
        let (rows, call_rows_max) = (driver.rows, driver.call_rows_max);
        println!("huge from {start_revision}: {rows} rows, {call_rows_max} in one call");
        assert_eq!(driver.events, WATCHERS);
        // The small cache evicts some events of live watchers, which then need a second pass.
        assert!(call_rows_max <= 4 * ADVANCE_ROWS_MAX.get() && rows <= 3 * 3000);
    }
}

#[test]
fn large_revision_of_one_watcher_is_left_to_the_driver() {
    for (rows, value) in [(3000, "x".to_owned()), (5, "x".repeat(1000))] {
        let mut world = World::new();
        world.create(watch("k", "l"));
        world.pull_all();
        let keys: Vec<_> = (0..rows).map(key).collect();
        let writes: Vec<_> = keys.iter().map(|it| (&**it, Some(&*value))).collect();
        world.txn(&writes);
        world.advance();
        steps::take();
        let (view, batch_bytes) = (world.store.view(), usize::MAX);
        let admit = &mut |_: deliver::Offer<'_>| true;
        let budget = deliver::ReplyBudget { batch_bytes, admit };
        let pulled = world.hub.next_within(world.stream, &view, budget);
        let Some(deliver::Pulled::Large(large)) = pulled else {
            panic!("the hub has read {rows} rows by itself")
        };
        let steps = steps::take();
        assert!(steps.rows < 50 && steps.decoded <= 1, "{steps:?}");
        assert_eq!(large.read_responses(&view).unwrap()[0].events.len(), rows);
        world.hub.finish_large(&large, None);
        assert_eq!((world.pull(), world.hub.watchers()), (None, (1, 0)));
    }
}

#[test]
fn events_are_not_decoded_for_a_watcher_that_they_overflow() {
    let mut world = World::new();
    world.create(watch("a", ""));
    (0..ADVANCE_ROWS_MAX.get()).for_each(|_| world.put("a", "x"));
    steps::take();
    world.advance();
    world.pull_all();
    assert_eq!(steps::take().decoded, ADVANCE_ROWS_MAX.get());
}

#[test]
fn progress_request_does_not_visit_every_watcher() {
    let mut world = World::new();
    (0..WATCHERS).for_each(|_| world.create(watch("a", "")));
    world.pull_all();
    steps::take();
    (0..WATCHERS).for_each(|_| world.request_progress());
    assert_eq!(world.pull_all().len(), WATCHERS);
    let visits = steps::take().visits;
    println!("progress requests: {visits} visits");
    assert!(visits <= WATCHERS);
}

#[test]
fn periodic_progress_does_not_revisit_deferred_watchers() {
    let mut world = World::new();
    for _ in 0..WATCHERS {
        world.create(pb::WatchCreateRequest {
            progress_notify: true,
            ..watch("b", "")
        });
        world.create(watch("a", ""));
    }
    world.pull_all();
    world.hub.ready();
    let tick = world.hub.deadline();
    world.put_and_advance("a", 1);
    world.now = tick;
    world.advance();
    world.put_and_advance("a", 1);
    steps::take();
    assert_eq!(world.pull_all().len(), 3 * WATCHERS);
    let visits = steps::take().visits;
    println!("periodic progress: {visits} visits");
    assert!(visits <= 3 * WATCHERS);
}
