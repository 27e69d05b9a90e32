//! A deterministic simulation of clusters that share an in-memory backup target. Raft is modeled as
//! one committed log per cluster, which members apply unless they are down or partitioned.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::raftpb::Entry;

use crate::head::is_head;
use crate::writer::{Action, Lane, Notice, Outcome, Settings, Writer};
use crate::{
    Catalog, ClockReading, Heads, Inventory, Moment, Observation, RestoreError, RestorePoint,
};

pub(super) const CLUSTER: u64 = 7;
pub(super) const TICK_MS: i64 = 100;
pub(super) const SNAPSHOT_INTERVAL: Duration = Duration::from_secs(20);

/// A `SplitMix64` pseudorandom number generator.
pub(super) struct Random(pub(super) u64);

impl Random {
    pub(super) fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % bound
    }

    pub(super) fn one_in(&mut self, count: u64) -> bool {
        self.below(count) == 0
    }
}

/// The state of a simulated key-value store, reduced to its revision and a hash of all writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct State {
    pub(super) revision: i64,
    hash: u64,
}

impl State {
    fn apply(mut self, entry: &Entry) -> Self {
        if let Ok(id) = entry.payload()[..].try_into() {
            self.revision += 1;
            self.hash = Random(self.hash ^ u64::from_le_bytes(id)).below(u64::MAX);
        }
        self
    }
}

#[derive(Clone)]
pub(super) struct Committed {
    entry: Entry,
    pub(super) state: State,
    pub(super) at: i64,
}

pub(super) struct Cluster {
    /// The state of the store before the first entry of `log`.
    base: State,
    pub(super) log: Vec<Committed>,
    term: u64,
    pub(super) leader: Option<usize>,
    pub(super) members: Vec<Member>,
    pub(super) retention: Duration,
    pub(super) is_alive: bool,
    pub(super) notices: Vec<Notice>,
}

#[derive(Default)]
pub(super) struct Member {
    pub(super) writer: Option<Writer>,
    pub(super) applied: u64,
    leader_term: Option<u64>,
    /// The highest Raft index that has been purged from the WAL.
    pub(super) purged: u64,
    pub(super) skew: i64,
    pub(super) down_until: i64,
    pub(super) paused_until: i64,
    /// The time at which the member's network partition ends. Until then, the member neither
    /// applies entries nor learns that it was deposed.
    pub(super) partitioned_until: i64,
    /// Simulates a slow backup target: none of this member's requests to the target takes effect
    /// before this time.
    pub(super) delayed_until: i64,
    running: Vec<(Lane, Action, i64)>,
    finished: Vec<(Lane, Result<Outcome, String>)>,
    pinned: Option<State>,
}

pub(super) struct World {
    pub(super) random: Random,
    pub(super) now: i64,
    pub(super) objects: BTreeMap<String, Bytes>,
    pub(super) clusters: Vec<Cluster>,
    pub(super) outage_until: i64,
    /// Whether requests to the backup target are sometimes slow, or fail after taking effect.
    pub(super) is_flaky: bool,
    /// Whether every request to list all of a cluster's backup objects hangs forever.
    pub(super) listing_hangs: bool,
    /// The writes and deletions that a member sent to the backup target, and that were still in
    /// flight when the member crashed. Each pair holds an action and the time at which it will
    /// nevertheless take effect.
    in_flight_after_crash: Vec<(Action, i64)>,
}

impl Cluster {
    pub(super) fn state(&self) -> State {
        self.state_at(self.log.len() as u64)
    }

    pub(super) fn state_at(&self, index: u64) -> State {
        self.log[..index as usize]
            .last()
            .map_or(self.base, |it| it.state)
    }

    pub(super) fn had_state(&self, state: State) -> bool {
        self.base == state || self.log.iter().any(|it| it.state == state)
    }

    pub(super) fn writer(&self) -> Option<&Writer> {
        self.members[self.leader?].writer.as_ref()
    }

