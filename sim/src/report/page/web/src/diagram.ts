// The space-time diagram: a lane for each member and client, time from left to right, messages as arrows between lanes.
// Only what can be seen is drawn, so that it does not matter how long a run is.
import { type Child, h, s } from "../../../../../../cli/ctl/src/console/page/src/dom.js";
import { Axis } from "./axis.js";
import { at, kind, lane, message, operation, type Run, seconds, text, who } from "./data.js";

const MEMBER = 62;
const OTHER = 26;
const TOP = 26;

export class Diagram {
  readonly element: HTMLElement;
  private readonly picture = s("svg", { role: "img", class: "picture" });
  private readonly names = s("svg", { class: "names", "aria-hidden": "true" });
  private readonly room = h("div", { class: "room" });
  private readonly scroller: HTMLElement;
  private axis: Axis;
  private lanes = new Map<number, number>();
  private height = 0;
  private shown: number[] = [];
  private zoom = 1;
  private isDrawing = false;
  selected: number | undefined;

  constructor(
    private readonly run: Run,
    private readonly label: string,
    /** Events with a number of their own, in order. */
    private readonly marked: number[],
    private readonly select: (event: number) => void,
  ) {
    this.axis = new Axis(run, [], 1, 1);
    this.scroller = h(
      "div",
      {
        class: "scroller",
        tabindex: "0",
        role: "group",
        "aria-label": `${label}; use the arrow keys to move between events`,
      },
      this.room,
      this.picture,
    );
    this.element = h("div", { class: "diagram" }, this.names, this.scroller);
    this.scroller.addEventListener("scroll", () => this.later(), { passive: true });
    this.scroller.addEventListener("wheel", (event) => this.wheel(event), { passive: false });
    this.picture.addEventListener("click", (event) => this.click(event));
    new ResizeObserver(() => this.lay()).observe(this.scroller);
  }

  /** Shows these events, which are in order. */
  show(events: number[]): void {
    this.shown = events;
    this.zoom = 1;
    this.lay();
    this.reveal();
  }

  enlarge(times: number): void {
    const middle = this.scroller.scrollLeft + this.scroller.clientWidth / 2;
    const event = this.selected ?? this.axis.nearest(middle);
    this.zoom = Math.min(40, Math.max(0.05, this.zoom * times));
    this.lay();
    if (event !== undefined) this.centre(event);
  }

  /** Brings the selected event into view. */
  reveal(): void {
    const x = this.selected === undefined ? undefined : this.axis.x(this.selected);
    const { scrollLeft, clientWidth } = this.scroller;
    if (x !== undefined && (x < scrollLeft + 40 || x > scrollLeft + clientWidth - 40)) this.centre(this.selected!);
    this.later();
  }

  private centre(event: number): void {
    this.scroller.scrollLeft = (this.axis.x(event) ?? 0) - this.scroller.clientWidth / 2;
    this.later();
  }

  private wheel(event: WheelEvent): void {
    if (!event.ctrlKey) return;
    event.preventDefault();
    this.enlarge(event.deltaY < 0 ? 1.25 : 0.8);
  }

  private click(event: MouseEvent): void {
    const named = (event.target as Element).closest("[data-event]");
    const x = event.clientX - this.picture.getBoundingClientRect().left + this.scroller.scrollLeft;
    const chosen = named ? Number(named.getAttribute("data-event")) : this.axis.nearest(x);
    if (chosen !== undefined) this.select(chosen);
  }

  private lay(): void {
    const width = this.scroller.clientWidth;
    if (!width) return;
    // A short story is seen as a whole, as long as its events can be told apart.
    const room = this.shown.length < 60 ? 34 : 13;
    const free = new Axis(this.run, this.shown, room, width);
    const fits = this.shown.length < 60 ? Math.max(24, (room * width) / free.width) : room;
    this.axis = fits < room || this.zoom !== 1 ? new Axis(this.run, this.shown, fits * this.zoom, width) : free;
    // A lane without anything to show would only take room.
    const busy = new Set(this.shown.map((event) => lane(this.run, event)));
    for (const event of this.shown) {
      for (const end of message(this.run, event)?.slice(0, 2) ?? []) busy.add(end as number);
    }
    const [first, last] = [this.shown[0], this.shown.at(-1)];
    for (const [number, , from, until] of this.run.spans) {
      const isShown = first !== undefined && until >= at(this.run, first) && from <= at(this.run, last!);
      if (isShown && this.run.lanes[number]?.[1] === "member") busy.add(number);
    }
    this.lanes.clear();
    let y = TOP;
    this.run.lanes.forEach(([, kind], number) => {
      if (!busy.has(number)) return;
      const height = kind === "member" ? MEMBER : OTHER;
      this.lanes.set(number, y + height / 2);
      y += height;
    });
    this.height = y + 6;
    this.room.style.width = `${this.axis.width}px`;
    this.picture.setAttribute("width", String(width));
    this.picture.setAttribute("height", String(this.height));
    this.picture.setAttribute(
      "aria-label",
      `${this.label}: ${this.shown.length} events, also listed in the event table`,
    );
    this.names.setAttribute("height", String(this.height));
    const edge = this.names.clientWidth - 8;
    const names = [...this.lanes].map(([number, y]) => {
      const [name, kind] = this.run.lanes[number]!;
      return s("text", { x: edge, y: y + 4, "text-anchor": "end", class: kind }, name);
    });
    this.names.replaceChildren(...names);
    this.later();
  }

