// The keys: a search and a moment above, the tree at the side, and what was picked.
import { ask, follow } from "./api.js";
import { type Bytes, bytesOf, grouped, textOf } from "./bytes.js";
import { trouble } from "./dialog.js";
import { button, fill, h, keyText } from "./dom.js";
import { importFile } from "./exchange.js";
import { keyView } from "./keyview.js";
import { followChanges, live } from "./live.js";
import { addressOf, canChange, go, state } from "./state.js";
import { TreeView } from "./treeview.js";

/** Results of a search that are shown. */
const FOUND_MAX = 500;
const TYPING_PAUSE_MS = 200;

type Way = "text" | "prefix" | "range";

export class KeysView {
  readonly element: HTMLElement;
  private readonly tree = new TreeView((key) => go({ view: "keys", key }));
  private readonly detail = h("div", { class: "detail" });
  private readonly found = h("div", { class: "found", hidden: true });
  private readonly moment = h("div", { class: "moment" });
  private readonly from = h("input", {
    type: "search",
    placeholder: "Find keys",
    "aria-label": "Find keys",
    "data-key": "/",
    spellcheck: "false",
    oninput: () => this.searchSoon(),
    onkeydown: (event: KeyboardEvent) => this.leave(event),
  });
  private readonly to = h("input", {
    placeholder: "up to, exclusive",
    "aria-label": "End of the range",
    hidden: true,
    oninput: () => this.searchSoon(),
  });
  private readonly way = h(
    "select",
    { "aria-label": "Search mode", onchange: () => this.searchSoon() },
    h("option", { value: "text" }, "containing"),
    h("option", { value: "prefix" }, "beginning with"),
    h("option", { value: "range" }, "from … to"),
  );
  private timer: ReturnType<typeof setTimeout> | undefined;
  private searching = new AbortController();
  private shown = 0;

  constructor() {
    this.element = h(
      "main",
      { class: "keys" },
      h(
        "div",
        { class: "side" },
        h("div", { class: "bar search" }, this.way, this.from, this.to),
        this.moment,
        this.found,
        this.tree.element,
      ),
      this.detail,
    );
    this.drawMoment();
    void this.tree.reload();
  }

  /** Shows a key or a folder; nothing for none. */
  async show(key: Bytes): Promise<void> {
    const number = ++this.shown;
    this.element.classList.toggle("has-detail", key !== "");
    const view = key ? await keyView(key) : this.welcome();
    // Something else may have been picked meanwhile.
    if (number !== this.shown) return;
    this.detail.replaceChildren(view);
    this.detail.scrollTop = 0;
    if (key && !this.tree.hasFocus) await this.tree.reveal(key);
  }

  private welcome(): HTMLElement {
    const keys = (names: string[], what: string) =>
      h(
        "tr",
        {},
        h(
          "td",
          {},
          names.map((name) => [h("kbd", {}, name), " "]),
        ),
        h("td", {}, what),
      );
    const start = h("input", {
      class: "mono",
      value: textOf(state.start) ?? "",
      placeholder: "all keys",
      "aria-label": "Key prefix to show",
      onchange: () => {
        state.start = bytesOf(start.value);
        void followChanges(state.start);
        void this.tree.reload();
      },
    });
    return h(
      "section",
      { class: "welcome" },
      h("h2", {}, "Select a key in the sidebar"),
      h(
        "table",
        { class: "shortcuts" },
        keys(["/"], "find keys"),
        keys(["↑", "↓", "←", "→"], "navigate the tree; Enter opens the selection"),
        keys(["*"], "expand all folders at this level"),
        keys(["e"], "edit the current key"),
        keys(["1", "…", "5"], "switch to Keys, Changes, Leases, Access or Cluster"),
      ),
      h("label", { class: "field" }, "Show only keys with this prefix", start),
      h("p", { class: "muted" }, "Set a prefix if your user does not have permission to read all keys."),
      canChange() &&
        h(
          "p",
          {},
          button("Import keys…", () => importFile(() => void this.tree.reload())),
        ),
    );
  }

  private searchSoon(): void {
    clearTimeout(this.timer);
    this.to.hidden = this.way.value !== "range";
    this.timer = setTimeout(() => void this.search(), TYPING_PAUSE_MS);
  }

