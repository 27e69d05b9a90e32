// Leases with what is left of them, and the locks and elections that are made of leases.
import { ask, type Lease, type Leases, type Version } from "./api.js";
import { type Bytes, textOf } from "./bytes.js";
import { confirm, trouble } from "./dialog.js";
import { button, type Child, h, keyText, quotedBytes } from "./dom.js";
import { leaseLink } from "./keyview.js";
import { addressOf, canChange, state } from "./state.js";

const PAUSE_MS = 2000;

/** The view; one lease is marked if somebody came for it. */
export function leasesView(marked: string): HTMLElement {
  const place = h("div", {}, h("p", { class: "muted" }, "Loading…"));
  const view = h("main", { class: "page" }, place);
  void (async () => {
    do {
      try {
        const leases = await ask("leases", {});
        const isFirst = !place.querySelector("table");
        place.replaceChildren(...draw(leases, marked, view));
        if (isFirst) place.querySelector(".marked")?.scrollIntoView({ block: "center" });
      } catch (error) {
        place.replaceChildren(trouble(error));
      }
      await new Promise((resolve) => setTimeout(resolve, PAUSE_MS));
    } while (view.isConnected);
  })();
  return view;
}

function draw({ leases, total, queues }: Leases, marked: string, view: HTMLElement): HTMLElement[] {
  const names = ["Lease", "Time left", "", "Keys", ""];
  const rows = leases.map((lease) => row(lease, lease.id === marked, view));
  const queue = ({ name, places }: Leases["queues"][number]) => queueCard(name, places, leases);
  return [
    h("h2", {}, "Locks and elections"),
    queues.length
      ? h("div", { class: "cards" }, queues.map(queue))
      : h("p", { class: "muted" }, "No active locks or elections."),
    h("h2", {}, `${total} ${total === 1 ? "lease" : "leases"}`),
    h(
      "p",
      { class: "muted" },
      "A lease expires unless it is renewed, and its keys are then deleted. Sorted by time left.",
    ),
    leases.length < total && h("p", { class: "notice" }, `Only the first ${leases.length} leases are shown.`),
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
  ].filter((child) => child instanceof HTMLElement);
}

function row(lease: Lease, isMarked: boolean, view: HTMLElement): HTMLElement {
  const bar = h("div");
  bar.style.width = `${Math.min(100, (100 * lease.left) / Math.max(1, lease.granted))}%`;
  const key = (key: Bytes) => h("li", {}, keyLink(key));
  const more = lease.keyCount - lease.keys.length;
  const revoke = () =>
    confirm(
      `Revoke lease ${lease.id}`,
      `Revoking the lease immediately deletes its ${lease.keyCount} key(s). Further keep-alives for it will fail.`,
      "Revoke the lease",
      () => ask("revoke", { id: lease.id }).then(() => view.querySelector(`[data-lease="${lease.id}"]`)?.remove()),
    );
  return h(
    "tr",
    { class: isMarked ? "marked" : "", "data-lease": lease.id },
    h("td", { class: "mono" }, lease.id),
    h("td", {}, `${lease.left} of ${lease.granted} s`),
    h("td", {}, h("div", { class: "meter" }, bar)),
    h(
      "td",
      {},
      lease.keyCount ? h("ul", { class: "plain-list" }, lease.keys.map(key)) : "none",
      more > 0 && `… ${more} more`,
    ),
    h("td", {}, canChange() && button("Revoke…", revoke)),
  );
}

function keyLink(key: Bytes): HTMLElement {
  return h("a", { href: addressOf({ view: "keys", key }) }, keyText(key, state.separator));
}

function queueCard(name: Bytes, places: Version[], leases: Lease[]): HTMLElement {
  const isElection = places.some((place) => place.value !== "");
  const one = (place: Version): Child => {
    const left = leases.find((lease) => lease.id === place.lease)?.left;
    const value = place.value && [
      textOf(place.value) === undefined ? "binary" : quotedBytes(place.value.slice(0, 200)),
      " ",
    ];
    return [value, "lease ", leaseLink(place.lease), left !== undefined && ` (${left} s left)`];
  };
  const [holder, ...waiting] = places;
  return h(
    "div",
    { class: "card" },
    h(
      "h3",
      {},
      h("a", { href: addressOf({ view: "keys", key: name + state.separator }) }, keyText(name, state.separator)),
    ),
    h("p", {}, h("span", { class: "badge good" }, isElection ? "leader" : "holder"), " ", one(holder!)),
    h(
      "ol",
      { class: "plain-list" },
      waiting.map((place) => h("li", {}, h("span", { class: "badge" }, "waiting"), " ", one(place))),
    ),
  );
}
