// Derives events from the changes between successive samples, and between successive member lists.
import type { Member, Sample } from "./api.js";
import { type Child, h, quoted } from "./dom.js";
import { capitalized, clock, duration, plural } from "./format.js";
import { type LinkView, linkView } from "./links.js";
import { GAP_MS, HISTORY_MS, type Reading, type Timeline } from "./timeline.js";
import { cells, panel, type Tone, table } from "./widgets.js";

const ROWS_MAX = 300;
/** A process that is younger than this has had no time to find its peers and the leader. */
const STARTUP_MS = 4000;

export interface ClusterEvent {
  /** When the change was noticed, which is up to one sampling interval after it happened. */
  at: number;
  /** Whether the event happened at an unknown time before `at`. */
  isLate?: boolean;
  isElection?: boolean;
  /** The ID of the member, or empty for the whole cluster. */
  member: string;
  text: string;
  /** The ID of a second member, whose name follows the text. */
  peer?: string;
  tone: Tone;
  /** Set if all members report the event. Repeats of the same text for a subject are dropped. */
  subject?: string;
}

type Fault = [label: string, tone: Tone];

const CONDITIONS: Record<string, Fault> = {
  slow_disk: ["slow disk", "warn"],
  slow_links: ["slow network", "warn"],
  isolated: ["isolated", "bad"],
  no_leader: ["no leader", "bad"],
  disk_stalled: ["stalled disk", "bad"],
  disk_hung: ["hung disk", "bad"],
  quorum_hung: ["no quorum", "bad"],
  disk_low: ["low disk space", "warn"],
  disk_full: ["full disk", "bad"],
  data_directory_changed: ["data deleted or replaced", "bad"],
};

/** Returns nothing for a member whose process, disk and network work. */
export function faultOf({ isRejoining, isOutOfReach, isDenied, status, condition }: Member): Fault | undefined {
  if (isRejoining) return ["rejoining", "warn"];
  if (isOutOfReach) return ["not checked", ""];
  if (!status) return isDenied ? ["no permission", ""] : ["unreachable", "bad"];
  return conditionFault(condition);
}

function conditionFault(condition: string | null): Fault | undefined {
  if (!condition || condition === "healthy") return undefined;
  return CONDITIONS[condition] ?? [condition.replaceAll("_", " "), "warn"];
}

function sampleFault({ condition, hasLeader }: Sample): Fault | undefined {
  const fault = conditionFault(condition);
  return hasLeader || fault?.[1] === "bad" ? fault : CONDITIONS.no_leader;
}

function linkFault({ receives, connects, isActive }: LinkView): Fault | undefined {
  if (isActive === false) return ["disconnected from", "bad"];
  if (connects === false) return ["cannot connect to", "bad"];
  return receives === false ? ["receives nothing from", "warn"] : undefined;
}

/** Returns the events of the hour before `now`, newest first. */
export function eventsOf(timeline: Timeline, now: number): ClusterEvent[] {
  const sampled = [...timeline.tracks].flatMap(([id, { readings }]) => [
    ...memberEvents(id, readings),
    ...linkEvents(id, readings),
    ...clusterEvents(readings),
  ]);
  const events = [...sampled, ...pollEvents(timeline), ...elections(timeline)].sort((a, b) => a.at - b.at);
  const lastTexts = new Map<string, string>();
  const isNew = ({ subject, text }: ClusterEvent) => {
    if (subject === undefined) return true;
    const last = lastTexts.get(subject);
    lastTexts.set(subject, text);
    return text !== last;
  };
  // The margin keeps the faults that the oldest sample shows.
  return events.filter((event) => isNew(event) && event.at >= now - HISTORY_MS - GAP_MS).reverse();
}

function isStarting({ sampledAt, run }: Reading): boolean {
  return sampledAt - run < STARTUP_MS;
}

/** Whether the changes that `now` shows happened at an unknown time before it. */
function followsGap(before: Reading | undefined, now: Reading): boolean {
  return now.sampledAt - (before?.run === now.run ? before.sampledAt : now.run) > GAP_MS;
}

/** Yields a member's starts and pauses, and the changes of its condition. */
function* memberEvents(member: string, readings: Reading[]): Generator<ClusterEvent> {
  let last: Fault | undefined;
  for (const [index, now] of readings.entries()) {
    const before = readings[index - 1];
    const base = { at: now.at, isLate: followsGap(before, now), member };
    if (before?.run !== now.run) {
      last = undefined;
      yield { at: now.at - (now.sampledAt - now.run), member, text: "started", tone: "" };
    } else if (base.isLate && !now.isScraped) {
      const text = `resumed after a pause of about ${duration((now.sampledAt - before.sampledAt) / 1000)}`;
      yield { at: now.at, member, text, tone: "warn" };
    }
    const fault = sampleFault(now);
    if (isStarting(now) || fault?.[0] === last?.[0]) continue;
    // A partial partition also ends when it gets worse, and no member reaches the peer anymore.
    const hasLinkFault = now.links.some(({ peer }) => linkFault(linkView(before, now, peer)));
    const recovery: Fault = hasLinkFault ? [`no longer reports “${last?.[0]}”`, ""] : ["recovered", "good"];
    const [text, tone] = fault ?? recovery;
    yield { ...base, text, tone };
    last = fault;
  }
}

