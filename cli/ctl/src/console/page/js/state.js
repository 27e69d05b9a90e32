import { bytesOf } from "./bytes.js";
export const state = {
    about: undefined,
    separator: "/",
    /** The revision whose keys are shown; 0 for the present ones. */
    revision: 0,
    /** The prefix of all keys that are shown, for users who may not see others. */
    start: "",
};
export function begin(about) {
    state.about = about;
    state.separator = bytesOf(about.separator);
    state.start = recall("sessionStorage", "prefix");
}
/** Sets the prefix filter. Each tab has its own, which survives a reload. */
export function saveStart(prefix) {
    state.start = prefix;
    remember("sessionStorage", "prefix", prefix);
}
export function recall(storage, name) {
    try {
        return window[storage].getItem(name) ?? "";
    }
    catch {
        return "";
    }
}
export function remember(storage, name, value) {
    try {
        window[storage].setItem(name, value);
    }
    catch {
        // The browser blocks storage, so the setting lasts until the next reload.
    }
}
/** Whether anything may be changed here and now. */
export function canChange() {
    return !state.about.isReadOnly && state.revision === 0;
}
/** The place as part of the address, so that it can be kept, reloaded and gone back to. */
export function addressOf(place) {
    return `#${place.view}${place.key ? `=${encodeURIComponent(place.key)}` : ""}`;
}
export function placeOf(hash) {
    const [, view = "keys", key = ""] = /^#(keys|changes|leases|access|cluster)(?:=(.*))?$/s.exec(hash) ?? [];
    try {
        return { view: view, key: decodeURIComponent(key) };
    }
    catch {
        return { view: view, key: "" };
    }
}
/** Builds the current view again, after a change of `state`. */
export function redraw() {
    dispatchEvent(new HashChangeEvent("hashchange"));
}
export function go(place) {
    location.hash = addressOf(place);
}
