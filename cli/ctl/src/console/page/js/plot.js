// A line chart over time, with one line per member.
import { h, quoted, s } from "./dom.js";
import { clock } from "./format.js";
import { panel } from "./widgets.js";
const TICKS = 6;
const TICK_STEPS_MS = [10_000, 60_000, 180_000, 600_000];
const COLORS = 7;
export function plot(title, unit, format, series, { now, span, elections }) {
    const visible = series.map((line) => line.points.filter(({ at }) => at >= now - span));
    const top = axisMax(Math.max(1, ...visible.flat().map(({ value }) => value ?? 0)));
    const x = (at) => 100 * (1 - (now - at) / span);
    const color = (index) => `series-${index % COLORS}`;
    const lines = visible.map((points, index) => segments(points).map((segment) => {
        // Repeating the first point makes a lone one visible.
        const path = [segment[0], ...segment].map(({ at, value }) => `${x(at)},${100 * (1 - value / top)}`);
        return s("polyline", { class: color(index), points: path.join(" ") });
    }));
    const step = TICK_STEPS_MS.find((step) => step * TICKS >= span) ?? span;
    const ticks = Array.from({ length: TICKS }, (_, back) => (Math.floor(now / step) - back) * step).filter((at) => x(at) >= 0 && x(at) <= 95);
    const times = ticks.map((at) => {
        const label = h("time", {}, step < 60_000 ? clock(at) : clock(at).slice(0, 5));
        label.style.left = `${x(at)}%`;
        return label;
    });
    const vertical = (kind, at) => s("line", { class: kind, x1: x(at), x2: x(at), y1: 0, y2: 100 });
    const marked = elections.filter((at) => x(at) >= 0);
    const picture = s("svg", { class: "plot", viewBox: "0 0 100 100", preserveAspectRatio: "none", role: "img", "aria-label": title }, [0, 50, 100].map((y) => s("line", { class: "grid", x1: 0, x2: 100, y1: y, y2: y })), ticks.map((at) => vertical("grid", at)), marked.map((at) => vertical("election", at)), lines);
    const scale = [top, top / 2, 0].map((value) => h("span", {}, value ? format(value) : 0));
    const legend = series.map(({ name, current }, index) => h("span", {}, h("span", { class: `mark ${color(index)}` }), quoted(name), " ", current));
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
