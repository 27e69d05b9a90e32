// Changing a key: written, compared with what is there, and saved only if nobody was faster.
import { ask, Refused } from "./api.js";
import { bytesOf, bytesOfHex, hexOf, textOf } from "./bytes.js";
import { openDialog, show } from "./dialog.js";
import { button, h, keyText } from "./dom.js";
import { state } from "./state.js";
import { laidOut, languageOf, readable } from "./text.js";
import { differenceView } from "./value.js";
/** Asks for a new value of a key. */
export function edit(seen, done) {
    const text = editable(seen.value);
    const area = areaOf(text?.lines ?? hexOf(seen.value).replaceAll(/(..)/g, "$1 ").trimEnd());
    const isHex = text === undefined;
    const dialog = openDialog(["Edit ", keyText(seen.key, state.separator)], isHex && h("p", { class: "muted" }, "This value cannot be edited as text, so it is shown in hexadecimal."), area, text && languageOf(text.lines) === "JSON" && h("div", {}, button("Format JSON", layOut)), actions(close, "Review the change", () => {
        const value = isHex
            ? bytesOfHex(area.value)
            : bytesOf(text.end === "\n" ? area.value : area.value.replaceAll("\n", text.end));
        if (value === undefined)
            throw new Error("Invalid hexadecimal: enter two digits per byte.");
        review(seen, value, "Save", done);
        dialog.close();
    }));
    function close() {
        dialog.close();
    }
    function layOut() {
        if (languageOf(area.value) === "JSON")
            area.value = laidOut(area.value);
    }
}
/** The text as a field can hold it, which knows one kind of line end and no control characters. */
function editable(value) {
    const text = textOf(value);
    const end = text?.includes("\r\n") ? "\r\n" : "\n";
    const lines = text?.replaceAll(end, "\n");
    const isWhole = lines !== undefined && !/[\0-\x08\x0b-\x1f]/.test(lines) && lines.replaceAll("\n", end) === text;
    return isWhole ? { lines, end } : undefined;
}
/** Asks for a key that is not there yet. */
export function create(prefix, start, done) {
    const name = h("input", { value: start, class: "mono", "aria-label": "Key", spellcheck: "false" });
    const lease = h("input", { class: "mono", placeholder: "none", "aria-label": "Lease", spellcheck: "false" });
    const area = areaOf("");
    const dialog = openDialog(["New key under ", keyText(prefix, state.separator)], h("label", { class: "field" }, "Key name, relative to this folder", name), h("label", { class: "field" }, "Value", area), h("label", { class: "field" }, "Lease ID (optional)", lease), actions(close, "Review the change", () => {
        const key = prefix + bytesOf(name.value);
        if (!key)
            throw new Error("The key must not be empty.");
        review({ ...absent(key), lease: lease.value.trim() }, bytesOf(area.value), "Create", done);
        dialog.close();
    }));
    function close() {
        dialog.close();
    }
    name.focus();
}
export function absent(key) {
    return { key, value: "", created: 0, modified: 0, version: 0, lease: "", deleted: true };
}
/** Shows what a change will do, and does it. Without a value the key is deleted. */
export function review(seen, value, label, done) {
    const place = h("div", { class: "dialog-body" });
    const trouble = h("p", { class: "notice bad", hidden: true, role: "alert" });
    const save = button(label, run, { class: value === undefined ? "danger" : "main" });
    const dialog = openDialog([`${label} `, keyText(seen.key, state.separator)], place, trouble, h("div", { class: "actions" }, button("Cancel", () => dialog.close()), save));
    void compare();
    save.focus();
    async function compare() {
        const before = seen.deleted ? undefined : seen.value;
        const notes = [spoiled(seen, value), value !== undefined && before === value && "The value is unchanged."];
        place.replaceChildren(...notes.filter((note) => note !== false).map((note) => h("p", { class: "notice warn" }, note)), await differenceView(before, value));
    }
    async function run() {
        save.disabled = true;
        trouble.hidden = true;
        const change = { key: seen.key, seen: seen.deleted ? 0 : seen.modified, lease: seen.lease };
        try {
            await ask("change", value === undefined ? change : { ...change, value });
            dialog.close();
            done(seen.key);
        }
        catch (error) {
            show(trouble, error);
            if (error instanceof Refused && error.isConflict)
                await renew();
        }
        save.disabled = false;
    }
    /** After somebody else's change the question is another one: theirs is what would be lost. */
    async function renew() {
        const { version } = await ask("key", { key: seen.key, revision: 0 });
        const now = version ?? absent(seen.key);
        trouble.textContent = now.deleted
            ? "Another client deleted this key, so nothing was written. Your change is shown below."
            : `Another client changed this key at revision ${now.modified}, so nothing was written. ` +
                "The diff below compares the current value with yours.";
        save.textContent = `${label} anyway`;
        seen = now;
        await compare();
    }
}
/** What a value was, and would be no more. */
function spoiled(seen, value) {
    const [before, after] = [readable(seen.value), value === undefined ? undefined : readable(value)];
    if (before === undefined || after === undefined || seen.deleted)
        return false;
    const isSpoiled = languageOf(before) === "JSON" && languageOf(after) !== "JSON";
    return isSpoiled && "The old value is valid JSON, but the new value is not.";
}
function areaOf(text) {
    const area = h("textarea", { class: "mono", rows: 18, spellcheck: "false", "aria-label": "Value", dir: "ltr" });
    area.value = text;
    return area;
}
function actions(close, label, next) {
    const trouble = h("p", { class: "notice bad", hidden: true, role: "alert" });
    const go = () => {
        try {
            next();
        }
        catch (error) {
            show(trouble, error);
        }
    };
    return [trouble, h("div", { class: "actions" }, button("Cancel", close), button(label, go, { class: "main" }))];
}