  private later(): void {
    if (this.isDrawing) return;
    this.isDrawing = true;
    requestAnimationFrame(() => {
      this.isDrawing = false;
      this.draw();
    });
  }

  private draw(): void {
    const { scrollLeft: left, clientWidth: width } = this.scroller;
    const events = this.axis.between(left, left + width);
    const parts: Child[] = [
      this.drawTimes(events),
      this.drawLanes(width),
      this.drawSpans(left, width),
      this.drawOperations(events),
      this.drawMessages(events),
      events.map((event) => this.drawEvent(event)),
    ];
    const group = s("g", { transform: `translate(${-left} 0)` }, parts);
    this.picture.replaceChildren(group);
  }

  private y(number: number): number {
    return this.lanes.get(number) ?? TOP / 2 + 4;
  }

  private drawTimes(events: number[]): Child[] {
    let free = Number.NEGATIVE_INFINITY;
    return events.map((event) => {
      const x = this.axis.x(event)!;
      if (x < free) return null;
      free = x + 84;
      return [
        s("line", { x1: x, x2: x, y1: 16, y2: this.height, class: "time" }),
        // At the very end there is room on the left only.
        s(
          "text",
          {
            x: x > this.axis.width - 70 ? this.axis.width - 4 : x + 3,
            y: 12,
            "text-anchor": x > this.axis.width - 70 ? "end" : "start",
          },
          seconds(at(this.run, event)),
        ),
      ];
    });
  }

  private drawLanes(width: number): Child[] {
    const [from, until] = [this.scroller.scrollLeft, this.scroller.scrollLeft + width];
    return [...this.lanes.values()].map((y) => s("line", { x1: from, x2: until, y1: y, y2: y, class: "lane" }));
  }

  private drawSpans(left: number, width: number): Child[] {
    const places = new Map<string, number>();
    return this.run.spans.map(([number, kind, from, until, words]) => {
      const y = this.lanes.get(number);
      const [x1, x2] = [this.axis.xOfTime(from), this.axis.xOfTime(until)];
      if (y === undefined || x2 < left || x1 > left + width || x2 - x1 < 1) return null;
      const start = Math.max(x1, left);
      const room = Math.min(x2, left + width) - start;
      const label = room > words.length * 6 + 8 && words;
      const title = s("title", {}, `${this.run.lanes[number]![0]}: ${words}, ${seconds(from)} to ${seconds(until)}`);
      if (kind === "fault") {
        // Those that overlap lie above each other, as far as there is room.
        const row = places.get(`${number}`) ?? 0;
        places.set(`${number}`, (row + 1) % 2);
        const top = y - MEMBER / 2 + 3 + row * 12;
        return s(
          "g",
          { class: "span fault" },
          title,
          s("rect", { x: x1, y: top, width: x2 - x1, height: 11, rx: 2 }),
          label && s("text", { x: start + 4, y: top + 9 }, words),
        );
      }
      const [top, height] = kind === "leads" ? [y - 5, 10] : [y - 12, 24];
      return s(
        "g",
        { class: `span ${kind}` },
        title,
        s("rect", { x: x1, y: top, width: x2 - x1, height, rx: 2 }),
        label && s("text", kind === "leads" ? { x: start + 6, y: y + 19 } : { x: start + 15, y: y + 4 }, words),
      );
    });
  }

