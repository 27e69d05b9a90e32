// The confirmation of a write to one key. The write is a compare-and-swap against the version in the diff.
import { ask, type Change, type Consent, isConflict, type Version } from "./api.js";
import type { Bytes } from "./bytes.js";
import { consentBoxes, NO_CONSENT } from "./consent.js";
import { confirmButton, conflictButtons, errorNotice, openDialog, show } from "./dialog.js";
import { button, type Child, fill, h, keyText } from "./dom.js";
import { state } from "./state.js";
import { languageOf, readable } from "./text.js";
import { differenceView } from "./value.js";

/** What the user wants to write. */
export interface Intent {
  label: "Save" | "Create" | "Delete" | "Restore";
  key: Bytes;
  /** The version that the user started from, or null if the key did not exist. */
  base: Version | null;
  /** `undefined` deletes the key. */
  value: Bytes | undefined;
  /** The lease to attach, or that of the restored version. With `undefined`, the key keeps its lease. */
  lease?: string | undefined;
}

/** An intent, applied to one version of the key. */
interface Proposal {
  before: Version | null;
  /** The lease after the write; empty for none. */
  lease: string;
  needs: Consent;
  /** Whether the write would do something, and has the consent that it needs. */
  canWrite: boolean;
}

/** Shows what `intent` changes, and writes it after a confirmation. `onClose` learns whether it was written. */
export function review(intent: Intent, onClose: (isWritten: boolean) => void = () => {}): void {
  const { label, key, value } = intent;
  let current = intent.base;
  let consent = NO_CONSENT;
  let hasConflict = false;
  let isWritten = false;
  let draws = 0;
  const conflict = h("p", { class: "notice bad", role: "alert", hidden: true, tabindex: -1 });
  const body = h("div", { class: "dialog-body" });
  const notice = errorNotice();
  const cancel = button("Cancel", () => dialog.close());
  const actions = h("div", { class: "actions" }, cancel);
  const dialog = openDialog([`${label} `, keyText(key, state.separator)], conflict, body, notice, actions);
  dialog.addEventListener("close", () => onClose(isWritten));
  void draw();

  /** Replaces the diff and the button together, so the button always writes what the diff shows. */
  async function draw(): Promise<void> {
    const number = ++draws;
    for (const old of actions.querySelectorAll("button")) old.disabled = old !== cancel;
    try {
      const proposal = await propose(intent, current, consent);
      const difference = await differenceView(proposal.before?.value, value);
      if (number !== draws) return;
      const isFirst = !body.hasChildNodes();
      const boxes = consentBoxes(proposal.needs, consent, (given) => {
        consent = given;
        void draw();
      });
      fill(body, warningsOf(intent, proposal.before), difference, leaseNote(intent, proposal), boxes);
      const kind = value === undefined || hasConflict ? "danger" : "main";
      const save = confirmButton(hasConflict ? `${label} anyway` : label, kind, () => write(proposal));
      save.disabled = !proposal.canWrite;
      fill(actions, hasConflict ? conflictButtons(save, cancel, label) : [cancel, save]);
      if (isFirst) save.focus();
    } catch (error) {
      show(notice, error);
    }
  }

  async function write({ before, lease }: Proposal): Promise<void> {
    notice.hidden = true;
    try {
      // A recreated cluster reuses revisions, so the transaction's comparison of the revision is not enough.
      const { version } = await ask("key", { key, revision: 0 });
      if (version?.value !== before?.value) return await showConflict();
      await ask("change", changeOf(key, value, lease, before));
      isWritten = true;
      dialog.close();
    } catch (error) {
      if (isConflict(error)) await showConflict().catch(() => show(notice, error));
      else show(notice, error);
    }
  }

  async function showConflict(): Promise<void> {
    current = (await ask("key", { key, revision: 0 })).version;
    hasConflict = true;
    consent = NO_CONSENT;
    show(
      conflict,
      current
        ? `Another client changed this key at revision ${current.modified}, so nothing was written. ` +
            "The diff below starts from the current value."
        : "Another client deleted this key, or its lease ended, so nothing was written.",
    );
    conflict.focus();
    await draw();
  }
}

/** Returns the request that replaces `before` with a value and a lease. */
export function changeOf(key: Bytes, value: Bytes | undefined, lease: string, before: Version | null): Change {
  // Naming a lease needs permission for all of its keys, and keeping one does not.
  return { key, value: value ?? null, seen: before?.modified ?? 0, lease: lease === before?.lease ? null : lease };
}

async function propose(intent: Intent, current: Version | null, consent: Consent): Promise<Proposal> {
  const { label, key, value, base } = intent;
  // Saving a key that has meanwhile been deleted also restores it.
  const pastLease = label === "Restore" ? intent.lease : !current && base?.lease ? base.lease : undefined;
  if (value !== undefined && pastLease !== undefined) {
    const { before, lease, needs, action } = await ask("previewRestore", { key, value, lease: pastLease, consent });
    return { before, lease, needs: action === "unchanged" ? NO_CONSENT : needs, canWrite: action === "write" };
  }
  const lease = intent.lease ?? current?.lease ?? "";
  return { before: current, lease, needs: NO_CONSENT, canWrite: value !== undefined || current !== null };
}

function warningsOf({ key, value }: Intent, before: Version | null): Child {
  const isJson = (bytes: Bytes | undefined) => languageOf(readable(bytes ?? "") ?? "") === "JSON";
  const warnings =
    value === undefined
      ? [key.endsWith(state.separator) && "This deletes one key. The other keys in the folder stay."]
      : [isJson(before?.value) && !isJson(value) && "The old value is valid JSON, but the new value is not."];
  return warnings.map((words) => words && h("p", { class: "notice warn" }, words));
}

function leaseNote({ value }: Intent, { before, lease }: Proposal): Child {
  const words = value !== undefined && describeLease(before, lease);
  return words && h("p", {}, words);
}

/** Describes what a write does to the key's lease. Returns an empty string if no lease is involved. */
export function describeLease(before: Version | null, lease: string): string {
  const old = before?.lease ?? "";
  if (old === lease) return lease && `The key keeps lease ${lease}.`;
  if (!lease) return `The key loses lease ${old}, and becomes permanent.`;
  return old ? `The key moves from lease ${old} to lease ${lease}.` : `The key is attached to lease ${lease}.`;
}
