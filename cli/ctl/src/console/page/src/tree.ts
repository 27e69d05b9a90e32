// Folders and their entries, as far as they were opened: compact enough for a million of them, and each row of the
// whole found by its number.
import type { Bytes } from "./bytes.js";

/** What one row of the tree shows. */
export interface Row {
  folder: Folder;
  /** The place in the folder; its length for the row that says that more is coming. */
  place: number;
  depth: number;
}

export class Folder {
  /** In the order of their bytes. */
  entries: Bytes[] = [];
  /** Entries that end with the separator, as far as they were counted. */
  readonly counts = new Map<Bytes, number>();
  /** The entries whose count is current, or is being read. */
  readonly counted = new Set<Bytes>();
  /** The changes that `applyRecorded` has yet to apply: whether each entry exists now. */
  private readonly recorded = new Map<Bytes, boolean>();
  readonly opened = new Map<Bytes, Folder>();
  isLoading = false;
  /** Why it could not be read. */
  error = "";
  /** All rows below this one. */
  private size = 0;
  private order: [place: number, folder: Folder][] | undefined;

  constructor(
    readonly prefix: Bytes,
    readonly parent?: Folder,
  ) {}

  get rows(): number {
    return this.size;
  }

  /** The row behind the entries, for words about them. */
  private get hasLastRow(): boolean {
    return this.isLoading || this.error !== "";
  }

  /** To be called after any change of what is shown here. */
  changed(): void {
    const before = this.size;
    this.order = undefined;
    this.size = this.entries.length + (this.hasLastRow ? 1 : 0);
    for (const folder of this.opened.values()) this.size += folder.size;
    if (this.size !== before) this.parent?.changed();
  }

  open(entry: Bytes): Folder {
    const known = this.opened.get(entry);
    if (known) return known;
    const folder = new Folder(this.prefix + entry, this);
    this.opened.set(entry, folder);
    this.changed();
    return folder;
  }

  close(entry: Bytes): void {
    this.opened.delete(entry);
    this.changed();
  }

  /** Where an entry is, or would be. */
  placeOf(entry: Bytes): number {
    let low = 0;
    let high = this.entries.length;
    while (low < high) {
      const middle = (low + high) >> 1;
      if (this.entries[middle]! < entry) low = middle + 1;
      else high = middle;
    }
    return low;
  }

  /** Adds an entry that has come up; whether it was new. */
  insert(entry: Bytes): boolean {
    const place = this.placeOf(entry);
    if (this.entries[place] === entry) return false;
    this.entries.splice(place, 0, entry);
    this.changed();
    return true;
  }

  remove(entry: Bytes): void {
    const place = this.placeOf(entry);
    if (this.entries[place] !== entry) return;
    this.entries.splice(place, 1);
    this.opened.delete(entry);
    this.counts.delete(entry);
    this.counted.delete(entry);
    this.changed();
  }

  record(entry: Bytes, exists: boolean): void {
    this.recorded.set(entry, exists);
  }

  /** Applies the recorded changes. They wait for a listing in progress, which may predate them. */
  applyRecorded(): void {
    if (this.isLoading) return;
    const changes = this.error ? [] : [...this.recorded];
    this.recorded.clear();
    // A range delete arrives in key order. Removing its last key first avoids moving the others.
    for (const [entry, exists] of changes.reverse()) {
      if (exists) this.insert(entry);
      else this.remove(entry);
    }
  }

  /** Some rows from a number on. */
  window(first: number, count: number): Row[] {
    const rows: Row[] = [];
    this.collect(first, count, 0, rows);
    return rows;
  }

  private inOrder(): [number, Folder][] {
    if (!this.order) {
      const order = Array.from(this.opened, ([entry, folder]): [number, Folder] => [this.placeOf(entry), folder]);
      this.order = order.sort(([a], [b]) => a - b);
    }
    return this.order;
  }

  private collect(skip: number, count: number, depth: number, rows: Row[]): void {
    let place = 0;
    const own = (until: number) => {
      const passed = Math.min(skip, until - place);
      skip -= passed;
      place += passed;
      for (; place < until && rows.length < count; place++) rows.push({ folder: this, place, depth });
      place = until;
    };
    for (const [at, folder] of this.inOrder()) {
      if (rows.length >= count) return;
      own(at + 1);
      if (skip >= folder.size) skip -= folder.size;
      else {
        folder.collect(skip, count, depth + 1, rows);
        skip = 0;
      }
    }
    own(this.entries.length + (this.hasLastRow ? 1 : 0));
  }

  /** The number of an entry's row in the whole tree. */
  numberOf(place: number): number {
    let number = place;
    for (const [at, folder] of this.inOrder()) if (at < place) number += folder.size;
    if (!this.parent) return number;
    const own = this.parent.placeOf(this.prefix.slice(this.parent.prefix.length));
    return this.parent.numberOf(own) + 1 + number;
  }
}

/** The entry of a folder in which a key is, and whether it is a folder. */
export function entryOf(prefix: Bytes, key: Bytes, separator: Bytes): { entry: Bytes; isFolder: boolean } {
  const at = key.indexOf(separator, prefix.length);
  return at < 0
    ? { entry: key.slice(prefix.length), isFolder: false }
    : { entry: key.slice(prefix.length, at + separator.length), isFolder: true };
}
