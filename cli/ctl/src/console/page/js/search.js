// The search of key names, whose results follow the store.
import { follow } from "./api.js";
import { bytesOf, foldCase, grouped } from "./bytes.js";
import { errorNotice } from "./dialog.js";
import { fill, h, keyText, update } from "./dom.js";
import { keepCurrent } from "./live.js";
import { addressOf, state } from "./state.js";
const FOUND_MAX = 500;
const TYPING_PAUSE_MS = 200;
export class Search {
    tree;
    bar;
    /** Replaces the tree while there is a query. */
    results = h("div", { class: "found", hidden: true });
    from = h("input", {
        type: "search",
        placeholder: "Find keys",
        "aria-label": "Find keys",
        "data-key": "/",
        spellcheck: "false",
        oninput: () => this.restartSoon(),
        onkeydown: (event) => this.leave(event),
    });
    to = h("input", {
        placeholder: "up to, exclusive",
        "aria-label": "End of the range",
        hidden: true,
        oninput: () => this.restartSoon(),
    });
    mode = h("select", { "aria-label": "Search mode", onchange: () => this.restartSoon() }, h("option", { value: "text" }, "containing"), h("option", { value: "prefix" }, "beginning with"), h("option", { value: "range" }, "from … to"));
    timer;
    searching = new AbortController();
    constructor(tree) {
        this.tree = tree;
        this.bar = h("div", { class: "bar search" }, this.mode, this.from, this.to);
    }
    restart() {
        this.searching.abort();
        this.searching = new AbortController();
        const isOn = this.from.value !== "";
        this.results.hidden = !isOn;
        this.tree.element.hidden = isOn;
        if (isOn)
            this.run(this.searching.signal);
        else
            this.tree.draw();
    }
    restartSoon() {
        clearTimeout(this.timer);
        this.to.hidden = this.mode.value !== "range";
        this.timer = setTimeout(() => this.restart(), TYPING_PAUSE_MS);
    }
    leave(event) {
        if (event.key === "Escape") {
            this.from.value = "";
            this.restart();
            this.tree.element.focus();
        }
        else if (event.key === "ArrowDown") {
            (this.results.hidden ? this.tree.element : this.results.querySelector("a"))?.focus();
            event.preventDefault();
        }
    }
    run(signal) {
        const isText = this.mode.value === "text";
        const query = {
            within: state.start,
            from: isText ? "" : bytesOf(this.from.value),
            to: this.mode.value === "range" ? bytesOf(this.to.value) : null,
            text: isText ? this.from.value : "",
            revision: state.revision,
            // The extra match shows whether the list is complete.
            limit: FOUND_MAX + 1,
        };
        const folded = foldCase(bytesOf(query.text));
        const isAffectedBy = ({ key, kind }) => {
            if (kind === "changed")
                return false;
            if (isText)
                return foldCase(key).includes(folded);
            if (query.to === null)
                return key.startsWith(query.from);
            return key >= query.from && (query.to === "" || key < query.to);
        };
        const notice = errorNotice();
        const status = h("p", { class: "muted", role: "status" }, "Searching…");
        const list = h("ul", { onkeydown: moveFocus });
        fill(this.results, notice, status, list);
        let hasFinished = false;
        const load = async () => {
            const keys = [];
            await follow("search", query, signal, (found) => {
                keys.push(...found.keys);
                // A repeated search keeps the old list until it has the new one.
                if (hasFinished && !found.done)
                    return;
                hasFinished = found.done;
                update(list, keys.slice(0, FOUND_MAX).map(itemOf));
                status.textContent = progressOf(found, keys.length);
            });
        };
        void keepCurrent(load, notice, signal, { prefix: state.start, isAffectedBy });
    }
}
function itemOf(key) {
    const link = h("a", { href: addressOf({ view: "keys", key }) }, keyText(key, state.separator));
    return h("li", { "data-id": key }, link);
}
function progressOf({ done, searched, total }, count) {
    if (count > FOUND_MAX)
        return `Showing the first ${FOUND_MAX} matches`;
    return done ? `${count} found` : `${count} found in ${grouped(searched)} of ${grouped(total)} keys…`;
}
function moveFocus(event) {
    const item = event.target.closest("li");
    const next = { ArrowDown: item?.nextElementSibling, ArrowUp: item?.previousElementSibling }[event.key];
    if (!next)
        return;
    next.querySelector("a").focus();
    event.preventDefault();
}
