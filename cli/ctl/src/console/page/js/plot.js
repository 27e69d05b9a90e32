// A line chart over time, with one line per member.
import { h, quoted, s } from "./dom.js";
import { clock, compact } from "./format.js";
import { HISTORY_MS } from "./timeline.js";
import { panel } from "./widgets.js";
/** The time axis has the shortest of these lengths that fits the data. */
const SPANS_MS = [60_000, 180_000, 360_000];
const COLORS = 7;
/** Draws a dashed line at each time in `elections`. */
export function plot(title, unit, series, now, elections) {
    const points = series.flatMap((line) => line.points);
    const span = SPANS_MS.find((span) => points.every(({ at }) => at >= now - span)) ?? HISTORY_MS;
    const top = axisMax(Math.max(1, ...points.map(({ value }) => value ?? 0)));
    const x = (at) => 100 * (1 - (now - at) / span);
    const color = (index) => `series-${index % COLORS}`;
    const lines = series.map((line, index) => segments(line.points).map((segment) => {
        // Repeating the first point makes a lone one visible.
        const path = [segment[0], ...segment].map(({ at, value }) => `${x(at)},${100 * (1 - value / top)}`);
        return s("polyline", { class: color(index), points: path.join(" ") });
    }));
    const step = Math.min(span / 3, 180_000);
    const ticks = [3, 2, 1, 0]
        .map((back) => (Math.floor(now / step) - back) * step)
        .filter((at) => x(at) >= 0 && x(at) <= 95);
    const times = ticks.map((at) => {
        const label = h("time", {}, step < 60_000 ? clock(at) : clock(at).slice(0, 5));
        label.style.left = `${x(at)}%`;
        return label;
    });
    const vertical = (kind, at) => s("line", { class: kind, x1: x(at), x2: x(at), y1: 0, y2: 100 });
    const marked = elections.filter((at) => x(at) >= 0);
    const picture = s("svg", { class: "plot", viewBox: "0 0 100 100", preserveAspectRatio: "none", role: "img", "aria-label": title }, [0, 50, 100].map((y) => s("line", { class: "grid", x1: 0, x2: 100, y1: y, y2: y })), ticks.map((at) => vertical("grid", at)), marked.map((at) => vertical("election", at)), lines);
    const scale = [top, top / 2, 0].map((value) => h("span", {}, compact(value)));
    const legend = series.map(({ name, points }, index) => {
        const value = points.at(-1)?.value ?? null;
        const current = value === null ? h("span", { class: "muted" }, "no data") : h("b", {}, compact(value));
        return h("span", {}, h("span", { class: `mark ${color(index)}` }), quoted(name), " ", current);
    });
    return panel(title, unit, h("div", { class: "chart" }, h("div", { class: "y-axis" }, scale), picture, h("div", { class: "x-axis" }, times)), h("div", { class: "legend" }, legend, marked.length > 0 && h("span", { class: "election" }, "election")));
}
/** Rounds up to a number whose half is also round. */
function axisMax(value) {
    const power = 10 ** Math.floor(Math.log10(value));
    return power * ([1, 2, 4, 6, 8].find((factor) => factor * power >= value) ?? 10);
}
/** Splits a line at its missing values. */
function segments(points) {
    const parts = [[]];
    for (const point of points) {
        if (point.value === null)
            parts.push([]);
        else
            parts.at(-1).push(point);
    }
    return parts.filter((part) => part.length);
}
