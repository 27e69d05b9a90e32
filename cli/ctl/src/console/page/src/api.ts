// What the page asks of the process that serves it: a name and an object out, an object or lines of objects back.
import type { Bytes } from "./bytes.js";

export interface About {
  version: string;
  endpoints: string[];
  user: string;
  isReadOnly: boolean;
  separator: string;
}

export interface Version {
  key: Bytes;
  value: Bytes;
  created: number;
  modified: number;
  version: number;
  /** Empty if there is none. */
  lease: string;
  deleted: boolean;
}

export interface Entries {
  revision: number;
  /** Those that end with the separator are folders. */
  entries: Bytes[];
  hasMore: boolean;
  /** The first key, where there are very many. */
  first: Bytes | null;
}

export interface History {
  versions: Version[];
  hasMore: boolean;
  /** Revisions that were not searched for earlier lives of the key. */
  unsearched: number;
  oldest: number;
}

export interface Change {
  key: Bytes;
  /** Null deletes the key. */
  value: Bytes | null;
  /** The revision of the last change that was seen; 0 for a key that was not there. */
  seen: number;
  /** Empty for no lease. Null keeps the lease of an existing key. */
  lease: string | null;
}

/** A change that the watch reports. */
export interface Event {
  key: Bytes;
  revision: number;
  kind: "new" | "changed" | "deleted";
  lease: string;
  size: number;
  /** Null if the values are large, and must be read separately. */
  values: { before: Bytes | null; after: Bytes | null } | null;
}

export interface WatchLine {
  /** The revision to resume after. */
  revision: number;
  isRestart: boolean;
  changes: Event[];
}

/** A line of a search. */
export interface Found {
  keys: Bytes[];
  searched: number;
  total: number;
  done: boolean;
}

/** The counterparts of the `undo` flags of the same names. */
export interface Consent {
  withLeases: boolean;
  makePermanent: boolean;
}

/** The plan to restore or import one key. */
export interface PlannedKey {
  key: Bytes;
  value: Bytes;
  /** The lease after the write; empty for none. */
  lease: string;
  before: Version | null;
  needs: Consent;
  action: "write" | "unchanged" | "skip";
}

export interface Preview {
  changes: PlannedKey[];
  transactions: number;
}

export interface DeletePreview {
  prefix: Bytes;
  revision: number;
  count: number;
  /** The first few keys. */
  keys: Bytes[];
}

export interface Deleted {
  revision: number;
  count: number;
}

/** In seconds. `left` is negative if the lease is gone. */
export interface TimeLeft {
  left: number;
  granted: number;
}

export interface Lease extends TimeLeft {
  id: string;
  keyCount: number;
  keys: Bytes[];
}

export interface Place extends Version {
  isCandidate: boolean;
}

export interface Queue {
  name: Bytes;
  /** The oldest of the `count` keys. */
  places: Place[];
  count: number;
}

export interface Leases {
  leases: Lease[];
  /** Null if the user may not list the leases. */
  total: number | null;
  locks: { queues: Queue[]; isPartial: boolean };
}

export interface Permission {
  read: boolean;
  write: boolean;
  key: Bytes;
  /** Empty for the key alone, a zero byte for all keys behind it. */
  end: Bytes;
}

export interface Access {
  enabled: boolean;
  partial: boolean;
  users: { name: string; roles: string[] }[];
  roles: { name: string; permissions: Permission[] }[];
}

/** A member at one time. Counters are totals since the start of its process. */
export interface Sample {
  at: number;
  succeeded: number;
  failed: number;
  /** The number of key-value requests that took up to 1 ms, 2 ms, ..., 8.192 s, and more. */
  latency: number[];
  syncs: number;
  syncSeconds: number;
  pendingSyncSeconds: number;
  /** The term of the last log entry. etcd does not report it. */
  term: number | null;
  hasLeader: boolean;
  isLeader: boolean;
  condition: string | null;
  alarms: string[];
  /** `probeMs` is null if the last probe failed. A scraped sample has only `isActive`. */
  links: ({ peer: string; receivedBytes: number; probeMs: number | null } | { peer: string; isActive: boolean })[];
}

