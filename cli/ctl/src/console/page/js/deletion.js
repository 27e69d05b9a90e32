// The dialog that deletes all keys under a prefix.
import { ask, isConflict, isRejected } from "./api.js";
import { bytesOf, shellWord } from "./bytes.js";
import { confirmButton, conflictButtons, errorNotice, messageOf, openDialog, show } from "./dialog.js";
import { button, fill, h, keyText } from "./dom.js";
import { plural, sentence } from "./format.js";
import { state } from "./state.js";
export function deletePrefix(prefix) {
    const notice = errorNotice();
    const body = h("div", { class: "dialog-body" }, h("p", { class: "muted" }, "Counting the keys…"));
    const cancel = button("Cancel", () => dialog.close());
    const actions = h("div", { class: "actions" }, cancel);
    const dialog = openDialog(["Delete all keys under ", keyText(prefix, state.separator)], body, notice, actions);
    void count();
    async function count() {
        try {
            const shown = await ask("previewDelete", { prefix });
            notice.hidden = true;
            fill(body, describe(shown));
            const label = `Delete ${plural(shown.count, "key")}`;
            fill(actions, cancel, shown.count > 0 && confirmButton(label, "danger", () => run(shown)));
        }
        catch (error) {
            show(notice, error);
        }
    }
    async function run(shown) {
        notice.hidden = true;
        try {
            const deleted = await ask("deletePrefix", shown);
            finish(describeResult(shown, deleted));
        }
        catch (error) {
            // The browser resends a request if its connection closes, so the delete can conflict with itself.
            const isUnknown = isConflict(error) ? !(await hasKeys()) : !isRejected(error);
            if (isUnknown)
                return finish(describeUnknown(shown, error));
            show(notice, sentence(messageOf(error)));
            if (isConflict(error))
                fill(actions, conflictButtons(button("Count again", count), cancel, "Delete"));
        }
    }
    function hasKeys() {
        return ask("previewDelete", { prefix }).then(({ count }) => count > 0, () => false);
    }
    function finish(result) {
        fill(body, result);
        // Only this dialog shows the undo command, so a double-click must not close it.
        const done = confirmButton("Done", "", () => dialog.close());
        fill(actions, done, h("span", { class: "gap" }));
    }
}
function describe({ count, keys, revision }) {
    if (!count)
        return h("p", {}, "No key has this prefix.");
    const omitted = count - keys.length;
    return [
        h("p", {}, "This deletes ", h("b", {}, plural(count, "key")), " in one transaction, including subfolders:"),
        h("ul", { class: "plain-list card" }, keys.map((key) => h("li", {}, keyText(key, state.separator))), omitted > 0 && h("li", { class: "muted" }, `… and ${plural(omitted, "more key")}`)),
        h("p", { class: "muted" }, `Nothing is deleted if a key under this prefix has been added, changed or deleted since revision ${revision}.`),
    ];
}
function describeResult(shown, { count, revision }) {
    return [
        h("p", { class: "notice", role: "status" }, `Deleted ${plural(count, "key")} at revision ${revision}.`, count < shown.count && ` Another client deleted ${plural(shown.count - count, "key")} at the same time.`),
        describeUndo(undoCommand(shown.prefix, [`--rev=${revision - 1}`, `--unchanged-since=${revision}`])),
    ];
}
function describeUnknown({ prefix, revision }, error) {
    const cause = isConflict(error) ? "The keys changed after they were counted." : sentence(messageOf(error));
    return [
        h("p", { class: "notice bad", role: "alert" }, `${cause} The keys may have been deleted, so check the folder.`),
        describeUndo(undoCommand(prefix, [`--rev=${revision}`])),
    ];
}
function describeUndo(words) {
    const command = words.map((word, index) => [index > 0 && " ", h("span", {}, word)]);
    const copy = button("Copy", async () => {
        await navigator.clipboard.writeText(words.join(" "));
        copy.textContent = "Copied";
    });
    const flag = (name) => h("code", {}, name);
    return [
        h("p", {}, "To undo the delete, run the following command, with the TLS flags that you passed to the console:"),
        h("div", { class: "card command" }, h("code", {}, command), copy),
        h("p", { class: "muted" }, ["After a compaction, it needs ", flag("--backup"), ". "], ["Keys with a lease need ", flag("--with-leases"), ", or ", flag("--make-permanent"), " if the lease is gone."], words.includes("--") && [" Add flags before ", flag("--"), "."]),
    ];
}
function undoCommand(prefix, revisionFlags) {
    const { endpoints, user } = state.about;
    const flags = [`--endpoints=${endpoints.join(",")}`, ...(user ? [`--user=${user}`] : [])].map(bytesOf);
    // An argument cannot contain a zero byte. A shorter prefix selects the same keys, because of the revisions.
    const [argument = ""] = prefix.split("\0");
    // Flags that the user appends after `--` would count as arguments.
    const words = ["undo", "--prefix", ...revisionFlags, ...(argument.startsWith("-") ? ["--"] : []), argument];
    // quoratectl rejects a flag whose environment variable is also set.
    const env = ["env", "-u", "ETCDCTL_ENDPOINTS", ...(user ? ["-u", "ETCDCTL_USER"] : [])];
    return [...env, "quoratectl", ...flags, ...words].map(shellWord);
}
