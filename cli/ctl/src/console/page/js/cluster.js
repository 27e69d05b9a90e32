// The cluster page: polls the cluster and lays out the panels.
import { ask, poll } from "./api.js";
import { button, h, quoted, update } from "./dom.js";
import { eventsOf, eventsPanel } from "./events.js";
import { capitalized, clock, compact, milliseconds } from "./format.js";
import { linksPanel } from "./links.js";
import { maintenance } from "./maintenance.js";
import { membersPanel } from "./members.js";
import { actions, summary, tile } from "./overview.js";
import { plot } from "./plot.js";
import { state } from "./state.js";
import { failureRate, HISTORY_MS, LATENCY_MS_MAX, latencyMs, requestRate, syncMs, Timeline, } from "./timeline.js";
import { clientsPanel, loadPanel, SpacePanel } from "./usage.js";
import { note } from "./widgets.js";
const POLL_INTERVAL_MS = 2000;
/** Members take a sample every 5 s. For etcd, each request is a scrape, which is not free. */
const SAMPLES_INTERVAL_MS = 3000;
const SPANS_MS = [60_000, 300_000, 900_000, HISTORY_MS];
/** Kept while other views are shown. */
const timeline = new Timeline();
/** The length of the charts' time axis. Until the user chooses one, it fits the data. */
let chosenSpan;
export function clusterView() {
    const content = h("div", {}, h("p", { class: "muted" }, "Loading…"));
    const view = h("main", { class: "page cluster" }, content);
    let render = () => [];
    const redraw = () => update(content, render());
    const space = new SpacePanel(redraw);
    let lacksRoot = false;
    let isRoleChecked = false;
    // The check needs a quorum, so the page does not wait for it.
    const checkRole = async () => {
        isRoleChecked = true;
        try {
            lacksRoot = await ask("lacksRoot", {});
            redraw();
        }
        catch {
            isRoleChecked = false;
        }
    };
    const pollCluster = async (at) => {
        try {
            const cluster = await poll("cluster", {});
            timeline.addPoll(cluster.members, at);
            render = () => draw(cluster, at, space, lacksRoot, redraw);
            if (!isRoleChecked)
                void checkRole();
            space.observe(cluster.members);
        }
        catch (error) {
            const reason = quoted(capitalized(error.message.replace(/\.$/, "")));
            render = () => [
                title("", at),
                tile("Health", ["bad", "Cannot query the cluster", [reason, ". ", leaderHint(), nextStep()]]),
                history(redraw),
            ];
        }
    };
    const pollSamples = async (at) => {
        // If quoratectl is gone, the other poll reports that.
        timeline.addRecordings(await poll("recordings", { after: timeline.cursors() }).catch(() => []), at);
    };
    const repeat = async (step, intervalMs) => {
        for (;;) {
            await new Promise((resolve) => setTimeout(resolve, intervalMs));
            if (!view.isConnected)
                return;
            await step(Date.now());
            redraw();
        }
    };
    void (async () => {
        // The first poll discovers the members. After that, neither loop waits for the other.
        await pollCluster(Date.now());
        redraw();
        void repeat(pollCluster, POLL_INTERVAL_MS);
        await pollSamples(Date.now());
        redraw();
        void repeat(pollSamples, SAMPLES_INTERVAL_MS);
    })();
    return view;
}
function draw(cluster, at, space, lacksRoot, redraw) {
    const { members } = cluster;
    return [
        title(cluster.id, at),
        summary(cluster),
        actions(cluster, space.summary),
        membersPanel(members, timeline, lacksRoot),
        history(redraw),
        h("div", { class: "cards pair" }, clientsPanel(members), loadPanel(cluster)),
        space.draw(members),
        h("h2", {}, "Maintenance"),
        maintenance(cluster, lacksRoot),
    ];
}
/** Draws the panels that need only samples, and so neither a quorum nor a login. */
function history(redraw) {
    const now = Date.now();
    const events = eventsOf(timeline, now);
    const oldest = Math.min(now, ...[...timeline.tracks.values()].map(({ readings }) => readings[0]?.at ?? now));
    const span = chosenSpan ?? SPANS_MS.find((span) => oldest >= now - span) ?? HISTORY_MS;
    const elections = events.filter((event) => event.isElection && !event.isLate).map((event) => event.at);
    const ids = timeline.members();
    const chart = (title, unit, measure, format = compact, legend = format) => {
        const series = ids.map((id) => {
            const value = timeline.current(id, measure);
            const absent = h("span", { class: "muted" }, timeline.latest(id) ? "–" : "no data");
            const current = value === null ? absent : h("b", {}, legend(value));
            return { name: timeline.nameOf(id), points: timeline.series(id, measure), current };
        });
        return plot(title, unit, format, series, { now, span, elections });
    };
    const choose = (option) => () => {
        chosenSpan = option;
        redraw();
    };
    const spans = SPANS_MS.map((option) => button(`${option / 60_000} min`, choose(option), { "aria-pressed": `${option === span}` }));
    const scraped = ids.filter((id) => timeline.latest(id)?.[1].isScraped).map((id) => timeline.nameOf(id));
    const limit = scraped.length > 0 && ["Recorded only while this page is open: ", quoted(scraped.join(", "))];
    return h("div", { class: "sampled" }, h("div", { class: "cards pair" }, linksPanel(timeline), eventsPanel(events, timeline)), h("div", { class: "bar spans" }, note(limit), h("span", { class: "gap" }), spans), h("div", { class: "cards pair" }, chart("Requests", "per second, including failed ones", requestRate), chart("Failed requests", "per second", failureRate), chart("Request latency", "99th percentile of reads and writes", latencyMs, milliseconds, latencyBound), chart("WAL fsync latency", "mean", syncMs, milliseconds)));
}
function latencyBound(ms) {
    return ms > LATENCY_MS_MAX ? `> ${milliseconds(LATENCY_MS_MAX)}` : `≤ ${milliseconds(ms)}`;
}
/** Explains a failure to list the members, if the samples show a likely cause. */
function leaderHint() {
    const samples = timeline.members().flatMap((id) => timeline.latest(id)?.[1] ?? []);
    const isLeaderless = samples.length > 0 && samples.every((sample) => !sample.hasLeader);
    return isLeaderless ? "No member that responds has a leader, and a login needs one. " : "";
}
function nextStep() {
    const login = !state.about.user && [" If authentication is enabled, pass ", h("code", {}, "--user"), "."];
    return ["For a diagnosis, run ", h("code", {}, "quoratectl check health"), ".", login];
}
function title(id, at) {
    return h("div", { class: "bar" }, h("h2", {}, "Cluster"), h("span", { class: "muted mono" }, id), h("span", { class: "gap" }), note(`Quorate console ${state.about.version} · updated ${clock(at)}`));
}
