//! The parts of a test case that describe a real deployment: where its members and clients are,
//! and the traffic that its applications send.

use std::time::Duration;

use crate::go_client::connection::Keepalive;
use crate::go_client::lease::renewal_period;
use crate::runtime::random::Stream;

/// The settings that make a run predict a deployment. A random run has none of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Deployment {
    /// Whether the members use the server's defaults wherever the seed would otherwise choose, and
    /// whether disk latency is steady instead of long-tailed.
    pub is_production: bool,
    /// The regions and their latencies. They replace `NetworkOptions::delay_ns`.
    pub topology: Option<Topology>,
    /// The open-loop clients.
    pub traffic: Vec<Traffic>,
    /// The place to which the leadership moves before the traffic starts.
    pub first_leader: Option<Place>,
}

/// One member, or all members of a region.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// The member with this 1-based number.
    Member(u64),
    /// The region with this index.
    Region(usize),
}

/// The regions of a deployment, and the latency between each pair.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topology {
    /// The regions, which hold the members in order. If empty, everything is in region 0.
    pub regions: Vec<Region>,
    /// The latencies, indexed by the two regions.
    pub links: Vec<Vec<Latency>>,
}

/// A region or zone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Region {
    /// The name in the scenario file.
    pub name: String,
    /// The number of initial members, which is 0 if the region has only clients.
    pub members: u64,
}

/// A round-trip time that varies by up to `jitter_ns` in either direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Latency {
    /// The mean round-trip time.
    pub rtt_ns: u64,
    /// The largest deviation from the mean, which is at most `rtt_ns`.
    pub jitter_ns: u64,
}

/// Clients that send requests on a schedule, whatever the responses do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Traffic {
    /// The requests to send.
    pub work: TrafficWork,
    /// The index of the clients' region.
    pub region: usize,
    /// The members that the clients know.
    pub endpoints: Endpoints,
    /// The clients' keepalive settings, which are off by default.
    pub keepalive: Option<Keepalive>,
}

/// The members that a [`Traffic`] connects to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Endpoints {
    /// All initial members.
    All,
    /// The members in the clients' own region.
    Local,
    /// The members with these 1-based numbers.
    Members(Vec<u64>),
}

/// The requests of a [`Traffic`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TrafficWork {
    /// One client sends puts or gets.
    Requests(Requests),
    /// Several clients each keep a lease alive.
    Leases(Leases),
}

/// Leases that each have a client of their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leases {
    /// The number of leases.
    pub count: u64,
    /// The TTL of each lease, in whole seconds. A grant fails if it takes longer.
    pub ttl: Duration,
}

/// A stream of puts or linearizable gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Requests {
    /// The size of each value, or `None` for gets.
    pub value_bytes: Option<u64>,
    /// The number of requests per second.
    pub rate: u64,
    /// The time after which a request fails, including its retries.
    pub deadline_ns: u64,
}

impl Deployment {
    /// Returns the region of the member with this 1-based number.
    pub fn region_of(&self, member: u64) -> usize {
        self.topology.as_ref().map_or(0, |it| it.region_of(member))
    }

    /// Returns the latency between the region `from` and a member.
    pub fn latency(&self, from: usize, member: u64) -> Latency {
        let topology = self.topology.as_ref();
        topology.map_or(Latency::LOCAL, |it| it.links[from][it.region_of(member)])
    }

    /// Returns the numbers of the members that `traffic` connects to, out of `members`.
    pub fn endpoints(&self, traffic: &Traffic, members: u64) -> Vec<u64> {
        match &traffic.endpoints {
            Endpoints::All => (1..=members).collect(),
            Endpoints::Local => self.members_at(Place::Region(traffic.region), members),
            Endpoints::Members(numbers) => numbers.clone(),
        }
    }

    /// Returns the numbers of the members at `place`, out of `members`.
    pub fn members_at(&self, place: Place, members: u64) -> Vec<u64> {
        let is_there = |member: &u64| match place {
            Place::Member(number) => *member == number,
            Place::Region(region) => self.region_of(*member) == region,
        };
        (1..=members).filter(is_there).collect()
    }

    /// Returns the highest number by which the traffic or the first leader names a member.
    pub(crate) fn members_min(&self) -> u64 {
        let endpoints = self.traffic.iter().flat_map(|it| match &it.endpoints {
            Endpoints::Members(numbers) => &numbers[..],
            Endpoints::All | Endpoints::Local => &[],
        });
        let leader = match self.first_leader {
            Some(Place::Member(number)) => number,
            Some(Place::Region(_)) | None => 1,
        };
        endpoints.copied().fold(leader, u64::max)
    }

    /// Returns the named regions.
    pub fn regions(&self) -> &[Region] {
        self.topology.as_ref().map_or(&[], |it| &it.regions)
    }

    /// Returns the name by which a scenario file refers to `place`.
    pub fn name_of(&self, place: Place) -> String {
        match place {
            Place::Member(number) => format!("m{number}"),
            Place::Region(region) => self.regions()[region].name.clone(),
        }
    }

