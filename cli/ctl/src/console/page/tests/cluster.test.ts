// The cluster page during incidents on real members. If SHOTS names a directory, screenshots are saved there.
import assert from "node:assert/strict";
import { after, afterEach, test } from "node:test";
import { setTimeout } from "node:timers/promises";
import type { Recording, Sample } from "../src/api.js";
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

async function open(cluster: Cluster, hash = "#cluster") {
  const { page, check } = await openPage(`${await startConsole(cluster)}${hash}`, {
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
    await shows("Peer links", setting.name === "etcd" ? /(connected.*){6}/ : /(upRTT.*){6}/);
    assert.equal(await page.getByText("only while this page is open").count(), setting.name === "etcd" ? 1 : 0);
    if (setting.name === "etcd") await shows("Busiest prefixes", "does not report prefixes");
    if (setting.name === "etcd") await shows("What to do", /not checked.*etcd does not report them/);
    if (setting.name === "etcd") await shows("Members", /(not fully checked.*){3}/);
    const term = Number(/Term (\d+)/.exec(await region("Members").innerText())![1]);
    cluster.members[0]!.kill("SIGKILL");
    // The list also has the elections from before the page was opened.
    const earlier = Array.from({ length: term }, (_, index) => index + 1).join("|");
    await region("Recent events")
      .locator("tr", { hasText: new RegExp(`(two|three)Elected in term (?!(${earlier})$)`) })
      .first()
      .waitFor();
    await shows("What to do", /one · Unreachable.*Connection refused/);
    await shows("Fault tolerance", "Cannot lose a member");
    await shows("Requests", "one no data");
    await shows("Recent events", /two(Cannot connect to|Disconnected from) one/);
    await shot(`failover-${setting.name}`);
    cluster.members[1]!.kill("SIGKILL");
    await shows("Health", "Unavailable");
    await shot(`no-quorum-${setting.name}`);
    cluster.members[2]!.kill("SIGKILL");
    await shows("Health", "Cannot query the cluster");
    await shows("Recent events", /Elected in term/);
    await close();
  });
}

/** Waits until the member at `url` has recorded a sample that satisfies `isWanted`. */
async function recorded(url: string, isWanted: (sample: Sample, index: number) => boolean): Promise<void> {
  const history = async () => (await (await fetch(`${url}/debug/history`)).json()) as Recording;
  while (!(await history()).samples.some(isWanted)) await setTimeout(200);
}

const linksUp = ({ links }: Sample) => links.filter((link) => "probeMs" in link && link.probeMs !== null).length;

test("a page opened after a one-way partition shows its direction and start", {
  skip,
  timeout: 120_000,
}, async () => {
  const cluster = await startCluster({ ...quorate, members: 3, hasRelays: true });
  await Promise.all(cluster.urls.map((url) => recorded(url, (sample) => linksUp(sample) === 2)));
  // The third member can connect to the others, but they cannot connect to it.
  cluster.relays[2]!.setBlocked(true);
  await recorded(cluster.urls[0]!, (sample, index) => index > 1 && linksUp(sample) === 1);
  const { region, shows, shot, close } = await open(cluster);
  const link = (from: string, column: number, hasText: RegExp) => {
    const row = region("Peer links").locator("tr", { hasText: `From ${from}` });
    return row.locator("td").nth(column).filter({ hasText }).waitFor();
  };
  // The columns are sorted by name: one, three, two.
  for (const from of ["one", "two"]) await link(from, 1, /^cannot connect/);
  for (const column of [0, 2]) await link("three", column, /^up/);
  await link("one", 2, /^up/);
  await shows("Recent events", /\doneCannot connect to three.*Started/);
  await shows("What to do", "one, two · Broken peer link: it cannot reach member three");
  await shot("one-way");
  cluster.relays[2]!.setBlocked(false);
  await shows("Recent events", "oneReconnected to three");
  await shows("Peer links", /(upRTT.*){6}/);
  await close();
});

test("a page opened without a quorum shows the time before", { skip, timeout: 120_000 }, async () => {
  const cluster = await startCluster({ ...quorate, members: 3 });
  const url = cluster.urls[0]!;
  await recorded(url, () => true);
  cluster.ctl("put", "/a", "1");
  await recorded(url, (sample) => sample.succeeded > 0 && sample.hasLeader);
  for (const member of cluster.members.slice(1)) member.kill("SIGKILL");
  await recorded(url, (sample) => sample.succeeded > 0 && !sample.hasLeader);
  const { region, shows, shot, close } = await open(cluster, "");
  await shows("Health", "Unavailable");
  await shows("Recent events", /one(No leader|Isolated).*oneStarted/);
  await shows("Peer links", /From one–down.*down/);
  await region("Request latency").locator("polyline").first().waitFor({ state: "attached" });
  await shot("opened-without-quorum");
  await close();
});

test("a console that cannot log in without a quorum opens the cluster page", { skip }, async () => {
  const cluster = await startCluster({ ...quorate, members: 3, hasUsers: true });
  for (const member of cluster.members.slice(1)) member.kill("SIGKILL");
  const flags = cluster.flags.filter((it) => !it.includes("-timeout"));
  const { shows, close } = await open({ ...cluster, flags }, "");
  await shows("Health", "Cannot query the cluster");
  await close();
});

test("a finding that passes check health is a warning, and every badge fits", { skip }, async () => {
  const cluster = await startCluster(
    quorate,
    "--quota-backend-bytes=1000000",
    "--advertise-client-urls=http://127.0.0.1:0",
  );
  for (let count = 0; count < 9; count++) cluster.ctl("put", "/status", "x".repeat(95_000));
  const { page, region, shows, shot, close } = await open(cluster);
  // On a busy machine, a pause or a slow fsync can fail the check for a minute.
  page.setDefaultTimeout(180_000);
  await shows("What to do", /warningone · Storage quota almost full.*not checkedone · Advertised client URL/);
  await shows("Health", "No check failed");
  const overflow = await region("What to do").evaluate(
    (panel) => [...panel.querySelectorAll(".badge")].filter((badge) => badge.scrollWidth > badge.clientWidth).length,
  );
  assert.equal(overflow, 0);
  await shot("warning");
  await close();
});

test("the history is shown without a login", { skip }, async () => {
  const cluster = await startCluster({ ...quorate, hasUsers: true });
  const { shows, close } = await open({ ...cluster, flags: cluster.flags.filter((it) => !it.startsWith("--user")) });
  await shows("Health", /Cannot query the cluster.*check health.*pass --user/);
  await shows("Recent events", /127\.0\.0\.1:\d+Started/);
  await close();
});

test("a stalled poll does not leave the last verdict on the page", { skip }, async () => {
  const { page, shows, close } = await open(await startCluster(quorate));
  await shows("Fault tolerance", "1 of 1 voter working");
  await page.route("**/api/cluster", () => {});
  await shows("Health", "no response from quoratectl ui");
  await close();
});

test("a member with a hung disk does not count toward the quorum", { skip }, async () => {
  const cluster = await startCluster({ ...quorate, members: 3 }, `--backup-dir=${folder()}`);
  const { shows, shot, close } = await open(cluster);
  await shows("Members", /Quorate \d+\.\d+/);
  await shows("Backup", /Up to date.* ago/);
  const tracer = await hangDisk(cluster.members[2]!);
  await shows("What to do", /three · (Hung|Stalled) disk/);
  await shows("Fault tolerance", "Cannot lose a member");
  await shows("Recent events", /three(Hung|Stalled) disk/);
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
