// The cluster page: polls the cluster and lays out the panels.
import { ask } from "./api.js";
import { h, quoted } from "./dom.js";
import { capitalized, clock } from "./format.js";
import { maintenance } from "./maintenance.js";
import { eventsPanel, membersPanel } from "./members.js";
import { actions, summary, tile } from "./overview.js";
import { plot } from "./plot.js";
import { state } from "./state.js";
import { failureRate, requestRate, syncMs, Timeline } from "./timeline.js";
import { clientsPanel, loadPanel, SpacePanel } from "./usage.js";
import { note } from "./widgets.js";
const POLL_INTERVAL_MS = 2000;
/** Kept while other views are shown. */
const timeline = new Timeline();
export function clusterView() {
    const content = h("div", {}, h("p", { class: "muted" }, "Loading…"));
    const view = h("main", { class: "page cluster" }, content);
    let render = () => [];
    const redraw = () => update(content, render());
    const space = new SpacePanel(redraw);
    void (async () => {
        do {
            // Members are sampled at the start of a poll, however long a faulty one delays its end.
            const at = Date.now();
            try {
                const cluster = await ask("cluster", {});
                timeline.record(cluster.members, at);
                render = () => draw(cluster, at, space);
                space.observe(cluster.members);
            }
            catch (error) {
                const reason = quoted(capitalized(error.message));
                render = () => [
                    title("", at),
                    tile("Health", ["bad", "Cannot query the cluster", reason]),
                    eventsPanel([], timeline),
                ];
            }
            redraw();
            await new Promise((resolve) => setTimeout(resolve, POLL_INTERVAL_MS));
        } while (view.isConnected);
    })();
    return view;
}
function draw(cluster, at, space) {
    const { members } = cluster;
    const elections = timeline.events.filter((event) => event.isElection && !event.isLate).map((event) => event.at);
    const chart = (title, unit, measure) => {
        const series = members.map(({ id, name }) => ({ name: name || id, points: timeline.series(id, measure) }));
        return plot(title, unit, series, at, elections);
    };
    return [
        title(cluster.id, at),
        summary(cluster),
        actions(cluster, space.summary),
        membersPanel(members, timeline),
        h("div", { class: "cards" }, chart("Requests", "per second", requestRate), chart("Failed requests", "per second", failureRate), chart("WAL fsync latency", "milliseconds", syncMs)),
        h("div", { class: "cards pair" }, clientsPanel(members), loadPanel(cluster)),
        h("div", { class: "cards pair" }, eventsPanel(members, timeline), space.draw(members)),
        h("h2", {}, "Maintenance"),
        maintenance(cluster),
    ];
}
function title(id, at) {
    return h("div", { class: "bar" }, h("h2", {}, "Cluster"), h("span", { class: "muted mono" }, id), h("span", { class: "gap" }), note(`Quorate console ${state.about.version} · updated ${clock(at)}`));
}
/** Changes only the nodes that differ, so that focus, selection and scroll positions survive a poll. */
function update(parent, children) {
    while (parent.childNodes.length > children.length)
        parent.lastChild.remove();
    children.forEach((child, index) => {
        const old = parent.childNodes[index];
        if (!old)
            parent.appendChild(child);
        else if (old.cloneNode().isEqualNode(child.cloneNode()) && !(child instanceof HTMLButtonElement)) {
            update(old, [...child.childNodes]);
        }
        else {
            // A button is always replaced, because its listener refers to the latest poll.
            const keepsFocus = old === document.activeElement && old.isEqualNode(child);
            old.replaceWith(child);
            if (keepsFocus)
                child.focus({ preventScroll: true });
        }
    });
}
