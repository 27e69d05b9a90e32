// One key or folder: what it holds, what it held, and what can be done with it.
import { ask, type History, type Version } from "./api.js";
import { type Bytes, grouped, hexOf, textOf } from "./bytes.js";
import { absent, create, edit, review } from "./change.js";
import { trouble } from "./dialog.js";
import { button, type Child, h, partText, quotedBytes } from "./dom.js";
import { exportLinks, importFile } from "./exchange.js";
import { live } from "./live.js";
import { addressOf, canChange, go, state } from "./state.js";
import { differenceView, valueView } from "./value.js";

/** The parts of a key, each a way to its folder. */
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

function back(): HTMLElement {
  return h("a", { class: "back", href: addressOf({ view: "keys", key: "" }) }, "‹ All keys");
}

export async function keyView(key: Bytes): Promise<HTMLElement> {
  try {
    return key.endsWith(state.separator) ? await folderView(key) : await oneKey(key);
  } catch (error) {
    return h("section", {}, back(), trail(key), trouble(error));
  }
}

async function folderView(prefix: Bytes): Promise<HTMLElement> {
  const [count = 0] = await ask("counts", { prefixes: [prefix], revision: state.revision });
  const { version } = await ask("key", { key: prefix, revision: state.revision });
  const reload = () => go({ view: "keys", key: prefix });
  return h(
    "section",
    {},
    back(),
    trail(prefix),
    h("p", {}, `This folder contains ${grouped(count)} ${count === 1 ? "key" : "keys"}, including subfolders.`),
    h(
      "div",
      { class: "bar" },
      canChange() && button("New key…", () => create(prefix, "", (key) => go({ view: "keys", key }))),
      canChange() && button("Import…", () => importFile(reload)),
      exportLinks(prefix),
      h("a", { class: "button", href: addressOf({ view: "changes", key: prefix }) }, "Watch changes"),
    ),
    version && h("p", {}, "There is also a key with exactly this name."),
    version && (await valueView(version.value)),
  );
}

async function oneKey(key: Bytes): Promise<HTMLElement> {
  const { version } = await ask("key", { key, revision: state.revision });
  const past = h("div", { class: "history" }, h("p", { class: "muted" }, "Loading…"));
  const reload = () => window.dispatchEvent(new HashChangeEvent("hashchange"));
  void history(key, version, reload)
    .then((view) => past.replaceChildren(view))
    .catch((error) => past.replaceChildren(trouble(error)));
  const head = [back(), trail(key)];
  const after = [h("h3", {}, "History"), past];
  if (!version) {
    const words = state.revision
      ? `This key did not exist at revision ${state.revision}.`
      : "This key does not exist.";
    return h("section", {}, head, h("p", { class: "notice" }, words), after);
  }
  const actions = canChange() && [
    button("Edit", () => edit(version, reload), { class: "main", "data-key": "e" }),
    button("Delete", () => review(version, undefined, "Delete", reload), { class: "danger" }),
  ];
  const copy = button("Copy", async () => {
    await navigator.clipboard.writeText(textOf(version.value) ?? hexOf(version.value));
    copy.textContent = "Copied";
  });
  return h("section", {}, head, facts(version), await valueView(version.value, copy, actions), after);
}

/** When a key was written, how often, and what it will end with. */
function facts(version: Version): HTMLElement {
  const seen = live.kept.find((change) => change.now.key === version.key && change.now.modified === version.modified);
  const when = seen && `, at ${seen.at.toLocaleTimeString()}`;
  const lease = h("dd", {}, version.lease ? leaseLink(version.lease) : "none (the key does not expire)");
  if (version.lease) void timeLeft(version.lease).then((left) => lease.append(left));
  const revision = (name: string, at: number, more: Child) => [
    h("dt", {}, name),
    h("dd", {}, "revision ", h("b", {}, at), more),
  ];
  return h(
    "dl",
    { class: "facts" },
    revision("Last modified", version.modified, when),
    revision(
      "Created",
      version.created,
      version.version === 1 ? ", not modified since" : `, written ${version.version} times`,
    ),
    h("dt", {}, "Lease"),
    lease,
  );
}

