// Keys to a file and back.
import { ask } from "./api.js";
import { hexOf } from "./bytes.js";
import { openDialog, show } from "./dialog.js";
import { button, h, keyText } from "./dom.js";
import { state } from "./state.js";
import { differenceView } from "./value.js";
/** Links that store all keys below a prefix. */
export function exportLinks(prefix) {
    return ["JSON", "YAML"].map((form) => {
        const href = `file/export/${state.revision}/${hexOf(prefix)}.${form.toLowerCase()}`;
        return h("a", { class: "button", href, download: true }, `Export ${form}`);
    });
}
/** Reads a file, shows what it would change, and writes that. */
export function importFile(done) {
    const area = h("textarea", { class: "mono", rows: 10, spellcheck: "false", "aria-label": "Keys" });
    area.placeholder = '- key: "/app/name"\n  value: "shop"';
    const file = h("input", { type: "file", accept: ".json,.yaml,.yml", "aria-label": "File", onchange: read });
    const trouble = h("p", { class: "notice bad", hidden: true, role: "alert" });
    const place = h("div", { class: "dialog-body" });
    const next = button("Preview", preview, { class: "main" });
    const dialog = openDialog("Import keys", h("p", { class: "muted" }, "Choose or paste JSON or YAML: an exported file, or a map of keys to string values."), h("div", { class: "bar" }, file), area, place, trouble, h("div", { class: "actions" }, button("Cancel", () => dialog.close()), next));
    async function read() {
        const text = await file.files?.[0]?.text();
        if (text !== undefined)
            area.value = text;
    }
    async function preview() {
        trouble.hidden = true;
        try {
            const { changes, transactions } = await ask("preview", { text: area.value });
            const wanted = changes.filter((change) => change.before?.value !== change.value);
            const same = changes.length - wanted.length;
            const created = wanted.filter((change) => !change.before).length;
            const way = transactions === 1 ? "in one transaction" : `in ${transactions} separate transactions`;
            const rows = wanted.slice(0, 200).map((change) => {
                const body = h("div");
                const open = async () => body.replaceChildren(await differenceView(change.before?.value, change.value));
                const badge = h("span", { class: `badge ${change.before ? "accent" : "good"}` }, change.before ? "changed" : "new");
                return h("details", { ontoggle: () => void open() }, h("summary", {}, badge, " ", keyText(change.key, state.separator)), body);
            });
            place.replaceChildren(h("p", {}, `${created} new, ${wanted.length - created} changed, ${same} unchanged; will be written ${way}.`), ...rows);
            if (wanted.length > rows.length)
                place.append(h("p", { class: "muted" }, `… ${wanted.length - rows.length} more`));
            if (!wanted.length)
                return;
            const write = button(`Write ${wanted.length} ${wanted.length === 1 ? "key" : "keys"}`, async () => {
                write.disabled = true;
                const changes = wanted.map(({ key, value, before }) => ({ key, value, seen: before?.modified ?? 0 }));
                try {
                    await ask("import", changes);
                    dialog.close();
                    done();
                }
                catch (error) {
                    show(trouble, error);
                }
            });
            write.className = "main";
            next.className = "";
            next.parentElement.querySelector(".write")?.remove();
            write.classList.add("write");
            next.after(write);
        }
        catch (error) {
            show(trouble, error);
        }
    }
}
