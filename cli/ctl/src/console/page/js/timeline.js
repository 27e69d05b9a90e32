export const HISTORY_MS = 600_000;
/** Polls that are further apart, as while another view is open, are not consecutive. */
const GAP_MS = 20_000;
const EVENTS_MAX = 50;
export const requestRate = (before, now, seconds) => (now.requests + now.failed - before.requests - before.failed) / seconds;
export const failureRate = (before, now, seconds) => (now.failed - before.failed) / seconds;
/** The mean latency, or the age of a stuck fsync, which the counters do not include yet. */
export const syncMs = (before, now, _, { pendingSyncSeconds }) => {
    if (pendingSyncSeconds && pendingSyncSeconds >= 1)
        return 1000 * pendingSyncSeconds;
    return now.syncs > before.syncs
        ? (1000 * (now.syncSeconds - before.syncSeconds)) / (now.syncs - before.syncs)
        : null;
};
const CONDITIONS = {
    slow_disk: ["slow disk", "warn"],
    slow_links: ["slow network", "warn"],
    isolated: ["isolated", "bad"],
    no_leader: ["no leader", "bad"],
    disk_stalled: ["stalled disk", "bad"],
    disk_hung: ["hung disk", "bad"],
    quorum_hung: ["no quorum", "bad"],
    disk_low: ["low disk space", "warn"],
    disk_full: ["full disk", "bad"],
};
/** Returns nothing for a member whose process, disk and network work. */
export function faultOf({ isRejoining, isDenied, status, condition }) {
    if (isRejoining)
        return ["rejoining", "warn"];
    if (!status)
        return isDenied ? ["no permission", ""] : ["unreachable", "bad"];
    if (!condition || condition === "healthy")
        return undefined;
    return CONDITIONS[condition] ?? [condition.replaceAll("_", " "), "warn"];
}
export class Timeline {
    /** Newest first. */
    events = [];
    polls = [];
    term = 0;
    record(members, at) {
        const last = this.polls.at(-1);
        const add = (member, text, tone, isElection = false) => {
            if (!last)
                return;
            const event = { at, isLate: at - last.at > GAP_MS, isElection, member: member.name || member.id, text, tone };
            this.events = [event, ...this.events].slice(0, EVENTS_MAX);
        };
        for (const member of last?.members ?? []) {
            if (!members.some(({ id }) => id === member.id))
                add(member, "Removed from the cluster", "");
        }
        for (const member of members) {
            const before = last?.members.find(({ id }) => id === member.id);
            const fault = faultOf(member);
            if (!before)
                add(member, member.isRejoining ? "Rejoining with a new ID" : "Added to the cluster", "");
            else if (fault?.[0] === faultOf(before)?.[0])
                continue;
            else if (fault)
                add(member, ...fault);
            else
                add(member, before.isRejoining ? "Rejoined as a voter" : "Recovered", "good");
        }
        const leader = members.find((member) => member.isLeader);
        if (leader?.status && leader.status.term > this.term) {
            this.term = leader.status.term;
            add(leader, `Elected in term ${this.term}`, "", true);
        }
        this.polls = [...this.polls.filter((poll) => poll.at >= at - HISTORY_MS), { at, members }];
    }
    series(id, measure) {
        return this.polls.slice(1).map((poll, index) => {
            const previous = this.polls[index];
            const [before, now] = [previous, poll].map(({ members }) => members.find((member) => member.id === id));
            const elapsed = poll.at - previous.at;
            if (!before?.pulse || !now?.pulse || elapsed <= 0 || elapsed > GAP_MS)
                return { at: poll.at, value: null };
            const value = measure(before.pulse, now.pulse, elapsed / 1000, now);
            // A restart resets the counters.
            return { at: poll.at, value: value !== null && value >= 0 ? value : null };
        });
    }
}