/** Returns the changes of a member's links. */
function linkEvents(member: string, readings: Reading[]): ClusterEvent[] {
  const events: ClusterEvent[] = [];
  const faults = new Map<string, ClusterEvent>();
  for (const [index, now] of readings.entries()) {
    for (const { peer } of isStarting(now) ? [] : now.links) {
      const view = linkView(readings[index - 1], now, peer);
      const [fault, last] = [linkFault(view), faults.get(peer)];
      if (!Object.keys(view).length || fault?.[0] === last?.text) continue;
      const [text, tone]: Fault = fault ?? ["reconnected to", "good"];
      if (fault && last && now.at - last.at <= GAP_MS) {
        // The probe and the stream time out at different times, but that is one failure.
        Object.assign(last, { text, tone });
        continue;
      }
      // A recorded link has no state in the first sample after a gap.
      const isLate = followsGap(readings[index - (now.isScraped ? 1 : 2)], now);
      const event = { at: now.at, isLate, member, text, peer, tone };
      events.push(event);
      if (fault) faults.set(peer, event);
      else faults.delete(peer);
    }
  }
  return events;
}

/** Yields the alarms and membership changes that one member has seen. */
function* clusterEvents(readings: Reading[]): Generator<ClusterEvent> {
  const missing = (from: string[], items: string[]) => items.filter((item) => !from.includes(item));
  const peers = ({ links }: Reading) => links.map(({ peer }) => peer);
  for (const [index, now] of readings.entries()) {
    const before = readings[index - 1];
    const base = { at: now.at, isLate: followsGap(before, now) || isStarting(now), member: "" };
    for (const subject of missing(before?.alarms ?? [], now.alarms)) {
      yield { ...base, subject, text: `${subject} alarm raised`, tone: "bad" };
    }
    // A starting member has not applied its log yet.
    if (!before || isStarting(before) || isStarting(now)) continue;
    for (const subject of missing(now.alarms, before.alarms)) {
      yield { ...base, subject, text: `${subject} alarm cleared`, tone: "good" };
    }
    for (const member of missing(peers(now), peers(before))) {
      yield { ...base, member, subject: member, text: "removed from the cluster", tone: "" };
    }
    for (const member of missing(peers(before), peers(now))) {
      yield { ...base, member, subject: member, text: "added to the cluster", tone: "" };
    }
  }
}

/** Yields what only the console can see: whether it reaches a member, and rejoins. */
function* pollEvents({ polls }: Timeline): Generator<ClusterEvent> {
  const fault = (member: Member | undefined): Fault | undefined => {
    if (member?.isRejoining) return ["rejoining with a new ID", "warn"];
    return member && !member.status && !member.isDenied ? ["unreachable from this console", "bad"] : undefined;
  };
  for (const [index, { at, previousAt, members }] of polls.entries()) {
    for (const member of index > 0 ? members : []) {
      const before = polls[index - 1]!.members.find(({ id }) => id === member.id);
      if (fault(member)?.[0] === fault(before)?.[0]) continue;
      const recovery = before?.isRejoining ? "rejoined as a voter" : "reachable again";
      const [text, tone]: Fault = fault(member) ?? [recovery, "good"];
      yield { at, isLate: at - previousAt > GAP_MS, member: member.id, text, tone };
    }
  }
}

/** Returns one event for each new term, at the time when the first member or poll saw it. */
function elections({ tracks, polls }: Timeline): ClusterEvent[] {
  const fromSamples = [...tracks].map(([id, { readings }]) =>
    readings.flatMap((now, index) => {
      const isLate = followsGap(readings[index - 1], now);
      return now.term === null ? [] : [{ at: now.at, isLate, term: now.term, leader: now.isLeader ? id : "" }];
    }),
  );
  const fromPolls = polls.flatMap(({ at, previousAt, members }) => {
    const leader = members.find((member) => member.isLeader);
    const isLate = at - previousAt > GAP_MS;
    return leader?.status ? [{ at, isLate, term: leader.status.term, leader: leader.id }] : [];
  });
  const observers = [...fromSamples, fromPolls];
  const all = observers.flat();
  const rises = observers.flatMap((seen) => seen.filter(({ term }, index) => term > (seen[index - 1]?.term ?? term)));
  const events = new Map<number, ClusterEvent>();
  for (const { at, isLate, term } of rises.sort((a, b) => a.at - b.at)) {
    // A member that catches up sees a term long after its election.
    if (events.has(term) || all.some((seen) => seen.term >= term && seen.at < at - GAP_MS)) continue;
    const member = all.find((seen) => seen.term === term && seen.leader)?.leader ?? "";
    const text = `${member ? "" : "a leader was "}elected in term ${term}`;
    events.set(term, { at, isLate, isElection: true, member, text, tone: "" });
  }
  return [...events.values()];
}

export function eventsPanel(events: ClusterEvent[], timeline: Timeline): HTMLElement {
  const name = (id: string | undefined): Child => id && quoted(timeline.nameOf(id));
  const rows = events.slice(0, ROWS_MAX).map(({ at, isLate, member, text, peer, tone }) => {
    const description = h("span", { class: tone }, quoted(capitalized(text)), peer && " ", name(peer));
    return h("tr", {}, cells(`${isLate ? "before " : ""}${clock(at)}`, name(member) || "cluster", description));
  });
  const starts = [...timeline.tracks.values()].flatMap(({ readings }) => readings[0]?.at ?? []);
  const shown = events.length > ROWS_MAX ? `The last ${ROWS_MAX} of ` : "";
  const aside = starts.length > 0 && `${shown}${plural(events.length, "event")}`;
  const empty = starts.length ? `No events since ${clock(Math.min(...starts))}.` : "No member has reported samples.";
  const body = rows.length ? table("events", ["Time", "Member", "Event"], rows) : h("p", { class: "muted" }, empty);
  return panel("Recent events", aside, body);
}
