#!/usr/bin/env bash
# Simulates whole members with their own async code: a fixed set of seeds, some of them twice. SEEDS sets how many.
# With FRESH set, as many seeds from there on as well.
set -euo pipefail
cd "$(dirname "$0")/../.."

seeds=${SEEDS:-180}
jobs=$(nproc)
began=$SECONDS
cargo sim-server run --seeds 0..1
cargo sim-server-test
echo "built in $((SECONDS - began)) s"
cargo sim-server run --seeds "0..$seeds" --jobs "$jobs"
# Seeds that have failed, in conditions that no scenario file can express.
regressions=(
    8000017  # Slow links in the final check of every service.
    10000058 # A snapshot leaves a follower no space to install it.
    10000096 # A stalled client shares its user with all others.
    10000129 # A replay outruns its compactions.
    10000143 # A lone member is ready before its tasks have started.
    10000159 # An isolated member's peers send no health reports.
    11000101 # Changes to users keep restarting a login.
    41000341 # A snapshot invalidates the token of an open watch stream.
    41000433 # A slow link delays a cancellation after its fault has ended.
    41000577 # A lone member is ready only once, before its tasks have started.
    41000746 # Tokens expire between two polls of the final state.
    41001313 # The proposal that ends a NOSPACE alarm is lost.
    51000163 # A client's first call observes an election.
    51000205 # An isolated member gets a serializable read that requires a leader.
    51000217 # A Rust client's only member rejoins as a learner.
    52000052 # A keep-alive stream opens on a member on which its token has expired.
    53000358 # One fsync outlasts the fault that slowed it.
    61000024 # Writes with an expired token queue for the rest of a prefix quota.
    62000937 # A segment from a slow link's fault blocks its connection for 16 s.
    65000127 # A client reuses the port of a black-holed connection.
    65000272 # A stalled client's renewals queue on a follower's link to the leader.
    65000406 # Changes to other users keep every login in a small proposal window.
    67000036 # An older member's lost write keeps the response memory of its user's other clients.
    69000015 # The usual latency alone makes a Rust client leave a healthy member.
    69000162 # A slow link delays a watch event beyond the time for convergence.
    69000294 # Deletes add tombstones to a full prefix.
    75000253 # Each slow login of the final checks lets the tokens for other members expire.
    76000051 # A compaction finishes in the middle of a replayed request.
    78000049 # Four calls exceed their share of a small queue that the noisy client has filled.
    80000790 # Each attempt after a change to roles waits again in a small proposal window.
    82000763 # A new leader's checkpoint is older than a follower's half-installed snapshot.
    83000275 # A stalled watcher delays an application's physical compaction.
    84000097 # Short timeouts keep moving a Rust client from a healthy member to a paused one.
    85000930 # A client's calls wait for a login that the proxy has sent to a paused member.
    86000449 # Timeouts within the usual latency move a Rust client to a learner and a paused member.
    86000477 # A keep-alive stream opens on a member that has restarted since the client's login.
    88000512 # A sole voter loses power before its new term is durable, and uses that term again.
)
for seed in "${regressions[@]}"; do
    cargo sim-server run --seeds "$seed..$((seed + 1))"
done
cargo sim-server run scenarios/ --seeds 0..2 --jobs "$jobs"
cargo sim-server check-determinism --seeds "0..$((seeds / 4))" --jobs "$jobs"
if [ -n "${FRESH:-}" ]; then
    cargo sim-server run --seeds "$FRESH..$((FRESH + seeds))" --jobs "$jobs"
fi
