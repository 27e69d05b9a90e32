// The dialog that deletes all keys under a prefix.
import { ask, type Deleted, type DeletePreview, isConflict } from "./api.js";
import { type Bytes, bytesOf, shellWord } from "./bytes.js";
import { confirmButton, conflictButtons, errorNotice, messageOf, openDialog, show } from "./dialog.js";
import { button, type Child, fill, h, keyText } from "./dom.js";
import { plural, sentence } from "./format.js";
import { state } from "./state.js";

export function deletePrefix(prefix: Bytes): void {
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
    } catch (error) {
      show(notice, error);
    }
  }

  async function run(shown: DeletePreview) {
    notice.hidden = true;
    try {
      const deleted = await ask("deletePrefix", shown);
      fill(body, describeResult(shown, deleted));
      // The user may have closed the dialog while the request was in flight.
      if (!dialog.isConnected) document.body.appendChild(dialog).showModal();
      // Only this dialog shows the undo command, so a double-click must not close it.
      fill(
        actions,
        confirmButton("Done", "", () => dialog.close()),
        h("span", { class: "gap" }),
      );
    } catch (error) {
      show(notice, sentence(messageOf(error)));
      if (isConflict(error)) fill(actions, conflictButtons(button("Count again", count), cancel, "Delete"));
    }
  }
}

function describe({ count, keys, revision }: DeletePreview): Child {
  if (!count) return h("p", {}, "No key has this prefix.");
  const omitted = count - keys.length;
  return [
    h("p", {}, "This deletes ", h("b", {}, plural(count, "key")), " in one transaction, including subfolders:"),
    h(
      "ul",
      { class: "plain-list card" },
      keys.map((key) => h("li", {}, keyText(key, state.separator))),
      omitted > 0 && h("li", { class: "muted" }, `… and ${plural(omitted, "more key")}`),
    ),
    h(
      "p",
      { class: "muted" },
      `Nothing is deleted if a key under this prefix has been added, changed or deleted since revision ${revision}.`,
    ),
  ];
}

function describeResult(shown: DeletePreview, { count, revision }: Deleted): Child {
  const words = undoCommand(shown.prefix, revision);
  const command = words.map((word, index) => [index > 0 && " ", h("span", {}, word)]);
  const copy = button("Copy", async () => {
    await navigator.clipboard.writeText(words.join(" "));
    copy.textContent = "Copied";
  });
  const flag = (name: string) => h("code", {}, name);
  return [
    h(
      "p",
      { class: "notice", role: "status" },
      `Deleted ${plural(count, "key")} at revision ${revision}.`,
      count < shown.count && ` Another client deleted ${plural(shown.count - count, "key")} at the same time.`,
    ),
    h("p", {}, "To undo this, run the following command, with the TLS flags that you passed to the console:"),
    h("div", { class: "card command" }, h("code", {}, command), copy),
    h(
      "p",
      { class: "muted" },
      ["After a compaction, it needs ", flag("--backup"), ". "],
      ["Keys with a lease need ", flag("--with-leases"), ", or ", flag("--make-permanent"), " if the lease is gone."],
    ),
  ];
}

function undoCommand(prefix: Bytes, revision: number): string[] {
  const { endpoints, user } = state.about;
  const flags = [`--endpoints=${endpoints.join(",")}`, ...(user ? [`--user=${user}`] : [])].map(bytesOf);
  // An argument cannot contain a zero byte. A shorter prefix selects the same keys, because of the revisions.
  const [argument = ""] = prefix.split("\0");
  const words = ["undo", "--prefix", `--rev=${revision - 1}`, `--unchanged-since=${revision}`, "--", argument];
  return ["quoratectl", ...flags, ...words].map(shellWord);
}
