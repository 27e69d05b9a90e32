// Maintenance operations, each behind a confirmation.
import { ask, type Cluster, type Maintenance, type Member } from "./api.js";
import { confirm } from "./dialog.js";
import { button, type Child, h, quoted } from "./dom.js";
import { canChange } from "./state.js";

export function transferLeadership(member: Member): void {
  maintain(
    ["Make ", quoted(member.name), " the leader"],
    "Writes pause during the leadership transfer, usually for much less than a second.",
    "Transfer leadership",
    { do: "lead", member: member.id },
  );
}

function maintain(title: Child, what: Child, label: string, work: Maintenance): void {
  confirm(title, what, label, () => ask("maintain", work));
}

export function maintenance({ members, alarms }: Cluster, lacksRoot: boolean): HTMLElement {
  if (!canChange())
    return h(
      "p",
      { class: "muted" },
      "Maintenance is unavailable while the console is read-only or shows a past revision.",
    );
  const revision = Math.max(0, ...members.map((member) => member.status?.revision ?? 0));
  const task = (title: string, what: string, ...buttons: Child[]) =>
    h(
      "div",
      { class: "card" },
      h("h3", {}, title, lacksRoot && [" ", h("span", { class: "badge warn" }, "needs the root role")]),
      h("p", { class: "muted" }, what),
      h("div", { class: "bar" }, buttons),
    );
  const compact = () =>
    maintain(
      `Compact up to revision ${revision}`,
      `Compaction permanently discards the key history before revision ${revision}. Current values are kept. ` +
        "Watches that have not reached this revision are canceled.",
      "Compact",
      { do: "compact", revision },
    );
  const defragment = (member: Member) =>
    maintain(
      ["Defragment ", quoted(member.name)],
      "An etcd member blocks all requests while it defragments, for about one second per 100 MB. Defragment one " +
        "member at a time, and the leader last. A Quorate member keeps serving requests.",
      "Defragment",
      { do: "defragment", member: member.id },
    );
  return h(
    "div",
    { class: "cards" },
    task(
      "Compact",
      `Discards the key history before the current revision (${revision}).`,
      button("Compact…", compact),
    ),
    task(
      "Defragment",
      "Returns unused space in the database file to the file system.",
      members
        .filter((member) => member.status)
        .map((member) => {
          const one = button("", () => defragment(member));
          one.append(quoted(member.name), "…");
          return one;
        }),
    ),
    alarms.length > 0 &&
      task(
        "Clear alarms",
        "Fix the cause first, or the alarms will be raised again.",
        button("Clear…", () =>
          maintain("Clear all alarms", "The members will accept writes again.", "Clear", { do: "disarm" }),
        ),
      ),
  );
}