export function leaseLink(id: string): HTMLElement {
  return h("a", { class: "mono", href: addressOf({ view: "leases", key: id }) }, id);
}

async function timeLeft(id: string): Promise<string> {
  const { leases } = await ask("leases", { id });
  const lease = leases.find((lease) => lease.id === id);
  return lease ? `, ${lease.left} of ${lease.granted} s left` : "";
}

/** All versions, two of which are compared. */
async function history(key: Bytes, now: Version | null, reload: () => void): Promise<HTMLElement> {
  let past = await ask("history", { key, before: state.revision && state.revision + 1, deep: false });
  const versions = past.versions;
  const list = h("div", { class: "versions" });
  const place = h("div");
  // The older and the newer one.
  const chosen: [Version | undefined, Version | undefined] = [versions[1], versions[0]];
  draw();
  await compare();
  return h("div", {}, list, place);

  function draw() {
    const rows = versions.map((version, place) =>
      h(
        "tr",
        { class: version.deleted ? "muted" : "" },
        ["Compare", "With"].map((label, side) =>
          h(
            "td",
            {},
            h("input", {
              type: "radio",
              name: `side-${side}`,
              checked: chosen[side] === version,
              "aria-label": `${label} revision ${version.modified}`,
              onchange: () => {
                chosen[side] = version;
                void compare();
              },
            }),
          ),
        ),
        h("td", { class: "number" }, version.modified),
        h("td", {}, version.deleted ? h("span", { class: "badge bad" }, "deleted") : what(version, place)),
        h("td", {}, version.lease && leaseLink(version.lease)),
        h(
          "td",
          {},
          canChange() &&
            !version.deleted &&
            version.value !== now?.value &&
            button("Restore", () => review(now ?? absent(key), version.value, "Restore", reload)),
        ),
      ),
    );
    const names = ["", "", "Revision", "", "Lease", ""];
    const end =
      past.oldest > 1
        ? `The history before revision ${past.oldest} has been compacted.`
        : "This is the full history; nothing has been compacted.";
    list.replaceChildren(
      h(
        "div",
        { class: "wide" },
        h(
          "table",
          {},
          h(
            "tr",
            {},
            names.map((name) => h("th", {}, name)),
          ),
          rows,
        ),
      ),
      more() ?? h("p", { class: "muted" }, end),
    );
  }

  function what(version: Version, place: number): Child {
    if (version.version === 1) return h("span", { class: "badge good" }, "created");
    return `version ${version.version}${place === 0 && now ? " (current)" : ""}`;
  }

  function more(): HTMLElement | undefined {
    const before = versions.at(-1)?.modified ?? 0;
    if (past.hasMore) return button("Older versions", () => extend({ key, before, deep: false }));
    if (!past.unsearched) return undefined;
    const words = `Search ${grouped(past.unsearched)} earlier revisions for a deleted key of this name`;
    return button(words, () => extend({ key, before, deep: true }));
  }

  async function extend(asked: { key: Bytes; before: number; deep: boolean }) {
    list.append(h("p", { class: "muted" }, "Loading…"));
    try {
      past = (await ask("history", asked)) satisfies History;
      versions.push(...past.versions);
      draw();
    } catch (error) {
      list.append(trouble(error));
    }
  }

  async function compare() {
    const [old, newer] = chosen;
    if (!old || !newer) return place.replaceChildren();
    const value = (version: Version) => (version.deleted ? undefined : version.value);
    const title = h("p", { class: "muted" }, `From revision ${old.modified} to revision ${newer.modified}`);
    place.replaceChildren(title, await differenceView(value(old), value(newer)));
  }
}
