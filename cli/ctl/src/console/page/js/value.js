// A value as people read it: coloured and foldable, or in hexadecimal digits; and what differs between two.
import { hexLines, size, textOf } from "./bytes.js";
import { difference } from "./diff.js";
import { h, lineOf } from "./dom.js";
import { decode, isKubernetes, yaml } from "./kubernetes.js";
import { colours, folds, laidOut, languageOf, readable } from "./text.js";
/** Lines that are shown at first; more on demand. */
const LINES_MAX = 2000;
/** Unchanged lines around a change. */
const CONTEXT = 3;
let schema;
/** The forms that a value can be shown in, the best one first. */
export async function formsOf(value) {
    const forms = [];
    if (isKubernetes(value)) {
        schema ??= fetch("kubernetes.json").then((response) => response.json());
        const object = decode(value, await schema);
        if (object) {
            const name = `Kubernetes ${object.apiVersion}/${object.kind}, protobuf`;
            forms.push({ name, text: yaml(object), language: "YAML" });
        }
    }
    const text = readable(value);
    if (text !== undefined) {
        const language = languageOf(text);
        const shown = language === "JSON" ? laidOut(text) : text;
        if (language !== "text")
            forms.push({ name: language, text: shown, language });
        forms.push({ name: "plain text", text, language: "text" });
    }
    forms.push({ name: text === undefined ? "binary" : "bytes", text: hexLines(value).join("\n"), language: "text" });
    return forms;
}
export function encodingOf(value) {
    if (/^[\0-\x7f]*$/.test(value))
        return "ASCII";
    return textOf(value) === undefined ? "not UTF-8" : "UTF-8";
}
/** A value with its size and encoding, and a choice of forms. */
export async function valueView(value, ...actions) {
    const forms = await formsOf(value);
    const place = h("div", {}, linesOf(forms[0]));
    const choice = h("select", { "aria-label": "Display format", onchange: () => place.replaceChildren(linesOf(forms[choice.selectedIndex])) }, forms.map((form) => h("option", {}, form.name)));
    const facts = h("span", { class: "muted" }, `${size(value.length)}, ${encodingOf(value)}`);
    return h("div", { class: "value" }, h("div", { class: "bar" }, choice, facts, h("span", { class: "gap" }), actions), place);
}
function linesOf(form) {
    const lines = form.text.split("\n");
    const ends = folds(lines, form.language);
    const rows = lines.slice(0, LINES_MAX).map((line, place) => {
        const text = colours(line, form.language).map((token) => token.kind ? h("span", { class: token.kind }, lineOf(token.text)) : lineOf(token.text));
        const fold = ends[place] > place && h("button", { type: "button", class: "fold", "aria-expanded": "true" }, "▾");
        const row = h("div", {}, h("span", { class: "gutter" }, fold, place + 1), text);
        if (fold) {
            fold.setAttribute("aria-label", `Fold line ${place + 1}`);
            fold.addEventListener("click", () => toggle(rows, fold, place, ends));
        }
        return row;
    });
    const more = lines.length - rows.length;
    const rest = more > 0 && h("div", { class: "muted" }, `… ${more} more lines: copy the value to see them all`);
    return h("div", { class: "lines", tabindex: 0, role: "region", "aria-label": "Value" }, rows, rest);
}
function toggle(rows, fold, place, ends) {
    const isOpen = fold.getAttribute("aria-expanded") === "true";
    fold.setAttribute("aria-expanded", String(!isOpen));
    fold.textContent = isOpen ? "▸" : "▾";
    let next = place + 1;
    while (next <= ends[place] && next < rows.length) {
        rows[next].hidden = isOpen;
        const inner = rows[next].querySelector(".fold");
        // What is folded inside stays so.
        next = !isOpen && inner?.getAttribute("aria-expanded") === "false" ? ends[next] + 1 : next + 1;
    }
}
/** What differs between two values; none of them may be there. */
export async function differenceView(before, after) {
    const text = async (value) => value === undefined ? undefined : (await formsOf(value))[0].text;
    const [old, now] = [await text(before), await text(after)];
    if (before !== undefined && before === after)
        return h("p", { class: "muted" }, "The values are identical.");
    if (old === now)
        return h("p", { class: "muted" }, "The values differ only in formatting.");
    const mark = (mark) => (text) => ({ mark, text });
    const lines = old === undefined || now === undefined
        ? (old ?? now ?? "").split("\n").map(mark(old === undefined ? "+" : "-"))
        : difference(old, now);
    const near = lines.map(() => false);
    lines.forEach((line, place) => {
        if (line.mark !== " ")
            near.fill(true, Math.max(0, place - CONTEXT), place + CONTEXT + 1);
    });
    const rows = [];
    for (let place = 0; place < lines.length && rows.length < LINES_MAX; place++) {
        const { mark, text } = lines[place];
        if (near[place]) {
            const kind = mark === "+" ? "added" : mark === "-" ? "removed" : "";
            rows.push(h("div", { class: kind }, `${mark} `, lineOf(text)));
        }
        else if (place === 0 || near[place - 1]) {
            const next = near.indexOf(true, place);
            const count = (next < 0 ? lines.length : next) - place;
            rows.push(h("div", { class: "muted" }, `… ${count} unchanged ${count === 1 ? "line" : "lines"}`));
        }
    }
    return h("div", { class: "lines difference", tabindex: 0, role: "region", "aria-label": "Difference" }, rows);
}