  private leave(event: KeyboardEvent): void {
    if (event.key === "Escape") {
      this.from.value = "";
      void this.search();
      this.tree.element.focus();
    } else if (event.key === "ArrowDown") {
      (this.found.querySelector("a") ?? this.tree.element).focus();
      event.preventDefault();
    }
  }

  private async search(): Promise<void> {
    this.searching.abort();
    this.searching = new AbortController();
    const { signal } = this.searching;
    const text = bytesOf(this.from.value);
    const isOn = text !== "";
    this.found.hidden = !isOn;
    this.tree.element.hidden = isOn;
    if (!isOn) return this.tree.draw();
    const status = h("p", { class: "muted", role: "status" }, "Searching…");
    const list = h("ul", { onkeydown: (event: KeyboardEvent) => walk(event) });
    this.found.replaceChildren(status, list);
    const way = this.way.value as Way;
    const asked = {
      from: way === "text" ? state.start : text,
      text: way === "text" ? text : "",
      revision: state.revision,
      limit: FOUND_MAX,
      ...(way === "range" ? { to: bytesOf(this.to.value) } : {}),
    };
    try {
      await follow("search", asked, signal, (found) => {
        const item = (key: Bytes) =>
          h("li", {}, h("a", { href: addressOf({ view: "keys", key }) }, keyText(key, state.separator)));
        list.append(...found.keys.map(item));
        const count = list.childElementCount;
        const isAll = found.done && count < FOUND_MAX;
        status.textContent = isAll
          ? `${grouped(count)} found`
          : found.done
            ? `Showing the first ${count} matches`
            : `${grouped(count)} found in ${grouped(found.searched)} of ${grouped(found.total)} keys…`;
      });
    } catch (error) {
      if (!signal.aborted) this.found.replaceChildren(trouble(error));
    }
  }

  /** The revision whose keys are shown. */
  private drawMoment(): void {
    if (state.revision === 0) {
      fill(
        this.moment,
        button("View a past revision…", () => this.openMoment(), { class: "plain" }),
      );
      return;
    }
    const words = h(
      "p",
      { class: "notice warn" },
      "Keys as they were at revision ",
      h("b", {}, state.revision),
      ". ",
    );
    words.append(button("Back to latest", () => this.goTo(0)));
    fill(this.moment, words, this.slider());
  }

  private async openMoment(): Promise<void> {
    try {
      const { revision } = await ask("key", { key: state.start || "\0", revision: 0 });
      live.revision = Math.max(live.revision, revision);
      this.oldest = (await ask("history", { key: state.start || "\0", before: 1, deep: false })).oldest;
      fill(this.moment, this.slider());
      this.moment.querySelector("input")?.focus();
    } catch (error) {
      fill(this.moment, trouble(error));
    }
  }

  private oldest = 1;

  private slider(): HTMLElement {
    const now = state.revision || live.revision;
    const bounds = { min: this.oldest, max: live.revision, value: now };
    const pick = (input: HTMLInputElement) => this.goTo(Number(input.value));
    const range: HTMLInputElement = h("input", {
      type: "range",
      ...bounds,
      "aria-label": "Revision",
      onchange: () => pick(range),
    });
    const number: HTMLInputElement = h("input", {
      type: "number",
      ...bounds,
      "aria-label": "Revision number",
      onchange: () => pick(number),
    });
    range.addEventListener("input", () => {
      number.value = range.value;
    });
    return h("div", { class: "bar" }, range, number);
  }

  private goTo(revision: number): void {
    state.revision = revision >= live.revision ? 0 : revision;
    this.drawMoment();
    void this.tree.reload();
    window.dispatchEvent(new HashChangeEvent("hashchange"));
  }
}

/** Up and down through the results. */
function walk(event: KeyboardEvent): void {
  const item = (event.target as Element).closest("li");
  const next =
    event.key === "ArrowDown"
      ? item?.nextElementSibling
      : event.key === "ArrowUp"
        ? item?.previousElementSibling
        : null;
  if (!next) return;
  next.querySelector("a")!.focus();
  event.preventDefault();
}
