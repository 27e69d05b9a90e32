// The Changes page: a log of the changes under a prefix, newest first.
import { ask } from "./api.js";
import { bytesOf, foldCase, grouped, size, textOf } from "./bytes.js";
import { messageOf, trouble } from "./dialog.js";
import { button, fill, h, keyText, update } from "./dom.js";
import { leaseLink } from "./leases.js";
import { live, onUpdate } from "./live.js";
import { addressOf, go, state } from "./state.js";
import { filterButton } from "./status.js";
import { differenceView } from "./value.js";
/** Bounds the memory of a log. */
const KEPT_MAX = 2000;
const SHOWN_MAX = 200;
/** The latest changes under one prefix. Changes elsewhere never displace them. */
class Log {
    prefix;
    /** Newest first. An update replaces the array, so a paused view can keep the old one. */
    entries = [];
    /** Includes the entries that were dropped. */
    count = 0;
    /** The revision after which the log starts, or 0 until the watch has started. */
    since = 0;
    /** The revision at which the watch last restarted, or 0 if the log has no gap. */
    gapEnd = 0;
    constructor(prefix) {
        this.prefix = prefix;
    }
    add({ events, isRestart }) {
        if (isRestart && this.since)
            this.gapEnd = live.revision;
        if (isRestart)
            this.since ||= (events[0]?.revision ?? live.revision + 1) - 1;
        const matching = events.filter((event) => event.key.startsWith(this.prefix));
        if (!matching.length)
            return;
        const at = new Date();
        const added = matching.slice(-KEPT_MAX).map((event) => ({ ...event, at }));
        this.entries = added.reverse().concat(this.entries).slice(0, KEPT_MAX);
        this.count += matching.length;
    }
    /** Returns a log of `prefix` that starts with the entries that this one still has. */
    narrow(prefix) {
        const log = new Log(prefix);
        log.since = this.count > this.entries.length ? this.entries.at(-1).revision : this.since;
        log.entries = this.entries.filter((entry) => entry.revision > log.since && entry.key.startsWith(prefix));
        log.count = log.entries.length;
        log.gapEnd = this.gapEnd > log.since ? this.gapEnd : 0;
        return log;
    }
}
/** The log of all watched keys, and that of the last chosen prefix. Both go on while other pages are shown. */
let all = new Log("");
let chosen;
export function recordChanges() {
    let filter = state.start;
    onUpdate((update) => {
        if (filter !== state.start) {
            filter = state.start;
            all = new Log("");
            chosen = undefined;
        }
        all.add(update);
        chosen?.add(update);
    });
}
/** Returns the time at which the page saw a change, if the log still has it. */
export function timeOf(key, revision) {
    return all.entries.find((entry) => entry.revision === revision && entry.key === key)?.at;
}
export function changesView(prefix, signal) {
    if (prefix && chosen?.prefix !== prefix)
        chosen = all.narrow(prefix);
    const log = prefix ? chosen : all;
    let paused;
    const watched = h("input", {
        class: "mono",
        value: textOf(prefix) ?? "",
        placeholder: "Prefix to watch",
        "aria-label": "Prefix to watch",
        spellcheck: "false",
        onchange: () => go({ view: "changes", key: bytesOf(watched.value) }),
    });
    const filter = h("input", {
        type: "search",
        placeholder: "Only keys containing…",
        "aria-label": "Filter",
        "data-key": "/",
        oninput: draw,
    });
    const pause = button("Pause", () => {
        paused = paused ? undefined : { entries: log.entries, count: log.count };
        pause.textContent = paused ? "Resume" : "Pause";
        draw();
    });
    const status = h("p", { class: "muted", role: "status" });
    const list = h("div", { class: "changes" });
    const rows = new WeakMap();
    const head = h("div", { class: "bar" }, h("h2", {}, "Changes"), watched, filter, pause);
    const isWatched = prefix.startsWith(state.start) || state.start.startsWith(prefix);
    if (!isWatched) {
        const words = "This prefix is outside the prefix filter, so its changes are not watched. ";
        return h("main", { class: "page" }, head, h("p", { class: "notice warn" }, words, filterButton(prefix)));
    }
    onUpdate(draw, signal);
    draw();
    return h("main", { class: "page" }, head, status, list);
    function draw() {
        const { entries, count } = paused ?? log;
        update(status, paused ? `Paused; ${grouped(log.count - count)} new change(s)` : summaryOf(log));
        const text = foldCase(bytesOf(filter.value));
        const matching = text ? entries.filter((entry) => foldCase(entry.key).includes(text)) : entries;
        const shown = matching.slice(0, SHOWN_MAX).map((entry) => {
            if (!rows.has(entry))
                rows.set(entry, rowOf(entry));
            return rows.get(entry);
        });
        const notes = [
            matching.length > shown.length && `Showing the newest ${shown.length} of ${grouped(matching.length)} changes.`,
            count > entries.length && `Only the newest ${grouped(entries.length)} changes are kept and filtered.`,
        ].filter(Boolean);
        const gap = `Some changes before revision ${log.gapEnd} are missing from this list, ` +
            "because the history was compacted or restored before the page received them.";
        const empty = count ? "No listed change matches the filter." : "No changes yet. They appear here as they happen.";
        update(list, log.gapEnd > 0 && h("p", { class: "notice warn" }, gap), notes.length > 0 && h("p", { class: "muted" }, notes.join(" ")), shown.length ? shown : h("p", { class: "card muted" }, empty));
    }
}
function summaryOf(log) {
    if (!log.since)
        return "The watch has not started yet.";
    const prefix = log.prefix.length > state.start.length ? log.prefix : state.start;
    return [
        `${grouped(log.count)} change(s)`,
        prefix && [" under ", keyText(prefix, state.separator)],
        ` between revisions ${log.since} and ${live.revision}`,
    ];
}
function rowOf(entry) {
    const { key, revision, kind, lease } = entry;
    const body = h("div");
    const open = async () => {
        if (!body.querySelector(".difference"))
            fill(body, await differenceOf(entry));
    };
    return h("details", { "data-id": `${revision} ${key}`, ontoggle: () => void open() }, h("summary", {}, h("time", { class: "muted" }, entry.at.toLocaleTimeString()), h("span", { class: `badge ${{ new: "good", changed: "accent", deleted: "bad" }[kind]}` }, kind), h("a", { href: addressOf({ view: "keys", key }) }, keyText(key, state.separator)), h("span", { class: "muted" }, `revision ${revision}`, kind !== "deleted" && `, ${size(entry.size)}`), lease && h("span", {}, "lease ", leaseLink(lease))), body);
}
async function differenceOf({ key, revision, kind, values }) {
    if (values)
        return differenceView(values.before ?? undefined, values.after ?? undefined);
    const valueAt = async (revision) => (await ask("key", { key, revision })).version?.value;
    try {
        return await differenceView(kind === "new" ? undefined : await valueAt(revision - 1), await valueAt(revision));
    }
    catch (error) {
        return trouble(`Cannot read the values of this change: ${messageOf(error)}`);
    }
}
