// The cluster page during incidents on real members. If SHOTS names a directory, screenshots are saved there.
import assert from "node:assert/strict";
import { after, afterEach, test } from "node:test";
import type { Member } from "../src/api.js";
import { requestRate, Timeline } from "../src/timeline.js";
import {
  type Cluster,
  closeBrowser,
  endAll,
  folder,
  hangDisk,
  openPage,
  settings,
  startCluster,
  startConsole,
} from "./harness.js";

after(closeBrowser);
afterEach(endAll);

const quorate = settings()[0]!;
const skip = quorate.name !== "Quorate";

async function open(cluster: Cluster) {
  const { page, check } = await openPage(`${await startConsole(cluster)}#cluster`, {
    viewport: { width: 1280, height: 1400 },
  });
  page.setDefaultTimeout(60_000);
  const region = (name: string) => page.getByRole("region", { name, exact: true });
  const shows = (name: string, hasText: string | RegExp) => region(name).filter({ hasText }).waitFor();
  const shot = async (name: string) => {
    if (process.env.SHOTS) await page.screenshot({ path: `${process.env.SHOTS}/${name}.png` });
  };
  const close = async () => {
    check();
    await page.close();
  };
  return { page, region, shows, shot, close };
}

for (const setting of settings().filter(({ isTls }) => !isTls)) {
  test(`${setting.name}: the page outlives its only endpoint, and then the quorum`, async () => {
    const cluster = await startCluster({ ...setting, members: 3 });
    const { page, region, shows, shot, close } = await open(cluster);
    await shows("Fault tolerance", "Can lose 1 member");
    const transfer = region("Members").locator("tr", { hasText: /^one/ }).getByRole("button");
    if (await transfer.count()) {
      await transfer.click();
      await page.getByRole("button", { name: "Transfer leadership" }).click();
    }
    await shows("Members", "one leader");
    await shows("Requests", /\d\d:\d\d.*one \d/);
    if (setting.name === "etcd") await shows("Busiest prefixes", "does not report prefixes");
    if (setting.name === "etcd") await shows("What to do", /not checked.*etcd does not report them/);
    cluster.members[0]!.kill("SIGKILL");
    await shows("Recent events", /(two|three)Elected in term/);
    await shows("What to do", /one · Unreachable.*Connection refused/);
    await shows("Fault tolerance", "Cannot lose a member");
    await shows("Requests", "one no data");
    await shot(`failover-${setting.name}`);
    cluster.members[1]!.kill("SIGKILL");
    await shows("Health", "Unavailable");
    await shot(`no-quorum-${setting.name}`);
    cluster.members[2]!.kill("SIGKILL");
    await shows("Health", "Cannot query the cluster");
    await close();
  });
}

test("a member with a hung disk does not count toward the quorum", { skip }, async () => {
  const cluster = await startCluster({ ...quorate, members: 3 }, `--backup-dir=${folder()}`);
  const { shows, shot, close } = await open(cluster);
  await shows("Members", /Quorate \d+\.\d+/);
  await shows("Backup", /Up to date.* ago/);
  const tracer = await hangDisk(cluster.members[2]!);
  await shows("What to do", /three · (Hung|Stalled) disk/);
  await shows("Fault tolerance", "Cannot lose a member");
  await shot("hung-disk");
  tracer.kill("SIGKILL");
  await shows("Recent events", "threeRecovered");
  await shows("Fault tolerance", "Can lose 1 member");
  await close();
});

test("the prefix behind NOSPACE is named, as text", { skip }, async () => {
  const cluster = await startCluster(quorate, "--quota-backend-bytes=1000000");
  assert.throws(() => {
    for (let count = 0; count < 100; count++) cluster.ctl("put", "/<img>/status", "x".repeat(100_000));
  }, /database space exceeded/);
  const { page, shows, shot, close } = await open(cluster);
  await shows("Health", "Writes are rejected");
  await shows("What to do", "/<img>/ holds 100% of the data");
  await shows("Largest prefixes", "/<img>/");
  await shows("Busiest prefixes", "/<img>/");
  await shows("Top clients", "127.0.0.1");
  assert.equal(await page.locator("main img").count(), 0);
  await shot("nospace");
  await close();
});

const member = (fields: object) => ({ id: "a", name: "a", status: {}, ...fields }) as Member;

test("a rate has gaps for an outage, a restart and a pause in polling", () => {
  const timeline = new Timeline();
  const record = (requests: number | null, second: number) =>
    timeline.record([member({ pulse: requests && { requests, failed: 0 } })], 1000 * second);
  [10, 30, null, 50, 5, 6].forEach(record);
  record(900, 100);
  const values = timeline.series("a", requestRate).map(({ value }) => value);
  assert.deepEqual(values, [20, null, null, null, 1, null]);
});

test("a rejoin is recorded step by step", () => {
  const timeline = new Timeline();
  for (const fields of [{}, { status: null }, { id: "b", isRejoining: true }, { id: "b" }])
    timeline.record([member(fields)], 0);
  const texts = timeline.events.map(({ text }) => text).reverse();
  assert.deepEqual(texts, [
    "unreachable",
    "Removed from the cluster",
    "Rejoining with a new ID",
    "Rejoined as a voter",
  ]);
});
