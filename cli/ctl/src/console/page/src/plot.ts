// A line for each member over the last minutes.
import { h, quoted, s } from "./dom.js";

export interface Series {
  name: string;
  /** The newest last. */
  values: number[];
}

const COLOURS = ["var(--accent)", "var(--good)", "var(--warn)", "var(--bad)", "var(--muted)"];
const [WIDTH, HEIGHT] = [300, 100];

export function plot(title: string, unit: string, series: Series[], count: number): HTMLElement {
  const top = Math.max(1, ...series.flatMap((line) => line.values)) * 1.1;
  const show = (value: number) => `${value >= 100 ? value.toFixed(0) : value.toPrecision(2)} ${unit}`;
  const lines = series.map(({ values }, number) => {
    const x = (place: number) => (WIDTH * (count - values.length + place)) / (count - 1);
    const points = values.map((value, place) => `${x(place).toFixed(1)},${(HEIGHT * (1 - value / top)).toFixed(1)}`);
    return s("polyline", { points: points.join(" "), stroke: COLOURS[number % COLOURS.length] });
  });
  const grid = [0.25, 0.5, 0.75].map((part) =>
    s("line", { class: "grid", x1: 0, x2: WIDTH, y1: HEIGHT * part, y2: HEIGHT * part }),
  );
  const legend = series.map(({ name, values }, number) => {
    const mark = h("span", { class: "mark" });
    mark.style.background = COLOURS[number % COLOURS.length]!;
    return h("span", {}, mark, quoted(name), " ", h("b", {}, show(values.at(-1) ?? 0)));
  });
  return h(
    "div",
    { class: "card" },
    h(
      "div",
      { class: "bar" },
      h("h3", {}, title),
      h("span", { class: "gap" }),
      h("span", { class: "muted" }, `axis max ${show(top)}`),
    ),
    s(
      "svg",
      {
        class: "plot",
        viewBox: `0 0 ${WIDTH} ${HEIGHT}`,
        preserveAspectRatio: "none",
        role: "img",
        "aria-label": title,
      },
      grid,
      lines,
    ),
    h("div", { class: "legend" }, legend),
  );
}
