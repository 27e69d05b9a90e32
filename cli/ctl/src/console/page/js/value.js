// A value as people read it: coloured and foldable, or in hexadecimal digits; and what differs between two.
import { hexLines, size, textOf } from "./bytes.js";
import { counterparts, difference } from "./diff.js";
import { fill, h, lineOf, update } from "./dom.js";
import { plural } from "./format.js";
import { decode, isKubernetes, yaml } from "./kubernetes.js";
import { colours, folds, laidOut, languageOf, readable } from "./text.js";
/** Lines that are shown at first; more on demand. */
const LINES_MAX = 2000;
/** Unchanged lines around a change. */
const CONTEXT = 3;
/** Unchanged characters around the change in a long line. */
const CONTEXT_CHARS = 40;
/** A shorter run of unchanged characters is shown in full. */
const ELIDED_CHARS_MIN = 100;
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
/** A value with its size and encoding, and a choice of forms. A new value keeps the choice and the scroll position. */
export class ValueView {
    element;
    choice = h("select", { "aria-label": "Display format", onchange: () => this.choose() });
    facts = h("span", { class: "muted" });
    lines = h("div", { class: "lines", tabindex: 0, role: "region", "aria-label": "Value" });
    forms = [];
    chosen = "";
    constructor(...actions) {
        const bar = h("div", { class: "bar" }, this.choice, this.facts, h("span", { class: "gap" }), actions);
        this.element = h("div", { class: "value", hidden: true }, bar, this.lines);
    }
    /** Shows `value` in one of its `forms`, or hides the view if there is no value. */
    show(value, forms) {
        this.element.hidden = value === undefined;
        if (value === undefined)
            return;
        this.forms = forms;
        this.facts.textContent = `${size(value.length)}, ${encodingOf(value)}`;
        update(this.choice, forms.map((form) => h("option", {}, form.name)));
        this.choice.selectedIndex = Math.max(0, forms.findIndex((form) => form.name === this.chosen));
        this.drawLines();
    }
    choose() {
        this.chosen = this.choice.value;
        this.drawLines();
    }
    drawLines() {
        const { scrollLeft, scrollTop } = this.lines;
        fill(this.lines, linesOf(this.forms[this.choice.selectedIndex]));
        this.lines.scrollTo(scrollLeft, scrollTop);
    }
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
    return [rows, rest];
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
/** Returns both values in the most readable form that they share, and that shows a difference. */
async function comparableTexts(before, after) {
    const [olds, news] = [await formsOf(before), await formsOf(after)];
    for (const old of olds) {
        const text = news.find((form) => form.name === old.name)?.text;
        if (text !== undefined && text !== old.text)
            return [old.text, text];
    }
    return [olds[0].text, news[0].text];
}
/** The diff of two values, where `undefined` is an absent key. */
export async function differenceView(before, after) {
    if (before === after) {
        return h("p", { class: "muted" }, before === undefined ? "The key does not exist." : "The values are identical.");
    }
    const mark = (mark) => (text) => ({ mark, text });
    const lines = before === undefined || after === undefined
        ? (await formsOf(before ?? after))[0].text.split("\n").map(mark(before === undefined ? "+" : "-"))
        : difference(...(await comparableTexts(before, after)));
    const near = lines.map(() => false);
    lines.forEach((line, place) => {
        if (line.mark !== " ")
            near.fill(true, Math.max(0, place - CONTEXT), place + CONTEXT + 1);
    });
    const others = counterparts(lines);
    const rows = [];
    let place = 0;
    for (; place < lines.length && rows.length < LINES_MAX; place++) {
        const { mark, text } = lines[place];
        if (near[place]) {
            const kind = mark === "+" ? "added" : mark === "-" ? "removed" : "";
            rows.push(h("div", { class: kind }, `${mark} `, changedPart(text, others.get(place))));
        }
        else if (place === 0 || near[place - 1]) {
            const next = near.indexOf(true, place);
            const count = (next < 0 ? lines.length : next) - place;
            rows.push(h("div", { class: "muted" }, `… ${count} unchanged ${count === 1 ? "line" : "lines"}`));
        }
    }
    const omitted = lines.slice(place).filter((line) => line.mark !== " ").length;
    return h("div", { class: "stack" }, omitted > 0 &&
        h("p", { class: "notice warn" }, `This diff is too long, and omits its last ${plural(omitted, "changed line")}.`), h("div", { class: "lines difference", tabindex: 0, role: "region", "aria-label": "Difference" }, rows));
}
/** Shows a line without the long start and end that it shares with `other`. */
function changedPart(text, other) {
    if (other === undefined)
        return lineOf(text);
    const [chars, otherChars] = [[...text], [...other]];
    const shortest = Math.min(chars.length, otherChars.length);
    let head = 0;
    while (head < shortest && chars[head] === otherChars[head])
        head++;
    let tail = 0;
    while (head + tail < shortest && chars.at(-1 - tail) === otherChars.at(-1 - tail))
        tail++;
    const elided = (shared) => (shared - CONTEXT_CHARS >= ELIDED_CHARS_MIN ? shared - CONTEXT_CHARS : 0);
    const note = (count) => count > 0 && h("i", { class: "muted" }, `[${plural(count, "unchanged character")}]`);
    const shown = chars.slice(elided(head), chars.length - elided(tail));
    return [note(elided(head)), lineOf(shown.join("")), note(elided(tail))];
}
