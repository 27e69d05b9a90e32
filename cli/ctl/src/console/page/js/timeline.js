export const HISTORY_MS = 3_600_000;
/** Samples that are further apart, as around a pause of the member, are not consecutive. */
export const GAP_MS = 20_000;
export const requestRate = (before, now, seconds) => (now.succeeded + now.failed - before.succeeded - before.failed) / seconds;
export const failureRate = (before, now, seconds) => (now.failed - before.failed) / seconds;
/** The last latency bucket holds the requests that took longer than this. */
export const LATENCY_MS_MAX = 8192;
/** The upper bound of the bucket that holds the 99th percentile. The last bucket counts as twice its lower bound. */
export const latencyMs = (before, now) => {
    const counts = now.latency.map((count, bucket) => count - (before.latency[bucket] ?? 0));
    let rank = 0.99 * counts.reduce((sum, count) => sum + count, 0);
    for (const [bucket, count] of counts.entries()) {
        if (count > 0 && rank <= count)
            return 2 ** bucket;
        rank -= count;
    }
    return null;
};
/** The mean latency, or the age of a stuck fsync, which the counters do not include yet. */
export const syncMs = (before, now) => {
    if (now.pendingSyncSeconds >= 1)
        return 1000 * now.pendingSyncSeconds;
    return now.syncs > before.syncs
        ? (1000 * (now.syncSeconds - before.syncSeconds)) / (now.syncs - before.syncs)
        : null;
};
export function isConsecutive(before, now) {
    return before?.run === now.run && now.sampledAt - before.sampledAt <= GAP_MS;
}
export class Timeline {
    tracks = new Map();
    /** The first poll, and each one that differs from its predecessor. Oldest first. */
    polls = [];
    polledAt = 0;
    names = new Map();
    /** Adds the response to a request for samples that was sent at `at`. */
    addRecordings(recordings, at) {
        for (const track of this.tracks.values())
            track.isCurrent = false;
        for (const { member, endpoint, isScraped, startedAt, now, samples } of recordings) {
            const readings = this.tracks.get(member)?.readings ?? [];
            const last = readings.at(-1);
            for (const sample of samples) {
                if (last?.run === startedAt && sample.at <= last.sampledAt)
                    continue;
                readings.push({ ...sample, at: at + sample.at - now, sampledAt: sample.at, run: startedAt, isScraped });
            }
            this.tracks.set(member, { endpoint, isCurrent: true, readings });
        }
        for (const track of this.tracks.values()) {
            track.readings = track.readings.filter((reading) => reading.at >= at - HISTORY_MS);
        }
    }
    addPoll(members, at) {
        for (const { id, name } of members)
            if (name)
                this.names.set(id, name);
        const key = (members) => members.map((it) => [it.id, !it.status, it.isDenied, it.isRejoining, it.isLeader && it.status?.term]).join();
        const last = this.polls.at(-1);
        if (!last || key(last.members) !== key(members))
            this.polls.push({ at, previousAt: this.polledAt, members });
        while (this.polls[1] && this.polls[1].at < at - HISTORY_MS)
            this.polls.shift();
        this.polledAt = at;
    }
    /** Returns the time of the newest sample from each endpoint, on the sampler's clock. */
    cursors() {
        const tracks = [...this.tracks.values()];
        return Object.fromEntries(tracks.map(({ endpoint, readings }) => [endpoint, readings.at(-1)?.sampledAt ?? 0]));
    }
    /** Returns the IDs of the members. Without a member list, they come from the samples. */
    members() {
        const listed = this.polls.at(-1)?.members;
        if (listed)
            return listed.map(({ id }) => id);
        const peers = [...this.tracks.values()].flatMap(({ readings }) => readings.at(-1)?.links ?? []);
        const ids = new Set([...this.tracks.keys(), ...peers.map(({ peer }) => peer)]);
        return [...ids].sort((a, b) => this.nameOf(a).localeCompare(this.nameOf(b)));
    }
    nameOf(id) {
        return this.names.get(id) ?? this.tracks.get(id)?.endpoint.replace(/^https?:\/\//, "") ?? id;
    }
    /** Returns the member's last two readings, unless it has stopped responding. */
    latest(id) {
        const track = this.tracks.get(id);
        const now = track?.readings.at(-1);
        return track?.isCurrent && now ? [track.readings.at(-2), now] : undefined;
    }
    current(id, measure) {
        const latest = this.latest(id);
        return latest ? measured(measure, ...latest) : null;
    }
    series(id, measure) {
        const readings = this.tracks.get(id)?.readings ?? [];
        return readings.map((now, index) => ({ at: now.at, value: measured(measure, readings[index - 1], now) }));
    }
}
function measured(measure, before, now) {
    return isConsecutive(before, now) ? measure(before, now, (now.sampledAt - before.sampledAt) / 1000) : null;
}
