import { bytesOf, bytesOfHex, hexOf, textOf } from "./bytes.js";
import { confirmButton, errorNotice, openDialog, show } from "./dialog.js";
import { button, h, keyText } from "./dom.js";
import { review } from "./review.js";
import { go, state } from "./state.js";
import { laidOut, languageOf } from "./text.js";
/** Opens an editor for the value of a key. */
export function edit(base) {
    const text = editable(base.value);
    const area = areaOf(text?.lines ?? hexOf(base.value).replaceAll(/(..)/g, "$1 ").trimEnd());
    const format = () => {
        if (languageOf(area.value) === "JSON")
            area.value = laidOut(area.value);
    };
    const fields = [
        !text && h("p", { class: "muted" }, "This value cannot be edited as text, so it is shown in hexadecimal."),
        area,
        text && languageOf(text.lines) === "JSON" && h("div", {}, button("Format JSON", format)),
    ];
    openEditor(["Edit ", keyText(base.key, state.separator)], fields, area, () => {
        const value = text ? bytesOf(area.value.replaceAll("\n", text.end)) : bytesOfHex(area.value);
        if (value === undefined)
            throw new Error("Invalid hexadecimal: enter two digits per byte.");
        return { label: "Save", key: base.key, base, value };
    });
}
/** Converts a value for a text area, which has one kind of line end and no control characters. */
function editable(value) {
    const text = textOf(value);
    const end = text?.includes("\r\n") ? "\r\n" : "\n";
    const lines = text?.replaceAll(end, "\n");
    const isWhole = lines !== undefined && !/[\0-\x08\x0b-\x1f]/.test(lines) && lines.replaceAll("\n", end) === text;
    return isWhole ? { lines, end } : undefined;
}
/** Opens an editor for a new key that starts with `prefix`. */
export function create(prefix) {
    const placeholder = prefix ? "" : ["", "app", "name"].join(state.about.separator);
    const name = h("input", { class: "mono", placeholder, "aria-label": "Key", spellcheck: "false" });
    const lease = h("input", { class: "mono", placeholder: "none", "aria-label": "Lease", spellcheck: "false" });
    const area = areaOf("");
    const fields = [
        h("label", { class: "field" }, prefix ? "Key name, without this prefix" : "Key name", name),
        h("label", { class: "field" }, "Value", area),
        h("label", { class: "field" }, "Lease ID (optional)", lease),
    ];
    openEditor(["New key", prefix && [" under ", keyText(prefix, state.separator)]], fields, name, () => {
        const key = prefix + bytesOf(name.value);
        if (!key)
            throw new Error("The key must not be empty.");
        return { label: "Create", key, base: null, value: bytesOf(area.value), lease: leaseOf(lease.value.trim()) };
    });
}
/** Formats a lease ID as the API does. */
function leaseOf(text) {
    if (!/^[0-9a-f]{0,16}$/i.test(text))
        throw new Error("The lease ID must have up to 16 hexadecimal digits.");
    return /^0*$/.test(text) ? undefined : text.toLowerCase().padStart(16, "0");
}
/** Shows `fields`, and then a review of what `read` returns. The same fields return if the review writes nothing. */
function openEditor(title, fields, first, read) {
    const notice = errorNotice();
    const next = () => {
        try {
            const intent = read();
            dialog.close();
            review(intent, (isWritten) => {
                if (isWritten)
                    go({ view: "keys", key: intent.key });
                else
                    openEditor(title, fields, first, read);
            });
        }
        catch (error) {
            show(notice, error);
        }
    };
    const actions = h("div", { class: "actions" }, 
    // A double-click on the review's Cancel button must not also discard the draft.
    confirmButton("Cancel", "", () => dialog.close()), button("Review the change", next, { class: "main" }));
    const dialog = openDialog(title, fields, notice, actions);
    first.focus();
}
function areaOf(text) {
    const area = h("textarea", { class: "mono", rows: 18, spellcheck: "false", "aria-label": "Value", dir: "ltr" });
    area.value = text;
    return area;
}
