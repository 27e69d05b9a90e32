// The page of a run: what is broken on top, what led there beside the diagram, then everything that can be looked up.
import { button, type Child, fill, h, quoted } from "../../../../../../cli/ctl/src/console/page/src/dom.js";
import { search } from "./axis.js";
import {
  at,
  type Data,
  entries,
  isAboutEntry,
  isAboutKey,
  KINDS,
  keysOf,
  kind,
  lane,
  message,
  operation,
  type Run,
  seconds,
  text,
  who,
} from "./data.js";
import { details } from "./details.js";
import { Diagram } from "./diagram.js";
import { Overview } from "./overview.js";
import { Table } from "./table.js";

const data = JSON.parse(document.getElementById("data")!.textContent!) as Data;
const { run, verdict } = data;
const evidence = verdict?.evidence ?? [];

/** The message that brought the entries that a member writes: when it was sent, and when it came. */
function cause(run: Run, event: number): number[] {
  const [written] = kind(run, event) === "w" ? entries(run, event) : [];
  if (!written) return [];
  for (let before = event - 1; before > event - 200 && before >= 0; before--) {
    if (kind(run, before) !== "h" || lane(run, before) !== lane(run, event)) continue;
    const brought = entries(run, before).some(([first, last, term]) => {
      return term === written[2] && first <= written[1] && last >= written[0];
    });
    if (brought) return [message(run, before)![2] ?? before, before];
  }
  return [];
}

/** The events of a story: those that are marked, with what belongs to them, and who began to lead meanwhile. */
function story(run: Run, marked: number[]): number[] {
  const events = new Set(marked);
  const add = (event: number | null | undefined) => {
    if (event !== null && event !== undefined) events.add(event);
  };
  for (const event of marked) {
    const sent = message(run, event);
    if (sent) for (const end of [sent[2], ...sent[3]]) add(end);
    operation(run, event)?.[6].forEach(add);
    for (const end of cause(run, event)) add(end);
  }
  const [first, last] = [marked[0] ?? 0, marked.at(-1) ?? 0];
  const lives = run.spans.filter(([, kind]) => kind === "leads" || kind === "off" || kind === "still");
  for (const [number, , from, until] of lives) {
    for (const time of [from, until]) {
      if (time < at(run, first) || time > at(run, last)) continue;
      const places = run.events.map((_, event) => event).slice(first, last + 1);
      add(
        places.find(
          (event) => lane(run, event) === number && at(run, event) === time && "pn".includes(kind(run, event)),
        ),
      );
    }
  }
  return [...events].sort((a, b) => a - b);
}

const all = run.events.map((_, event) => event);
const told = evidence.length ? story(run, evidence) : [];
let shown: number[] = [];
let selected = evidence.at(-1) ?? all.at(-1) ?? 0;

const panel = h("section", { class: "card details", "aria-live": "polite", "aria-label": "Selected event" });
const table = new Table(run, select);
const diagram = new Diagram(run, "Event timeline", evidence, select);
const overview = new Overview(run, verdict ? all.at(-1) : undefined, jump);
const steps = evidence.map((event, place) =>
  h(
    "li",
    {},
    h(
      "button",
      { type: "button", class: place === evidence.length - 1 ? "step last" : "step", onclick: () => select(event) },
      h("span", { class: "place" }, place + 1),
      h(
        "span",
        {},
        h("b", {}, who(run, event)),
        " ",
        quoted(text(run, event)),
        h("small", { class: "muted" }, ` ${seconds(at(run, event))}`),
      ),
    ),
  ),
);

function select(event: number): void {
  selected = event;
  diagram.selected = event;
  diagram.reveal();
  overview.mark(event);
  table.mark(event);
  details(run, event, panel, select);
  steps.forEach((step, place) => {
    step.firstElementChild!.toggleAttribute("aria-current", evidence[place] === event);
  });
}

/** Selects an event from anywhere in the run. */
function jump(event: number): void {
  if (!shown.includes(event) && scope.value === "story") {
    scope.value = "all";
    filter();
  }
  select(event);
}

/** To the next event that is shown, or the one before. */
function step(by: 1 | -1): void {
  const place = search(shown, selected);
  const next = shown[by > 0 && shown[place] !== selected ? place : place + by];
  if (next !== undefined) select(next);
}

