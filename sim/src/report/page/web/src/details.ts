// One event, and what every member was right after it.
import { button, type Child, fill, h, quoted } from "../../../../../../cli/ctl/src/console/page/src/dom.js";
import { at, entries, message, operation, type Run, type State, seconds, text, who } from "./data.js";

type Cell = [value: string, isNew: boolean];

/** The last row of each lane (and key) that holds after an event, and the one before it. */
function last<R extends [number, number, ...unknown[]]>(
  rows: R[],
  event: number,
  name: (row: R) => string,
): Map<string, R> {
  const found = new Map<string, R>();
  for (const row of rows) if (row[0] <= event) found.set(name(row), row);
  return found;
}

function stateTable(run: Run, event: number): HTMLElement {
  const members = run.lanes.flatMap(([name, kind], lane) => (kind === "member" ? [{ name, lane }] : []));
  const now = last(run.states, event, (row) => String(row[1]));
  const before = last(run.states, event - 1, (row) => String(row[1]));
  const name = (lane: number | null) => (lane === null ? "none" : (run.lanes[lane]?.[0] ?? "?"));
  const role = (state: State) => {
    if (state[3] & 1) return "leader";
    if (state[3] & 2) return "learner";
    return state[2] === null ? "no known leader" : `follower of ${name(state[2])}`;
  };
  const columns: [title: string, show: (state: State) => string][] = [
    ["Role", role],
    ["Term", (state) => String(state[0])],
    ["Persisted vote", (state) => name(state[1])],
    ["Commit index", (state) => String(state[4])],
    ["Applied index", (state) => String(state[5])],
    ["Last index", (state) => String(state[6])],
    ["Durable index", (state) => String(state[7])],
    ["Checkpoint index", (state) => String(state[8])],
    ["Revision", (state) => String(state[9])],
    ["Compact revision", (state) => (state[10] < 0 ? "none" : String(state[10]))],
  ];
  const cell = ([value, isNew]: Cell) => h("td", { class: isNew ? "new" : undefined }, value);
  const rows = members.map(({ name, lane }) => {
    const state = now.get(String(lane))?.[2];
    const old = before.get(String(lane))?.[2];
    const cells = state
      ? columns.map(([, show]): Cell => [show(state), !!old && show(old) !== show(state)])
      : undefined;
    return h(
      "tr",
      {},
      h("th", { scope: "row" }, name),
      cells ? cells.map(cell) : h("td", { colspan: columns.length, class: "muted" }, "not running"),
    );
  });
  const titles = columns.map(([title]) => h("th", { scope: "col" }, title));
  return h(
    "div",
    { class: "wide" },
    h("table", { class: "states" }, h("thead", {}, h("tr", {}, h("th", {}, "Member"), titles)), h("tbody", {}, rows)),
  );
}

/** What the members hold, where they do not agree first. */
function contentTable(run: Run, event: number): HTMLElement {
  const members = run.lanes.flatMap(([name, kind], lane) => (kind === "member" ? [{ name, lane }] : []));
  const now = last(run.content, event, (row) => `${row[1]} ${row[2]}`);
  const before = last(run.content, event - 1, (row) => `${row[1]} ${row[2]}`);
  const show = (found?: Run["content"][number]) =>
    found?.[3] === undefined ? "" : `${run.texts[found[3]]} (revision ${found[4]})`;
  const keys = [...new Set([...now.values()].map((row) => row[2]))].map((key) => {
    const cells = members.map(({ lane }): Cell => {
      const value = show(now.get(`${lane} ${key}`));
      return [value, value !== show(before.get(`${lane} ${key}`))];
    });
    return { name: run.texts[key]!, cells, differs: new Set(cells.map(([value]) => value)).size > 1 };
  });
  const there = keys.filter(({ cells }) => cells.some(([value]) => value));
  there.sort((a, b) => Number(b.differs) - Number(a.differs) || (a.name < b.name ? -1 : 1));
  const different = there.filter(({ differs }) => differs).length;
  const rows = there.map(({ name, cells, differs }) =>
    h(
      "tr",
      { class: differs ? "differs" : undefined },
      h("th", { scope: "row", class: "key" }, quoted(name)),
      cells.map(([value, isNew]) => h("td", { class: isNew ? "new" : undefined }, value ? quoted(value) : "–")),
    ),
  );
  const titles = members.map(({ name }) => h("th", { scope: "col" }, name));
  return h(
    "details",
    {},
    h(
      "summary",
      {},
      `Keys: ${there.length}, ${different ? `${different} differing between members` : "identical on all members"}`,
    ),
    h(
      "div",
      { class: "wide" },
      h("table", {}, h("thead", {}, h("tr", {}, h("th", {}, "Key"), titles)), h("tbody", {}, rows)),
    ),
  );
}

/** Buttons that lead to what belongs to the event. */
function links(run: Run, event: number, go: (event: number) => void): Child {
  const found: [label: string, event: number | null | undefined][] = [];
  const sent = message(run, event);
  if (sent) {
    found.push(["Go to send", sent[2]]);
    for (const arrived of sent[3]) found.push(["Go to delivery", arrived]);
  }
  const asked = operation(run, event);
  const names = ["Request sent", "Request received", "Response sent", "Result at the client"];
  asked?.[6].forEach((moment, place) => {
    found.push([names[place]!, moment]);
  });
  const others = found.filter(([, to]) => to !== null && to !== undefined && to !== event);
  return others.map(([label, to]) => [button(label, () => go(to!)), " "]);
}

export function details(run: Run, event: number, into: HTMLElement, go: (event: number) => void): void {
  const [, number] = run.events[event]!;
  const spoken = entries(run, event).flatMap(([first, last, term]) =>
    run.entries.filter(([index, of]) => of === term && first <= index && index <= last),
  );
  const most = spoken.slice(0, 12);
  const lines = [-2, -1, 0, 1, 2]
    .map((by) => ({ number: number + by, line: run.lines[number + by] }))
    .filter(({ line }) => line);
  fill(
    into,
    h("h2", {}, who(run, event), " ", quoted(text(run, event))),
    h("p", { class: "muted" }, `${seconds(at(run, event))}, trace event ${number}`),
    h("p", {}, links(run, event, go)),
    most.length > 0 &&
      h(
        "ul",
        { class: "entries" },
        most.map(([index, term, words]) => h("li", {}, `${index} (term ${term}): `, quoted(run.texts[words]!))),
        spoken.length > most.length && h("li", {}, `and ${spoken.length - most.length} more`),
      ),
    // A run that was recorded at a proxy has no member states.
    run.states.length > 0 && [
      h("h3", {}, "Member state after this event"),
      stateTable(run, event),
      contentTable(run, event),
    ],
    lines.length > 0 &&
      h(
        "details",
        { open: true },
        h("summary", {}, "Raw trace"),
        h(
          "div",
          { class: "lines", tabindex: "0", role: "group", "aria-label": "Raw trace" },
          lines.map(({ number: of, line }) =>
            h("div", { class: of === number ? "added" : undefined }, quoted(`${of}  ${line}`)),
          ),
        ),
      ),
  );
}
