// The overview of a whole run on a linear time axis: leaders, faults, downtime and the violation.
import { type Child, h, s } from "../../../../../../cli/ctl/src/console/page/src/dom.js";
import { search } from "./axis.js";
import { at, type Run, seconds } from "./data.js";

const TOP = 20;
const ROW = 26;
const NAME_WIDTH = 64;
const RIGHT_MARGIN = 10;
const TICK_SPACING = 110;
const CHARACTER_WIDTH = 6;
/** The width of a fault that has no duration. */
const SPAN_WIDTH_MIN = 3;

export class Overview {
  readonly element: HTMLElement;
  private readonly picture = s("svg", { role: "img", class: "picture", "aria-label": "Overview of the whole run" });
  /** The time of each event. */
  private readonly times: number[];
  private readonly end: number;
  /** The lanes that have a span. The faults of the whole cluster have no lane of their own. */
  private readonly rows: (number | null)[];
  private selected: number | undefined;

  constructor(
    private readonly run: Run,
    private readonly violation: number | undefined,
    select: (event: number) => void,
  ) {
    this.times = run.events.map((_, event) => at(run, event));
    this.end = run.spans.reduce((end, span) => Math.max(end, span[3]), Math.max(1, this.times.at(-1) ?? 0));
    const used = new Set<number | null>(run.spans.map(([lane]) => (run.lanes[lane] ? lane : null)));
    this.rows = [...run.lanes.keys(), null].filter((lane) => used.has(lane));
    this.element = h("div", { class: "overview" }, this.picture);
    this.picture.addEventListener("click", (event) => {
      const x = event.clientX - this.picture.getBoundingClientRect().left;
      const time = ((x - NAME_WIDTH) / this.width()) * this.end;
      if (this.times.length) select(Math.min(search(this.times, time), this.times.length - 1));
    });
    new ResizeObserver(() => this.draw()).observe(this.element);
  }

  mark(event: number): void {
    this.selected = event;
    this.draw();
  }

  private width(): number {
    return Math.max(1, this.element.clientWidth - NAME_WIDTH - RIGHT_MARGIN);
  }

  private x(time: number): number {
    return NAME_WIDTH + (time / this.end) * this.width();
  }

  private draw(): void {
    const height = TOP + Math.max(1, this.rows.length) * ROW + 4;
    const marker = (event: number | undefined, style: string, title: string): Child => {
      const time = event === undefined ? undefined : this.times[event];
      if (time === undefined) return null;
      const line = { x1: this.x(time), x2: this.x(time), y1: TOP - 4, y2: height, class: style };
      return s("line", line, s("title", {}, `${title} at ${seconds(time)}`));
    };
    this.picture.setAttribute("width", String(this.element.clientWidth));
    this.picture.setAttribute("height", String(height));
    this.picture.replaceChildren(
      s(
        "g",
        {},
        this.drawTicks(height),
        this.rows.map((lane, row) => this.drawRow(lane, TOP + row * ROW)),
        marker(this.selected, "cursor", "Selected event"),
        marker(this.violation, "violation", "Violation"),
      ),
    );
  }

  private drawTicks(height: number): Child[] {
    const wanted = (this.end * TICK_SPACING) / this.width();
    const power = 10 ** Math.floor(Math.log10(wanted));
    const step = power * ([1, 2, 5].find((factor) => factor * power >= wanted) ?? 10);
    return Array.from({ length: Math.floor(this.end / step) + 1 }, (_, index) => {
      const x = this.x(index * step);
      return [
        s("line", { x1: x, x2: x, y1: TOP - 4, y2: height, class: "time" }),
        x < NAME_WIDTH + this.width() - 20 && s("text", { x, y: 12 }, `${(index * step) / 1e6} s`),
      ];
    });
  }

  /** Draws a lane's faults above its leadership and downtime. */
  private drawRow(lane: number | null, top: number): Child {
    const name = lane === null ? "cluster" : this.run.lanes[lane]![0];
    const spans = this.run.spans.filter(([other]) => (this.run.lanes[other] ? other : null) === lane);
    const labelsEnd = { fault: 0, state: 0 };
    const bars = spans.map(([, kind, from, until, words]) => {
      const [x, band] = [this.x(from), kind === "fault" ? "fault" : "state"] as const;
      const width = Math.max(SPAN_WIDTH_MIN, this.x(until) - x);
      const y = top + (band === "fault" ? 1 : 13);
      const labelWidth = words.length * CHARACTER_WIDTH + 6;
      const hasLabel = width > labelWidth && x >= labelsEnd[band];
      if (hasLabel) labelsEnd[band] = x + labelWidth;
      return s(
        "g",
        { class: `span ${kind}` },
        s("title", {}, `${name}: ${words}, ${seconds(from)} to ${seconds(until)}`),
        s("rect", { x, y, width, height: 11, rx: 2 }),
        hasLabel && s("text", { x: x + 3, y: y + 9 }, words),
      );
    });
    return [
      s("line", { x1: 0, x2: this.element.clientWidth, y1: top, y2: top, class: "lane" }),
      s("text", { x: NAME_WIDTH - 8, y: top + 17, "text-anchor": "end" }, name),
      bars,
    ];
  }
}
