// Links to files that quoratectl streams to the browser.
import { ask } from "./api.js";
import { messageOf, openDialog, trouble } from "./dialog.js";
import { h } from "./dom.js";
import { sleep } from "./live.js";
const PAUSE_MS = 500;
const WAIT_MS = 2000;
/** Only the latest download is followed, because one that the browser blocks never ends. */
let latest = "";
/** A link that downloads `path`, and opens a dialog if the download fails. */
export function downloadLink(label, path) {
    const onclick = async (event) => {
        event.preventDefault();
        latest = crypto.getRandomValues(new Uint32Array(2)).join("-");
        h("a", { href: `${path}?${latest}`, download: true }).click();
        const error = await errorOf(latest);
        if (error !== null)
            openDialog(`${label}: the download failed`, trouble(error));
    };
    return h("a", { class: "button", href: path, download: true, onclick }, label);
}
/** Waits in short requests. A browser opens only six connections to a host, and the download may need the last one. */
async function errorOf(id) {
    while (id === latest) {
        await sleep(PAUSE_MS);
        const signal = AbortSignal.timeout(WAIT_MS);
        try {
            return await ask("downloadError", { id }, signal);
        }
        catch (error) {
            if (!signal.aborted)
                return messageOf(error);
        }
    }
    return null;
}
