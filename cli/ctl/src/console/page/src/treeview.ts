// The tree on the screen: only the rows that can be seen are there, and folders are read when they are opened.
import { type Entries, type Event, poll } from "./api.js";
import { type Bytes, grouped } from "./bytes.js";
import { messageOf } from "./dialog.js";
import { h, partText } from "./dom.js";
import { live, onUpdate, POLL_INTERVAL_MS, restAfter, type Update } from "./live.js";
import { placeOf, state } from "./state.js";
import { entryOf, Folder, type Row } from "./tree.js";

const ROW_PX = 26;
/** Browsers cannot scroll further than this; beyond it rows are found by proportion. */
const HEIGHT_MAX_PX = 15_000_000;
/** Rows above and below the ones that are seen. */
const SPARE = 6;
/** How long a changed key is lit. */
const LIT_MS = 4000;
/** Folders that `*` reads at once. */
const OPENED_AT_ONCE = 4;

export class TreeView {
  readonly element: HTMLElement;
  private root = new Folder("");
  private readonly rows = h("div", { class: "rows" });
  private readonly space = h("div", { class: "space" }, this.rows);
  /** The folder and the entry that the keyboard is at. */
  private cursor: { folder: Folder; entry: Bytes } | undefined;
  /** Grows when somebody goes elsewhere: a way to a key that waits for folders ends there. */
  private moves = 0;
  private isDue = false;
  private isCounting = false;
  /** Whether the tree has read anything, which a restart of the watch then outdates. */
  private hasRead = false;
  /** When each folder has been read. */
  private readonly loads = new WeakMap<Folder, Promise<void>>();
  private readonly lit = new Map<Bytes, number>();

  /** `choose` receives the key or folder that the user picks. `onDraw` learns whether there are no keys. */
  constructor(
    private readonly choose: (key: Bytes) => void,
    private readonly onDraw: (isEmpty: boolean) => void,
  ) {
    this.element = h(
      "div",
      {
        class: "tree",
        role: "tree",
        tabindex: 0,
        "aria-label": "Keys",
        onscroll: () => this.draw(),
        onkeydown: (event: KeyboardEvent) => this.press(event),
      },
      this.space,
    );
    new ResizeObserver(() => this.draw()).observe(this.element);
    onUpdate((update) => this.apply(update));
  }

  /** Discards the tree, and reads its top level again. */
  reload(): void {
    this.root = new Folder(state.start);
    this.hasRead = false;
    this.cursor = undefined;
    this.element.scrollTop = 0;
    void this.load(this.root);
  }

  /** Opens the folders on the way to a key, or to a folder, and shows it. */
  async reveal(key: Bytes): Promise<void> {
    let { cursor } = this;
    const moves = ++this.moves;
    let folder = this.root;
    for (;;) {
      await this.loads.get(folder);
      if (moves !== this.moves) return;
      if (!key.startsWith(folder.prefix) || key === folder.prefix) break;
      const { entry, isFolder } = entryOf(folder.prefix, key, state.separator);
      if (folder.entries[folder.placeOf(entry)] !== entry) break;
      cursor = { folder, entry };
      if (!isFolder) break;
      folder = folder.open(entry);
      void this.load(folder);
    }
    this.cursor = cursor;
    this.showCursor();
  }

  get hasFocus(): boolean {
    return this.element.contains(document.activeElement);
  }

  /** Reads a folder once. `known` is the listing of its parent, which can speed that up. */
  private load(folder: Folder, known?: Entries): Promise<void> {
    if (!this.loads.has(folder)) this.loads.set(folder, this.read(folder, known));
    return this.loads.get(folder)!;
  }

