// Dialogs, the buttons that confirm a write, and error notices.
import { button, h } from "./dom.js";
/** Opens a modal dialog. Unless it is busy, Escape closes it, and navigation removes it without a `close` event. */
export function openDialog(title, ...children) {
    const closer = button("✕", () => dialog.close(), { class: "plain", "aria-label": "Close" });
    const dialog = h("dialog", { onclose: () => dialog.remove() }, h("div", { class: "dialog-head" }, h("h2", {}, title), closer), children);
    document.body.append(dialog);
    dialog.showModal();
    return dialog;
}
/**
 * A button that acts on what is shown above it. It ignores the second click of a double-click and a held key, because
 * the user began those before the button appeared. Its dialog is busy while `act` runs.
 */
export function confirmButton(label, kind, act) {
    const onclick = async (event) => {
        if (event.detail > 1)
            return;
        element.textContent = "Working…";
        await whileBusy(element.closest("dialog"), act);
        element.textContent = label;
    };
    const onkeydown = (event) => {
        if (event.repeat && event.key !== "Tab")
            event.preventDefault();
    };
    const element = h("button", { type: "button", class: kind, onclick, onkeydown }, label);
    return element;
}
/** Keeps a dialog open and its controls disabled while `act` runs, because a sent write cannot be canceled. */
async function whileBusy(dialog, act) {
    const controls = dialog.querySelectorAll(":is(button, input, textarea):enabled");
    const setBusy = (isBusy) => {
        for (const control of controls)
            control.toggleAttribute("disabled", isBusy);
        dialog.classList.toggle("busy", isBusy);
        // Chromium lets a page refuse only the first Escape, and Safari does not support `closedby`.
        dialog.oncancel = isBusy ? (event) => event.preventDefault() : null;
        dialog.setAttribute("closedby", isBusy ? "none" : "closerequest");
    };
    setBusy(true);
    try {
        await act();
    }
    finally {
        setBusy(false);
    }
}
/**
 * Lays out the buttons of a dialog after a conflict. The button that failed stays disabled in its place, and `retry` is
 * on the other side, so that an impatient click cannot confirm what the user has not read.
 */
export function conflictButtons(retry, cancel, failedLabel) {
    return [retry, h("span", { class: "gap" }), cancel, h("button", { type: "button", disabled: true }, failedLabel)];
}
/** Describes an operation, and runs it if the user confirms. */
export function confirm(title, what, label, act) {
    const notice = errorNotice();
    const run = () => act().then(() => dialog.close(), (error) => show(notice, error));
    const cancel = button("Cancel", () => dialog.close());
    const actions = h("div", { class: "actions" }, cancel, confirmButton(label, "main", run));
    const dialog = openDialog(title, h("div", { class: "dialog-body" }, what), notice, actions);
}
export function messageOf(error) {
    return error instanceof Error ? error.message : String(error);
}
/** A notice that stays hidden until `show` fills it. */
export function errorNotice() {
    return h("p", { class: "notice bad", role: "alert", hidden: true });
}
export function show(notice, error) {
    notice.textContent = messageOf(error);
    notice.hidden = false;
}
export function trouble(error) {
    return h("p", { class: "notice bad", role: "alert" }, messageOf(error));
}
