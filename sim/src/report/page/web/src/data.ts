// What is in the page as data: the other side of `run.rs`. Rows of numbers there, names here.

/** A key, or a range of keys in etcd's way. */
export type Span = [first: string] | [first: string, end: string];
/** (first index, last index, term). */
export type Entries = [first: number, last: number, term: number][];

export const KINDS = {
  s: "messages",
  h: "messages",
  w: "disk",
  y: "disk",
  p: "Raft state",
  b: "requests",
  a: "requests",
  r: "requests",
  e: "requests",
  t: "watches",
  f: "faults",
  g: "faults",
  n: "faults",
  m: "notes",
  x: "violation",
} as const;

export type Kind = keyof typeof KINDS;
export type Fate = "under way" | "delivered" | "late" | "repeated" | "lost";

type EventRow = [us: number, number: number, lane: number, kind: Kind, text: number, about: unknown];
type MessageRow = [
  from: number,
  to: number,
  sent: number | null,
  arrived: number[],
  fate: Fate,
  kind: string,
  entries: Entries,
];
type OperationRow = [
  by: number,
  member: number,
  text: number,
  answer: number | null,
  keys: Span[],
  entry: number | null,
  moments: (number | null)[],
];
/** Term, vote, leader, 1 for the leader and 2 for a learner, committed, applied, last, durable, checkpoint, revision, compacted. */
export type State = [
  term: number,
  vote: number | null,
  leader: number | null,
  role: number,
  committed: number,
  applied: number,
  last: number,
  durable: number,
  checkpoint: number,
  revision: number,
  compacted: number,
];

export interface Run {
  lanes: [name: string, kind: "member" | "client" | "watcher" | "other"][];
  /** Events that the run had, which may be more than are here. */
  total: number;
  events: EventRow[];
  messages: Record<number, MessageRow>;
  operations: Record<number, OperationRow>;
  entries: [index: number, term: number, text: number, keys: Span[]][];
  spans: [lane: number, kind: "leads" | "off" | "still" | "fault", from: number, until: number, words: string][];
  states: [event: number, lane: number, state: State | null][];
  content: [event: number, lane: number, key: number, value?: number, revision?: number][];
  lines: Record<number, string>;
  texts: string[];
}

export interface Data {
  title: string;
  command: string;
  schedule: string;
  verdict: {
    anomaly: string;
    faults: string;
    hint: string;
    property: string;
    rule: string;
    seen: string;
    origin: { text: string; event: number } | null;
    evidence: number[];
    members: string[];
  } | null;
  faults: { name: string; need: string }[];
  shrunk: string | null;
  /** The output of an external program, or null for a simulated run. */
  output: string | null;
  run: Run;
  other: { change: string; firstDifference: string; here: number | null; there: number | null; run: Run } | null;
}

export const at = (run: Run, event: number): number => run.events[event]![0];
export const lane = (run: Run, event: number): number => run.events[event]![2];
export const kind = (run: Run, event: number): Kind => run.events[event]![3];
export const text = (run: Run, event: number): string => run.texts[run.events[event]![4]]!;
export const who = (run: Run, event: number): string => run.lanes[lane(run, event)]?.[0] ?? "all";

export function message(run: Run, event: number): MessageRow | undefined {
  const kind = run.events[event]![3];
  return kind === "s" || kind === "h" ? run.messages[run.events[event]![5] as number] : undefined;
}

export function operation(run: Run, event: number): OperationRow | undefined {
  return "bare".includes(kind(run, event)) ? run.operations[run.events[event]![5] as number] : undefined;
}

/** The entries that an event speaks of. */
export function entries(run: Run, event: number): Entries {
  if (kind(run, event) === "w") return run.events[event]![5] as Entries;
  return message(run, event)?.[6] ?? [];
}

export const seconds = (us: number): string => `${(us / 1e6).toFixed(us < 1e7 ? 4 : 3)} s`;

const holds = ([first, end]: Span, key: string): boolean => {
  if (end === undefined) return key === first;
  return key >= first && (end === "\0" || key < end);
};

/** Whether an event has to do with a key: by what clients ask, by what watchers hear, by the entries that it carries. */
export function isAboutKey(run: Run, event: number, key: string): boolean {
  const about = (spans: Span[]) => spans.some((span) => holds(span, key));
  if (kind(run, event) === "t") return about(run.events[event]![5] as Span[]);
  const asked = operation(run, event);
  if (asked) return about(asked[4]);
  const runs = entries(run, event);
  if (!runs.length) return false;
  return run.entries.some(
    ([index, term, , keys]) =>
      about(keys) && runs.some(([first, last, of]) => of === term && first <= index && index <= last),
  );
}

export function isAboutEntry(run: Run, event: number, index: number): boolean {
  if (operation(run, event)?.[5] === index) return true;
  return entries(run, event).some(([first, last]) => first <= index && index <= last);
}

/** Every key that is spoken of, in order. */
export function keysOf(run: Run): string[] {
  const keys = new Set<string>();
  for (const row of Object.values(run.operations))
    for (const span of row[4]) if (span.length === 1) keys.add(span[0]);
  return [...keys].sort();
}
