// The notices below the header: a past revision, the prefix filter, and the reason why the page is not live.
import { ask } from "./api.js";
import { button, h, keyText, quoted, update } from "./dom.js";
import { sentence } from "./format.js";
import { live, onUpdate, startWatch } from "./live.js";
import { prefixOf } from "./permit.js";
import { placeOf, redraw, saveStart, state } from "./state.js";
/** Limits the page to the keys with `prefix`. */
export function setFilter(prefix) {
    if (prefix === state.start)
        return;
    saveStart(prefix);
    startWatch();
    redraw();
}
export function filterButton(prefix) {
    const element = button("Show only ", () => setFilter(prefix));
    element.append(keyText(prefix, state.separator));
    return element;
}
export function statusDot() {
    const dot = h("span", { class: "dot bad", role: "status" });
    onUpdate(() => {
        dot.classList.toggle("bad", !live.isCurrent);
        dot.title = live.isCurrent ? `live: revision ${live.revision}` : live.error || "Connecting…";
        dot.setAttribute("aria-label", dot.title);
    });
    return dot;
}
export function statusNotices() {
    const element = h("div", { class: "status" });
    let readable = [];
    let lastError = "";
    const draw = () => update(element, state.revision > 0 && pastNotice(), state.start && filterNotice(), live.error && errorNotice(readable));
    addEventListener("hashchange", draw);
    onUpdate(async () => {
        draw();
        if (live.error === lastError)
            return;
        lastError = live.error;
        // The error is often a lack of permission, which a narrower filter fixes.
        readable = live.error ? await readablePrefixes() : [];
        draw();
    });
    return element;
}
function pastNotice() {
    const words = placeOf(location.hash).view === "keys"
        ? `Keys as they were at revision ${state.revision}.`
        : `The Keys page shows revision ${state.revision}, so the console is read-only.`;
    const back = button("Back to latest", () => {
        state.revision = 0;
        redraw();
    });
    return h("p", { class: "notice warn bar past" }, h("span", {}, words), back);
}
function filterNotice() {
    return h("p", { class: "notice bar" }, h("span", {}, "Showing only keys with the prefix ", keyText(state.start, state.separator)), button("Show all keys", () => setFilter(""), { class: "plain" }));
}
function errorNotice(readable) {
    const isDenied = readable.length > 0 && !readable.some((prefix) => state.start.startsWith(prefix));
    return h("p", { class: "notice warn bar", role: "status" }, h("span", {}, h("b", {}, "Not live. "), quoted(sentence(live.error)), isDenied ? " Your user may read only some keys." : " The keys shown may be outdated until the page catches up."), isDenied && readable.map(filterButton));
}
/** Returns the prefixes that the roles of a user other than root may read. */
async function readablePrefixes() {
    const access = await ask("access", {}).catch(() => undefined);
    if (!access?.partial)
        return [];
    const permissions = access.roles.flatMap((role) => role.permissions).filter((permission) => permission.read);
    return [...new Set(permissions.flatMap((permission) => prefixOf(permission) ?? []))];
}
