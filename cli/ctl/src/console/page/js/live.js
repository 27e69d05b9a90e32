// The page's only watch. It covers the prefix filter, resumes from its revision, and tells every view when to reload.
import { follow } from "./api.js";
import { messageOf, show } from "./dialog.js";
import { state } from "./state.js";
const RECONNECT_DELAY_MS = 1500;
/** quoratectl sends a heartbeat every 2 s, and takes up to 5 s to notice that the cluster does not respond. */
const SILENCE_MS_MAX = 10_000;
/** How often a view reloads if the watch does not cover it, or after an error. */
export const POLL_INTERVAL_MS = 2000;
const REST_MS_MIN = 300;
const REST_MS_MAX = 5000;
export const live = {
    /** The watch has reported every change up to this revision, or a restart. */
    revision: 0,
    isConnected: false,
    /** Why the watch is not connected. Empty during the first attempt. */
    error: "",
    /** Resolves after the first attempt to connect. A read that waits for it leaves no gap before the watch. */
    started: Promise.resolve(),
};
const listeners = new Set();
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
    live.isConnected = false;
    live.error = "";
    notify({ events: [], isRestart: false });
    live.started = new Promise((resolve) => void watch(state.start, watching.signal, resolve));
}
async function watch(prefix, signal, onAttempt) {
    let after = null;
    const receive = ({ revision, changes, isRestart }) => {
        after = live.revision = revision;
        live.isConnected = true;
        live.error = "";
        notify({ events: changes, isRestart });
        onAttempt();
    };
    while (!signal.aborted) {
        const error = await follow("watch", { prefix, after }, signal, receive, SILENCE_MS_MAX).then(() => "The watch was closed.", messageOf);
        onAttempt();
        if (signal.aborted)
            return;
        live.isConnected = false;
        live.error = error;
        notify({ events: [], isRestart: false });
        await sleep(RECONNECT_DELAY_MS);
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
        onUpdate(({ events, isRestart }) => {
            isOutdated ||= isRestart || (state.revision === 0 && events.some(subject.isAffectedBy));
            if (isOutdated)
                wake();
        }, signal);
        await live.started;
    }
    const isWatched = () => subject !== undefined && (state.revision !== 0 || (live.isConnected && subject.prefix.startsWith(state.start)));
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
