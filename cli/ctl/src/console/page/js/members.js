import { grouped, size } from "./bytes.js";
import { button, h, quoted } from "./dom.js";
import { downloadLink } from "./download.js";
import { faultOf } from "./events.js";
import { capitalized, duration, milliseconds, plural } from "./format.js";
import { transferLeadership } from "./maintenance.js";
import { canChange } from "./state.js";
import { syncMs } from "./timeline.js";
import { cells, meter, note, panel, table } from "./widgets.js";
const COLUMNS = ["Member", "Condition", "Version", "Database", "Disk room", "Raft lag", "WAL fsync", "Memory", ""];
export function membersPanel(members, timeline, lacksRoot) {
    const committed = Math.max(0, ...members.map((member) => member.status?.index ?? 0));
    const term = members.find((member) => member.isLeader)?.status?.term;
    const rows = members.map((member) => row(member, committed, timeline));
    return panel("Members", term && `Term ${term}`, table("members", COLUMNS, rows), lacksRoot && note("Snapshots and leadership transfers need the root role, which your user does not have."));
}
function row(member, committed, timeline) {
    const { status, memory, diskRoom, uptimeSeconds } = member;
    const name = [
        h("b", { title: `ID ${member.id}` }, quoted(member.name || "(not started)")),
        " ",
        member.isLeader && h("span", { class: "badge accent" }, "leader"),
        member.isLearner && h("span", { class: "badge" }, "learner"),
        member.urls.map((url) => note(quoted(url))),
    ];
    const [label, tone] = conditionOf(member);
    const condition = [
        h("span", { class: `badge ${tone}` }, label),
        uptimeSeconds !== null && note(`up ${duration(uptimeSeconds)}`),
    ];
    if (!status) {
        const reason = h("td", { colspan: COLUMNS.length - 2, class: "muted" }, quoted(capitalized(member.error)));
        return h("tr", {}, cells(name, condition), reason);
    }
    const sync = timeline.current(member.id, syncMs);
    const canLead = canChange() && !member.isLeader && !member.isLearner && !faultOf(member);
    const quota = status.quota > 0 && [
        h("span", { class: "muted" }, ` of ${size(status.quota)}`),
        fullness(status.size / status.quota),
    ];
    return h("tr", { "data-id": member.id }, cells(name, condition, member.isQuorate
        ? [`Quorate ${member.quorateVersion ?? ""}`, note(`etcd API ${status.version}`)]
        : `etcd ${memory === null ? "API " : ""}${status.version}`, [size(status.size), quota, status.sizeInUse < 0.9 * status.size && note(`${size(status.sizeInUse)} in use`)], diskRoom === null ? "–" : [size(diskRoom), fullness(status.size / (status.size + diskRoom))], [grouped(Math.max(0, committed - status.applied)), note(`index ${grouped(status.applied)}`)], !sync ? "–" : sync < 1000 ? milliseconds(sync) : h("span", { class: "badge bad" }, duration(sync / 1000)), memory ? size(memory) : "–", [
        canLead && button("Make leader…", () => transferLeadership(member)),
        downloadLink("Snapshot", `file/snapshot/${member.id}.db`),
    ]));
}
function conditionOf(member) {
    const { findings, verdict } = member;
    const fault = faultOf(member);
    if (verdict === "unhealthy") {
        const problems = findings.filter((finding) => !finding.isWarning);
        return [fault?.[0] ?? plural(problems.length, "problem"), "bad"];
    }
    if (verdict === "warning")
        return [fault?.[0] ?? plural(findings.length, "warning"), "warn"];
    return fault ?? (verdict === "healthy" ? ["healthy", "good"] : ["not fully checked", ""]);
}
function fullness(ratio) {
    return meter(ratio, ratio >= 0.95 ? "bad" : ratio >= 0.8 ? "warn" : "");
}
