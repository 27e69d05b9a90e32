// The state of the link between each pair of members, in each direction.
import { h, quoted } from "./dom.js";
import { milliseconds } from "./format.js";
import { isConsecutive } from "./timeline.js";
import { cells, note, panel, table } from "./widgets.js";
export function linkView(before, now, peer) {
    const find = (reading) => reading.links.find((link) => link.peer === peer);
    const link = find(now);
    if (!link)
        return {};
    if ("isActive" in link)
        return { isActive: link.isActive };
    // A link that is new in this sample may not have been probed yet.
    const earlier = isConsecutive(before, now) && find(before);
    if (!earlier || "isActive" in earlier)
        return {};
    const { receivedBytes, probeMs } = link;
    return { receives: receivedBytes !== earlier.receivedBytes, connects: probeMs !== null, probeMs };
}
/** Combines the views of both ends into the state of the direction from `sender` to `receiver`. */
export function linkState(sender, receiver) {
    // The receiver opens the stream that carries heartbeats. If it cannot, the sender still delivers
    // Raft messages over its own connections, and the link is silent only while it has none to send.
    const isIdle = sender.connects && receiver.connects === false;
    if (receiver.receives === false && !isIdle)
        return ["down", "bad", "nothing arrives"];
    if (sender.connects === false) {
        return receiver.receives ? ["cannot connect", "warn", "messages still arrive"] : ["down", "bad", "no response"];
    }
    if (receiver.receives || sender.connects) {
        return ["up", "good", sender.probeMs == null ? "" : `RTT ${milliseconds(sender.probeMs)}`];
    }
    const reports = [sender.isActive, receiver.isActive];
    if (reports.includes(false))
        return ["disconnected", "bad", "direction unknown"];
    return [reports.includes(true) ? "connected" : "unknown", "", ""];
}
function currentState(timeline, from, to) {
    const view = (id, peer) => {
        const latest = timeline.latest(id);
        return latest ? linkView(...latest, peer) : {};
    };
    return linkState(view(from, to), view(to, from));
}
export function linksPanel(timeline) {
    const ids = timeline.members();
    if (ids.length < 2)
        return panel("Peer links", "", h("p", { class: "muted" }, "The cluster has no peers."));
    const state = (from, to) => currentState(timeline, from, to);
    const cell = (from, to) => {
        if (from === to)
            return h("span", { class: "muted" }, "–");
        const [label, tone, detail] = state(from, to);
        return [h("span", { class: `badge ${tone}` }, label), note(detail || "\u00a0")];
    };
    const name = (id) => quoted(timeline.nameOf(id));
    const rows = ids.map((from) => h("tr", {}, h("th", { scope: "row" }, "From ", name(from)), cells(...ids.map((to) => cell(from, to)))));
    const isDown = (from, to) => timeline.latest(from) && state(from, to)[0] === "down";
    const isCutBothWays = ids.some((from) => ids.some((to) => isDown(from, to) && isDown(to, from)));
    return panel("Peer links", "", table("links", ["", ...ids.map((id) => ["To ", name(id)])], rows), isCutBothWays && note("Packet loss in one direction stops TCP in both. Check the network both ways."));
}