/** Times are Unix milliseconds on the sampler's clock. `now` is the time of the request. */
export interface Recording {
  member: string;
  endpoint: string;
  /** Whether the member keeps no history, so that the only sample comes from its metrics. */
  isScraped: boolean;
  startedAt: number;
  now: number;
  samples: Sample[];
}

export interface Member {
  id: string;
  name: string;
  urls: string[];
  isLearner: boolean;
  isLeader: boolean;
  status: {
    version: string;
    size: number;
    sizeInUse: number;
    quota: number;
    term: number;
    index: number;
    applied: number;
    revision: number;
    errors: string[];
  } | null;
  memory: number | null;
  error: string;
  isDenied: boolean;
  isRejoining: boolean;
  isOutOfReach: boolean;
  /** The same as in `check health`. */
  verdict: "healthy" | "unverified" | "warning" | "unhealthy";
  findings: Finding[];
  unchecked: { check: string; reason: string }[];
  condition: string | null;
  isQuorate: boolean;
  quorateVersion: string | null;
  diskRoom: number | null;
  uptimeSeconds: number | null;
  clients: ClientUsage[];
  reportsPrefixes: boolean;
  prefixError: string | null;
}

export interface Finding {
  problem: string;
  remedy: string;
  isCritical: boolean;
  isWarning: boolean;
  isAboutSpace: boolean;
}

// The usage types have the field names of `top -w json` and `check space -w json`.
export interface ClientUsage {
  user: string;
  address: string;
  agent: string;
  cpu: number;
  requests: number;
  received_bytes: number;
  sent_bytes: number;
  rejected: number;
}

export interface Rates {
  reads: number;
  writes: number;
  read_keys: number;
  written_bytes: number;
}

export interface Space {
  live_keys: number;
  live_bytes: number;
  history_bytes: number;
}

/** `prefix` is in Base64. */
export type Prefix<T> = T & { name: string; prefix: string; subprefixes: Prefix<T>[] };

export interface Ranking<T> {
  prefixes: Prefix<T>[];
  total: T;
  restricted: boolean;
  approximate: boolean;
}

export interface Cluster {
  id: string;
  members: Member[];
  alarms: { member: string; kind: string }[];
  overview: {
    service: "available" | "alarm" | "noQuorum" | "unknown";
    voters: number;
    quorum: number;
    workingVoters: number;
    backup: { lagSeconds: number | null; snapshotAgeSeconds: number | null; isFailing: boolean } | null;
  };
  load: Ranking<Rates>;
}

export type Maintenance =
  | { do: "compact"; revision: number }
  | { do: "defragment"; member: string }
  | { do: "lead"; member: string }
  | { do: "disarm" };

interface Calls {
  about: [object, About];
  folder: [{ prefix: Bytes; separator: Bytes; after?: Bytes; revision: number; first?: Bytes | null }, Entries];
  counts: [{ prefixes: Bytes[]; revision: number }, number[]];
  key: [{ key: Bytes; revision: number }, { revision: number; version: Version | null }];
  history: [{ key: Bytes; before: number; deep: boolean }, History];
  change: [Change, { revision: number }];
  previewRestore: [{ key: Bytes; value: Bytes; lease: string; consent: Consent }, PlannedKey];
  previewImport: [{ text: string; consent: Consent }, Preview];
  import: [Change[], { revision: number }];
  previewDelete: [{ prefix: Bytes }, DeletePreview];
  deletePrefix: [DeletePreview, Deleted];
  downloadError: [{ id: string }, string | null];
  lease: [{ id: string }, TimeLeft];
  leases: [{ include: string }, Leases];
  revoke: [Lease, null];
  lacksRoot: [object, boolean];
  access: [object, Access];
  cluster: [object, Cluster];
  recordings: [{ after: Record<string, number> }, Recording[]];
  space: [{ member: string }, Ranking<Space> & { summary: string }];
  maintain: [Maintenance, null];
}