    /// Returns the name of the region that holds the member with this number, if it has one.
    pub fn region_name(&self, member: u64) -> Option<&str> {
        Some(&self.regions().get(self.region_of(member))?.name)
    }

    /// Describes `traffic` in a few words, as in "put from east to m1".
    pub fn describe(&self, traffic: &Traffic) -> String {
        let mut text = traffic.work.kind().to_owned();
        if let Some(region) = self.regions().get(traffic.region) {
            text += &format!(" from {}", region.name);
        }
        match &traffic.endpoints {
            Endpoints::All => text,
            Endpoints::Local => text + ", local",
            Endpoints::Members(numbers) => {
                let names = Vec::from_iter(numbers.iter().map(|it| format!("m{it}")));
                format!("{text} to {}", names.join(" and "))
            }
        }
    }

    /// Returns the number of puts and gets that the traffic sends per second.
    pub fn request_rate(&self) -> u64 {
        let rates = self.traffic.iter().map(|it| match it.work {
            TrafficWork::Requests(requests) => requests.rate,
            TrafficWork::Leases(_) => 0,
        });
        rates.sum()
    }
}

impl Topology {
    /// Returns the number of initial members, or `None` if there are no named regions.
    pub(crate) fn members(&self) -> Option<u64> {
        let counts = self.regions.iter().map(|it| it.members);
        counts.reduce(|sum, count| sum + count)
    }

    /// Members that are added during a run fill the regions again, in the same order.
    pub(crate) fn region_of(&self, member: u64) -> usize {
        let regions = self.regions.iter().enumerate();
        let slots = regions.flat_map(|(index, it)| (0..it.members).map(move |_| index));
        slots.cycle().nth(member as usize - 1).unwrap_or(0)
    }

    /// Returns the number of the first member in one of `regions`.
    pub(crate) fn first_member_in(&self, regions: &[usize]) -> Option<u64> {
        (1..=self.members()?).find(|it| regions.contains(&self.region_of(*it)))
    }

    /// Returns the longest one-way latency between two members. The checkers take it as typical.
    pub(crate) fn delay_ns(&self) -> u64 {
        let members = 1..=self.members().unwrap_or(1);
        let regions = Vec::from_iter(members.map(|it| self.region_of(it)));
        let from = |one: &usize| {
            let links = &self.links[*one];
            regions.iter().map(|other| links[*other].one_way_ns().1)
        };
        regions.iter().flat_map(from).max().unwrap_or(0)
    }
}

impl Latency {
    /// The default within a region.
    pub(crate) const LOCAL: Self = Self::with_default_jitter(500_000);

    pub(crate) const fn with_default_jitter(rtt_ns: u64) -> Self {
        Self {
            rtt_ns,
            // Whole microseconds, because a scenario file has no smaller unit.
            jitter_ns: rtt_ns / 20_000 * 1_000,
        }
    }

    /// Returns the shortest and the longest latency in one direction.
    pub fn one_way_ns(self) -> (u64, u64) {
        let Self { rtt_ns, jitter_ns } = self;
        ((rtt_ns - jitter_ns) / 2, (rtt_ns + jitter_ns) / 2)
    }
}

impl TrafficWork {
    /// Returns the value of `kind` in a scenario file.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Requests(requests) if requests.value_bytes.is_some() => "put",
            Self::Requests(_) => "get",
            Self::Leases(_) => "keep-alive",
        }
    }

    /// Returns the number of clients that do this work.
    pub fn clients(&self) -> u64 {
        match self {
            Self::Requests(_) => 1,
            Self::Leases(leases) => leases.count,
        }
    }
}

impl Leases {
    /// Samples how long the client at `position` waits before it requests its lease. The leases are
    /// spread over a whole renewal period, so that some are nearly due whenever a fault starts.
    pub fn start_ns(&self, position: u64, stream: &mut Stream) -> u64 {
        let slot_ns = renewal_period(self.ttl).as_nanos() as u64 / self.count;
        position * slot_ns + stream.below(slot_ns)
    }
}

impl Requests {
    /// Samples the time until the next request. It varies so that requests do not keep step with
    /// heartbeats.
    pub fn interval_ns(&self, stream: &mut Stream) -> u64 {
        let mean_ns = 1_000_000_000 / self.rate;
        stream.between(mean_ns / 2, mean_ns * 3 / 2)
    }

    /// Returns the key of the request with this number. Puts and gets share 100 keys.
    pub fn key(number: u64) -> String {
        format!("traffic/{}", number % 100)
    }

    /// Returns the value of a put. It differs for each `number`, so that the checkers can tell the
    /// writes apart.
    pub fn value(&self, number: u64) -> Option<String> {
        let mut value = format!("t{number}");
        let padding = (self.value_bytes? as usize).saturating_sub(value.len());
        value.push_str(&".".repeat(padding));
        Some(value)
    }
}