// What is shown.
const words = h("input", {
  type: "search",
  "aria-label": "Search events",
  placeholder: "Search",
  oninput: later,
});
const lanes = run.lanes.map(([name], number) => h("option", { value: number }, name));
const where = h(
  "select",
  { "aria-label": "Member or client", onchange: filter },
  h("option", { value: "" }, "All members and clients"),
  lanes,
);
const keys = h(
  "select",
  { "aria-label": "Key", onchange: filter },
  h("option", { value: "" }, "All keys"),
  keysOf(run).map((key) => h("option", { value: key }, quoted(key).textContent)),
);
const entry = h("input", {
  type: "number",
  min: 1,
  "aria-label": "Log index",
  placeholder: "Log index",
  oninput: later,
});
const kinds = [...new Set(Object.values(KINDS))].map((name) => {
  const box = h("input", { type: "checkbox", checked: true, onchange: filter });
  return { name, box, label: h("label", {}, box, ` ${name}`) };
});
const scope = h(
  "select",
  { "aria-label": "Scope", onchange: filter },
  told.length > 0 && h("option", { value: "story" }, "Related events"),
  h("option", { value: "all" }, "All events"),
);
const count = h("span", { class: "muted", role: "status" });
let waiting = 0;

function later(): void {
  clearTimeout(waiting);
  waiting = window.setTimeout(filter, 150);
}

function filter(): void {
  const wanted = words.value.trim().toLowerCase();
  const off = new Set(kinds.filter(({ box }) => !box.checked).map(({ name }) => name));
  const isNarrow = Boolean(wanted || where.value || keys.value || entry.value || off.size);
  // Who looks for something looks for it everywhere.
  if (isNarrow && scope.value === "story") scope.value = "all";
  const from = scope.value === "story" ? told : all;
  shown = !isNarrow
    ? from
    : from.filter((event) => {
        if (off.has(KINDS[kind(run, event)])) return false;
        if (where.value && lane(run, event) !== Number(where.value)) return false;
        if (keys.value && !isAboutKey(run, event, keys.value)) return false;
        if (entry.value && !isAboutEntry(run, event, Number(entry.value))) return false;
        return !wanted || `${who(run, event)} ${text(run, event)}`.toLowerCase().includes(wanted);
      });
  const left = run.total - all.length;
  const hidden = left > 0 ? ` (this report keeps the ${all.length} most relevant of ${run.total})` : "";
  count.textContent = `${shown.length} events${hidden}`;
  diagram.show(shown);
  table.show(shown);
  if (shown.includes(selected)) table.mark(selected);
}

/** Where the run went wrong, if that was before it failed. */
function origin(): Child {
  if (!verdict?.origin) return null;
  const { text, event } = verdict.origin;
  const show = button("Go to this event", () => select(event));
  return h("p", { class: "origin" }, quoted(text), ". ", show);
}

function header(): Child {
  const copy = button("Copy", async () => {
    await navigator.clipboard.writeText(data.command);
    copy.textContent = "Copied";
  });
  const command = [h("code", {}, quoted(data.command)), " ", copy];
  const title = h("p", { class: "muted" }, "Quorate simulation report: ", quoted(data.title));
  if (!verdict) {
    const passed = h("h1", {}, "Passed: no property was violated");
    return h("header", {}, title, passed, h("p", { class: "command" }, command));
  }
  // The same five lines as in the text report.
  const lines: [label: string, value: Child][] = [
    ["Anomaly", h("h1", {}, quoted(verdict.anomaly))],
    ["Evidence", h("div", { class: "seen" }, quoted(verdict.seen))],
    ["Faults needed", quoted(verdict.faults)],
    ["Where to look", quoted(verdict.hint)],
    ["Reproduce", command],
  ];
  const rows = lines.map(([label, value]) => [h("dt", {}, label), h("dd", {}, value)]);
  return h(
    "header",
    {},
    title,
    h("dl", { class: "headline" }, rows),
    h("p", {}, "Violated property: ", quoted(verdict.rule)),
    origin(),
  );
}

/** The nearest run that passes, under the one that fails. */
function beside(): Child {
  const { other } = data;
  if (!other) return null;
  const { here, there, run } = other;
  const place = there ?? 0;
  const near = run.events.map((_, event) => event).slice(Math.max(0, place - 20), place + 20);
  const choose = (event: number) => {
    second.selected = event;
    second.reveal();
    details(run, event, panel, choose);
  };
  const second = new Diagram(run, "Closest passing run", there === null ? [] : [there], choose);
  second.selected = there ?? undefined;
  queueMicrotask(() => second.show(near));
  return [
    h("h2", { class: "beside" }, "Closest passing run"),
    h("p", {}, "Change: ", quoted(other.change), ". First difference: ", quoted(other.firstDifference), "."),
    second.element,
    here !== null &&
      h(
        "p",
        {},
        button("Show the difference in the failing run", () => select(here)),
      ),
  ];
}