    fn append(&mut self, payload: Bytes, at: i64) {
        let entry = Entry::normal(self.term, self.log.len() as u64 + 1, payload);
        let state = self.state().apply(&entry);
        self.log.push(Committed { entry, state, at });
    }
}

impl Member {
    pub(super) fn is_connected(&self, now: i64) -> bool {
        now >= self
            .down_until
            .max(self.paused_until)
            .max(self.partitioned_until)
    }
}

impl World {
    /// Creates a simulation with a single cluster, `clusters[0]`. The cluster has three members and
    /// has committed one write.
    pub(super) fn new(seed: u64, retention: Duration) -> Self {
        let mut world = Self {
            random: Random(seed),
            now: 1_800_000_000_000,
            objects: BTreeMap::new(),
            clusters: Vec::new(),
            outage_until: 0,
            is_flaky: false,
            listing_hangs: false,
            in_flight_after_crash: Vec::new(),
        };
        world.add_restored(State::default(), retention);
        world
    }

    /// Adds a cluster that is restored from the state `base`. The new cluster keeps the original
    /// cluster ID, but its Raft log starts again at index 1. Returns the new cluster's position in
    /// `clusters`.
    pub(super) fn add_restored(&mut self, base: State, retention: Duration) -> usize {
        self.add(base, Vec::new(), retention)
    }

    /// Adds a copy of the cluster `original`, as `--force-new-cluster` would create. The copy has
    /// the same cluster ID, and the same Raft log up to `index`. Returns the copy's position in
    /// `clusters`.
    pub(super) fn add_copy(&mut self, original: usize, index: u64) -> usize {
        let original = &self.clusters[original];
        let log = original.log[..index as usize].to_vec();
        self.add(original.base, log, original.retention)
    }

    fn add(&mut self, base: State, log: Vec<Committed>, retention: Duration) -> usize {
        self.clusters.push(Cluster {
            base,
            term: log.last().map_or(1, |it| it.entry.term),
            log,
            leader: None,
            members: (0..3).map(|_| Member::default()).collect(),
            retention,
            is_alive: true,
            notices: Vec::new(),
        });
        let cluster = self.clusters.len() - 1;
        self.elect(cluster, 0);
        self.write(cluster);
        cluster
    }

    pub(super) fn elect(&mut self, cluster: usize, member: usize) {
        let cluster = &mut self.clusters[cluster];
        cluster.term += 1;
        cluster.leader = Some(member);
        cluster.append(Bytes::new(), self.now);
    }

    pub(super) fn write(&mut self, cluster: usize) {
        let id = self.random.below(u64::MAX).to_le_bytes();
        let cluster = &mut self.clusters[cluster];
        if cluster.is_alive && cluster.leader.is_some() {
            cluster.append(Bytes::copy_from_slice(&id), self.now);
        }
    }

    pub(super) fn crash(&mut self, cluster: usize, member: usize, ms: i64) {
        let cluster = &mut self.clusters[cluster];
        cluster.leader.take_if(|leader| *leader == member);
        let member = &mut cluster.members[member];
        let running = member.running.drain(..);
        let writes = running.filter(|it| matches!(it.1, Action::Put(..) | Action::Remove(_)));
        self.in_flight_after_crash
            .extend(writes.map(|it| (it.1, it.2)));
        member.finished.clear();
        (member.writer, member.leader_term, member.pinned) = (None, None, None);
        member.down_until = self.now.saturating_add(ms);
    }

    pub(super) fn destroy(&mut self, cluster: usize) {
        (0..3).for_each(|member| self.crash(cluster, member, i64::MAX));
        self.clusters[cluster].is_alive = false;
    }

    pub(super) fn run(&mut self, seconds: i64) {
        (0..seconds * 1000 / TICK_MS).for_each(|_| self.tick());
    }

