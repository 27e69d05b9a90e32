// Export and import of keys.
import { ask } from "./api.js";
import { grouped, hexOf } from "./bytes.js";
import { consentBoxes, NO_CONSENT } from "./consent.js";
import { confirmButton, errorNotice, openDialog, show } from "./dialog.js";
import { button, fill, h, keyText } from "./dom.js";
import { downloadLink } from "./download.js";
import { plural } from "./format.js";
import { changeOf, describeLease } from "./review.js";
import { state } from "./state.js";
import { differenceView } from "./value.js";
const LISTED_MAX = 200;
/** Links that download all keys under a prefix. */
export function exportLinks(prefix) {
    return ["JSON", "YAML"].map((format) => downloadLink(`Export ${format}`, `file/export/${state.revision}/${hexOf(prefix)}.${format.toLowerCase()}`));
}
/** Reads a file, previews its changes, and writes them. The Write button exists only as long as its preview. */
export function importFile() {
    let consent = NO_CONSENT;
    let reading = Promise.resolve();
    /** Increases with every change of the input, which makes a preview in flight obsolete. */
    let inputs = 0;
    const area = h("textarea", { class: "mono", rows: 10, spellcheck: "false", "aria-label": "Keys", oninput: reset });
    area.placeholder = '- key: "/app/name"\n  value: "shop"';
    const onchange = () => {
        reading = read();
    };
    const file = h("input", { type: "file", accept: ".json,.yaml,.yml", "aria-label": "File", onchange });
    const notice = errorNotice();
    const body = h("div", { class: "dialog-body" });
    const cancel = button("Cancel", () => dialog.close());
    // Write appears on the right, so it never takes a click that was meant for Preview.
    const actions = h("div", { class: "actions" }, button("Preview", preview), h("span", { class: "gap" }), cancel);
    const dialog = openDialog("Import keys", h("p", { class: "muted" }, "Choose or paste JSON or YAML: an exported file, or a map of keys to string values."), h("div", { class: "bar" }, file), area, body, notice, actions);
    function withdrawWrite() {
        inputs++;
        notice.hidden = true;
        actions.querySelector(".main")?.remove();
    }
    function reset() {
        withdrawWrite();
        consent = NO_CONSENT;
        body.replaceChildren();
    }
    async function read() {
        const chosen = file.files?.[0];
        if (!chosen)
            return;
        // Otherwise, choosing the same file again fires no `change` event.
        file.value = "";
        area.value = "";
        reset();
        const number = inputs;
        try {
            const text = new TextDecoder("utf-8", { fatal: true }).decode(await chosen.arrayBuffer());
            if (number !== inputs)
                return;
            area.value = text;
            reset();
        }
        catch {
            show(notice, `Cannot read ${chosen.name} as UTF-8 text. Save it in that encoding, and choose it again.`);
        }
    }
    async function preview() {
        await reading;
        withdrawWrite();
        const number = inputs;
        try {
            const previewed = await ask("previewImport", { text: area.value, consent });
            if (number === inputs)
                draw(previewed);
        }
        catch (error) {
            if (number !== inputs)
                return;
            reset();
            show(notice, error);
        }
    }
    function draw(previewed) {
        const differing = previewed.changes.filter((change) => change.action !== "unchanged");
        const needs = {
            withLeases: differing.some((change) => change.needs.withLeases),
            makePermanent: differing.some((change) => change.needs.makePermanent),
        };
        const boxes = consentBoxes(needs, consent, (given) => {
            consent = given;
            void preview();
        });
        const omitted = differing.length - LISTED_MAX;
        // A truncated list must show the overwritten keys, and then the skipped ones, before the new ones.
        const rank = ({ action, before }) => (action === "skip" ? 1 : before ? 0 : 2);
        const listed = differing.toSorted((a, b) => rank(a) - rank(b)).slice(0, LISTED_MAX);
        fill(body, h("p", {}, summaryOf(previewed)), boxes, listed.map(rowOf), omitted > 0 && h("p", { class: "muted" }, `… ${grouped(omitted)} more`));
        const writes = differing.filter((change) => change.action === "write");
        if (writes.length)
            actions.append(confirmButton(`Write ${plural(writes.length, "key")}`, "main", () => write(writes)));
    }
    async function write(writes) {
        const changes = writes.map(({ key, value, lease, before }) => changeOf(key, value, lease, before));
        try {
            await ask("import", changes);
            dialog.close();
        }
        catch (error) {
            // Some of the keys may have been written, so the preview no longer holds.
            reset();
            show(notice, error);
        }
    }
}
function summaryOf({ changes, transactions }) {
    const count = (matches) => changes.filter(matches).length;
    const skipped = count(({ action }) => action === "skip");
    const counts = [
        `${count(({ action, before }) => action === "write" && !before)} new`,
        `${count(({ action, before }) => action === "write" && before !== null)} changed`,
        `${count(({ action }) => action === "unchanged")} unchanged`,
    ];
    if (skipped)
        counts.push(`${skipped} skipped because of a lease`);
    const way = transactions === 1 ? "in one transaction" : `in ${transactions} separate transactions`;
    return `${counts.join(", ")}; ${transactions ? `will be written ${way}` : "nothing will be written"}.`;
}
function rowOf({ key, value, lease, before, needs, action }) {
    const body = h("div");
    const open = async () => fill(body, await differenceView(before?.value, value));
    const [tone, label] = action === "skip" ? ["warn", "skipped"] : before ? ["accent", "changed"] : ["good", "new"];
    const leaseNote = needs.makePermanent
        ? `Its lease is gone${action === "write" ? ", so it becomes permanent" : ""}.`
        : action === "skip"
            ? "It has a lease."
            : describeLease(before, lease);
    const summary = h("summary", {}, h("span", { class: `badge ${tone}` }, label), keyText(key, state.separator), h("span", { class: "muted" }, leaseNote));
    return h("details", { ontoggle: () => void open() }, summary, body);
}
