"use strict";
(() => {
  // ../../../../../cli/ctl/src/console/page/src/bytes.ts
  var decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
  var lenientDecoder = new TextDecoder();
  var encoder = new TextEncoder();
  var UNSEEN = "\\0-\\x08\\x0b-\\x1f\\x7f-\\x9f\\u00ad\\u061c\\u115f\\u1160\\u17b4\\u17b5\\u180e\\u200b-\\u200f\\u2028-\\u202e\\u2060-\\u206f\\u3164\\ufe00-\\ufe0f\\ufeff\\uffa0\\ufff0-\\uffff";
  var HIDDEN = new RegExp(`([${UNSEEN}])`);
  var HIDDEN_IN_LINE = new RegExp(`([${UNSEEN}\\t\\n])`);
  function visible(text2, isLine = false) {
    const parts = text2.split(isLine ? HIDDEN_IN_LINE : HIDDEN);
    const piece = (part, place) => place % 2 ? { text: escapeOf(part.charCodeAt(0)), isEscape: true } : { text: part, isEscape: false };
    return parts.map(piece).filter((piece2) => piece2.text);
  }
  function escapeOf(code) {
    if (code === 10) return "\\n";
    if (code === 9) return "\\t";
    return code < 256 ? `\\x${code.toString(16).padStart(2, "0")}` : `\\u${code.toString(16).padStart(4, "0")}`;
  }

  // ../../../../../cli/ctl/src/console/page/src/dom.ts
  function h(name, properties = {}, ...children) {
    const element = document.createElement(name);
    apply(element, properties);
    add(element, children);
    return element;
  }
  function s(name, properties = {}, ...children) {
    const element = document.createElementNS("http://www.w3.org/2000/svg", name);
    apply(element, properties);
    add(element, children);
    return element;
  }
  function apply(element, properties) {
    for (const [name, value] of Object.entries(properties)) {
      if (typeof value === "function") Reflect.set(element, name, value);
      else if (value === true) element.setAttribute(name, "");
      else if (value !== void 0 && value !== false) element.setAttribute(name, String(value));
    }
  }
  function nodesOf(child) {
    if (Array.isArray(child)) return child.flatMap(nodesOf);
    if (child instanceof Node) return [child];
    return child || child === 0 ? [new Text(String(child))] : [];
  }
  function add(parent, children) {
    for (const node of nodesOf(children)) parent.append(node);
  }
  function fill(parent, ...children) {
    parent.replaceChildren();
    add(parent, children);
  }
  function pieces(parts) {
    return parts.map((part) => part.isEscape ? h("span", { class: "escape" }, part.text) : part.text);
  }
  function quoted(text2) {
    return h("bdi", {}, pieces(visible(text2, true)));
  }
  function button(label, onclick, properties = {}) {
    return h("button", { type: "button", onclick: () => void onclick(), ...properties }, label);
  }

  // src/data.ts
  var KINDS = {
    s: "messages",
    h: "messages",
    w: "disk",
    y: "disk",
    p: "Raft state",
    b: "requests",
    a: "requests",
    r: "requests",
    e: "requests",
    t: "watches",
    f: "faults",
    g: "faults",
    n: "faults",
    m: "notes",
    x: "violation"
  };
  var at = (run2, event) => run2.events[event][0];
  var lane = (run2, event) => run2.events[event][2];
  var kind = (run2, event) => run2.events[event][3];
  var text = (run2, event) => run2.texts[run2.events[event][4]];
  var who = (run2, event) => run2.lanes[lane(run2, event)]?.[0] ?? "all";
  function message(run2, event) {
    const kind2 = run2.events[event][3];
    return kind2 === "s" || kind2 === "h" ? run2.messages[run2.events[event][5]] : void 0;
  }
  function operation(run2, event) {
    return "bare".includes(kind(run2, event)) ? run2.operations[run2.events[event][5]] : void 0;
  }
  function entries(run2, event) {
    if (kind(run2, event) === "w") return run2.events[event][5];
    return message(run2, event)?.[6] ?? [];
  }
  var seconds = (us) => `${(us / 1e6).toFixed(us < 1e7 ? 4 : 3)} s`;
  var holds = ([first, end], key) => {
    if (end === void 0) return key === first;
    return key >= first && (end === "\0" || key < end);
  };
  function isAboutKey(run2, event, key) {
    const about = (spans) => spans.some((span) => holds(span, key));
    if (kind(run2, event) === "t") return about(run2.events[event][5]);
    const asked = operation(run2, event);
    if (asked) return about(asked[4]);
    const runs = entries(run2, event);
    if (!runs.length) return false;
    return run2.entries.some(
      ([index, term, , keys2]) => about(keys2) && runs.some(([first, last2, of]) => of === term && first <= index && index <= last2)
    );
  }
  function isAboutEntry(run2, event, index) {
    if (operation(run2, event)?.[5] === index) return true;
    return entries(run2, event).some(([first, last2]) => first <= index && index <= last2);
  }
  function keysOf(run2) {
    const keys2 = /* @__PURE__ */ new Set();
    for (const row of Object.values(run2.operations))
      for (const span of row[4]) if (span.length === 1) keys2.add(span[0]);
    return [...keys2].sort();
  }

  // src/axis.ts
  var EDGE = 26;
  var Axis = class {
    constructor(run2, events, room, width) {
      this.events = events;
      this.times = events.map((event) => at(run2, event));
      let x = EDGE;
      this.times.forEach((time, place) => {
        const passed = place ? time - this.times[place - 1] : 0;
        if (place) x += room * (1 + Math.log10(1 + passed / 200) / 2);
        this.xs.push(x);
      });
      const free = width - 2 * EDGE;
      const stretch = events.length > 1 ? Math.max(1, free / (x - EDGE)) : 1;
      this.xs = this.xs.map((x2) => EDGE + (x2 - EDGE) * stretch);
      this.width = Math.max(width, (this.xs.at(-1) ?? 0) + EDGE);
    }
    events;
    width;
    xs = [];
    times;
    /** Where an event stands, if it is shown. */
    x(event) {
      const place = search(this.events, event);
      return this.events[place] === event ? this.xs[place] : void 0;
    }
    /** Where a time is. */
    xOfTime(us) {
      const after = search(this.times, us);
      if (!this.times.length || after === 0) return 0;
      if (after === this.times.length) return this.width;
      if (us === this.times.at(-1)) return this.xs.at(-1);
      const [from, until] = [this.times[after - 1], this.times[after]];
      const share = until > from ? (us - from) / (until - from) : 1;
      return this.xs[after - 1] + share * (this.xs[after] - this.xs[after - 1]);
    }
    /** The events between two places, and those that are nearest to them outside. */
    between(left, right) {
      return this.events.slice(Math.max(0, search(this.xs, left) - 1), search(this.xs, right) + 1);
    }
    /** The event that is nearest to a place. */
    nearest(x) {
      const after = search(this.xs, x);
      const isBefore = after > 0 && (after === this.xs.length || x - this.xs[after - 1] < this.xs[after] - x);
      return this.events[isBefore ? after - 1 : after];
    }
  };
  function search(numbers, number) {
    let [low, high] = [0, numbers.length];
    while (low < high) {
      const middle = low + high >> 1;
      if (numbers[middle] < number) low = middle + 1;
      else high = middle;
    }
    return low;
  }

  // src/details.ts
  function last(rows, event, name) {
    const found = /* @__PURE__ */ new Map();
    for (const row of rows) if (row[0] <= event) found.set(name(row), row);
    return found;
  }
  function stateTable(run2, event) {
    const members = run2.lanes.flatMap(([name2, kind2], lane2) => kind2 === "member" ? [{ name: name2, lane: lane2 }] : []);
    const now = last(run2.states, event, (row) => String(row[1]));
    const before = last(run2.states, event - 1, (row) => String(row[1]));
    const name = (lane2) => lane2 === null ? "none" : run2.lanes[lane2]?.[0] ?? "?";
    const role = (state) => {
      if (state[3] & 1) return "leader";
      if (state[3] & 2) return "learner";
      return state[2] === null ? "no known leader" : `follower of ${name(state[2])}`;
    };
    const columns = [
      ["Role", role],
      ["Term", (state) => String(state[0])],
      ["Persisted vote", (state) => name(state[1])],
      ["Commit index", (state) => String(state[4])],
      ["Applied index", (state) => String(state[5])],
      ["Last index", (state) => String(state[6])],
      ["Durable index", (state) => String(state[7])],
      ["Checkpoint index", (state) => String(state[8])],
      ["Revision", (state) => String(state[9])],
      ["Compact revision", (state) => state[10] < 0 ? "none" : String(state[10])]
    ];
    const cell = ([value, isNew]) => h("td", { class: isNew ? "new" : void 0 }, value);
    const rows = members.map(({ name: name2, lane: lane2 }) => {
      const state = now.get(String(lane2))?.[2];
      const old = before.get(String(lane2))?.[2];
      const cells = state ? columns.map(([, show]) => [show(state), !!old && show(old) !== show(state)]) : void 0;
      return h(
        "tr",
        {},
        h("th", { scope: "row" }, name2),
        cells ? cells.map(cell) : h("td", { colspan: columns.length, class: "muted" }, "not running")
      );
    });
    const titles = columns.map(([title]) => h("th", { scope: "col" }, title));
    return h(
      "div",
      { class: "wide" },
      h("table", { class: "states" }, h("thead", {}, h("tr", {}, h("th", {}, "Member"), titles)), h("tbody", {}, rows))
    );
  }
  function contentTable(run2, event) {
    const members = run2.lanes.flatMap(([name, kind2], lane2) => kind2 === "member" ? [{ name, lane: lane2 }] : []);
    const now = last(run2.content, event, (row) => `${row[1]} ${row[2]}`);
    const before = last(run2.content, event - 1, (row) => `${row[1]} ${row[2]}`);
    const show = (found) => found?.[3] === void 0 ? "" : `${run2.texts[found[3]]} (revision ${found[4]})`;
    const keys2 = [...new Set([...now.values()].map((row) => row[2]))].map((key) => {
      const cells = members.map(({ lane: lane2 }) => {
        const value = show(now.get(`${lane2} ${key}`));
        return [value, value !== show(before.get(`${lane2} ${key}`))];
      });
      return { name: run2.texts[key], cells, differs: new Set(cells.map(([value]) => value)).size > 1 };
    });
    const there = keys2.filter(({ cells }) => cells.some(([value]) => value));
    there.sort((a, b) => Number(b.differs) - Number(a.differs) || (a.name < b.name ? -1 : 1));
    const different = there.filter(({ differs }) => differs).length;
    const rows = there.map(
      ({ name, cells, differs }) => h(
        "tr",
        { class: differs ? "differs" : void 0 },
        h("th", { scope: "row", class: "key" }, quoted(name)),
        cells.map(([value, isNew]) => h("td", { class: isNew ? "new" : void 0 }, value ? quoted(value) : "–"))
      )
    );
    const titles = members.map(({ name }) => h("th", { scope: "col" }, name));
    return h(
      "details",
      {},
      h(
        "summary",
        {},
        `Keys: ${there.length}, ${different ? `${different} differing between members` : "identical on all members"}`
      ),
      h(
        "div",
        { class: "wide" },
        h("table", {}, h("thead", {}, h("tr", {}, h("th", {}, "Key"), titles)), h("tbody", {}, rows))
      )
    );
  }
  function links(run2, event, go) {
    const found = [];
    const sent = message(run2, event);
    if (sent) {
      found.push(["Go to send", sent[2]]);
      for (const arrived of sent[3]) found.push(["Go to delivery", arrived]);
    }
    const asked = operation(run2, event);
    const names = ["Request sent", "Request received", "Response sent", "Result at the client"];
    asked?.[6].forEach((moment, place) => {
      found.push([names[place], moment]);
    });
    const others = found.filter(([, to]) => to !== null && to !== void 0 && to !== event);
    return others.map(([label, to]) => [button(label, () => go(to)), " "]);
  }
  function details(run2, event, into, go) {
    const [, number] = run2.events[event];
    const spoken = entries(run2, event).flatMap(
      ([first, last2, term]) => run2.entries.filter(([index, of]) => of === term && first <= index && index <= last2)
    );
    const most = spoken.slice(0, 12);
    const lines = [-2, -1, 0, 1, 2].map((by) => ({ number: number + by, line: run2.lines[number + by] })).filter(({ line }) => line);
    fill(
      into,
      h("h2", {}, who(run2, event), " ", quoted(text(run2, event))),
      h("p", { class: "muted" }, `${seconds(at(run2, event))}, trace event ${number}`),
      h("p", {}, links(run2, event, go)),
      most.length > 0 && h(
        "ul",
        { class: "entries" },
        most.map(([index, term, words2]) => h("li", {}, `${index} (term ${term}): `, quoted(run2.texts[words2]))),
        spoken.length > most.length && h("li", {}, `and ${spoken.length - most.length} more`)
      ),
      // A run that was recorded at a proxy has no member states.
      run2.states.length > 0 && [
        h("h3", {}, "Member state after this event"),
        stateTable(run2, event),
        contentTable(run2, event)
      ],
      lines.length > 0 && h(
        "details",
        { open: true },
        h("summary", {}, "Raw trace"),
        h(
          "div",
          { class: "lines", tabindex: "0", role: "group", "aria-label": "Raw trace" },
          lines.map(
            ({ number: of, line }) => h("div", { class: of === number ? "added" : void 0 }, quoted(`${of}  ${line}`))
          )
        )
      )
    );
  }

  // src/diagram.ts
  var MEMBER = 62;
  var OTHER = 26;
  var TOP = 26;
  var Diagram = class {
    constructor(run2, label, marked, select2) {
      this.run = run2;
      this.label = label;
      this.marked = marked;
      this.select = select2;
      this.axis = new Axis(run2, [], 1, 1);
      this.scroller = h(
        "div",
        {
          class: "scroller",
          tabindex: "0",
          role: "group",
          "aria-label": `${label}; use the arrow keys to move between events`
        },
        this.room,
        this.picture
      );
      this.element = h("div", { class: "diagram" }, this.names, this.scroller);
      this.scroller.addEventListener("scroll", () => this.later(), { passive: true });
      this.scroller.addEventListener("wheel", (event) => this.wheel(event), { passive: false });
      this.picture.addEventListener("click", (event) => this.click(event));
      new ResizeObserver(() => this.lay()).observe(this.scroller);
    }
    run;
    label;
    marked;
    select;
    element;
    picture = s("svg", { role: "img", class: "picture" });
    names = s("svg", { class: "names", "aria-hidden": "true" });
    room = h("div", { class: "room" });
    scroller;
    axis;
    lanes = /* @__PURE__ */ new Map();
    height = 0;
    shown = [];
    zoom = 1;
    isDrawing = false;
    selected;
    /** Shows these events, which are in order. */
    show(events) {
      this.shown = events;
      this.zoom = 1;
      this.lay();
      this.reveal();
    }
    enlarge(times) {
      const middle = this.scroller.scrollLeft + this.scroller.clientWidth / 2;
      const event = this.selected ?? this.axis.nearest(middle);
      this.zoom = Math.min(40, Math.max(0.05, this.zoom * times));
      this.lay();
      if (event !== void 0) this.centre(event);
    }
    /** Brings the selected event into view. */
    reveal() {
      const x = this.selected === void 0 ? void 0 : this.axis.x(this.selected);
      const { scrollLeft, clientWidth } = this.scroller;
      if (x !== void 0 && (x < scrollLeft + 40 || x > scrollLeft + clientWidth - 40)) this.centre(this.selected);
      this.later();
    }
    centre(event) {
      this.scroller.scrollLeft = (this.axis.x(event) ?? 0) - this.scroller.clientWidth / 2;
      this.later();
    }
    wheel(event) {
      if (!event.ctrlKey) return;
      event.preventDefault();
      this.enlarge(event.deltaY < 0 ? 1.25 : 0.8);
    }
    click(event) {
      const named = event.target.closest("[data-event]");
      const x = event.clientX - this.picture.getBoundingClientRect().left + this.scroller.scrollLeft;
      const chosen = named ? Number(named.getAttribute("data-event")) : this.axis.nearest(x);
      if (chosen !== void 0) this.select(chosen);
    }
    lay() {
      const width = this.scroller.clientWidth;
      if (!width) return;
      const room = this.shown.length < 60 ? 34 : 13;
      const free = new Axis(this.run, this.shown, room, width);
      const fits = this.shown.length < 60 ? Math.max(24, room * width / free.width) : room;
      this.axis = fits < room || this.zoom !== 1 ? new Axis(this.run, this.shown, fits * this.zoom, width) : free;
      const busy = new Set(this.shown.map((event) => lane(this.run, event)));
      for (const event of this.shown) {
        for (const end of message(this.run, event)?.slice(0, 2) ?? []) busy.add(end);
      }
      const [first, last2] = [this.shown[0], this.shown.at(-1)];
      for (const [number, , from, until] of this.run.spans) {
        const isShown = first !== void 0 && until >= at(this.run, first) && from <= at(this.run, last2);
        if (isShown && this.run.lanes[number]?.[1] === "member") busy.add(number);
      }
      this.lanes.clear();
      let y = TOP;
      this.run.lanes.forEach(([, kind2], number) => {
        if (!busy.has(number)) return;
        const height = kind2 === "member" ? MEMBER : OTHER;
        this.lanes.set(number, y + height / 2);
        y += height;
      });
      this.height = y + 6;
      this.room.style.width = `${this.axis.width}px`;
      this.picture.setAttribute("width", String(width));
      this.picture.setAttribute("height", String(this.height));
      this.picture.setAttribute(
        "aria-label",
        `${this.label}: ${this.shown.length} events, also listed in the event table`
      );
      this.names.setAttribute("height", String(this.height));
      const edge = this.names.clientWidth - 8;
      const names = [...this.lanes].map(([number, y2]) => {
        const [name, kind2] = this.run.lanes[number];
        return s("text", { x: edge, y: y2 + 4, "text-anchor": "end", class: kind2 }, name);
      });
      this.names.replaceChildren(...names);
      this.later();
    }
    later() {
      if (this.isDrawing) return;
      this.isDrawing = true;
      requestAnimationFrame(() => {
        this.isDrawing = false;
        this.draw();
      });
    }
    draw() {
      const { scrollLeft: left, clientWidth: width } = this.scroller;
      const events = this.axis.between(left, left + width);
      const parts = [
        this.drawTimes(events),
        this.drawLanes(width),
        this.drawSpans(left, width),
        this.drawOperations(events),
        this.drawMessages(events),
        events.map((event) => this.drawEvent(event))
      ];
      const group = s("g", { transform: `translate(${-left} 0)` }, parts);
      this.picture.replaceChildren(group);
    }
    y(number) {
      return this.lanes.get(number) ?? TOP / 2 + 4;
    }
    drawTimes(events) {
      let free = Number.NEGATIVE_INFINITY;
      return events.map((event) => {
        const x = this.axis.x(event);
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
              "text-anchor": x > this.axis.width - 70 ? "end" : "start"
            },
            seconds(at(this.run, event))
          )
        ];
      });
    }
    drawLanes(width) {
      const [from, until] = [this.scroller.scrollLeft, this.scroller.scrollLeft + width];
      return [...this.lanes.values()].map((y) => s("line", { x1: from, x2: until, y1: y, y2: y, class: "lane" }));
    }
    drawSpans(left, width) {
      const places = /* @__PURE__ */ new Map();
      return this.run.spans.map(([number, kind2, from, until, words2]) => {
        const y = this.lanes.get(number);
        const [x1, x2] = [this.axis.xOfTime(from), this.axis.xOfTime(until)];
        if (y === void 0 || x2 < left || x1 > left + width || x2 - x1 < 1) return null;
        const start = Math.max(x1, left);
        const room = Math.min(x2, left + width) - start;
        const label = room > words2.length * 6 + 8 && words2;
        const title = s("title", {}, `${this.run.lanes[number][0]}: ${words2}, ${seconds(from)} to ${seconds(until)}`);
        if (kind2 === "fault") {
          const row = places.get(`${number}`) ?? 0;
          places.set(`${number}`, (row + 1) % 2);
          const top2 = y - MEMBER / 2 + 3 + row * 12;
          return s(
            "g",
            { class: "span fault" },
            title,
            s("rect", { x: x1, y: top2, width: x2 - x1, height: 11, rx: 2 }),
            label && s("text", { x: start + 4, y: top2 + 9 }, words2)
          );
        }
        const [top, height] = kind2 === "leads" ? [y - 5, 10] : [y - 12, 24];
        return s(
          "g",
          { class: `span ${kind2}` },
          title,
          s("rect", { x: x1, y: top, width: x2 - x1, height, rx: 2 }),
          label && s("text", kind2 === "leads" ? { x: start + 6, y: y + 19 } : { x: start + 15, y: y + 4 }, words2)
        );
      });
    }
    drawOperations(events) {
      const seen = /* @__PURE__ */ new Set();
      return events.map((event) => {
        const row = operation(this.run, event);
        if (!row || seen.has(row)) return null;
        seen.add(row);
        const [by, member, , answer, , , [began, asked, answered, ended]] = row;
        const x = (moment) => moment == null ? void 0 : this.axis.x(moment);
        const [from, until] = [x(began), x(ended)];
        const [there, back] = [x(asked), x(answered)];
        const line = (x1, y1, x2, y2) => x1 !== void 0 && x2 !== void 0 && s("line", { x1, y1, x2, y2, class: "call" });
        const [client, server] = [this.y(by), this.y(member)];
        return [
          from !== void 0 && until !== void 0 && s("rect", {
            x: from,
            y: client - 5,
            width: Math.max(2, until - from),
            height: 10,
            rx: 3,
            class: answer === null ? "operation unknown" : "operation"
          }),
          by !== member && line(from, client, there, server),
          by !== member && line(back, server, until, client)
        ];
      });
    }
    drawMessages(events) {
      const seen = /* @__PURE__ */ new Set();
      return events.map((event) => {
        const row = message(this.run, event);
        if (!row || seen.has(row)) return null;
        seen.add(row);
        const [from, to, sent, arrived, fate, kind2, entries2] = row;
        const x1 = sent === null ? void 0 : this.axis.x(sent);
        const [y1, y2] = [this.y(from), this.y(to)];
        const isLoud = entries2.length > 0 || /Vote|Snap/.test(kind2);
        const style = `message ${fate === "under way" ? "lost" : fate} ${isLoud ? "loud" : ""}`;
        if (x1 === void 0) return null;
        const ends = arrived.map((end) => this.axis.x(end)).filter((x) => x !== void 0);
        if (!ends.length) {
          const [x, y] = [x1 + 22, y1 + (y2 - y1) * 0.45];
          const cross = `M${x - 4} ${y - 4}l8 8m0 -8l-8 8`;
          const isLost = fate === "lost";
          return s(
            "g",
            { class: style, "data-event": event },
            s("line", { x1, y1, x2: x, y2: y }),
            isLost && s("path", { d: cross })
          );
        }
        return ends.map((x2) => {
          const angle = Math.atan2(y2 - y1, x2 - x1);
          const [x, y] = [x2 - 4 * Math.cos(angle), y2 - 4 * Math.sin(angle)];
          const side = (turn) => `${x - 7 * Math.cos(angle + turn)} ${y - 7 * Math.sin(angle + turn)}`;
          return s(
            "g",
            { class: style, "data-event": event },
            s("line", { x1, y1, x2: x, y2: y }),
            s("path", { class: "head", d: `M${x} ${y}L${side(0.4)}L${side(-0.4)}Z` })
          );
        });
      });
    }
    drawEvent(event) {
      const [x, y] = [this.axis.x(event), this.y(lane(this.run, event))];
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
          s("text", { x, y: y + 4.5, "text-anchor": "middle" }, number + 1)
        );
      }
      const shape = SHAPES[kind(this.run, event)];
      return s(
        "g",
        { ...place, transform: `translate(${x} ${y})` },
        title,
        isSelected && s("circle", { r: 9, class: "ring" }),
        s("path", { d: shape })
      );
    }
  };
  var DOT = "M-2.5 0a2.5 2.5 0 1 0 5 0a2.5 2.5 0 1 0 -5 0";
  var SQUARE = "M-4 -4h8v8h-8z";
  var BOLT = "M0 -7L6 0L0 7L-6 0Z";
  var SHAPES = {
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
    x: BOLT
  };

  // src/overview.ts
  var TOP2 = 20;
  var ROW = 26;
  var NAME_WIDTH = 64;
  var RIGHT_MARGIN = 10;
  var TICK_SPACING = 110;
  var CHARACTER_WIDTH = 6;
  var SPAN_WIDTH_MIN = 3;
  var Overview = class {
    constructor(run2, violation, select2) {
      this.run = run2;
      this.violation = violation;
      this.times = run2.events.map((_, event) => at(run2, event));
      this.end = run2.spans.reduce((end, span) => Math.max(end, span[3]), Math.max(1, this.times.at(-1) ?? 0));
      const used = new Set(run2.spans.map(([lane2]) => run2.lanes[lane2] ? lane2 : null));
      this.rows = [...run2.lanes.keys(), null].filter((lane2) => used.has(lane2));
      this.element = h("div", { class: "overview" }, this.picture);
      this.picture.addEventListener("click", (event) => {
        const x = event.clientX - this.picture.getBoundingClientRect().left;
        const time = (x - NAME_WIDTH) / this.width() * this.end;
        if (this.times.length) select2(Math.min(search(this.times, time), this.times.length - 1));
      });
      new ResizeObserver(() => this.draw()).observe(this.element);
    }
    run;
    violation;
    element;
    picture = s("svg", { role: "img", class: "picture", "aria-label": "Overview of the whole run" });
    /** The time of each event. */
    times;
    end;
    /** The lanes that have a span. The faults of the whole cluster have no lane of their own. */
    rows;
    selected;
    mark(event) {
      this.selected = event;
      this.draw();
    }
    width() {
      return Math.max(1, this.element.clientWidth - NAME_WIDTH - RIGHT_MARGIN);
    }
    x(time) {
      return NAME_WIDTH + time / this.end * this.width();
    }
    draw() {
      const height = TOP2 + Math.max(1, this.rows.length) * ROW + 4;
      const marker = (event, style, title) => {
        const time = event === void 0 ? void 0 : this.times[event];
        if (time === void 0) return null;
        const line = { x1: this.x(time), x2: this.x(time), y1: TOP2 - 4, y2: height, class: style };
        return s("line", line, s("title", {}, `${title} at ${seconds(time)}`));
      };
      this.picture.setAttribute("width", String(this.element.clientWidth));
      this.picture.setAttribute("height", String(height));
      this.picture.replaceChildren(
        s(
          "g",
          {},
          this.drawTicks(height),
          this.rows.map((lane2, row) => this.drawRow(lane2, TOP2 + row * ROW)),
          marker(this.selected, "cursor", "Selected event"),
          marker(this.violation, "violation", "Violation")
        )
      );
    }
    drawTicks(height) {
      const wanted = this.end * TICK_SPACING / this.width();
      const power = 10 ** Math.floor(Math.log10(wanted));
      const step2 = power * ([1, 2, 5].find((factor) => factor * power >= wanted) ?? 10);
      return Array.from({ length: Math.floor(this.end / step2) + 1 }, (_, index) => {
        const x = this.x(index * step2);
        return [
          s("line", { x1: x, x2: x, y1: TOP2 - 4, y2: height, class: "time" }),
          x < NAME_WIDTH + this.width() - 20 && s("text", { x, y: 12 }, `${index * step2 / 1e6} s`)
        ];
      });
    }
    /** Draws a lane's faults above its leadership and downtime. */
    drawRow(lane2, top) {
      const name = lane2 === null ? "cluster" : this.run.lanes[lane2][0];
      const spans = this.run.spans.filter(([other]) => (this.run.lanes[other] ? other : null) === lane2);
      const labelsEnd = { fault: 0, state: 0 };
      const bars = spans.map(([, kind2, from, until, words2]) => {
        const [x, band] = [this.x(from), kind2 === "fault" ? "fault" : "state"];
        const width = Math.max(SPAN_WIDTH_MIN, this.x(until) - x);
        const y = top + (band === "fault" ? 1 : 13);
        const labelWidth = words2.length * CHARACTER_WIDTH + 6;
        const hasLabel = width > labelWidth && x >= labelsEnd[band];
        if (hasLabel) labelsEnd[band] = x + labelWidth;
        return s(
          "g",
          { class: `span ${kind2}` },
          s("title", {}, `${name}: ${words2}, ${seconds(from)} to ${seconds(until)}`),
          s("rect", { x, y, width, height: 11, rx: 2 }),
          hasLabel && s("text", { x: x + 3, y: y + 9 }, words2)
        );
      });
      return [
        s("line", { x1: 0, x2: this.element.clientWidth, y1: top, y2: top, class: "lane" }),
        s("text", { x: NAME_WIDTH - 8, y: top + 17, "text-anchor": "end" }, name),
        bars
      ];
    }
  };

  // src/table.ts
  var ROWS = 100;
  var Table = class {
    constructor(run2, select2) {
      this.run = run2;
      this.select = select2;
    }
    run;
    select;
    element = h("div", { class: "wide" });
    events = [];
    first = 0;
    selected;
    show(events) {
      this.events = events;
      this.first = 0;
      this.draw();
    }
    /** Marks an event, and turns to its page. */
    mark(event) {
      this.selected = event;
      const place = search(this.events, event);
      if (this.events[place] === event) this.first = place - place % ROWS;
      this.draw();
    }
    draw() {
      const { run: run2, first, events } = this;
      const shown2 = events.slice(first, first + ROWS);
      const rows = shown2.map(
        (event) => h(
          "tr",
          { "aria-current": event === this.selected ? "true" : void 0 },
          h("td", { class: "number" }, seconds(at(run2, event))),
          h("td", {}, who(run2, event)),
          h(
            "td",
            {},
            h(
              "button",
              { type: "button", class: "plain", onclick: () => this.select(event) },
              quoted(text(run2, event))
            )
          ),
          h("td", { class: "muted" }, KINDS[kind(run2, event)])
        )
      );
      const turn = (label, to) => button(
        label,
        () => {
          this.first = to;
          this.draw();
        },
        { disabled: to < 0 || to >= events.length }
      );
      const until = first + shown2.length;
      const titles = ["Time", "Where", "Event", "Type"].map((title) => h("th", { scope: "col" }, title));
      fill(
        this.element,
        h(
          "p",
          { class: "turn" },
          turn("Earlier", first - ROWS),
          ` ${events.length ? first + 1 : 0} to ${until} of ${events.length} events `,
          turn("Later", first + ROWS)
        ),
        h("table", { class: "events" }, h("thead", {}, h("tr", {}, titles)), h("tbody", {}, rows))
      );
    }
  };

  // src/main.ts
  var data = JSON.parse(document.getElementById("data").textContent);
  var { run, verdict } = data;
  var evidence = verdict?.evidence ?? [];
  function cause(run2, event) {
    const [written] = kind(run2, event) === "w" ? entries(run2, event) : [];
    if (!written) return [];
    for (let before = event - 1; before > event - 200 && before >= 0; before--) {
      if (kind(run2, before) !== "h" || lane(run2, before) !== lane(run2, event)) continue;
      const brought = entries(run2, before).some(([first, last2, term]) => {
        return term === written[2] && first <= written[1] && last2 >= written[0];
      });
      if (brought) return [message(run2, before)[2] ?? before, before];
    }
    return [];
  }
  function story(run2, marked) {
    const events = new Set(marked);
    const add2 = (event) => {
      if (event !== null && event !== void 0) events.add(event);
    };
    for (const event of marked) {
      const sent = message(run2, event);
      if (sent) for (const end of [sent[2], ...sent[3]]) add2(end);
      operation(run2, event)?.[6].forEach(add2);
      for (const end of cause(run2, event)) add2(end);
    }
    const [first, last2] = [marked[0] ?? 0, marked.at(-1) ?? 0];
    const lives = run2.spans.filter(([, kind2]) => kind2 === "leads" || kind2 === "off" || kind2 === "still");
    for (const [number, , from, until] of lives) {
      for (const time of [from, until]) {
        if (time < at(run2, first) || time > at(run2, last2)) continue;
        const places = run2.events.map((_, event) => event).slice(first, last2 + 1);
        add2(
          places.find(
            (event) => lane(run2, event) === number && at(run2, event) === time && "pn".includes(kind(run2, event))
          )
        );
      }
    }
    return [...events].sort((a, b) => a - b);
  }
  var all = run.events.map((_, event) => event);
  var told = evidence.length ? story(run, evidence) : [];
  var shown = [];
  var selected = evidence.at(-1) ?? all.at(-1) ?? 0;
  var panel = h("section", { class: "card details", "aria-live": "polite", "aria-label": "Selected event" });
  var table = new Table(run, select);
  var diagram = new Diagram(run, "Event timeline", evidence, select);
  var overview = new Overview(run, verdict ? all.at(-1) : void 0, jump);
  var steps = evidence.map(
    (event, place) => h(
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
          h("small", { class: "muted" }, ` ${seconds(at(run, event))}`)
        )
      )
    )
  );
  function select(event) {
    selected = event;
    diagram.selected = event;
    diagram.reveal();
    overview.mark(event);
    table.mark(event);
    details(run, event, panel, select);
    steps.forEach((step2, place) => {
      step2.firstElementChild.toggleAttribute("aria-current", evidence[place] === event);
    });
  }
  function jump(event) {
    if (!shown.includes(event) && scope.value === "story") {
      scope.value = "all";
      filter();
    }
    select(event);
  }
  function step(by) {
    const place = search(shown, selected);
    const next = shown[by > 0 && shown[place] !== selected ? place : place + by];
    if (next !== void 0) select(next);
  }
  var words = h("input", {
    type: "search",
    "aria-label": "Search events",
    placeholder: "Search",
    oninput: later
  });
  var lanes = run.lanes.map(([name], number) => h("option", { value: number }, name));
  var where = h(
    "select",
    { "aria-label": "Member or client", onchange: filter },
    h("option", { value: "" }, "All members and clients"),
    lanes
  );
  var keys = h(
    "select",
    { "aria-label": "Key", onchange: filter },
    h("option", { value: "" }, "All keys"),
    keysOf(run).map((key) => h("option", { value: key }, quoted(key).textContent))
  );
  var entry = h("input", {
    type: "number",
    min: 1,
    "aria-label": "Log index",
    placeholder: "Log index",
    oninput: later
  });
  var kinds = [...new Set(Object.values(KINDS))].map((name) => {
    const box = h("input", { type: "checkbox", checked: true, onchange: filter });
    return { name, box, label: h("label", {}, box, ` ${name}`) };
  });
  var scope = h(
    "select",
    { "aria-label": "Scope", onchange: filter },
    told.length > 0 && h("option", { value: "story" }, "Related events"),
    h("option", { value: "all" }, "All events")
  );
  var count = h("span", { class: "muted", role: "status" });
  var waiting = 0;
  function later() {
    clearTimeout(waiting);
    waiting = window.setTimeout(filter, 150);
  }
  function filter() {
    const wanted = words.value.trim().toLowerCase();
    const off = new Set(kinds.filter(({ box }) => !box.checked).map(({ name }) => name));
    const isNarrow = Boolean(wanted || where.value || keys.value || entry.value || off.size);
    if (isNarrow && scope.value === "story") scope.value = "all";
    const from = scope.value === "story" ? told : all;
    shown = !isNarrow ? from : from.filter((event) => {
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
  function origin() {
    if (!verdict?.origin) return null;
    const { text: text2, event } = verdict.origin;
    const show = button("Go to this event", () => select(event));
    return h("p", { class: "origin" }, quoted(text2), ". ", show);
  }
  function header() {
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
    const lines = [
      ["Anomaly", h("h1", {}, quoted(verdict.anomaly))],
      ["Evidence", h("div", { class: "seen" }, quoted(verdict.seen))],
      ["Faults needed", quoted(verdict.faults)],
      ["Where to look", quoted(verdict.hint)],
      ["Reproduce", command]
    ];
    const rows = lines.map(([label, value]) => [h("dt", {}, label), h("dd", {}, value)]);
    return h(
      "header",
      {},
      title,
      h("dl", { class: "headline" }, rows),
      h("p", {}, "Violated property: ", quoted(verdict.rule)),
      origin()
    );
  }
  function beside() {
    const { other } = data;
    if (!other) return null;
    const { here, there, run: run2 } = other;
    const place = there ?? 0;
    const near = run2.events.map((_, event) => event).slice(Math.max(0, place - 20), place + 20);
    const choose = (event) => {
      second.selected = event;
      second.reveal();
      details(run2, event, panel, choose);
    };
    const second = new Diagram(run2, "Closest passing run", there === null ? [] : [there], choose);
    second.selected = there ?? void 0;
    queueMicrotask(() => second.show(near));
    return [
      h("h2", { class: "beside" }, "Closest passing run"),
      h("p", {}, "Change: ", quoted(other.change), ". First difference: ", quoted(other.firstDifference), "."),
      second.element,
      here !== null && h(
        "p",
        {},
        button("Show the difference in the failing run", () => select(here))
      )
    ];
  }
  function findings() {
    const { faults, shrunk } = data;
    const parts = [];
    if (faults.length) {
      const row = ({ name, need }) => {
        const style = need === "not needed" ? "badge" : "badge warn";
        return h("li", {}, h("span", { class: style }, need), " ", quoted(name));
      };
      parts.push(h("section", { class: "card" }, h("h2", {}, "Fault analysis"), h("ul", {}, faults.map(row))));
    }
    if (shrunk) {
      const lines = shrunk.split("\n").map((line) => h("div", {}, quoted(line)));
      parts.push(
        h("section", { class: "card" }, h("h2", {}, "Minimized scenario"), h("div", { class: "lines" }, lines))
      );
    }
    return parts;
  }
  var bar = h(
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
        kinds.map(({ label }) => label)
      )
    ),
    h(
      "span",
      { class: "moves" },
      button("‹", () => step(-1), { "aria-label": "Previous event" }),
      button("›", () => step(1), { "aria-label": "Next event" }),
      button("−", () => diagram.enlarge(0.67), { "aria-label": "Zoom out" }),
      button("+", () => diagram.enlarge(1.5), { "aria-label": "Zoom in" })
    ),
    count
  );
  document.addEventListener("keydown", (event) => {
    const isTyping = event.target.matches("input, select, textarea");
    if (isTyping || event.ctrlKey || event.metaKey || event.altKey) return;
    const actions = {
      ArrowLeft: () => step(-1),
      ArrowRight: () => step(1),
      "+": () => diagram.enlarge(1.5),
      "-": () => diagram.enlarge(0.67),
      "/": () => words.focus()
    };
    const action = actions[event.key];
    if (!action) return;
    event.preventDefault();
    action();
  });
  var plan = data.schedule.split("\n").map((line) => h("div", {}, quoted(line)));
  var charts = [...document.querySelectorAll(".timeline")];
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
        { class: steps.length ? "sides" : void 0 },
        steps.length > 0 && h(
          "section",
          { "aria-label": "Events leading to the failure" },
          h("h2", {}, "Events leading to the failure"),
          h("ol", { class: "steps" }, steps)
        ),
        h("section", { class: "drawing", "aria-label": "Diagram" }, bar, diagram.element, legend(), beside())
      ),
      panel,
      findings(),
      programOutput(),
      h(
        "details",
        { class: "card" },
        h("summary", {}, "Run configuration: cluster, workload and fault schedule"),
        h("div", { class: "lines" }, plan)
      ),
      h("section", { class: "card" }, h("h2", {}, "Event table"), table.element)
    )
  );
  filter();
  select(selected);
  document.documentElement.dataset.ready = "yes";
  function programOutput() {
    if (data.output === null) return [];
    const lines = (data.output || "The program printed nothing.").split("\n").map((line) => h("div", {}, quoted(line)));
    return h("section", { class: "card" }, h("h2", {}, "Program output"), h("div", { class: "lines" }, lines));
  }
  function legend() {
    const keys2 = "← → previous or next event · + − zoom · / search";
    if (data.output !== null) return h("p", { class: "legend muted" }, `◆ fault · ${keys2}`);
    const items = [
      ["loud", "votes, entries, snapshots"],
      ["", "other messages"],
      ["late", "delayed"],
      ["lost", "lost"]
    ];
    return h(
      "p",
      { class: "legend muted" },
      items.map(([style, words2]) => h("span", { class: `sign ${style}` }, words2)),
      `▪ disk write · ▲ Raft state change · ◆ fault, start or stop · ${keys2}`
    );
  }
})();
