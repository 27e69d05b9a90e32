// The building blocks of the cluster page.
import { type Child, h } from "./dom.js";

export type Tone = "good" | "warn" | "bad" | "";

export function panel(title: string, aside: Child, ...body: Child[]): HTMLElement {
  const head = h("div", { class: "bar" }, h("h3", {}, title), h("span", { class: "gap" }), note(aside));
  return h("section", { class: "card panel", "aria-label": title }, head, body);
}

export function note(...text: Child[]): HTMLElement {
  return h("div", { class: "note" }, text);
}

export function table(kind: string, columns: Child[], rows: Child): HTMLElement {
  const head = columns.map((name) => h("th", { scope: "col" }, name));
  return h("div", { class: "wide" }, h("table", { class: kind }, h("tr", {}, head), rows));
}

export function cells(...contents: Child[]): HTMLElement[] {
  return contents.map((content) => h("td", {}, content));
}

export function meter(ratio: number, tone: Tone = ""): HTMLElement {
  const bar = h("div");
  bar.style.width = `${Math.min(100, 100 * ratio).toFixed(1)}%`;
  return h("div", { class: `meter ${tone}` }, bar);
}
