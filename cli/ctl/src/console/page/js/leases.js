// The Leases page: leases with their keys, and the locks and elections that use them.
import { ask, poll } from "./api.js";
import { grouped, textOf } from "./bytes.js";
import { confirm, errorNotice } from "./dialog.js";
import { button, h, keyText, quotedBytes, update } from "./dom.js";
import { plural } from "./format.js";
import { keepCurrent } from "./live.js";
import { addressOf, canChange, state } from "./state.js";
import { cells, meter, table } from "./widgets.js";
const VALUE_BYTES_MAX = 200;
/** Shows all leases, and highlights the one with the ID `marked`. */
export function leasesView(marked, signal) {
    const notice = errorNotice();
    const content = h("div", { class: "stack" }, h("p", { class: "muted" }, "Loading…"));
    const load = async () => {
        const leases = await poll("leases", { include: marked });
        const isFirst = !content.querySelector("h2");
        update(content, drawLocks(leases), drawLeases(leases, marked));
        if (isFirst)
            content.querySelector(".marked")?.scrollIntoView({ block: "center" });
    };
    void keepCurrent(load, notice, signal);
    return h("main", { class: "page" }, notice, content);
}
export function leaseLink(id) {
    return h("a", { class: "mono", href: addressOf({ view: "leases", key: id }) }, id);
}
function drawLeases({ leases, total }, marked) {
    const notes = [
        total === null && "Your user may not list the leases, because some have keys that it may not read.",
        total !== null &&
            leases.length < total &&
            `Only ${grouped(leases.length)} of ${grouped(total)} leases are shown.`,
        marked && !leases.some(({ id }) => id === marked) && `Lease ${marked} has ended, or your user may not read it.`,
    ];
    const rows = leases.map((lease) => row(lease, lease.id === marked));
    return h("div", { class: "stack", "data-id": "leases" }, h("h2", {}, total === null ? "Leases" : plural(total, "lease")), h("p", { class: "muted" }, "A lease expires unless it is renewed, and its keys are then deleted. Sorted by time left."), notes.map((words) => words && h("p", { class: "notice" }, words)), h("div", { "data-id": "table" }, rows.length > 0 && table("leases", ["Lease", "Time left", "", "Keys", ""], rows)));
}
function row(lease, isMarked) {
    const { id, left, granted, keyCount } = lease;
    const revoke = () => confirm(`Revoke lease ${id}`, [
        `Revoking the lease immediately deletes its ${keyCount} key(s). Further keep-alives for it will fail.`,
        keyCount > 0 && keysOf(lease),
    ], "Revoke the lease", () => ask("revoke", lease));
    return h("tr", { class: isMarked ? "marked" : "", "data-id": id }, cells(h("span", { class: "mono" }, id), `${left} of ${granted} s`, meter(left / Math.max(1, granted)), keyCount ? keysOf(lease) : "none", canChange() && button("Revoke…", revoke)));
}
function keysOf({ keys, keyCount }) {
    return h("ul", { class: "plain-list" }, keys.map((key) => h("li", { "data-id": key }, keyLink(key))), keyCount > keys.length && h("li", { class: "muted" }, `… ${grouped(keyCount - keys.length)} more`));
}
function keyLink(key, text = key) {
    return h("a", { href: addressOf({ view: "keys", key }) }, keyText(text, state.separator));
}
function drawLocks({ locks, leases }) {
    const cards = locks.queues.map((queue) => queueCard(queue, leases));
    const partial = "This list may be incomplete: there are too many locks or keys, or your user may not read them all.";
    return h("div", { class: "stack" }, h("h2", {}, "Locks and elections"), cards.length > 0 && h("div", { class: "cards" }, cards), !cards.length && !locks.isPartial && h("p", { class: "muted" }, "No active locks or elections."), locks.isPartial && h("p", { class: "notice" }, partial));
}
function queueCard({ name, places, count }, leases) {
    const isElection = places.some((place) => place.isCandidate && place.value !== "");
    const describe = (place, index) => {
        if (!place.isCandidate)
            return [h("span", { class: "badge warn" }, "other key"), " ", keyLink(place.key)];
        const [tone, label] = index > 0 ? ["", "waiting"] : ["good", isElection ? "leader" : "holder"];
        const left = leases.find((lease) => lease.id === place.lease)?.left;
        return [
            h("span", { class: `badge ${tone}` }, label),
            [" ", place.value && [shortValue(place.value), " "]],
            [
                "lease ",
                leaseLink(place.lease),
                left !== undefined && [" ", h("span", { class: "time-left" }, `(${left} s left)`)],
            ],
        ];
    };
    return h("div", { class: "card", "data-id": name }, h("h3", {}, keyLink(`${name}/`, name)), h("ol", { class: "plain-list queue" }, places.map((place, index) => h("li", { "data-id": place.key }, describe(place, index))), count > places.length && h("li", { class: "muted" }, `… ${grouped(count - places.length)} more`)), !places[0].isCandidate && h("p", { class: "muted" }, "The oldest key under this name blocks all candidates."));
}
function shortValue(value) {
    if (textOf(value) === undefined)
        return "binary";
    return [quotedBytes(value.slice(0, VALUE_BYTES_MAX)), value.length > VALUE_BYTES_MAX && "…"];
}
