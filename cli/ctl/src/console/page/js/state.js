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
export function go(place) {
    location.hash = addressOf(place);
}