  private async read(folder: Folder, known?: Entries): Promise<void> {
    folder.isLoading = true;
    folder.changed();
    this.draw();
    await live.started;
    if (!this.contains(folder)) return;
    this.hasRead = true;
    const { separator, revision } = state;
    const hint = known?.first ? { first: known.first, revision: known.revision } : { revision };
    const asked = { prefix: folder.prefix, separator, ...hint };
    let told: Entries | undefined;
    try {
      told = await poll("folder", asked);
      folder.error = "";
      for (let page = told; this.contains(folder); ) {
        folder.entries = folder.entries.concat(page.entries);
        folder.changed();
        this.draw();
        const after = page.entries.at(-1);
        if (!page.hasMore || after === undefined) break;
        // All pages are read at one revision.
        page = await poll("folder", { ...asked, after, revision: page.revision });
      }
    } catch (error) {
      folder.error = messageOf(error);
      folder.entries = [];
      folder.opened.clear();
      setTimeout(() => this.loads.set(folder, this.read(folder)), POLL_INTERVAL_MS);
    }
    folder.isLoading = false;
    folder.applyRecorded();
    folder.changed();
    if (!this.contains(folder)) return;
    this.draw();
    // A folder's only subfolder opens by itself.
    const [only] = folder.entries;
    if (folder.entries.length !== 1 || !this.isFolder(only!)) return;
    // The subfolder has missed the changes since this listing, so it must not be read at the same revision.
    const isOutdated = revision === 0 && told !== undefined && live.revision > told.revision;
    await this.load(folder.open(only!), isOutdated ? undefined : told);
  }

  /** Returns false for a folder that was closed or discarded. */
  private contains(folder: Folder): boolean {
    const { parent, prefix } = folder;
    if (!parent) return folder === this.root;
    return parent.opened.get(prefix.slice(parent.prefix.length)) === folder && this.contains(parent);
  }

  private isFolder(entry: Bytes): boolean {
    return entry.endsWith(state.separator);
  }

  draw(): void {
    if (this.isDue) return;
    this.isDue = true;
    requestAnimationFrame(() => {
      this.isDue = false;
      this.drawNow();
    });
  }

  /** The height of all rows, as far as a browser can scroll. */
  private get height(): number {
    return Math.min(this.root.rows * ROW_PX, HEIGHT_MAX_PX);
  }

  /** How far the scrolling goes in pixels, and in rows. */
  private get way(): { pixels: number; rows: number } {
    const { clientHeight } = this.element;
    const pixels = Math.max(1, this.height - clientHeight);
    const isWhole = this.height < HEIGHT_MAX_PX;
    return { pixels, rows: isWhole ? pixels / ROW_PX : this.root.rows - clientHeight / ROW_PX };
  }

  /** The row at the upper edge; seldom a whole number. */
  private get top(): number {
    const { pixels, rows } = this.way;
    return (this.element.scrollTop * rows) / pixels;
  }

  private set top(row: number) {
    const { pixels, rows } = this.way;
    this.element.scrollTop = (row * pixels) / rows;
  }

  private drawNow(): void {
    if (!this.cursor) this.move(0);
    this.space.style.height = `${this.height}px`;
    this.element.dataset.rows = String(this.root.rows);
    const { scrollTop, clientHeight } = this.element;
    const { top } = this;
    const first = Math.max(0, Math.floor(top) - SPARE);
    const rows = this.root.window(first, Math.ceil(clientHeight / ROW_PX) + 2 * SPARE);
    this.rows.style.transform = `translateY(${scrollTop + (first - top) * ROW_PX}px)`;
    settle(
      this.rows,
      rows.map((row, place) => this.draw1(row, first + place)),
    );
    void this.count(rows);
    this.onDraw(this.root.rows === 0);
  }

