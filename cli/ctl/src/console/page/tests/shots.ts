// Pictures of every view, for whoever changes how they look: node build/tests/shots.js FOLDER
import { readFileSync } from "node:fs";
import { closeBrowser, endAll, openPage, settings, startCluster, startConsole } from "./harness.js";

const DESKTOP = { width: 1280, height: 820 };
const PHONE = { width: 390, height: 780 };

const out = process.argv[2] ?? ".";
const setting = settings()[Number(process.argv[3] ?? 1)]!;
const cluster = await startCluster(setting);
const { ctl } = cluster;
const put = (key: string, value: string, ...more: string[]) => ctl("put", ...more, "--", key, value);
const address = await startConsole(cluster);
const { page, check } = await openPage(address, { viewport: DESKTOP });
const shot = async (name: string) => {
  await page.waitForTimeout(500);
  await page.screenshot({ path: `${out}/${name}.png` });
};
const shotAtBothWidths = async (name: string) => {
  await shot(name);
  await page.setViewportSize(PHONE);
  await shot(`narrow-${name}`);
  await page.setViewportSize(DESKTOP);
};
await page.getByText("This store is empty").waitFor();
await shotAtBothWidths("empty");
const lease = /lease (\w+)/.exec(ctl("lease", "grant", "3600"))![1]!;
put(
  "/shop/settings.yaml",
  "title: Shop # shown on top\nlimits:\n  items: 10\n  users:\n  - name: ann\n    admin: true\n",
);
for (let price = 1; price < 6; price++)
  put(
    "/shop/prices/tea",
    JSON.stringify({ price, currency: "EUR", tags: ["hot", "green"], stock: { berlin: 12, lyon: price * 3 } }),
  );
put("/shop/server.toml", '[server]\nport = 8080\nhost = "0.0.0.0"\n\n[log]\nlevel = "info"\n');
put("/shop/<script>alert(1)</script>", "<img src=x onerror=alert(1)>");
put("/shop/\u202eabc\u0007", "שלום \u202e control \u0007");
put("/shop/שלום/עולם", "שלום");
for (const name of ["ann", "bob", "eve"])
  put(`/shop/sessions/${name}`, `{"since":"2026-01-0${name.length}"}`, `--lease=${lease}`);
ctl("role", "add", "shop");
ctl("role", "grant-permission", "shop", "readwrite", "/shop/", "--prefix");
ctl("role", "grant-permission", "shop", "read", "/fleet/limits");
ctl("user", "add", "ann:x");
ctl("user", "grant-role", "ann", "shop");
for (const holder of ["node-a", "node-b", "node-c"]) {
  const id = /lease (\w+)/.exec(ctl("lease", "grant", holder === "node-a" ? "60" : "90"))![1]!;
  put(`/jobs/nightly/${id.replace(/^0+/, "")}`, holder, `--lease=${id}`);
}
const pod = readFileSync("tests/kubernetes/pod.bin");
await fetch(`${address}api/change`, {
  method: "POST",
  body: JSON.stringify({ key: "/registry/pods/shop/web-1", value: pod.toString("latin1"), seen: 0 }),
});
await page.reload();
const open = async (hash: string, name: string, wait: string) => {
  await page.evaluate((hash) => {
    location.hash = hash;
  }, hash);
  await page.locator(wait).first().waitFor();
  await shot(name);
};
await page.locator(".row").first().waitFor();
await shot("welcome");
await open(`#keys=${encodeURIComponent("/shop/prices/tea")}`, "key", ".difference");
await open(`#keys=${encodeURIComponent("/shop/settings.yaml")}`, "yaml", ".versions");
await open(`#keys=${encodeURIComponent("/registry/pods/shop/web-1")}`, "pod", ".versions");
await open(`#keys=${encodeURIComponent("/shop/")}`, "folder", "text=This folder contains");
await shotAtBothWidths("folder");
await page.getByRole("button", { name: "Delete folder" }).click();
await page.getByText("This deletes").waitFor();
await shotAtBothWidths("delete");
put("/shop/late", "");
await page.getByRole("button", { name: /Delete \d+ keys/ }).click();
await page.getByRole("button", { name: "Count again" }).waitFor();
await shotAtBothWidths("delete-conflict");
await page.keyboard.press("Escape");
put("/old/key", "");
await open(`#keys=${encodeURIComponent("/old/")}`, "old", "text=This folder contains 1 key");
await page.getByRole("button", { name: "Delete folder" }).click();
await page.getByRole("button", { name: "Delete 1 key" }).click();
await page.getByText("To undo this").waitFor();
await shotAtBothWidths("deleted");
await page.evaluate(() => {
  location.hash = `#keys=${encodeURIComponent("/shop/prices/tea")}`;
});
await page.getByRole("button", { name: "Edit" }).click();
await page
  .getByRole("textbox", { name: "Value" })
  .fill('{"price":7,"currency":"EUR","tags":["hot"],"stock":{"berlin":12,"lyon":15}}');
await shot("edit");
await page.getByRole("button", { name: "Review" }).click();
await page.locator("dialog .difference").waitFor();
await shot("review");
put("/shop/prices/tea", '{"price":6}');
await page.getByRole("button", { name: "Save" }).click();
await page.getByRole("button", { name: "Save anyway" }).waitFor();
await shotAtBothWidths("conflict");
await page.getByRole("button", { name: "Save anyway" }).click();
await page.locator("dialog").waitFor({ state: "detached" });
put("/shop/prices/coffee", '{"price":3}');
await open("#changes", "changes", "details");
await page.locator("details").nth(1).locator("time").click();
await shot("changes");
await open("#leases", "leases", "table");
await shotAtBothWidths("leases");
await open("#access", "access", "table");
await page.getByLabel("User").selectOption("ann");
await page.getByLabel("Key to check").fill("/shop/prices/tea");
await shot("access");
await open("#cluster", "cluster", "table");
for (let i = 0; i < 30; i++) put(`/load/${i}`, "x");
await page.waitForTimeout(5000);
await shot("cluster");
await page.setViewportSize(PHONE);
await shot("narrow-cluster");
await open("#keys", "narrow-tree", ".row");
await open(`#keys=${encodeURIComponent("/shop/prices/tea")}`, "narrow-key", ".difference");
await page.setViewportSize(DESKTOP);
await page.emulateMedia({ colorScheme: "dark" });
await open(`#keys=${encodeURIComponent("/shop/prices/tea")}`, "dark-key", ".difference");
await open("#cluster", "dark-cluster", ".plot");
await closeBrowser();
endAll();
check();
process.exit(0);
