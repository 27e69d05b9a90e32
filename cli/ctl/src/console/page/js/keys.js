// The Keys page: a sidebar with the search and the tree, and the selected key or folder.
import { bytesOf, textOf } from "./bytes.js";
import { h, keyText, update } from "./dom.js";
import { keyView, prefixActions } from "./keyview.js";
import { revisionPicker } from "./revision.js";
import { Search } from "./search.js";
import { canChange, go, state } from "./state.js";
import { setFilter } from "./status.js";
import { TreeView } from "./treeview.js";
const SHORTCUTS = [
    [["/"], "find keys"],
    [["↑", "↓", "←", "→"], "navigate the tree; Enter opens the selection"],
    [["*"], "expand all folders at this level"],
    [["e"], "edit the current key"],
    [["1", "…", "5"], "switch to Keys, Changes, Leases, Access or Cluster"],
];
export class KeysView {
    element;
    introduction = h("div", { class: "introduction" });
    tree = new TreeView((key) => go({ view: "keys", key }), (isEmpty) => update(this.introduction, isEmpty ? explainEmptiness() : explainNavigation()));
    search = new Search(this.tree);
    detail = h("div", { class: "detail" });
    /** The revision and the prefix filter that the sidebar shows. */
    sidebar;
    constructor() {
        const { search, tree } = this;
        const side = h("div", { class: "side" }, search.bar, revisionPicker(), search.results, tree.element);
        this.element = h("main", { class: "keys" }, side, this.detail);
    }
    /** Shows a key or a folder until `signal` aborts. The empty key shows the top level. */
    async show(key, signal) {
        const { revision, start } = state;
        if (this.sidebar?.revision !== revision || this.sidebar.start !== start) {
            this.sidebar = { revision, start };
            this.tree.reload();
            this.search.restart();
        }
        this.element.classList.toggle("has-detail", key !== "");
        this.detail.replaceChildren(key ? keyView(key, signal) : this.topLevel());
        this.detail.scrollTop = 0;
        if (key && !this.tree.hasFocus)
            await this.tree.reveal(key);
    }
    topLevel() {
        const filter = h("input", {
            class: "mono",
            value: textOf(state.start) ?? "",
            placeholder: "all keys",
            "aria-label": "Key prefix to show",
            spellcheck: "false",
            onchange: () => setFilter(bytesOf(filter.value)),
        });
        return h("section", { class: "welcome" }, this.introduction, h("div", { class: "bar" }, prefixActions(state.start)), h("label", { class: "field" }, "Show only keys with this prefix", filter), h("p", { class: "muted hint" }, "Set a prefix if your user does not have permission to read all keys."));
    }
}
function explainNavigation() {
    const rows = SHORTCUTS.map(([keys, effect]) => {
        const names = keys.map((name) => [h("kbd", {}, name), " "]);
        return h("tr", {}, h("td", {}, names), h("td", {}, effect));
    });
    return h("div", { class: "hint" }, h("h2", {}, "Select a key in the sidebar"), h("table", { class: "shortcuts" }, rows));
}
function explainEmptiness() {
    if (state.revision)
        return h("h2", {}, `No keys to show at revision ${state.revision}`);
    const { separator } = state.about;
    const example = `quoratectl put ${["", "app", "name"].join(separator)} shop`;
    return h("div", {}, h("h2", {}, state.start ? ["No key has the prefix ", keyText(state.start, state.separator)] : "This store is empty"), h("p", {}, "Keys appear here as soon as a client writes them, and ", h("code", {}, separator), " groups them into folders. ", canChange() && "Create a key, or import a file."), !state.start && h("p", { class: "muted" }, "From a terminal: ", h("code", {}, example)));
}