  private draw1(row: Row, number: number): HTMLElement {
    const { folder, place, depth } = row;
    const entry = folder.entries[place];
    const margin = `${8 + depth * 16}px`;
    if (entry === undefined) {
      const words = folder.error || "Loading…";
      const element = h("div", { class: `row words ${folder.error ? "bad" : ""}` }, words);
      element.style.paddingLeft = margin;
      return element;
    }
    const key = folder.prefix + entry;
    const isFolder = this.isFolder(entry);
    const isOpen = folder.opened.has(entry);
    const isCursor = this.cursor?.folder === folder && this.cursor.entry === entry;
    const litUntil = this.lit.get(key) ?? 0;
    const count = folder.counts.get(entry);
    const element = h(
      "div",
      {
        class: `row ${isFolder ? "folder" : ""} ${litUntil > Date.now() ? "lit" : ""}`,
        role: "treeitem",
        id: `row-${number}`,
        "aria-level": depth + 1,
        "aria-selected": String(isCursor),
        "aria-expanded": isFolder ? String(isOpen) : undefined,
      },
      h("span", { class: "twist" }, isFolder ? (isOpen ? "▾" : "▸") : ""),
      h(
        "span",
        { class: "label" },
        entry ? partText(entry, state.separator) : h("i", { class: "muted" }, "(key with the folder's name)"),
      ),
      isFolder && h("span", { class: "count" }, count === undefined ? "" : grouped(count)),
    );
    element.style.paddingLeft = margin;
    element.onclick = () => this.pick(folder, entry);
    if (isCursor) this.element.setAttribute("aria-activedescendant", element.id);
    return element;
  }

  /** Counts the keys in the visible folders, and removes the folders that have become empty. */
  private async count(rows: Row[]): Promise<void> {
    const outdated = rows.flatMap(({ folder, place }) => {
      const entry = folder.entries[place];
      return entry !== undefined && this.isFolder(entry) && !folder.counted.has(entry) ? [{ folder, entry }] : [];
    });
    // A server that counts very many keys is slow to list those that somebody waits for.
    const isAwaited = rows.some(({ folder }) => folder.isLoading && !folder.entries.length);
    if (this.isCounting || !outdated.length || isAwaited) return;
    this.isCounting = true;
    const start = performance.now();
    for (const { folder, entry } of outdated) folder.counted.add(entry);
    const prefixes = outdated.map(({ folder, entry }) => folder.prefix + entry);
    const counts = await poll("counts", { prefixes, revision: state.revision }).catch(() => undefined);
    for (const [index, { folder, entry }] of outdated.entries()) {
      if (!counts) {
        folder.counts.delete(entry);
        folder.counted.delete(entry);
      } else if (counts[index] === 0 && folder.counted.has(entry)) {
        folder.record(entry, false);
        folder.applyRecorded();
      } else folder.counts.set(entry, counts[index]!);
    }
    this.draw();
    await restAfter(start);
    this.isCounting = false;
    this.draw();
  }

  private pick(folder: Folder, entry: Bytes): void {
    this.moves++;
    this.cursor = { folder, entry };
    if (this.isFolder(entry)) this.toggle(folder, entry);
    this.choose(folder.prefix + entry);
    this.draw();
  }

  private toggle(folder: Folder, entry: Bytes): void {
    if (folder.opened.has(entry)) folder.close(entry);
    else void this.load(folder.open(entry));
  }

  private press(event: KeyboardEvent): void {
    if (event.ctrlKey || event.altKey || event.metaKey || !this.cursor) return;
    this.moves++;
    const { folder, entry } = this.cursor;
    const isFolder = this.isFolder(entry);
    const page = Math.max(1, Math.floor(this.element.clientHeight / ROW_PX) - 1);
    const steps: Record<string, number> = { ArrowDown: 1, ArrowUp: -1, PageDown: page, PageUp: -page };
    const step = steps[event.key];
    if (step !== undefined) this.move(folder.numberOf(folder.placeOf(entry)) + step);
    else if (event.key === "Home") this.move(0);
    else if (event.key === "End") this.move(this.root.rows - 1);
    else if (event.key === "Enter" || event.key === " ") this.pick(folder, entry);
    else if (event.key === "ArrowRight" && isFolder) {
      const inner = folder.opened.get(entry);
      if (!inner) this.toggle(folder, entry);
      else if (inner.entries.length) this.cursor = { folder: inner, entry: inner.entries[0]! };
    } else if (event.key === "ArrowLeft") {
      if (isFolder && folder.opened.has(entry)) folder.close(entry);
      else if (folder.parent) {
        this.cursor = { folder: folder.parent, entry: folder.prefix.slice(folder.parent.prefix.length) };
      }
    } else if (event.key === "*") void this.openAll(folder);
    else return;
    event.preventDefault();
    this.showCursor();
  }

