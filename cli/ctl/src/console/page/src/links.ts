// The state of the link between each pair of members, in each direction.
import { type Child, h, quoted } from "./dom.js";
import { milliseconds } from "./format.js";
import { isConsecutive, type Reading, type Timeline } from "./timeline.js";
import { cells, note, panel, type Tone, table } from "./widgets.js";

/** What one member knows about its link to a peer. An unknown field is absent. */
export interface LinkView {
  /** Whether anything has arrived from the peer since the previous sample. */
  receives?: boolean;
  /** Whether the peer responded to the last probe of its peer URL. */
  connects?: boolean;
  probeMs?: number | null;
  /** The only field for a member without a history. It does not tell the directions apart. */
  isActive?: boolean;
}

export function linkView(before: Reading | undefined, now: Reading, peer: string): LinkView {
  const find = (reading: Reading) => reading.links.find((link) => link.peer === peer);
  const link = find(now);
  if (!link) return {};
  if ("isActive" in link) return { isActive: link.isActive };
  // A link that is new in this sample may not have been probed yet.
  const earlier = isConsecutive(before, now) && find(before);
  if (!earlier || "isActive" in earlier) return {};
  const { receivedBytes, probeMs } = link;
  return { receives: receivedBytes !== earlier.receivedBytes, connects: probeMs !== null, probeMs };
}

type LinkState = [label: string, tone: Tone, detail: string];

/** Combines the views of both ends into the state of the direction from `sender` to `receiver`. */
export function linkState(sender: LinkView, receiver: LinkView): LinkState {
  // The receiver opens the stream that carries heartbeats. If it cannot, the sender still delivers
  // Raft messages over its own connections, and the link is silent only while it has none to send.
  const isIdle = sender.connects && receiver.connects === false;
  if (receiver.receives === false && !isIdle) return ["down", "bad", "nothing arrives"];
  if (sender.connects === false) {
    return receiver.receives ? ["cannot connect", "warn", "messages still arrive"] : ["down", "bad", "no response"];
  }
  if (receiver.receives || sender.connects) {
    return ["up", "good", sender.probeMs == null ? "" : `RTT ${milliseconds(sender.probeMs)}`];
  }
  const reports = [sender.isActive, receiver.isActive];
  if (reports.includes(false)) return ["disconnected", "bad", "direction unknown"];
  return [reports.includes(true) ? "connected" : "unknown", "", ""];
}

function currentState(timeline: Timeline, from: string, to: string): LinkState {
  const view = (id: string, peer: string) => {
    const latest = timeline.latest(id);
    return latest ? linkView(...latest, peer) : {};
  };
  return linkState(view(from, to), view(to, from));
}

export function linksPanel(timeline: Timeline): HTMLElement {
  const ids = timeline.members();
  if (ids.length < 2) return panel("Peer links", "", h("p", { class: "muted" }, "The cluster has no peers."));
  const state = (from: string, to: string) => currentState(timeline, from, to);
  const cell = (from: string, to: string): Child => {
    if (from === to) return h("span", { class: "muted" }, "–");
    const [label, tone, detail] = state(from, to);
    return [h("span", { class: `badge ${tone}` }, label), note(detail || "\u00a0")];
  };
  const name = (id: string) => quoted(timeline.nameOf(id));
  const rows = ids.map((from) =>
    h("tr", {}, h("th", { scope: "row" }, "From ", name(from)), cells(...ids.map((to) => cell(from, to)))),
  );
  const isDown = (from: string, to: string) => timeline.latest(from) && state(from, to)[0] === "down";
  const isCutBothWays = ids.some((from) => ids.some((to) => isDown(from, to) && isDown(to, from)));
  return panel(
    "Peer links",
    "",
    table("links", ["", ...ids.map((id) => ["To ", name(id)])], rows),
    isCutBothWays && note("Packet loss in one direction stops TCP in both. Check the network both ways."),
  );
}
