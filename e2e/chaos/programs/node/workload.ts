// Exercises the etcd3 package with its default balancing, retries and watch resumption. The
// workload sends every write once, so any duplicate comes from the library.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { parseArgs } from "node:util";
import { Etcd3, type IOptions } from "etcd3";

const PREFIX = "/workload/data/";
const TIMEOUT_MS = 2000;
const PAUSE_MS = 200;
const ERROR_PAUSE_MS = 500;
const LEASE_TTL_SECONDS = 3;
const CHECK_TIMEOUT_MS = 20_000;
const CHECK_TTL_SECONDS = 60;

const counts = { rounds: 0, events: 0, leases: 0 };

function connect(timeoutMs: number): Etcd3 {
  const { ETCD_ENDPOINTS, ETCD_USERNAME, ETCD_PASSWORD, ETCD_CACERT, ETCD_CERT, ETCD_KEY } = process.env;
  if (!ETCD_ENDPOINTS) {
    console.error("Set ETCD_ENDPOINTS to comma-separated client URLs");
    process.exit(2);
  }
  const callOptions = (call: { isStream: boolean }): { deadline?: number } =>
    call.isStream ? {} : { deadline: Date.now() + timeoutMs };
  const options: IOptions = { hosts: ETCD_ENDPOINTS.split(","), defaultCallOptions: callOptions };
  if (ETCD_USERNAME) {
    options.auth = { username: ETCD_USERNAME, password: ETCD_PASSWORD ?? "", callOptions };
  }
  if (ETCD_CACERT) {
    options.credentials = {
      rootCertificate: readFileSync(ETCD_CACERT),
      certChain: ETCD_CERT ? readFileSync(ETCD_CERT) : undefined,
      privateKey: ETCD_KEY ? readFileSync(ETCD_KEY) : undefined,
    };
  }
  return new Etcd3(options);
}

/** Puts a value, and appends it to a list with a compare-and-swap. */
async function write(client: Etcd3, value: number): Promise<void> {
  await client.put(`${PREFIX}latest`).value(value);
  const key = `${PREFIX}list`;
  const current = (await client.get(key).exec()).kvs.at(0);
  await client
    .if(key, "Mod", "==", Number(current?.mod_revision ?? 0))
    .then(client.put(key).value(`${current?.value ?? ""} ${value}`))
    .commit();
  counts.rounds++;
}

/** Lists the prefix and follows it until the library gives up, as it does after a compaction. */
async function watch(client: Etcd3): Promise<void> {
  const list = await client.getAll().prefix(PREFIX).exec();
  const start = BigInt(list.header.revision) + 1n;
  const watcher = client.watch().prefix(PREFIX).startRevision(start.toString()).watcher();
  watcher.on("data", (response) => {
    counts.events += response.events.length;
  });
  watcher.on("disconnected", (error) => console.error(String(error)));
  await new Promise((_, reject) => watcher.on("error", reject));
}

/** Holds a key under a new lease until the library reports that the lease is lost. */
async function register(client: Etcd3): Promise<void> {
  const lease = client.lease(LEASE_TTL_SECONDS);
  const lost = new Promise<Error>((resolve) => lease.on("lost", resolve));
  try {
    await lease.put("/workload/member").value("up");
    counts.leases++;
    throw await lost;
  } finally {
    lease.release();
  }
}

/** Runs the steps that README.md lists under "Checks". */
async function check(client: Etcd3, key: string): Promise<void> {
  const { header } = await client.put(key).value("created");
  const watcher = client.watch().key(key).startRevision(header.revision).watcher();
  const events: string[] = [];
  watcher.on("put", (kv) => events.push(`PUT ${kv.value}`));
  const deleted = new Promise((resolve) => watcher.on("delete", resolve));
  const lease = client.lease(CHECK_TTL_SECONDS, { autoKeepAlive: false });
  const { succeeded } = await client
    .if(key, "Value", "==", "created")
    .then(client.put(key).value("leased").lease(await lease.grant()))
    .commit();
  assert(succeeded, "The transaction's comparison failed");
  assert.equal(Number((await lease.keepaliveOnce()).TTL), CHECK_TTL_SECONDS);
  await lease.revoke();
  await deleted;
  assert.deepEqual(events, ["PUT created", "PUT leased"]);
}

async function repeat(step: (round: number) => Promise<void>): Promise<never> {
  for (let round = 1; ; round++) {
    try {
      await step(round);
    } catch (error) {
      console.error(String(error));
      await sleep(ERROR_PAUSE_MS);
    }
    await sleep(PAUSE_MS);
  }
}

const { values } = parseArgs({ options: { duration: { type: "string", default: "6" }, check: { type: "string" } } });
if (values.check !== undefined) {
  await check(connect(CHECK_TIMEOUT_MS), values.check);
  process.exit(0);
}
const seconds = Number(values.duration);
if (Number.isNaN(seconds)) {
  console.error("Usage: node-workload [--duration SECONDS | --check KEY]");
  process.exit(2);
}
const client = connect(TIMEOUT_MS);
void repeat((round) => write(client, round));
void repeat(() => watch(client));
void repeat(() => register(client));
await sleep(seconds * 1000);
console.log(`${counts.rounds} rounds, ${counts.events} events, ${counts.leases} leases`);
process.exit(0);