  /** Opens all folders beside the one where the keyboard is. */
  async openAll(folder: Folder): Promise<void> {
    // Until then not all of them are known.
    await this.loads.get(folder);
    const closed = folder.entries.filter((entry) => this.isFolder(entry) && !folder.opened.has(entry));
    const next = async () => {
      for (let entry = closed.shift(); entry !== undefined; entry = closed.shift()) {
        await this.load(folder.open(entry));
      }
    };
    await Promise.all(Array.from({ length: OPENED_AT_ONCE }, next));
  }

  private move(number: number): void {
    const row = this.root.window(Math.min(Math.max(number, 0), this.root.rows - 1), 1)[0];
    const entry = row?.folder.entries[row.place];
    if (row && entry !== undefined) this.cursor = { folder: row.folder, entry };
  }

  private showCursor(): void {
    if (this.cursor) {
      const { folder, entry } = this.cursor;
      const number = folder.numberOf(folder.placeOf(entry));
      const seen = this.element.clientHeight / ROW_PX;
      // The browser must know how far it can scroll.
      this.space.style.height = `${this.height}px`;
      if (number < this.top) this.top = number;
      else if (number + 1 > this.top + seen) this.top = number + 1 - seen;
    }
    this.draw();
  }

  /** Puts changes where they belong, as far as their folders are open, and lights them up. */
  private apply({ events, mustReload }: Update): void {
    if (state.revision !== 0) return;
    if (mustReload && this.hasRead) {
      const { view, key } = placeOf(location.hash);
      this.reload();
      if (view === "keys") void this.reveal(key);
    }
    if (!events.length) return;
    const now = Date.now();
    const changed = new Set(events.flatMap((event) => this.record(event, now + LIT_MS)));
    for (const folder of changed) folder.applyRecorded();
    for (const [key, until] of this.lit) if (until < now) this.lit.delete(key);
    setTimeout(() => this.draw(), LIT_MS + 50);
    this.draw();
  }

  /** Records a change in the open folders that contain its key, and returns them. */
  private record({ key, kind }: Event, litUntil: number): Folder[] {
    const folders: Folder[] = [];
    let folder: Folder | undefined = this.root;
    while (folder && key.startsWith(folder.prefix)) {
      const { entry, isFolder } = entryOf(folder.prefix, key, state.separator);
      this.lit.set(folder.prefix + entry, litUntil);
      // Only its count shows whether a delete has emptied a folder.
      if (kind !== "deleted" || !isFolder) folder.record(entry, kind !== "deleted");
      if (kind !== "changed") folder.counted.delete(entry);
      folders.push(folder);
      folder = folder.opened.get(entry);
    }
    return folders;
  }
}

/** Makes the rows of `parent` like the fresh ones. The elements stay: a click on one that is replaced between press and
 * release is lost. */
function settle(parent: HTMLElement, fresh: HTMLElement[]): void {
  const old = Array.from(parent.children) as HTMLElement[];
  for (const element of old.splice(fresh.length)) element.remove();
  for (const [place, element] of fresh.entries()) {
    const kept = old[place];
    if (!kept) {
      parent.append(element);
      continue;
    }
    kept.onclick = element.onclick;
    if (kept.isEqualNode(element)) continue;
    for (const name of kept.getAttributeNames()) if (!element.hasAttribute(name)) kept.removeAttribute(name);
    for (const { name, value } of element.attributes) if (name !== "style") kept.setAttribute(name, value);
    // The page's policy forbids the attribute.
    kept.style.cssText = element.style.cssText;
    kept.replaceChildren(...element.childNodes);
  }
}
