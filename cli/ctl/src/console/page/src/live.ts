// Changes as they happen: one stream for the whole page, and the last ones kept.
import { type Changes, follow, Refused, type Seen } from "./api.js";
import type { Bytes } from "./bytes.js";

export interface Happened extends Seen {
  at: Date;
}

const KEPT_MAX = 2000;
/** Before a broken stream is opened again. */
const PAUSE_MS = 1500;

type Listener = (changes: Happened[]) => void;

export const live = {
  /** The newest first. */
  kept: [] as Happened[],
  /** Changes since the page was opened. */
  count: 0,
  /** The last revision that is known. */
  revision: 0,
  /** Why no changes come; empty while they do. */
  trouble: "Connecting to the watch stream…",
};

const listeners = new Set<Listener>();
let abort = new AbortController();

export function onChanges(listener: Listener): () => void {
  listeners.add(listener);
  return () => listeners.delete(listener);
}

/** Follows the changes below a prefix from now on. */
export async function followChanges(prefix: Bytes): Promise<void> {
  abort.abort();
  abort = new AbortController();
  const { signal } = abort;
  while (!signal.aborted) {
    try {
      await follow("watch", { prefix }, signal, take);
      live.trouble = "The watch stream closed. Reconnecting…";
    } catch (error) {
      if (signal.aborted) return;
      live.trouble = error instanceof Refused ? error.message : "The watch stream failed. Reconnecting…";
    }
    tell([]);
    await new Promise((resolve) => setTimeout(resolve, PAUSE_MS));
  }
}

function take(line: Changes): void {
  live.trouble = "";
  live.revision = Math.max(live.revision, line.revision);
  const at = new Date();
  const changes = line.changes.map((seen) => ({ ...seen, at }));
  live.count += changes.length;
  live.kept = [...changes.toReversed(), ...live.kept].slice(0, KEPT_MAX);
  tell(changes);
}

function tell(changes: Happened[]): void {
  for (const listener of listeners) listener(changes);
}
