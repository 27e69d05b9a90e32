// The derivation of chart values, link states and events from samples.
import assert from "node:assert/strict";
import { test } from "node:test";
import type { Member, Sample } from "../src/api.js";
import { eventsOf } from "../src/events.js";
import { linkState } from "../src/links.js";
import { HISTORY_MS, latencyMs, requestRate, Timeline } from "../src/timeline.js";

function sample(fields: Partial<Sample>): Sample {
  const counters = { succeeded: 0, failed: 0, latency: [], syncs: 0, syncSeconds: 0, pendingSyncSeconds: 0 };
  const state = { term: 2, hasLeader: true, isLeader: false, condition: "healthy", alarms: [], links: [] };
  return { at: 0, ...counters, ...state, ...fields };
}

/** Adds one run of `member`, with samples keyed by second. Its clock is `skew` ms ahead. */
function add(
  timeline: Timeline,
  member: string,
  start: number,
  run: Record<number, Partial<Sample>>,
  skew = 0,
): void {
  const samples = Object.entries(run).map(([second, fields]) => sample({ ...fields, at: 1000 * +second + skew }));
  const now = samples.at(-1)!.at;
  const startedAt = 1000 * start + skew;
  timeline.addRecordings([{ member, endpoint: member, isScraped: false, startedAt, now, samples }], now - skew);
}

/** A start that is too long ago to be an event. */
const LONG_AGO = -9000;

function story(timeline: Timeline): string[] {
  const events = eventsOf(timeline, 0).reverse();
  return events.map((it) =>
    [it.isLate && "before", `${it.at / 1000}`, it.member, it.text, it.peer].filter(Boolean).join(" "),
  );
}

test("a rate has gaps for a restart and a pause, and a repeated sample counts once", () => {
  const timeline = new Timeline();
  add(timeline, "a", 0, { 0: { succeeded: 10 }, 5: { succeeded: 20, failed: 10 } });
  add(timeline, "a", 0, { 5: { succeeded: 20, failed: 10 } });
  add(timeline, "a", 9, { 10: { succeeded: 50 }, 15: { succeeded: 55 }, 100: { succeeded: 900 } });
  const values = timeline.series("a", requestRate).map(({ value }) => value);
  assert.deepEqual(values, [null, 4, null, 1, null]);
  timeline.addRecordings([], HISTORY_MS + 50_000);
  assert.equal(timeline.series("a", requestRate).length, 1);
  assert.equal(timeline.latest("a"), undefined);
});

test("latency is the 99th percentile of the requests between two samples", () => {
  const p99 = (before: number[], now: number[]) =>
    latencyMs(sample({ latency: before }), sample({ latency: now }), 5);
  assert.equal(p99([0, 0, 0, 500], [98, 0, 2, 500]), 4);
  assert.equal(p99([0, 0, 0, 0], [995, 0, 0, 5]), 1);
  assert.equal(p99([7, 0, 0, 0], [7, 0, 0, 0]), null);
});

test("the state of a link comes from both of its ends", () => {
  const view = (receives: boolean, connects: boolean) => ({ receives, connects });
  for (const [a, b, expected] of [
    [view(true, true), view(true, true), ["up", "up"]],
    [view(false, false), view(false, false), ["down", "down"]],
    // A firewall rejects the connections from a to b.
    [view(false, false), view(true, true), ["cannot connect", "up"]],
    // Data from a to b is lost, but data from b to a arrives.
    [view(true, false), view(false, false), ["down", "cannot connect"]],
    // The console cannot reach b.
    [view(true, true), {}, ["up", "up"]],
    [view(false, false), {}, ["down", "down"]],
    [{ isActive: true }, { isActive: false }, ["disconnected", "disconnected"]],
    [{}, {}, ["unknown", "unknown"]],
  ] as const) {
    assert.deepEqual([linkState(a, b)[0], linkState(b, a)[0]], expected);
  }
});

test("an election or alarm is listed once, whatever the members' clocks and lag", () => {
  const timeline = new Timeline();
  const after = { term: 3, alarms: ["NOSPACE"] };
  add(timeline, "a", LONG_AGO, { 0: {}, 5: after, 10: after }, 7_200_000);
  add(timeline, "b", LONG_AGO, { 1: {}, 6: { ...after, isLeader: true } }, -60_000);
  add(timeline, "c", LONG_AGO, { 2: {}, 20: {}, 38: after });
  assert.deepEqual(story(timeline), ["5 NOSPACE alarm raised", "5 b elected in term 3"]);
});

test("catching up with an old term is not an election", () => {
  const timeline = new Timeline();
  add(timeline, "a", LONG_AGO, { 0: { term: 3, isLeader: true } });
  add(timeline, "b", 60, { 60: { hasLeader: false }, 65: { term: 3 } });
  assert.deepEqual(story(timeline), ["60 b started"]);
});

test("a fault that is older than the history is not dated to its start", () => {
  const timeline = new Timeline();
  const links = (receivedBytes: number, probeMs: number | null) => [{ peer: "b", receivedBytes, probeMs }];
  const cut = { condition: "isolated", links: links(9, null) };
  add(timeline, "a", LONG_AGO, { 0: cut, 5: cut, 10: { links: links(20, 1) }, 70: { links: links(30, 1) } });
  assert.deepEqual(story(timeline), [
    "before 0 a isolated",
    "before 5 a cannot connect to b",
    "10 a recovered",
    "10 a reconnected to b",
    "70 a resumed after a pause of about 60 s",
  ]);
});

test("a failing link is one event, and a worse partition is not a recovery", () => {
  const timeline = new Timeline();
  const link = (receivedBytes: number, probeMs: number | null) => ({
    links: [{ peer: "b", receivedBytes, probeMs }],
  });
  const partial = { ...link(2, 1), condition: "partial_partition" };
  add(timeline, "a", LONG_AGO, { 0: link(1, 1), 5: link(2, 1), 10: partial, 15: link(2, null) });
  assert.deepEqual(story(timeline), [
    "10 a partial partition",
    "10 a cannot connect to b",
    "15 a no longer reports “partial partition”",
  ]);
});

test("a rejoin is recorded step by step", () => {
  const timeline = new Timeline();
  const steps = [{}, { status: null }, { id: "b", isRejoining: true }, { id: "b" }];
  steps.forEach((fields, step) => {
    timeline.addPoll([{ id: "a", name: "a", status: {}, ...fields } as Member], 10_000 * step);
  });
  const links = (peer: string) => ({ links: [{ peer, isActive: true }] });
  add(timeline, "c", LONG_AGO, { 10: links("a"), 15: links("b") });
  assert.deepEqual(story(timeline), [
    "10 a unreachable from this console",
    "15 a removed from the cluster",
    "15 b added to the cluster",
    "20 b rejoining with a new ID",
    "30 b rejoined as a voter",
  ]);
});
