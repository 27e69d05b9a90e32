// Questions that wait for an answer, and what went wrong.
import { button, type Child, h } from "./dom.js";

/** A window over the page. It closes by Escape, by `close`, and with the view that opened it. */
export function openDialog(title: Child, ...children: Child[]): HTMLDialogElement {
  const dialog: HTMLDialogElement = h(
    "dialog",
    { onclose: () => dialog.remove() },
    h(
      "div",
      { class: "dialog-head" },
      h("h2", {}, title),
      closer(() => dialog.close()),
    ),
    children,
  );
  document.body.append(dialog);
  dialog.showModal();
  return dialog;
}

function closer(close: () => void): HTMLElement {
  return button("✕", close, { class: "plain", "aria-label": "Close" });
}

/** Says what will happen, and does it if that is wanted. */
export function confirm(title: Child, what: Child, label: string, act: () => Promise<unknown>): void {
  const trouble = h("p", { class: "notice bad", hidden: true, role: "alert" });
  const yes = button(label, run, { class: "main" });
  const dialog = openDialog(
    title,
    h("div", { class: "dialog-body" }, what),
    trouble,
    h(
      "div",
      { class: "actions" },
      button("Cancel", () => dialog.close()),
      yes,
    ),
  );
  async function run() {
    yes.disabled = true;
    yes.textContent = "Working…";
    try {
      await act();
      dialog.close();
    } catch (error) {
      yes.disabled = false;
      yes.textContent = label;
      show(trouble, error);
    }
  }
}

/** Words about an error, in the place for them. */
export function show(place: HTMLElement, error: unknown): void {
  place.textContent = error instanceof Error ? error.message : String(error);
  place.hidden = false;
}

export function trouble(error: unknown): HTMLElement {
  const place = h("p", { class: "notice bad", role: "alert" });
  show(place, error);
  return place;
}
