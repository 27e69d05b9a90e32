// Measures the page before a million keys: node build/tests/million.js [Quorate|etcd]
import type { CDPSession } from "playwright-core";
import { closeBrowser, endAll, openBrowser, openPage, settings, startCluster, startConsole } from "./harness.js";

const FOLDERS = 100;
const KEYS = 10_000;

/** What a page's objects take after a collection, and what its process has. */
async function memory(session: CDPSession): Promise<number> {
  await session.send("HeapProfiler.collectGarbage");
  const { metrics } = await session.send("Performance.getMetrics");
  return metrics.find(({ name }) => name === "JSHeapUsedSize")!.value;
}

for (const setting of settings().filter(({ name }) => name === (process.argv[2] ?? name) && !name.includes("TLS"))) {
  const cluster = await startCluster(setting, "--max-txn-ops=20000", "--max-request-bytes=20000000");
  const endpoint = cluster.flags[0]!.replace("--endpoints=", "");
  const base64 = (text: string) => Buffer.from(text).toString("base64");
  for (let folder = 0; folder < FOLDERS; folder++) {
    const put = (_: unknown, key: number) => {
      const name = `/fleet/region-${String(folder).padStart(3, "0")}/device-${String(key).padStart(5, "0")}`;
      return { requestPut: { key: base64(name), value: base64(`{"serial":${key},"state":"ready"}`) } };
    };
    const body = JSON.stringify({ success: Array.from({ length: KEYS }, put) });
    const answer = await fetch(`${endpoint}/v3/kv/txn`, { method: "POST", body });
    if (!answer.ok) throw new Error(await answer.text());
  }
  const address = await startConsole(cluster);
  await openBrowser();
  const began = performance.now();
  const { page, check } = await openPage(address);
  await page.getByRole("treeitem", { name: "region-000/" }).waitFor();
  const first = performance.now() - began;
  const session = await page.context().newCDPSession(page);
  await session.send("Performance.enable");
  const opened: number[] = [];
  for (const folder of ["region-001/", "region-002/", "region-003/"]) {
    const row = page.getByRole("treeitem", { name: folder });
    await row.waitFor();
    opened.push(
      // Measured in the page: from the click to the frame that shows the last row there is room for.
      await row.evaluate(async (row) => {
        const began = performance.now();
        const space = document.querySelector<HTMLElement>(".space")!;
        const height = space.offsetHeight;
        (row as HTMLElement).click();
        while (space.offsetHeight < height + 10_000 * 26) await new Promise(requestAnimationFrame);
        return performance.now() - began;
      }),
    );
    await page.getByRole("treeitem", { name: folder }).click();
  }
  const all = performance.now();
  await page.getByRole("tree").press("Home");
  await page.getByRole("tree").press("ArrowDown");
  await page.getByRole("tree").press("ArrowDown");
  await page.getByRole("tree").press("*");
  await page.waitForFunction(
    () => document.querySelector(".tree")!.getAttribute("data-rows") === "1000102",
    undefined,
    { timeout: 120_000 },
  );
  const took = performance.now() - all;
  await page.getByRole("tree").press("End");
  await page.getByRole("treeitem", { name: "device-09999" }).waitFor();
  const heap = await memory(session);
  check();
  console.log(
    `${setting.name}: first view ${first.toFixed(0)} ms, folders of 10,000 keys ${opened.map((ms) => ms.toFixed(0)).join(", ")} ms, ` +
      `all open after ${(took / 1000).toFixed(1)} s, then ${(heap / 1e6).toFixed(0)} MB in the page`,
  );
  await closeBrowser();
  endAll();
}
process.exit(0);
