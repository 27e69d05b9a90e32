// The versions of one key, and the diff of two of them.
import { ask, type History, poll, type Version } from "./api.js";
import { type Bytes, grouped } from "./bytes.js";
import { errorNotice, show } from "./dialog.js";
import { button, type Child, fill, h, update } from "./dom.js";
import { leaseLink } from "./leases.js";
import { keepCurrent } from "./live.js";
import { review } from "./review.js";
import { canChange, state } from "./state.js";
import { differenceView } from "./value.js";
import { cells, table } from "./widgets.js";

/** Beyond this length, new versions replace the list instead of extending it. */
const VERSIONS_MAX = 500;

export class HistoryView {
  readonly element: HTMLElement;
  private readonly list = h("div", { class: "versions" }, h("p", { class: "muted" }, "Loading…"));
  private readonly difference = h("div");
  private readonly notice = errorNotice();
  /** The exclusive upper bound of the listed revisions, or 0 for none. */
  private readonly before = state.revision && state.revision + 1;
  /** The pages that have been read, joined. Its flags are those of the oldest page. */
  private history: History = { versions: [], hasMore: false, unsearched: 0, oldest: 1 };
  /** The older and the newer side of the diff. Until the user chooses, they are the last two versions. */
  private chosen: (Version | undefined)[] | undefined;
  private compared: string | undefined;
  private isExtending = false;

  constructor(
    private readonly key: Bytes,
    signal: AbortSignal,
  ) {
    this.element = h("div", { class: "history" }, h("h3", {}, "History"), this.notice, this.list, this.difference);
    void keepCurrent(() => this.load(), this.notice, signal, {
      prefix: key,
      isAffectedBy: (event) => event.key === key,
    });
  }

  private async load(): Promise<void> {
    const page = await poll("history", { key: this.key, before: this.before, deep: false });
    const known = this.history.versions;
    // A recreated cluster reuses revisions.
    const isKnown = ({ modified, value }: Version) => modified === known[0]?.modified && value === known[0].value;
    const overlap = page.versions.findIndex(isKnown);
    if (overlap < 0) this.compared = undefined;
    const canJoin = overlap >= 0 && page.oldest === this.history.oldest && known.length + overlap <= VERSIONS_MAX;
    this.history = canJoin ? { ...this.history, versions: page.versions.slice(0, overlap).concat(known) } : page;
    await this.draw();
  }

  private async extend(deep: boolean): Promise<void> {
    if (this.isExtending) return;
    this.isExtending = true;
    const end = () => this.history.versions.at(-1)?.modified ?? this.before;
    const before = end();
    try {
      await this.draw();
      const page = await ask("history", { key: this.key, before, deep });
      // `load` may have replaced the list meanwhile.
      if (before === end()) this.history = { ...page, versions: this.history.versions.concat(page.versions) };
      this.notice.hidden = true;
    } catch (error) {
      show(this.notice, error);
    }
    this.isExtending = false;
    await this.draw();
  }

  private get sides(): (Version | undefined)[] {
    return this.chosen ?? [this.history.versions[1], this.history.versions[0]];
  }

  private async draw(): Promise<void> {
    const rows = this.history.versions.map((version) => this.row(version));
    update(this.list, rows.length > 0 && table("", ["", "", "Revision", "", "Lease", ""], rows), this.footer());
    const [older, newer] = this.sides;
    const title = older && newer ? `From revision ${older.modified} to revision ${newer.modified}` : "";
    if (title === this.compared) return;
    this.compared = title;
    const value = (version: Version) => (version.deleted ? undefined : version.value);
    const view = older && newer && (await differenceView(value(older), value(newer)));
    if (title === this.compared) fill(this.difference, view && [h("p", { class: "muted" }, title), view]);
  }

  private row(version: Version): HTMLElement {
    const { key, value, lease, modified, deleted } = version;
    const radio = (label: string, side: number) =>
      h("input", {
        type: "radio",
        name: `side-${side}`,
        checked: this.sides[side]?.modified === modified,
        "aria-label": `${label} revision ${modified}`,
        onchange: () => {
          this.chosen = this.sides.with(side, version);
          void this.draw();
        },
      });
    const [newest] = this.history.versions;
    const isCurrent = state.revision === 0 && version === newest;
    const isLikeNewest = !newest!.deleted && value === newest!.value && lease === newest!.lease;
    const restore = () => review({ label: "Restore", key, base: null, value, lease });
    return h(
      "tr",
      { class: deleted ? "muted" : "", "data-id": modified },
      cells(
        radio("Compare", 0),
        radio("With", 1),
        modified,
        [describe(version), isCurrent && !deleted && " (current)"],
        lease && leaseLink(lease),
        canChange() && !deleted && !isLikeNewest && button("Restore", restore),
      ),
    );
  }

  private footer(): Child {
    const { hasMore, unsearched, oldest } = this.history;
    const muted = (words: string) => h("p", { class: "muted" }, words);
    if (this.isExtending) return muted("Loading…");
    if (hasMore) return button("Older versions", () => this.extend(false));
    if (unsearched) {
      const label = `Search ${grouped(unsearched)} earlier revisions for a deleted key of this name`;
      return button(label, () => this.extend(true));
    }
    if (oldest > 1) return muted(`The history before revision ${oldest} has been compacted.`);
    if (state.revision) return muted(`This is the full history up to revision ${state.revision}.`);
    return muted("This is the full history; nothing has been compacted.");
  }
}

function describe({ deleted, version }: Version): Child {
  if (deleted) return h("span", { class: "badge bad" }, "deleted");
  return version === 1 ? h("span", { class: "badge good" }, "created") : `version ${version}`;
}
