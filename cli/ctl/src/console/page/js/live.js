// The page's only watch. It covers the prefix filter, resumes from its revision, and tells every view when to reload.
import { follow, poll } from "./api.js";
import { messageOf, show } from "./dialog.js";
import { state } from "./state.js";
const RECONNECT_DELAY_MS = 1500;
/** quoratectl sends a heartbeat every 2 s, and takes up to 5 s to notice that the cluster does not respond. */
const SILENCE_MS_MAX = 10_000;
/** How often a view reloads if the watch does not cover it, or after an error. */
export const POLL_INTERVAL_MS = 2000;
const REST_MS_MIN = 300;
const REST_MS_MAX = 5000;
/** A watch that delivers older changes than this is not live. A large transaction can take a few seconds. */
const LAG_MS_MAX = 5000;
/** A browser opens six connections to one server for all tabs. Two stay free for reads, writes and downloads. */
const WATCHES_MAX = 4;
const BEHIND = "Keys change faster than this page receives the changes. A prefix filter reduces the traffic.";
const TOO_MANY_TABS = `Only ${WATCHES_MAX} tabs of this console can follow changes at once. Close or hide another one.`;
const NO_CHANGES = { events: [], isRestart: false, mustReload: false };
export const live = {
    /** The watch has reported every change up to this revision, or a restart. */
    revision: 0,
    /** Whether the watch is connected, and keeps up with the cluster. */
    isCurrent: false,
    /** Why the watch is not current. Empty during the first attempt. */
    error: "",
    /** Resolves after the first attempt to connect. A read that waits for it leaves no gap before the watch. */
    started: Promise.resolve(),
};
const listeners = new Set();
const tabs = new BroadcastChannel("watch");
let watching = new AbortController();
/** Calls `listener` after each batch of changes and each change of `live`, until `signal` aborts. */
export function onUpdate(listener, signal) {
    if (signal?.aborted)
        return;
    listeners.add(listener);
    signal?.addEventListener("abort", () => listeners.delete(listener));
}
/** Replaces the watch with one of the current prefix filter. */
export function startWatch() {
    watching.abort();
    watching = new AbortController();
    live.isCurrent = false;
    live.error = "";
    notify(NO_CHANGES);
    live.started = new Promise((resolve) => void watch(state.start, watching.signal, resolve));
}
async function watch(prefix, signal, onAttempt) {
    let after = null;
    const connect = (release) => {
        const lag = new Lag(prefix);
        let isFirst = true;
        const receive = (line) => {
            const { revision, changes, isRestart } = line;
            after = live.revision = revision;
            live.isCurrent = !lag.isBehindAfter(line);
            live.error = live.isCurrent ? "" : BEHIND;
            // The cluster may have been recreated between two connections, and its revision does not show that.
            notify({ events: changes, isRestart, mustReload: isRestart || isFirst });
            isFirst = false;
            onAttempt();
        };
        return follow("watch", { prefix, after }, AbortSignal.any([signal, release]), receive, SILENCE_MS_MAX);
    };
    while (!signal.aborted) {
        const error = await withWatchSlot(connect).then(() => "The watch was closed.", messageOf);
        onAttempt();
        if (signal.aborted)
            return;
        live.isCurrent = false;
        live.error = error;
        notify(NO_CHANGES);
        // A hidden tab leaves the free slots to the visible ones.
        do
            await sleep(RECONNECT_DELAY_MS);
        while (error === TOO_MANY_TABS && document.hidden);
    }
}
/**
 * Runs `connect` while it holds one of the Web Locks that limit the watches of all tabs. If none is free, it fails. A
 * visible tab then also asks the hidden tabs to release theirs, which aborts the signal of their `connect`.
 */
async function withWatchSlot(connect) {
    const release = new AbortController();
    tabs.onmessage = () => document.hidden && release.abort(new Error(TOO_MANY_TABS));
    for (let slot = 0; slot < WATCHES_MAX; slot++) {
        const wasFree = await navigator.locks.request(`watch ${slot}`, { ifAvailable: true }, async (lock) => {
            if (lock)
                await connect(release.signal).finally(() => release.signal.throwIfAborted());
            return lock !== null;
        });
        if (wasFree)
            return;
    }
    if (!document.hidden)
        tabs.postMessage("release");
    throw new Error(TOO_MANY_TABS);
}
/** Detects a watch that delivers old changes, by sampling the cluster's revision while changes arrive. */
class Lag {
    prefix;
    /** The revisions that the watch has not reached yet, oldest first, and when they were read. */
    samples = [];
    nextSampleAt = 0;
    changedAt = 0;
    constructor(prefix) {
        this.prefix = prefix;
    }
    isBehindAfter({ revision, changes }) {
        const now = performance.now();
        if (changes.length)
            this.changedAt = now;
        if (changes.length && now >= this.nextSampleAt)
            void this.sample();
        this.samples = this.samples.filter((sample) => sample.revision > revision);
        const [oldest] = this.samples;
        // An idle watch is not behind. It may never reach a sample, because not every server reports progress.
        const isIdle = now - this.changedAt > LAG_MS_MAX;
        return !isIdle && oldest !== undefined && this.changedAt - oldest.at > LAG_MS_MAX;
    }
    async sample() {
        this.nextSampleAt = Infinity;
        // The watch itself reports a cluster that does not respond.
        const read = await poll("key", { key: this.prefix || "\0", revision: 0 }).catch(() => undefined);
        if (read)
            this.samples.push({ revision: read.revision, at: performance.now() });
        this.nextSampleAt = performance.now() + POLL_INTERVAL_MS;
    }
}
function notify(update) {
    for (const listener of listeners)
        listener(update);
}
/**
 * Runs `load` now and whenever its result may be outdated, one call at a time, until `signal` aborts. If the watch
 * does not cover `subject`, or there is none, it polls. A failure is shown in `notice` and retried.
 */
export async function keepCurrent(load, notice, signal, subject) {
    let isOutdated = true;
    let wake = () => { };
    if (subject) {
        onUpdate(({ events, mustReload }) => {
            isOutdated ||= mustReload || (state.revision === 0 && events.some(subject.isAffectedBy));
            if (isOutdated)
                wake();
        }, signal);
        await live.started;
    }
    const isWatched = () => subject !== undefined && (state.revision !== 0 || (live.isCurrent && subject.prefix.startsWith(state.start)));
    while (!signal.aborted) {
        if (isOutdated) {
            isOutdated = false;
            const start = performance.now();
            try {
                await load();
                notice.hidden = true;
                await restAfter(start);
            }
            catch (error) {
                if (!signal.aborted)
                    show(notice, error);
                isOutdated = true;
                await sleep(POLL_INTERVAL_MS);
            }
        }
        else {
            await new Promise((resolve) => {
                wake = resolve;
                setTimeout(resolve, POLL_INTERVAL_MS);
            });
            isOutdated ||= !isWatched();
        }
    }
}
/** Waits longer than a request that began at `start` took, so that repeating it cannot keep the cluster busy. */
export function restAfter(start) {
    return sleep(Math.min(Math.max(4 * (performance.now() - start), REST_MS_MIN), REST_MS_MAX));
}
export function sleep(ms) {
    return new Promise((resolve) => setTimeout(resolve, ms));
}
