// The building blocks of the cluster page.
import { h } from "./dom.js";
export function panel(title, aside, ...body) {
    const head = h("div", { class: "bar" }, h("h3", {}, title), h("span", { class: "gap" }), note(aside));
    return h("section", { class: "card panel", "aria-label": title }, head, body);
}
export function note(...text) {
    return h("div", { class: "note" }, text);
}
export function table(kind, columns, rows) {
    const head = columns.map((name) => h("th", { scope: "col" }, name));
    return h("div", { class: "wide" }, h("table", { class: kind }, h("tr", {}, head), rows));
}
export function cells(...contents) {
    return contents.map((content) => h("td", {}, content));
}
export function meter(ratio, tone = "") {
    const bar = h("div");
    bar.style.width = `${Math.min(100, 100 * ratio).toFixed(1)}%`;
    return h("div", { class: `meter ${tone}` }, bar);
}