/** What further runs have shown. */
function findings(): Child {
  const { faults, shrunk } = data;
  const parts: Child[] = [];
  if (faults.length) {
    const row = ({ name, need }: (typeof faults)[number]) => {
      const style = need === "not needed" ? "badge" : "badge warn";
      return h("li", {}, h("span", { class: style }, need), " ", quoted(name));
    };
    parts.push(h("section", { class: "card" }, h("h2", {}, "Fault analysis"), h("ul", {}, faults.map(row))));
  }
  if (shrunk) {
    const lines = shrunk.split("\n").map((line) => h("div", {}, quoted(line)));
    parts.push(
      h("section", { class: "card" }, h("h2", {}, "Minimized scenario"), h("div", { class: "lines" }, lines)),
    );
  }
  return parts;
}

const bar = h(
  "div",
  { class: "bar", role: "toolbar", "aria-label": "Event filters" },
  scope,
  words,
  where,
  keys,
  entry,
  h(
    "details",
    { class: "kinds" },
    h("summary", { class: "button" }, "Event types"),
    h(
      "div",
      { class: "card" },
      kinds.map(({ label }) => label),
    ),
  ),
  h(
    "span",
    { class: "moves" },
    button("‹", () => step(-1), { "aria-label": "Previous event" }),
    button("›", () => step(1), { "aria-label": "Next event" }),
    button("−", () => diagram.enlarge(0.67), { "aria-label": "Zoom out" }),
    button("+", () => diagram.enlarge(1.5), { "aria-label": "Zoom in" }),
  ),
  count,
);

document.addEventListener("keydown", (event) => {
  const isTyping = (event.target as Element).matches("input, select, textarea");
  if (isTyping || event.ctrlKey || event.metaKey || event.altKey) return;
  const actions: Record<string, () => void> = {
    ArrowLeft: () => step(-1),
    ArrowRight: () => step(1),
    "+": () => diagram.enlarge(1.5),
    "-": () => diagram.enlarge(0.67),
    "/": () => words.focus(),
  };
  const action = actions[event.key];
  if (!action) return;
  event.preventDefault();
  action();
});

const plan = data.schedule.split("\n").map((line) => h("div", {}, quoted(line)));
const charts = [...document.querySelectorAll<HTMLElement>(".timeline")];
fill(
  document.body,
  header(),
  h(
    "main",
    {},
    charts.length > 0 && h("section", { "aria-label": "Clients" }, h("h2", {}, "What the clients saw"), charts),
    h("section", { "aria-label": "Overview" }, h("h2", {}, "Overview"), overview.element),
    h(
      "div",
      { class: steps.length ? "sides" : undefined },
      steps.length > 0 &&
        h(
          "section",
          { "aria-label": "Events leading to the failure" },
          h("h2", {}, "Events leading to the failure"),
          h("ol", { class: "steps" }, steps),
        ),
      h("section", { class: "drawing", "aria-label": "Diagram" }, bar, diagram.element, legend(), beside()),
    ),
    panel,
    findings(),
    programOutput(),
    h(
      "details",
      { class: "card" },
      h("summary", {}, "Run configuration: cluster, workload and fault schedule"),
      h("div", { class: "lines" }, plan),
    ),
    h("section", { class: "card" }, h("h2", {}, "Event table"), table.element),
  ),
);
filter();
select(selected);
document.documentElement.dataset.ready = "yes";

function programOutput(): Child {
  if (data.output === null) return [];
  const lines = (data.output || "The program printed nothing.").split("\n").map((line) => h("div", {}, quoted(line)));
  return h("section", { class: "card" }, h("h2", {}, "Program output"), h("div", { class: "lines" }, lines));
}

function legend(): Child {
  const keys = "← → previous or next event · + − zoom · / search";
  if (data.output !== null) return h("p", { class: "legend muted" }, `◆ fault · ${keys}`);
  const items = [
    ["loud", "votes, entries, snapshots"],
    ["", "other messages"],
    ["late", "delayed"],
    ["lost", "lost"],
  ];
  return h(
    "p",
    { class: "legend muted" },
    items.map(([style, words]) => h("span", { class: `sign ${style}` }, words)),
    `▪ disk write · ▲ Raft state change · ◆ fault, start or stop · ${keys}`,
  );
}
