// The page: a head, and the view that the address names.
import { accessView } from "./access.js";
import { ask, isFromQuoratectl, poll } from "./api.js";
import { changesView, recordChanges } from "./changes.js";
import { clusterView } from "./cluster.js";
import { trouble } from "./dialog.js";
import { button, h, quoted } from "./dom.js";
import { KeysView } from "./keys.js";
import { leasesView } from "./leases.js";
import { live, startWatch } from "./live.js";
import { addressOf, begin, go, placeOf, recall, remember, state, type View } from "./state.js";
import { statusDot, statusNotices } from "./status.js";

const VIEWS: [View, string][] = [
  ["keys", "Keys"],
  ["changes", "Changes"],
  ["leases", "Leases"],
  ["access", "Access"],
  ["cluster", "Cluster"],
];

/** It keeps what was opened while other views are shown. */
let keys: KeysView | undefined;
/** Aborts when the current view is replaced. */
let showing = new AbortController();

async function show(): Promise<void> {
  const { view, key } = placeOf(location.hash);
  showing.abort();
  showing = new AbortController();
  const { signal } = showing;
  document.body.dataset.view = view;
  for (const dialog of document.querySelectorAll("dialog:not(.busy)")) dialog.remove();
  for (const link of document.querySelectorAll("nav a")) {
    const isHere = link.getAttribute("href") === addressOf({ view, key: "" });
    if (isHere) link.setAttribute("aria-current", "page");
    else link.removeAttribute("aria-current");
  }
  if (view === "keys") {
    keys ??= new KeysView();
    put(keys.element);
    return keys.show(key, signal);
  }
  if (view === "changes") return put(changesView(key, signal));
  if (view === "leases") return put(leasesView(key, signal));
  if (view === "cluster") return put(clusterView());
  const element = await accessView();
  if (!signal.aborted) put(element);
}

function put(element: HTMLElement): void {
  const main = document.querySelector("main");
  if (main === element) return;
  if (main) main.replaceWith(element);
  else document.body.append(element);
}

function head(): HTMLElement {
  const { endpoints, user, isReadOnly } = state.about;
  const link = ([view, name]: [View, string]) => h("a", { href: addressOf({ view, key: "" }) }, name);
  return h(
    "header",
    {},
    h("h1", {}, "Quorate"),
    h("nav", { "aria-label": "Views" }, VIEWS.map(link)),
    h("span", { class: "gap" }),
    isReadOnly && h("span", { class: "badge warn" }, "read-only"),
    user && h("span", { class: "badge" }, quoted(user)),
    h("span", { class: "muted mono endpoints" }, endpoints.join(", ")),
    statusDot(),
    button("◐", changeLight, { class: "plain", title: "Toggle dark mode", "aria-label": "Toggle dark mode" }),
  );
}

function changeLight(): void {
  const root = document.documentElement;
  const isDark = root.style.colorScheme
    ? root.style.colorScheme === "dark"
    : matchMedia("(prefers-color-scheme: dark)").matches;
  root.style.colorScheme = isDark ? "light" : "dark";
  remember("localStorage", "theme", root.style.colorScheme);
}

/** Keys that mean the same everywhere, unless somebody writes. */
function press(event: KeyboardEvent): void {
  const isWriting = event.target instanceof Element && event.target.matches("input, textarea, select");
  if (isWriting || event.ctrlKey || event.altKey || event.metaKey || document.querySelector("dialog[open]")) return;
  const view = VIEWS[Number(event.key) - 1];
  const wanted = document.querySelector<HTMLElement>(`main [data-key="${CSS.escape(event.key)}"]`);
  if (view) go({ view: view[0], key: "" });
  else if (wanted instanceof HTMLButtonElement) wanted.click();
  else if (wanted) wanted.focus();
  else return;
  event.preventDefault();
}

/** The other views wait for a quorum, so only the cluster page can explain an outage. */
async function showClusterIfUnavailable(): Promise<void> {
  const opened = location.hash;
  if (placeOf(opened).view === "cluster") return;
  const isUnavailable = await poll("cluster", {}).then(
    ({ overview }) => overview.service === "noQuorum",
    // Listing the members fails if it needs a login, which needs a quorum.
    (error) => isFromQuoratectl(error) && !live.isCurrent,
  );
  if (isUnavailable && location.hash === opened) go({ view: "cluster", key: "" });
}

async function start(): Promise<void> {
  document.documentElement.style.colorScheme = recall("localStorage", "theme");
  try {
    begin(await ask("about", {}));
  } catch (error) {
    document.body.append(trouble(error));
    return;
  }
  document.body.append(head(), statusNotices());
  addEventListener("hashchange", () => void show());
  addEventListener("keydown", press);
  recordChanges();
  startWatch();
  void showClusterIfUnavailable();
  await show();
}

void start();
