export class Folder {
    prefix;
    parent;
    /** In the order of their bytes. */
    entries = [];
    /** Entries that end with the separator, as far as they were counted. */
    counts = new Map();
    /** The entries whose count is current, or is being read. */
    counted = new Set();
    /** The changes that `applyRecorded` has yet to apply: whether each entry exists now. */
    recorded = new Map();
    opened = new Map();
    isLoading = false;
    /** Why it could not be read. */
    error = "";
    /** All rows below this one. */
    size = 0;
    order;
    constructor(prefix, parent) {
        this.prefix = prefix;
        this.parent = parent;
    }
    get rows() {
        return this.size;
    }
    /** The row behind the entries, for words about them. */
    get hasLastRow() {
        return this.isLoading || this.error !== "";
    }
    /** To be called after any change of what is shown here. */
    changed() {
        const before = this.size;
        this.order = undefined;
        this.size = this.entries.length + (this.hasLastRow ? 1 : 0);
        for (const folder of this.opened.values())
            this.size += folder.size;
        if (this.size !== before)
            this.parent?.changed();
    }
    open(entry) {
        const known = this.opened.get(entry);
        if (known)
            return known;
        const folder = new Folder(this.prefix + entry, this);
        this.opened.set(entry, folder);
        this.changed();
        return folder;
    }
    close(entry) {
        this.opened.delete(entry);
        this.changed();
    }
    /** Where an entry is, or would be. */
    placeOf(entry) {
        let low = 0;
        let high = this.entries.length;
        while (low < high) {
            const middle = (low + high) >> 1;
            if (this.entries[middle] < entry)
                low = middle + 1;
            else
                high = middle;
        }
        return low;
    }
    /** Adds an entry that has come up; whether it was new. */
    insert(entry) {
        const place = this.placeOf(entry);
        if (this.entries[place] === entry)
            return false;
        this.entries.splice(place, 0, entry);
        this.changed();
        return true;
    }
    remove(entry) {
        const place = this.placeOf(entry);
        if (this.entries[place] !== entry)
            return;
        this.entries.splice(place, 1);
        this.opened.delete(entry);
        this.counts.delete(entry);
        this.counted.delete(entry);
        this.changed();
    }
    record(entry, exists) {
        this.recorded.set(entry, exists);
    }
    /** Applies the recorded changes. They wait for a listing in progress, which may predate them. */
    applyRecorded() {
        if (this.isLoading)
            return;
        const changes = this.error ? [] : [...this.recorded];
        this.recorded.clear();
        // A range delete arrives in key order. Removing its last key first avoids moving the others.
        for (const [entry, exists] of changes.reverse()) {
            if (exists)
                this.insert(entry);
            else
                this.remove(entry);
        }
    }
    /** Some rows from a number on. */
    window(first, count) {
        const rows = [];
        this.collect(first, count, 0, rows);
        return rows;
    }
    inOrder() {
        if (!this.order) {
            const order = Array.from(this.opened, ([entry, folder]) => [this.placeOf(entry), folder]);
            this.order = order.sort(([a], [b]) => a - b);
        }
        return this.order;
    }
    collect(skip, count, depth, rows) {
        let place = 0;
        const own = (until) => {
            const passed = Math.min(skip, until - place);
            skip -= passed;
            place += passed;
            for (; place < until && rows.length < count; place++)
                rows.push({ folder: this, place, depth });
            place = until;
        };
        for (const [at, folder] of this.inOrder()) {
            if (rows.length >= count)
                return;
            own(at + 1);
            if (skip >= folder.size)
                skip -= folder.size;
            else {
                folder.collect(skip, count, depth + 1, rows);
                skip = 0;
            }
        }
        own(this.entries.length + (this.hasLastRow ? 1 : 0));
    }
    /** The number of an entry's row in the whole tree. */
    numberOf(place) {
        let number = place;
        for (const [at, folder] of this.inOrder())
            if (at < place)
                number += folder.size;
        if (!this.parent)
            return number;
        const own = this.parent.placeOf(this.prefix.slice(this.parent.prefix.length));
        return this.parent.numberOf(own) + 1 + number;
    }
}
/** The entry of a folder in which a key is, and whether it is a folder. */
export function entryOf(prefix, key, separator) {
    const at = key.indexOf(separator, prefix.length);
    return at < 0
        ? { entry: key.slice(prefix.length), isFolder: false }
        : { entry: key.slice(prefix.length, at + separator.length), isFolder: true };
}