  private drawOperations(events: number[]): Child[] {
    const seen = new Set<unknown>();
    return events.map((event) => {
      const row = operation(this.run, event);
      if (!row || seen.has(row)) return null;
      seen.add(row);
      const [by, member, , answer, , , [began, asked, answered, ended]] = row;
      const x = (moment: number | null | undefined) => (moment == null ? undefined : this.axis.x(moment));
      const [from, until] = [x(began), x(ended)];
      const [there, back] = [x(asked), x(answered)];
      const line = (x1?: number, y1?: number, x2?: number, y2?: number) =>
        x1 !== undefined && x2 !== undefined && s("line", { x1, y1, x2, y2, class: "call" });
      const [client, server] = [this.y(by), this.y(member)];
      return [
        from !== undefined &&
          until !== undefined &&
          s("rect", {
            x: from,
            y: client - 5,
            width: Math.max(2, until - from),
            height: 10,
            rx: 3,
            class: answer === null ? "operation unknown" : "operation",
          }),
        by !== member && line(from, client, there, server),
        by !== member && line(back, server, until, client),
      ];
    });
  }

  private drawMessages(events: number[]): Child[] {
    const seen = new Set<unknown>();
    return events.map((event) => {
      const row = message(this.run, event);
      if (!row || seen.has(row)) return null;
      seen.add(row);
      const [from, to, sent, arrived, fate, kind, entries] = row;
      const x1 = sent === null ? undefined : this.axis.x(sent);
      const [y1, y2] = [this.y(from), this.y(to)];
      const isLoud = entries.length > 0 || /Vote|Snap/.test(kind);
      const style = `message ${fate === "under way" ? "lost" : fate} ${isLoud ? "loud" : ""}`;
      if (x1 === undefined) return null;
      const ends = arrived.map((end) => this.axis.x(end)).filter((x) => x !== undefined);
      if (!ends.length) {
        // It goes half of the way.
        const [x, y] = [x1 + 22, y1 + (y2 - y1) * 0.45];
        const cross = `M${x - 4} ${y - 4}l8 8m0 -8l-8 8`;
        const isLost = fate === "lost";
        return s(
          "g",
          { class: style, "data-event": event },
          s("line", { x1, y1, x2: x, y2: y }),
          isLost && s("path", { d: cross }),
        );
      }
      return ends.map((x2) => {
        const angle = Math.atan2(y2 - y1, x2 - x1);
        const [x, y] = [x2 - 4 * Math.cos(angle), y2 - 4 * Math.sin(angle)];
        const side = (turn: number) => `${x - 7 * Math.cos(angle + turn)} ${y - 7 * Math.sin(angle + turn)}`;
        return s(
          "g",
          { class: style, "data-event": event },
          s("line", { x1, y1, x2: x, y2: y }),
          s("path", { class: "head", d: `M${x} ${y}L${side(0.4)}L${side(-0.4)}Z` }),
        );
      });
    });
  }

  private drawEvent(event: number): Child {
    const [x, y] = [this.axis.x(event)!, this.y(lane(this.run, event))];
    const number = this.marked.indexOf(event);
    const isSelected = event === this.selected;
    const place = { class: `event ${kind(this.run, event)} ${isSelected ? "selected" : ""}`, "data-event": event };
    const title = s("title", {}, `${who(this.run, event)} ${text(this.run, event)}`);
    if (number >= 0) {
      const isLast = number === this.marked.length - 1;
      return s(
        "g",
        { ...place, class: `${place.class} marked ${isLast ? "last" : ""}` },
        title,
        s("circle", { cx: x, cy: y, r: 11 }),
        s("text", { x, y: y + 4.5, "text-anchor": "middle" }, number + 1),
      );
    }
    const shape = SHAPES[kind(this.run, event)];
    return s(
      "g",
      { ...place, transform: `translate(${x} ${y})` },
      title,
      isSelected && s("circle", { r: 9, class: "ring" }),
      s("path", { d: shape }),
    );
  }
}

const DOT = "M-2.5 0a2.5 2.5 0 1 0 5 0a2.5 2.5 0 1 0 -5 0";
const SQUARE = "M-4 -4h8v8h-8z";
const BOLT = "M0 -7L6 0L0 7L-6 0Z";
const SHAPES: Record<string, string> = {
  s: DOT,
  h: DOT,
  w: SQUARE,
  y: SQUARE,
  p: "M0 -5L5 4H-5Z",
  b: DOT,
  a: DOT,
  r: DOT,
  e: DOT,
  t: "M-4 0a4 4 0 1 0 8 0a4 4 0 1 0 -8 0",
  f: BOLT,
  g: BOLT,
  n: BOLT,
  m: "M-5 -5H5V2H1L-3 6V2H-5Z",
  x: BOLT,
};