    pub(super) fn tick(&mut self) {
        let now = self.now;
        for (action, _) in self.in_flight_after_crash.extract_if(.., |it| it.1 <= now) {
            execute_on_target(&mut self.objects, action).unwrap();
        }
        for cluster in 0..self.clusters.len() {
            let it = &mut self.clusters[cluster];
            it.leader.take_if(|at| !it.members[*at].is_connected(now));
            let candidate = self.random.below(30) as usize;
            let is_eligible = |member: &Member| member.is_connected(now);
            if it.leader.is_none() && it.members.get(candidate).is_some_and(is_eligible) {
                self.elect(cluster, candidate);
            }
            (0..3).for_each(|member| self.step(cluster, member));
        }
        self.now += TICK_MS;
    }

    fn step(&mut self, cluster: usize, number: usize) {
        let (time, random) = (self.now, &mut self.random);
        let cluster = &mut self.clusters[cluster];
        if time < cluster.members[number].down_until {
            return;
        }
        let mut member = std::mem::take(&mut cluster.members[number]);
        let now = ClockReading::new(
            Moment(time + member.skew),
            Duration::from_millis(time as u64),
        );
        let is_due = |it: &mut (Lane, Action, i64)| {
            it.2 <= time && !(self.listing_hangs && matches!(it.1, Action::List))
        };
        for (lane, action, _) in member.running.extract_if(.., is_due).collect::<Vec<_>>() {
            let is_local = is_local(&action);
            let result = if !is_local && time < self.outage_until {
                member.pinned.take_if(|_| lane == Lane::Image);
                Err("outage".to_owned())
            } else {
                execute(&mut self.objects, cluster, &mut member, action, now)
            };
            let is_lost = !is_local && self.is_flaky && random.one_in(100);
            let result = if is_lost { Err("reset".into()) } else { result };
            member.finished.push((lane, result));
        }
        if time >= member.paused_until {
            let mut writer = member.writer.take().unwrap_or_else(|| {
                Writer::new(Settings {
                    cluster: CLUSTER,
                    member: number as u64,
                    writer: random.below(u64::MAX),
                    lease_ttl_min: 1,
                    image_interval: SNAPSHOT_INTERVAL,
                    retention: Some(cluster.retention),
                })
            });
            let is_connected = member.is_connected(time) && cluster.leader.is_some();
            // After a paused member resumes, delay the update of its Raft status by two simulation
            // steps. The test thereby forces the backup writer to act on outdated information.
            let is_connected = is_connected && time >= member.paused_until + 2 * TICK_MS;
            if is_connected {
                member.applied = cluster.log.len() as u64;
                member.leader_term = (cluster.leader == Some(number)).then_some(cluster.term);
            }
            writer.observe(&Observation {
                before: now,
                after: now,
                is_confirmed: is_connected && time % (3 * TICK_MS) == 0,
                leader_term: member.leader_term,
                applied: member.applied,
                revision: cluster.state_at(member.applied).revision,
            });
            for (lane, result) in member.finished.drain(..) {
                writer.complete(now, lane, result);
            }
            while let Some((lane, action)) = writer.poll(now) {
                let is_slow = self.is_flaky && random.one_in(80);
                let delay = if is_slow { random.below(25_000) } else { 0 };
                let at = (time + delay as i64).max(member.delayed_until);
                let at = if is_local(&action) { time } else { at };
                member.running.push((lane, action, at));
            }
            cluster.notices.extend(writer.take_notices());
            member.writer = Some(writer);
        }
        cluster.members[number] = member;
    }

    pub(super) fn inventory(&self) -> Inventory {
        let cluster = catalog(&self.objects).clusters.pop();
        let (id, timelines) = (CLUSTER, Vec::new());
        let cluster = cluster.unwrap_or(crate::Cluster { id, timelines });
        Inventory::new(cluster, &heads(&self.objects))
    }

