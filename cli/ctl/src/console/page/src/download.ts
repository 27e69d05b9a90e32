// Links to files that quoratectl streams to the browser.
import { ask } from "./api.js";
import { messageOf, openDialog, trouble } from "./dialog.js";
import { h } from "./dom.js";

/** A link that downloads `path`, and opens a dialog if the download fails. */
export function downloadLink(label: string, path: string): HTMLElement {
  const onclick = async (event: MouseEvent) => {
    event.preventDefault();
    const id = crypto.getRandomValues(new Uint32Array(2)).join("-");
    h("a", { href: `${path}?${id}`, download: true }).click();
    const error = await ask("downloadError", { id }).catch(messageOf);
    if (error !== null) openDialog(`${label}: the download failed`, trouble(error));
  };
  return h("a", { class: "button", href: path, download: true, onclick }, label);
}
