// One key or folder, kept current while it is shown.
import { poll, type TimeLeft, type Version } from "./api.js";
import { type Bytes, hexOf, textOf } from "./bytes.js";
import { create, edit } from "./change.js";
import { timeOf } from "./changes.js";
import { deletePrefix } from "./deletion.js";
import { errorNotice } from "./dialog.js";
import { button, type Child, fill, h, partText, quotedBytes, update } from "./dom.js";
import { exportLinks, importFile } from "./exchange.js";
import { plural } from "./format.js";
import { HistoryView } from "./history.js";
import { leaseLink } from "./leases.js";
import { keepCurrent } from "./live.js";
import { review } from "./review.js";
import { addressOf, canChange, state } from "./state.js";
import { formsOf, ValueView } from "./value.js";

export function keyView(key: Bytes, signal: AbortSignal): HTMLElement {
  return h(
    "section",
    {},
    h("a", { class: "back", href: addressOf({ view: "keys", key: "" }) }, "‹ All keys"),
    trail(key),
    key.endsWith(state.separator) ? folderPanel(key, signal) : keyPanel(key, signal),
  );
}

/** The segments of a key, each a link to its folder. */
function trail(key: Bytes): HTMLElement {
  const parts = key.split(state.separator);
  const isFolder = key.endsWith(state.separator);
  let prefix = "";
  const steps = parts.flatMap((part, place): Child[] => {
    const isLast = place === parts.length - 1;
    if (isLast) return [part ? quotedBytes(part) : null];
    prefix += part + state.separator;
    if (isFolder && place === parts.length - 2) return [partText(part + state.separator, state.separator)];
    return [
      h("a", { href: addressOf({ view: "keys", key: prefix }) }, partText(part + state.separator, state.separator)),
    ];
  });
  return h("h2", { class: "key trail" }, steps);
}

function folderPanel(prefix: Bytes, signal: AbortSignal): Child {
  const notice = errorNotice();
  const summary = h("p", {}, "Loading…");
  const remove = button("Delete folder…", () => deletePrefix(prefix), { class: "danger" });
  // A key can have the name of a folder. Its panel stays after a delete, because its history can restore it.
  const openOwnKey = () => fill(ownKey, h("h3", {}, "The key with exactly this name"), keyPanel(prefix, signal));
  const opener = button("Show the history of a key with exactly this name", openOwnKey, { class: "plain" });
  const ownKey = h("div", { class: "own-key" }, opener);
  const load = async () => {
    const [[count = 0], { version }] = await Promise.all([
      poll("counts", { prefixes: [prefix], revision: state.revision }),
      poll("key", { key: prefix, revision: state.revision }),
    ]);
    summary.textContent = `This folder contains ${plural(count, "key")}, including subfolders.`;
    remove.disabled = count === 0;
    if (version && ownKey.contains(opener)) openOwnKey();
  };
  void keepCurrent(load, notice, signal, {
    prefix,
    isAffectedBy: ({ key, kind }) => kind !== "changed" && key.startsWith(prefix),
  });
  const watch = h("a", { class: "button", href: addressOf({ view: "changes", key: prefix }) }, "Watch changes");
  return [notice, summary, h("div", { class: "bar" }, prefixActions(prefix), watch, canChange() && remove), ownKey];
}

/** The actions that a folder and the top level have in common. */
export function prefixActions(prefix: Bytes): Child {
  return [
    canChange() && [button("New key…", () => create(prefix), { class: "main" }), button("Import…", importFile)],
    exportLinks(prefix),
  ];
}

function keyPanel(key: Bytes, signal: AbortSignal): Child {
  /** The version on the screen, which the buttons act on. */
  let shown: Version | null = null;
  const notice = errorNotice();
  const facts = h("div");
  let timeLeft = "";
  const copy = button("Copy", async () => {
    await navigator.clipboard.writeText(textOf(shown!.value) ?? hexOf(shown!.value));
    copy.textContent = "Copied";
  });
  const value = new ValueView(
    copy,
    canChange() && [
      button("Edit", () => shown && edit(shown), { class: "main", "data-key": "e" }),
      button("Delete", () => review({ label: "Delete", key, base: shown, value: undefined }), { class: "danger" }),
    ],
  );
  const load = async () => {
    const { version } = await poll("key", { key, revision: state.revision });
    const forms = version && (await formsOf(version.value));
    if (version?.value !== shown?.value) {
      value.show(version?.value, forms ?? []);
      copy.textContent = "Copy";
    }
    if (version?.lease !== shown?.lease) timeLeft = "";
    shown = version;
    drawFacts();
    if (!timeLeft) await loadTimeLeft();
  };
  const loadTimeLeft = async () => {
    const id = shown?.lease;
    if (!id) return;
    const lease = await poll("lease", { id }).catch(() => undefined);
    if (id !== shown?.lease) return;
    timeLeft = lease ? describeTimeLeft(lease) : "";
    drawFacts();
  };
  const drawFacts = () => {
    const absent = state.revision
      ? `This key did not exist at revision ${state.revision}.`
      : "This key does not exist.";
    update(facts, shown ? factsOf(shown, timeLeft) : h("p", { class: "notice" }, absent));
  };
  void keepCurrent(load, notice, signal, { prefix: key, isAffectedBy: (event) => event.key === key });
  // The watch does not report the renewals of a lease.
  void keepCurrent(loadTimeLeft, errorNotice(), signal);
  return [notice, facts, value.element, new HistoryView(key, signal).element];
}

function describeTimeLeft({ left, granted }: TimeLeft): string {
  return left < 0 ? ", which has ended" : `, ${left} of ${granted} s left`;
}

function factsOf({ key, modified, created, version, lease }: Version, timeLeft: string): HTMLElement {
  const time = timeOf(key, modified);
  const revision = (name: string, at: number, more: Child) => [
    h("dt", {}, name),
    h("dd", {}, "revision ", h("b", {}, at), more),
  ];
  return h(
    "dl",
    { class: "facts" },
    revision("Last modified", modified, time && `, at ${time.toLocaleTimeString()}`),
    revision("Created", created, version === 1 ? ", not modified since" : `, written ${version} times`),
    h("dt", {}, "Lease"),
    h("dd", {}, lease ? [leaseLink(lease), timeLeft] : "none (the key does not expire)"),
  );
}