    /// Restores the backup to `target`, as `quorateutl` does. Returns the restored state and the
    /// warnings that the restore produced.
    pub(super) fn restore(
        &self,
        inventory: &Inventory,
        target: RestorePoint,
        timeline: Option<&str>,
    ) -> Result<(State, Vec<String>), RestoreError> {
        let mut plan = inventory.plan(target, timeline)?;
        let recipe = plan.recipe.clone();
        let hash = self.objects[&recipe.image.path][..].try_into();
        let mut state = State {
            revision: recipe.image.revision,
            hash: u64::from_le_bytes(hash.unwrap()),
        };
        let is_reached = |state: State| target == RestorePoint::Revision(state.revision);
        for object in &recipe.segments {
            if plan.is_done() || is_reached(state) {
                break;
            }
            let segment = plan.select(object, self.objects[&object.path].clone())?;
            for entry in &segment.entries {
                if !is_reached(state) {
                    state = state.apply(entry);
                }
            }
        }
        Ok((state, plan.finish(state.revision, recipe.image.time)?))
    }

    pub(super) fn restored(&self, target: RestorePoint) -> Result<State, RestoreError> {
        self.restore(&self.inventory(), target, None).map(|it| it.0)
    }
}

fn is_local(action: &Action) -> bool {
    matches!(
        action,
        Action::CopyLog { .. } | Action::TakeImage | Action::DiscardImage
    )
}

fn execute(
    objects: &mut BTreeMap<String, Bytes>,
    cluster: &Cluster,
    member: &mut Member,
    action: Action,
    now: ClockReading,
) -> Result<Outcome, String> {
    Ok(match action {
        Action::CopyLog { first, .. } if first <= member.purged => Outcome::Entries(Vec::new()),
        Action::CopyLog { first, last, .. } => {
            assert!(last <= member.applied, "only applied entries are copied");
            let entries = cluster.log[first as usize - 1..last as usize].iter();
            Outcome::Entries(entries.take(50).map(|it| it.entry.clone()).collect())
        }
        Action::TakeImage => {
            let state = cluster.state_at(member.applied);
            assert!(
                member.pinned.replace(state).is_none(),
                "the previous pinned snapshot was never released"
            );
            Outcome::Taken {
                index: member.applied,
                revision: state.revision,
                time: now.wall,
            }
        }
        Action::UploadImage(path) => {
            let state = member.pinned.take().unwrap();
            objects.insert(path, Bytes::copy_from_slice(&state.hash.to_le_bytes()));
            Outcome::Uploaded(8)
        }
        Action::DiscardImage => {
            member.pinned = None;
            Outcome::Done
        }
        action => execute_on_target(objects, action)?,
    })
}

fn execute_on_target(
    objects: &mut BTreeMap<String, Bytes>,
    action: Action,
) -> Result<Outcome, String> {
    Ok(match action {
        Action::ReadHeads => Outcome::Heads(heads(objects)),
        Action::List => Outcome::Catalog(catalog(objects)),
        Action::Read(path) => Outcome::Content(objects.get(&path).ok_or("not found")?.clone()),
        Action::Probe(path) => Outcome::Exists(objects.contains_key(&path)),
        Action::Put(path, content) => {
            objects.insert(path, content);
            Outcome::Done
        }
        Action::Remove(paths) => {
            objects.retain(|path, _| !paths.contains(path));
            Outcome::Done
        }
        action => unreachable!("{action:?} does not involve the target"),
    })
}

fn heads(objects: &BTreeMap<String, Bytes>) -> Heads {
    let heads = objects.range(format!("{CLUSTER:016x}/heads")..);
    let heads = heads.filter(|(path, _)| is_head(path));
    Heads::new(heads.map(|(path, content)| (path.clone(), content.clone())))
}

fn catalog(objects: &BTreeMap<String, Bytes>) -> Catalog {
    let listing = objects.iter();
    Catalog::new(listing.map(|(path, content)| (path.clone(), content.len() as u64)))
}
