// The members as they are now, their last minutes, and their maintenance.
import { ask } from "./api.js";
import { grouped, size } from "./bytes.js";
import { confirm, trouble } from "./dialog.js";
import { button, h, quoted } from "./dom.js";
import { plot } from "./plot.js";
import { canChange } from "./state.js";
const PAUSE_MS = 2000;
const SAMPLES_MAX = 90;
/** A sync that takes longer on average makes writes slow; etcd's own advice. */
const SLOW_SYNC_MS = 10;
/** Kept while other views are shown. */
const samples = new Map();
export function clusterView() {
    const place = h("div", {}, h("p", { class: "muted" }, "Loading…"));
    const view = h("main", { class: "page" }, place);
    void (async () => {
        do {
            try {
                const cluster = await ask("cluster", {});
                const at = performance.now();
                for (const { id, pulse } of cluster.members) {
                    if (pulse)
                        samples.set(id, [...(samples.get(id) ?? []), { at, pulse }].slice(-SAMPLES_MAX - 1));
                }
                place.replaceChildren(...draw(cluster));
            }
            catch (error) {
                place.replaceChildren(trouble(error));
            }
            await new Promise((resolve) => setTimeout(resolve, PAUSE_MS));
        } while (view.isConnected);
    })();
    return view;
}
function draw(cluster) {
    const { members, alarms } = cluster;
    const answering = members.filter((member) => member.status);
    const latest = Math.max(0, ...answering.map((member) => member.status.index));
    const slow = members.filter((member) => syncMs(member.id) > SLOW_SYNC_MS);
    const notices = [
        ...members
            .filter((member) => member.error)
            .map((member) => ["bad", [quoted(member.name || member.id), ": ", quoted(member.error)]]),
        ...alarms.map((alarm) => ["bad", `Alarm ${alarm.kind} on member ${alarm.member}`]),
        ...slow.map((member) => [
            "warn",
            [quoted(member.name), ` has a slow disk: WAL fsync takes ${syncMs(member.id).toFixed(0)} ms on average`],
        ]),
    ];
    const names = ["Member", "Version", "Database", "Applied index", "Lag", "WAL fsync", "Memory", ""];
    const isPlotted = members.some((member) => (samples.get(member.id)?.length ?? 0) > 1);
    return [
        h("div", { class: "bar" }, h("h2", {}, "Cluster"), h("span", { class: "muted mono" }, cluster.id)),
        ...notices.map(([kind, words]) => h("p", { class: `notice ${kind}` }, words)),
        !notices.length &&
            h("p", { class: "notice" }, `${members.length === 1 ? "The member is" : `All ${members.length} members are`} reachable. No alarms are active.`),
        h("div", { class: "wide card" }, h("table", {}, h("tr", {}, names.map((name) => h("th", {}, name))), members.map((member) => row(member, latest)))),
        isPlotted &&
            h("div", { class: "cards plots" }, plot("Requests", "/s", rates(members, (pulse) => pulse.requests + pulse.failed), SAMPLES_MAX), plot("Failed requests", "/s", rates(members, (pulse) => pulse.failed), SAMPLES_MAX), plot("WAL fsync latency", "ms", means(members), SAMPLES_MAX)),
        h("h2", {}, "Maintenance"),
        maintenance(cluster),
    ].filter((child) => child instanceof HTMLElement);
}
function row(member, latest) {
    const { status, pulse } = member;
    const badge = member.isLeader
        ? h("span", { class: "badge good" }, "leader")
        : member.isLearner && h("span", { class: "badge" }, "learner");
    const name = [
        h("b", {}, quoted(member.name || "(not started)")),
        " ",
        badge,
        h("div", { class: "muted mono" }, member.urls.join(" ")),
    ];
    if (!status)
        return h("tr", {}, h("td", {}, name), h("td", { colspan: 7 }, h("span", { class: "badge bad" }, "unreachable")));
    const behind = latest - status.applied;
    const quota = status.quota ? ` of ${size(status.quota)}` : "";
    const sync = syncMs(member.id);
    const move = () => maintain(["Make ", quoted(member.name), " the leader"], "Writes pause during the leadership transfer, usually for much less than a second.", "Transfer leadership", { do: "lead", member: member.id });
    return h("tr", {}, h("td", {}, name), h("td", {}, status.version), h("td", {}, `${size(status.size)}${quota}`, h("div", { class: "muted" }, `${size(status.sizeInUse)} in use`)), h("td", {}, grouped(status.applied), h("div", { class: "muted" }, `term ${status.term}`)), h("td", {}, behind > 0 ? h("span", { class: behind > 1000 ? "badge warn" : "" }, `${grouped(behind)} entries`) : "0"), h("td", {}, sync ? `${sync.toPrecision(2)} ms` : "–"), h("td", {}, pulse?.memory ? size(pulse.memory) : "–"), h("td", {}, h("div", { class: "bar" }, h("a", { class: "button", href: `file/snapshot/${member.id}.db`, download: true }, "Snapshot"), canChange() && !member.isLeader && !member.isLearner && button("Make leader…", move))));
}
/** Milliseconds that a sync has taken of late, or since the member began. */
function syncMs(id) {
    const [first, last] = [samples.get(id)?.[0]?.pulse, samples.get(id)?.at(-1)?.pulse];
    if (!first || !last?.syncs)
        return 0;
    const syncs = last.syncs - first.syncs;
    return syncs > 0 ? (1000 * (last.syncSeconds - first.syncSeconds)) / syncs : (1000 * last.syncSeconds) / last.syncs;
}
function lines(members, value) {
    return members.map(({ id, name }) => {
        const some = samples.get(id) ?? [];
        // A member that has begun anew counts from zero.
        return { name, values: some.slice(1).map((sample, place) => Math.max(0, value(some[place], sample))) };
    });
}
function rates(members, sum) {
    return lines(members, (before, now) => (1000 * (sum(now.pulse) - sum(before.pulse))) / (now.at - before.at));
}
function means(members) {
    return lines(members, ({ pulse: before }, { pulse: now }) => {
        const syncs = now.syncs - before.syncs;
        return syncs > 0 ? (1000 * (now.syncSeconds - before.syncSeconds)) / syncs : 0;
    });
}
function maintain(title, what, label, work) {
    confirm(title, what, label, () => ask("maintain", work));
}
function maintenance({ members, alarms }) {
    if (!canChange())
        return h("p", { class: "muted" }, "Maintenance is unavailable while the console is read-only or shows a past revision.");
    const revision = Math.max(0, ...members.map((member) => member.status?.revision ?? 0));
    const task = (title, what, ...buttons) => h("div", { class: "card" }, h("h3", {}, title), h("p", { class: "muted" }, what), h("div", { class: "bar" }, buttons));
    const compact = () => maintain(`Compact up to revision ${revision}`, `Compaction permanently discards the key history before revision ${revision}. Current values are kept. ` +
        "Watches that have not reached this revision are canceled.", "Compact", { do: "compact", revision });
    const defragment = (member) => maintain(["Defragment ", quoted(member.name)], "An etcd member blocks all requests while it defragments, for about one second per 100 MB. Defragment one " +
        "member at a time, and the leader last. A Quorate member keeps serving requests.", "Defragment", { do: "defragment", member: member.id });
    return h("div", { class: "cards" }, task("Compact", `Discards the key history before the current revision (${revision}).`, button("Compact…", compact)), task("Defragment", "Returns unused space in the database file to the file system.", members
        .filter((member) => member.status)
        .map((member) => {
        const one = button("", () => defragment(member));
        one.append(quoted(member.name), "…");
        return one;
    })), alarms.length > 0 &&
        task("Clear alarms", "Fix the cause first, or the alarms will be raised again.", button("Clear…", () => maintain("Clear all alarms", "The members will accept writes again.", "Clear", { do: "disarm" }))));
}
