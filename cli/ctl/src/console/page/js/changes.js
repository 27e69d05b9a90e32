import { bytesOf, grouped, size, textOf } from "./bytes.js";
import { button, h, keyText } from "./dom.js";
import { leaseLink } from "./keyview.js";
import { live, onChanges } from "./live.js";
import { addressOf, state } from "./state.js";
import { differenceView } from "./value.js";
const SHOWN_MAX = 200;
export function changesView(prefix) {
    let isPaused = false;
    /** What is shown while it is paused. */
    let kept = live.kept;
    let isDue = false;
    const filter = h("input", {
        type: "search",
        value: textOf(prefix) ?? "",
        placeholder: "Only keys containing…",
        "aria-label": "Filter",
        "data-key": "/",
        oninput: () => draw(),
    });
    const pause = button("Pause", () => {
        isPaused = !isPaused;
        pause.textContent = isPaused ? "Resume" : "Pause";
        kept = live.kept;
        draw();
    });
    const status = h("p", { class: "muted", role: "status" });
    const list = h("div", { class: "changes" });
    const rows = new WeakMap();
    const view = h("main", { class: "page" }, h("div", { class: "bar" }, h("h2", {}, "Changes"), filter, pause), status, list);
    const stop = onChanges(() => {
        if (!view.isConnected)
            return stop();
        if (isDue)
            return;
        isDue = true;
        requestAnimationFrame(() => {
            isDue = false;
            draw();
        });
    });
    draw();
    return view;
    function draw() {
        if (!isPaused)
            kept = live.kept;
        const text = bytesOf(filter.value).toLowerCase();
        const wanted = kept.filter((change) => change.now.key.toLowerCase().includes(text));
        const more = isPaused ? live.kept.length && live.kept.indexOf(kept[0]) : 0;
        const all = `${grouped(live.count)} change(s) since this page was opened; now at revision ${live.revision}`;
        status.textContent = live.trouble || (isPaused ? `Paused; ${grouped(Math.max(more, 0))} new change(s)` : all);
        const shown = wanted.slice(0, SHOWN_MAX).map((change) => {
            const row = rows.get(change) ?? rowOf(change);
            rows.set(change, row);
            return row;
        });
        if (!shown.length)
            shown.push(h("p", { class: "card muted" }, "No changes yet. They appear here as they happen."));
        list.replaceChildren(...shown);
    }
}
function rowOf({ now, before, size: bytes, at }) {
    const [kind, name] = now.deleted ? ["bad", "deleted"] : before ? ["accent", "changed"] : ["good", "new"];
    const body = h("div");
    const open = async () => {
        if (!body.childElementCount)
            body.replaceChildren(await difference(now, before, bytes));
    };
    return h("details", { ontoggle: () => void open() }, h("summary", {}, h("time", { class: "muted" }, at.toLocaleTimeString()), h("span", { class: `badge ${kind}` }, name), h("a", { href: addressOf({ view: "keys", key: now.key }) }, keyText(now.key, state.separator)), h("span", { class: "muted" }, `revision ${now.modified}`, now.deleted ? "" : `, ${size(bytes)}`), now.lease && h("span", {}, "lease ", leaseLink(now.lease))), body);
}
async function difference(now, before, bytes) {
    const view = await differenceView(before?.value, now.deleted ? undefined : now.value);
    const isCut = bytes > now.value.length;
    return h("div", {}, isCut && h("p", { class: "muted" }, "This value is large, so the diff covers only its beginning."), view);
}
