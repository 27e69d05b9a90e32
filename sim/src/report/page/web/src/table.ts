// The events that the diagram shows, as a table: for those who do not see the diagram, and for reading on.
import { button, fill, h, quoted } from "../../../../../../cli/ctl/src/console/page/src/dom.js";
import { search } from "./axis.js";
import { at, KINDS, kind, type Run, seconds, text, who } from "./data.js";

const ROWS = 100;

export class Table {
  readonly element = h("div", { class: "wide" });
  private events: number[] = [];
  private first = 0;
  private selected: number | undefined;

  constructor(
    private readonly run: Run,
    private readonly select: (event: number) => void,
  ) {}

  show(events: number[]): void {
    this.events = events;
    this.first = 0;
    this.draw();
  }

  /** Marks an event, and turns to its page. */
  mark(event: number): void {
    this.selected = event;
    const place = search(this.events, event);
    if (this.events[place] === event) this.first = place - (place % ROWS);
    this.draw();
  }

  private draw(): void {
    const { run, first, events } = this;
    const shown = events.slice(first, first + ROWS);
    const rows = shown.map((event) =>
      h(
        "tr",
        { "aria-current": event === this.selected ? "true" : undefined },
        h("td", { class: "number" }, seconds(at(run, event))),
        h("td", {}, who(run, event)),
        h(
          "td",
          {},
          h(
            "button",
            { type: "button", class: "plain", onclick: () => this.select(event) },
            quoted(text(run, event)),
          ),
        ),
        h("td", { class: "muted" }, KINDS[kind(run, event)]),
      ),
    );
    const turn = (label: string, to: number) =>
      button(
        label,
        () => {
          this.first = to;
          this.draw();
        },
        { disabled: to < 0 || to >= events.length },
      );
    const until = first + shown.length;
    const titles = ["Time", "Where", "Event", "Type"].map((title) => h("th", { scope: "col" }, title));
    fill(
      this.element,
      h(
        "p",
        { class: "turn" },
        turn("Earlier", first - ROWS),
        ` ${events.length ? first + 1 : 0} to ${until} of ${events.length} events `,
        turn("Later", first + ROWS),
      ),
      h("table", { class: "events" }, h("thead", {}, h("tr", {}, titles)), h("tbody", {}, rows)),
    );
  }
}