interface Streams {
  watch: [{ prefix: Bytes; after: number | null }, WatchLine];
  search: [{ within: Bytes; from: Bytes; to: Bytes | null; text: string; revision: number; limit: number }, Found];
}

/** Exceeds quoratectl's own limit of 15 s for a call. */
const POLL_TIMEOUT_MS = 20_000;
const NO_RESPONSE = "The page gets no response from quoratectl ui";

/** What was refused, in the server's words. */
export class Refused extends Error {
  constructor(
    readonly status: number,
    words: string,
  ) {
    super(words);
  }
}

/** Returns whether a write failed because another client had changed its keys. */
export function isConflict(error: unknown): boolean {
  return error instanceof Refused && error.status === 409;
}

/** Returns whether a failed write was certainly not applied, as opposed to a timeout or a lost response. */
export function isRejected(error: unknown): boolean {
  if (!(error instanceof Refused)) return false;
  // quoratectl passes on all errors of the cluster with one status.
  return (error.status >= 400 && error.status < 500) || error.message.includes("permission denied");
}

/** Returns whether quoratectl reported the error, as opposed to a failure to reach quoratectl. */
export function isFromQuoratectl(error: unknown): boolean {
  return error instanceof Refused && error.status !== 0;
}

async function post(name: string, body: unknown, signal?: AbortSignal): Promise<Response> {
  let response: Response;
  try {
    response = await fetch(`api/${name}`, { method: "POST", body: JSON.stringify(body), signal: signal ?? null });
  } catch (error) {
    if (signal?.aborted) throw error;
    throw new Refused(0, "Cannot reach quoratectl ui. Check that it is still running.");
  }
  if (response.ok) return response;
  const { error } = (await response.json()) as { error: string };
  throw new Refused(response.status, error);
}

export async function ask<K extends keyof Calls>(
  name: K,
  body: Calls[K][0],
  signal?: AbortSignal,
): Promise<Calls[K][1]> {
  return (await post(name, body, signal)).json() as Promise<Calls[K][1]>;
}

/** Like `ask`, but fails if quoratectl or the connection to it stalls, so that no outdated state stays on the page. */
export async function poll<K extends keyof Calls>(name: K, body: Calls[K][0]): Promise<Calls[K][1]> {
  const signal = AbortSignal.timeout(POLL_TIMEOUT_MS);
  try {
    return (await (await post(name, body, signal)).json()) as Calls[K][1];
  } catch (error) {
    throw signal.aborted ? new Refused(0, NO_RESPONSE) : error;
  }
}

/** Passes each line of a stream to `take`, until it ends or `signal` aborts. Fails if the stream stays silent. */
export async function follow<K extends keyof Streams>(
  name: K,
  body: Streams[K][0],
  signal: AbortSignal,
  take: (line: Streams[K][1]) => void,
  silenceMs = POLL_TIMEOUT_MS,
): Promise<void> {
  const silence = new AbortController();
  let timer = setTimeout(() => silence.abort(), silenceMs);
  try {
    const response = await post(name, body, AbortSignal.any([signal, silence.signal]));
    const reader = response.body!.pipeThrough(new TextDecoderStream()).getReader();
    let rest = "";
    for (;;) {
      const { value, done } = await reader.read().catch(() => {
        throw new Refused(0, "The connection to quoratectl ui was lost.");
      });
      if (done || signal.aborted) return;
      clearTimeout(timer);
      timer = setTimeout(() => silence.abort(), silenceMs);
      const lines = value.split("\n");
      lines[0] = rest + lines[0];
      rest = lines.pop()!;
      for (const line of lines) {
        const object = JSON.parse(line) as Streams[K][1] | { error: string };
        if ("error" in object) throw new Refused(502, object.error);
        take(object);
      }
    }
  } catch (error) {
    throw silence.signal.aborted ? new Refused(0, NO_RESPONSE) : error;
  } finally {
    clearTimeout(timer);
  }
}
