// What all views share: the settings of the console, the moment that is shown, and where one is.
import type { About } from "./api.js";
import { type Bytes, bytesOf } from "./bytes.js";

export type View = "keys" | "changes" | "leases" | "access" | "cluster";

export interface Place {
  view: View;
  /** A key, or a folder if it ends with the separator. */
  key: Bytes;
}

export const state = {
  about: undefined as unknown as About,
  separator: "/" as Bytes,
  /** The revision whose keys are shown; 0 for the present ones. */
  revision: 0,
  /** The prefix of all keys that are shown, for users who may not see others. */
  start: "" as Bytes,
};

export function begin(about: About): void {
  state.about = about;
  state.separator = bytesOf(about.separator);
  state.start = recall("sessionStorage", "prefix");
}

/** Sets the prefix filter. Each tab has its own, which survives a reload. */
export function saveStart(prefix: Bytes): void {
  state.start = prefix;
  remember("sessionStorage", "prefix", prefix);
}

type StorageName = "localStorage" | "sessionStorage";

export function recall(storage: StorageName, name: string): string {
  try {
    return window[storage].getItem(name) ?? "";
  } catch {
    return "";
  }
}

export function remember(storage: StorageName, name: string, value: string): void {
  try {
    window[storage].setItem(name, value);
  } catch {
    // The browser blocks storage, so the setting lasts until the next reload.
  }
}

/** Whether anything may be changed here and now. */
export function canChange(): boolean {
  return !state.about.isReadOnly && state.revision === 0;
}

/** The place as part of the address, so that it can be kept, reloaded and gone back to. */
export function addressOf(place: Place): string {
  return `#${place.view}${place.key ? `=${encodeURIComponent(place.key)}` : ""}`;
}

export function placeOf(hash: string): Place {
  const [, view = "keys", key = ""] = /^#(keys|changes|leases|access|cluster)(?:=(.*))?$/s.exec(hash) ?? [];
  try {
    return { view: view as View, key: decodeURIComponent(key) };
  } catch {
    return { view: view as View, key: "" };
  }
}

/** Builds the current view again, after a change of `state`. */
export function redraw(): void {
  dispatchEvent(new HashChangeEvent("hashchange"));
}

export function go(place: Place): void {
  location.hash = addressOf(place);
}
