// The key pages among other clients: a write is what was last shown, and a view is current or says that it is not.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { after, afterEach, before, describe, test } from "node:test";
import type { Page, Route } from "playwright-core";
import {
  type Cluster,
  CTL,
  certificate,
  closeBrowser,
  endAll,
  folder,
  openPage,
  settings,
  startCluster,
  startConsole,
  startRelay,
} from "./harness.js";

let cluster: Cluster;
let address = "";
let page: Page;
let checkPage = () => {};

after(closeBrowser);

async function open(hash: string, at = address): Promise<void> {
  ({ page, check: checkPage } = await openPage(at + hash));
  page.setDefaultTimeout(Number(process.env.PAGE_TIMEOUT_MS ?? 30_000));
}

async function openLive(hash: string, at = address): Promise<void> {
  await open(hash, at);
  await page.locator(".dot:not(.bad)").waitFor();
}

async function closePage(): Promise<void> {
  await page.context().close();
  checkPage();
}

const at = (key: string) => `#keys=${encodeURIComponent(Buffer.from(key).toString("latin1"))}`;
const put = (key: string, value: string, ...flags: string[]) => cluster.ctl("put", ...flags, "--", key, value);
const get = (key: string) => JSON.parse(cluster.ctl("get", "-w", "json", "--", key));
const stored = (key: string) => cluster.ctl("get", "--print-value-only", "--", key).trimEnd();
const keysUnder = (prefix: string) =>
  cluster.ctl("get", "--prefix", "--keys-only", "--", prefix).split(/\n+/).slice(0, -1);
const grant = (ttl = "600") => /lease (\w+)/.exec(cluster.ctl("lease", "grant", ttl))![1]!;
const hasLease = (key: string, lease: string) => cluster.ctl("lease", "timetolive", "--keys", lease).includes(key);

const button = (name: string | RegExp) => page.getByRole("button", { name, exact: true });
const dialog = () => page.getByRole("dialog");
const confirm = (name: string) => dialog().getByRole("button", { name, exact: true });
const row = (name: string) => page.locator(".row").filter({ has: page.getByText(name, { exact: true }) });
const sees = (text: string | RegExp) => page.getByText(text).first().waitFor();
const closed = () => page.locator("dialog").waitFor({ state: "detached" });

/** Writes `count` keys through the console's API, which is much faster than one process for each. */
async function putMany(prefix: string, count: number): Promise<void> {
  const data = Array.from({ length: count }, (_, index) => ({ key: prefix + index, value: "", seen: 0 }));
  const response = await page.request.post(`${address}api/import`, { data });
  assert.ok(response.ok(), await response.text());
}

async function chooseFile(text: string): Promise<void> {
  await page
    .getByLabel("File")
    .setInputFiles({ name: "keys.json", mimeType: "text/plain", buffer: Buffer.from(text) });
}

async function reviewDraft(text: string): Promise<void> {
  await button("Edit").click();
  await dialog().getByLabel("Value").fill(text);
  await button("Review the change").click();
  await page.locator("dialog .added").first().waitFor();
}

/** Runs an undo command, with flags at its end and the endpoint in its environment. */
function runUndo(command: string): void {
  const flags = [...cluster.flags.filter((flag) => flag.startsWith("--cacert")), "--password=secret", "--yes"];
  const env = { PATH: `${dirname(CTL)}:${process.env.PATH}`, ETCDCTL_ENDPOINTS: cluster.urls[0] };
  execFileSync("bash", ["-c", `${command} ${flags.join(" ")}`], { env, stdio: "pipe" });
}

for (const setting of settings().filter(({ isTls }) => isTls)) {
  const isEtcd = setting.name.startsWith("etcd");
  describe(`${setting.name}, ${isEtcd ? "three members" : "backups"} and a TLS listener`, () => {
    before(async () => {
      cluster = await (isEtcd
        ? startCluster({ ...setting, members: 3 })
        : startCluster(setting, `--backup-dir=${folder()}`));
      const { cert, key } = certificate();
      address = await startConsole(cluster, `--listen-cert=${cert}`, `--listen-key=${key}`);
    });
    afterEach(closePage);
    after(endAll);

    test("an empty store explains itself, and takes a first key on a phone", async () => {
      await open("");
      await page.setViewportSize({ width: 390, height: 780 });
      await sees("This store is empty");
      await button("New key…").click();
      await dialog().getByLabel("Key", { exact: true }).fill("first");
      await dialog().getByLabel("Value").fill("1");
      await button("Review the change").click();
      await confirm("Create").click();
      await page.getByRole("link", { name: "All keys" }).click();
      await row("first").waitFor();
      await page.getByText("This store is empty").waitFor({ state: "detached" });
      assert.equal(stored("first"), "1");
    });

    test("an import writes only the text that was previewed", async () => {
      await open("");
      await button(/^Import/).click();
      await chooseFile('{"/import/first": "1"}');
      await button("Preview").click();
      await button("Write 1 key").waitFor();
      await chooseFile('{"/import/second": "2"}');
      await button("Write 1 key").waitFor({ state: "detached" });
      await button("Preview").click();
      await button("Write 1 key").waitFor();
      await dialog().getByLabel("Keys").fill('{"/import/third": "3"}');
      await button("Write 1 key").waitFor({ state: "detached" });
      await button("Preview").click();
      await button("Write 1 key").click();
      await closed();
      assert.deepEqual(keysUnder("/import/"), ["/import/third"]);
    });

    test("an import refuses a duplicate key, and a file that is not UTF-8", async () => {
      await open("");
      await button(/^Import/).click();
      await chooseFile('{"/twice": "1", "/twice": "2"}');
      await button("Preview").click();
      await sees('duplicate key "/twice"');
      const buffer = Buffer.from('{"/latin": "é"}', "latin1");
      await page.getByLabel("File").setInputFiles({ name: "old.json", mimeType: "text/plain", buffer });
      await sees("Cannot read old.json as UTF-8");
    });

    test("a second click does not confirm a conflict", async () => {
      const long = (name: string) => `${name}\n`.repeat(100).trimEnd();
      put("/double", long("first"));
      await open(at("/double"));
      await reviewDraft(long("mine"));
      put("/double", long("theirs"));
      const box = (await confirm("Save").boundingBox())!;
      await page.mouse.click(box.x + box.width / 2, box.y + box.height / 2);
      await page.locator("dialog .removed", { hasText: "theirs" }).first().waitFor();
      await page.mouse.down({ clickCount: 2 });
      await page.mouse.up({ clickCount: 2 });
      await page.mouse.click(box.x + box.width / 2, box.y + box.height / 2);
      await page.keyboard.press("Enter");
      await confirm("Save anyway").click({ trial: true });
      assert.equal(stored("/double"), long("theirs"));
    });

    test("a draft survives a canceled review and a conflict", async () => {
      put("/draft", "first");
      await open(at("/draft"));
      await reviewDraft("mine");
      await confirm("Cancel").click();
      assert.equal(await dialog().getByLabel("Value").inputValue(), "mine");
      await button("Review the change").click();
      put("/draft", "theirs");
      await confirm("Save").click();
      await confirm("Save anyway").waitFor();
      await page.keyboard.press("Escape");
      assert.equal(await dialog().getByLabel("Value").inputValue(), "mine");
    });

    test("a key that is created anyway gets its lease", async () => {
      const lease = grant();
      await open(at("/anyway/"));
      await button("New key…").click();
      await dialog().getByLabel("Key", { exact: true }).fill("key");
      await dialog().getByLabel("Lease").fill(lease);
      await button("Review the change").click();
      put("/anyway/key", "theirs");
      await confirm("Create").click();
      await confirm("Create anyway").click();
      await closed();
      assert.ok(hasLease("/anyway/key", lease));
    });

    test("a restore needs consent to attach a lease, or to drop one that is gone", async () => {
      const lease = grant();
      put("/restored", "1", `--lease=${lease}`);
      cluster.ctl("del", "/restored");
      await open(at("/restored"));
      const restoreWith = async (consent: string) => {
        await sees("This key does not exist.");
        await page.locator(".versions").getByRole("button", { name: "Restore" }).last().click();
        await page.locator("dialog .added").waitFor();
        assert.ok(await confirm("Restore").isDisabled());
        await page.getByLabel(consent).check();
        await confirm("Restore").click();
        await closed();
      };
      await restoreWith("Write keys with a lease");
      assert.ok(hasLease("/restored", lease));
      await page.locator(".facts", { hasText: lease }).waitFor();
      cluster.ctl("lease", "revoke", lease);
      await restoreWith("Make keys permanent");
      assert.equal(stored("/restored"), "1");
    });

    test("saving a key whose lease ended during the edit needs consent", async () => {
      const lease = grant();
      put("/session", "1", `--lease=${lease}`);
      await open(at("/session"));
      await reviewDraft("2");
      cluster.ctl("lease", "revoke", lease);
      await confirm("Save").click();
      assert.ok(await confirm("Save anyway").isDisabled());
      await page.getByLabel("Make keys permanent").waitFor();
    });

    test("an export is named after its prefix, and its leased keys are skipped without consent", async () => {
      const [kept, revoked] = [grant(), grant()];
      put("/café/plain", "1");
      put("/café/kept", "1", `--lease=${kept}`);
      put("/café/revoked", "1", `--lease=${revoked}`);
      await open(at("/café/"));
      const [download] = await Promise.all([page.waitForEvent("download"), page.getByText("Export YAML").click()]);
      const file = join(folder(), "export.yaml");
      await download.saveAs(file);
      cluster.ctl("lease", "revoke", revoked);
      cluster.ctl("del", "--prefix", "/café/");
      const importFile = async (consent: string, summary: string) => {
        await button("Import…").click();
        await chooseFile(readFileSync(file, "utf8"));
        await button("Preview").click();
        if (consent) await page.getByLabel(consent).check();
        await sees(summary);
        await button("Write 1 key").click();
        await closed();
      };
      await importFile("", "1 new, 0 changed, 0 unchanged, 2 skipped because of a lease");
      assert.deepEqual(keysUnder("/café/"), ["/café/plain"]);
      await importFile("Write keys with a lease", "1 new, 0 changed, 1 unchanged, 1 skipped");
      assert.ok(hasLease("/café/kept", kept));
      await importFile("Make keys permanent", "1 new, 0 changed, 2 unchanged;");
      assert.equal(stored("/café/revoked"), "1");
      assert.match(download.suggestedFilename(), /^café-rev\d+\.yaml$/);
    });

    test("a key, its history, a folder and a search follow other clients", async () => {
      put("/follow/a", "one");
      await openLive(at("/follow/a"));
      await page.locator(".value .lines", { hasText: "one" }).waitFor();
      await row("follow").waitFor();
      await button("Edit").focus();
      put("/follow/a", "two");
      await page.locator(".value .lines", { hasText: "two" }).waitFor();
      await sees("version 2 (current)");
      assert.equal(await page.locator(":focus").innerText(), "Edit");
      cluster.ctl("del", "/follow/a");
      await sees("This key does not exist.");
      await row("follow").waitFor({ state: "detached" });
      await page.locator(".trail").getByRole("link", { name: "follow/" }).click();
      await sees("contains 0 keys");
      await page.getByLabel("Find keys").fill("follow/");
      await sees("0 found");
      await putMany("/follow/", 501);
      await sees("contains 501 keys");
      await sees("Showing the first 500 matches");
      cluster.ctl("del", "/follow/0");
      await sees("500 found");
    });

    test("a change while a large folder is listed reaches its subfolder", async () => {
      put("/listed/only/early", "");
      await openLive("");
      await page.route("**/api/folder", async (route) => {
        if (route.request().postDataJSON().prefix !== "/listed/") return route.continue();
        const listing = await (await route.fetch()).json();
        put("/listed/only/late", "");
        await page.locator(".row.lit", { hasText: "listed" }).waitFor();
        // The listing of a large folder names its first key.
        return route.fulfill({ json: { ...listing, first: "/listed/only/early" } });
      });
      await page.goto(address + at("/listed/"));
      await row("late").waitFor();
    });

    test("a watch of a prefix lists only that prefix, whatever happens elsewhere", async () => {
      await openLive(at("/shop/"));
      await page.getByRole("link", { name: "Watch changes" }).click();
      for (const key of ["/archive/shop/a", "/SHOP/a", "/shop/a"]) put(key, "");
      await putMany("/elsewhere/", 2100);
      put("/shop/b", "");
      await sees("/shop/b");
      assert.deepEqual(await page.locator(".changes summary .key").allInnerTexts(), ["/shop/b", "/shop/a"]);
      await page.getByRole("link", { name: "Changes", exact: true }).click();
      await sees("Showing the newest 200 of 2,000 changes. Only the newest 2,000 changes are kept");
    });

    test("a broken connection is reported, and its changes are replayed or reported as missing", async () => {
      const relay = await startRelay(Number(new URL(address).port));
      await openLive("#changes", address.replace(/:\d+/, `:${relay.port}`));
      const whileCut = async (write: () => void) => {
        relay.setBlocked(true);
        await page.locator(".dot.bad").waitFor();
        write();
        relay.setBlocked(false);
      };
      await whileCut(() => put("cut/replayed", ""));
      await sees("cut/replayed");
      assert.equal(await page.getByText("are missing").count(), 0);
      await page.keyboard.press("1");
      await row("cut").waitFor();
      relay.setBlocked(true);
      await sees("Not live.");
      await whileCut(() => {
        put("compacted/a", "");
        put("compacted/b", "");
        cluster.ctl("compact", String(get("/").header.revision));
      });
      await row("compacted").waitFor();
      await page.keyboard.press("2");
      await sees(/Some changes before revision \d+ are missing/);
    });

    test("a request that is lost while the page opens does not lead to the cluster page", async () => {
      await open("#changes");
      await page.route(/api\/(watch|cluster)$/, (route) => route.abort());
      await Promise.all([page.waitForEvent("requestfailed", (it) => it.url().endsWith("/cluster")), page.reload()]);
      await sees("Not live.");
      await page.unrouteAll();
      await page.locator(".dot:not(.bad)").waitFor();
      assert.equal(new URL(page.url()).hash, "#changes");
    });

    test("the diff of a large change shows its end, and a long diff says what it omits", async () => {
      put("/large", `${"line\n".repeat(1000)}old`);
      await openLive("#changes");
      put("/large", `${"line\n".repeat(1000)}new`);
      await page.locator(".changes time").click();
      await page.locator(".changes .added", { hasText: "new" }).waitFor();
      put("/long", "line\n".repeat(2009));
      await page.locator(".changes details", { hasText: "/long" }).locator("time").click();
      await sees("omits its last 10 changed lines");
    });

    test("the prefix filter is visible, and it and the theme survive a reload", async () => {
      put("/filtered/in", "");
      await open("");
      await page.getByLabel("Key prefix to show").fill("/filtered/");
      await page.keyboard.press("Enter");
      await page.getByRole("link", { name: "Changes" }).click();
      await sees("Showing only keys with the prefix /filtered/");
      await button("Toggle dark mode").click();
      await page.reload();
      await sees("Showing only keys with the prefix /filtered/");
      assert.equal(await page.evaluate(() => document.documentElement.style.colorScheme), "dark");
      // A key outside the filter is polled.
      await page.goto(address + at("/unfiltered"));
      await sees("This key does not exist.");
      put("/unfiltered", "polled");
      await sees("polled");
      await button("Show all keys").click();
      await row("unfiltered").waitFor();
    });

    test("a folder is deleted only as it was counted, and the command that is shown undoes that", async () => {
      const prefix = "-it's $HOME/";
      put(`${prefix.slice(0, -1)}0`, "neighbor");
      await open(at(prefix));
      await putMany(prefix, 200);
      await button("Delete folder…").click();
      for (const [count, change] of [
        [200, () => put(`${prefix}new`, "")],
        [201, () => put(`${prefix}150`, "changed")],
        [201, () => cluster.ctl("del", "--", `${prefix}199`)],
      ] as const) {
        await confirm(`Delete ${count} keys`).click({ trial: true });
        change();
        await confirm(`Delete ${count} keys`).click();
        await sees("so nothing was deleted");
        await confirm("Count again").click();
      }
      const before = cluster.ctl("get", "--prefix", "--", "-it");
      put("/unrelated", "");
      await confirm("Delete 200 keys").dblclick();
      await sees(`Deleted 200 keys at revision`);
      assert.deepEqual(keysUnder("-it"), ["-it's $HOME0"]);
      const more = [...cluster.flags.filter((flag) => flag.startsWith("--cacert")), "--password=secret"];
      const command = (await page.locator(".command code").innerText()).replace(
        " undo",
        ` ${more.join(" ")} undo --yes`,
      );
      execFileSync("bash", ["-c", command], { env: { PATH: `${dirname(CTL)}:${process.env.PATH}` }, stdio: "pipe" });
      assert.equal(cluster.ctl("get", "--prefix", "--", "-it"), before);
    });

    test("a key with the name of a folder can be edited and deleted", async () => {
      put("/slash/", "old");
      put("/slash/inner", "");
      await open(at("/slash/"));
      await reviewDraft("new");
      await confirm("Save").click();
      await page.locator(".value .lines", { hasText: "new" }).waitFor();
      await button("Delete").click();
      await confirm("Delete").click();
      await closed();
      assert.deepEqual(keysUnder("/slash/"), ["/slash/inner"]);
    });

    test("search ignores case in any script", async () => {
      put("/École", "");
      await openLive("");
      await page.getByLabel("Find keys").fill("école");
      await sees("1 found");
      put("/ÉCOLE", "");
      await sees("2 found");
    });

    test("a past revision must exist, and is not called current", async () => {
      for (const value of ["1", "2", "3"]) put("/past", value);
      await open(at("/past"));
      const pick = async (revision: number) => {
        await page.getByLabel("Revision number").fill(String(revision));
        await page.keyboard.press("Enter");
      };
      await button("View a past revision…").click();
      await pick(-5);
      await sees(/Enter a revision from \d+ to \d+/);
      await pick(get("/past").kvs[0].mod_revision - 1);
      await page.locator(".versions", { hasText: /version 2/, hasNotText: /version 3|current/ }).waitFor();
    });

    test("older versions are listed once", async () => {
      await open("");
      for (let seen = 0, count = 0; count < 60; count++) {
        const data = { key: "/often", value: String(count), seen };
        seen = (await (await page.request.post(`${address}api/change`, { data })).json()).revision;
      }
      await page.goto(address + at("/often"));
      let requests = 0;
      await button("Older versions").waitFor();
      page.on("request", (request) => {
        if (request.url().endsWith("/history") && request.postDataJSON().before) requests++;
      });
      await button("Older versions").evaluate((older: HTMLElement) => [older.click(), older.click()]);
      await page.locator(".versions .badge", { hasText: "created" }).first().waitFor();
      assert.deepEqual([requests, await page.locator(".versions tr").count()], [1, 61]);
    });

    test("the lease table keeps the focus, and fits a phone", async () => {
      const lease = grant();
      put(`/phone/${"long".repeat(20)}`, "", `--lease=${lease}`);
      await open("#leases");
      await page.setViewportSize({ width: 360, height: 780 });
      const leaseRow = page.locator("tr", { hasText: lease });
      await leaseRow.getByRole("button").focus();
      // A lease with less time left moves the row down.
      await sees(grant("100"));
      assert.equal(await leaseRow.locator("button:focus").count(), 1);
      assert.ok(await page.locator("table").evaluate((table) => table.getBoundingClientRect().right <= innerWidth));
    });

    test("a lease is not revoked with a key that was not shown", async () => {
      const lease = grant();
      await open("#leases");
      await page.locator("tr", { hasText: lease }).getByRole("button").click();
      put("/unseen", "1", `--lease=${lease}`);
      await confirm("Revoke the lease").click();
      await sees("its keys have changed");
      assert.equal(stored("/unseen"), "1");
    });

    test("a dialog stays open until its write ends, and shows the failure", async () => {
      await open("");
      const request = new Promise<Route>((resolve) => void page.route("**/api/import", resolve));
      await button(/^Import/).click();
      await chooseFile('{"/busy": "mine"}');
      await button("Preview").click();
      await button("Write 1 key").click();
      const held = await request;
      assert.ok((await confirm("Cancel").isDisabled()) && (await confirm("Close").isDisabled()));
      for (let count = 0; count < 3; count++) await page.keyboard.press("Escape");
      await page.goto(`${address}#changes`);
      await page.locator(".changes").waitFor();
      put("/busy", "theirs");
      await held.continue();
      await dialog().getByText("write conflict").waitFor();
      await page.keyboard.press("Escape");
      await closed();
    });

    test("an import reads a file again when it is chosen again", async () => {
      const file = join(folder(), "in.json");
      await open("");
      await button(/^Import/).click();
      for (const value of ["first", "corrected"]) {
        writeFileSync(file, JSON.stringify({ "/again": value }));
        await page.getByLabel("File").setInputFiles(file);
        await button("Preview").click();
        await button("Write 1 key").waitFor();
      }
      await button("Write 1 key").click();
      await closed();
      assert.equal(stored("/again"), "corrected");
    });

    test("a long import preview lists the overwritten keys first", async () => {
      put("/preview/z", "old");
      await open("");
      await button(/^Import/).click();
      const keys = [...Array.from({ length: 250 }, (_, index) => index), "z"];
      await chooseFile(JSON.stringify(keys.map((name) => ({ key: `/preview/${name}`, value: "new" }))));
      await button("Preview").click();
      assert.equal(await dialog().locator("summary .key").first().innerText(), "/preview/z");
    });

    for (const fate of ["lost", "resent"]) {
      test(`a ${fate} folder delete shows an undo command that accepts more flags`, async () => {
        put(`/${fate}/a`, "1");
        await open(at(`/${fate}/`));
        await page.route("**/api/deletePrefix", async (route) => {
          await route.fetch();
          await (fate === "lost" ? route.abort() : route.continue());
        });
        await button("Delete folder…").click();
        await confirm("Delete 1 key").click({ trial: true });
        put("/unrelated", "");
        await confirm("Delete 1 key").click();
        await sees("The keys may have been deleted");
        assert.deepEqual(keysUnder(`/${fate}/`), []);
        runUndo(await page.locator(".command code").innerText());
        assert.equal(stored(`/${fate}/a`), "1");
      });
    }

    test("another value at the same revision is a conflict, and a reconnect reloads the views", async () => {
      put("/reused/a", "NEW");
      const relay = await startRelay(Number(new URL(address).port));
      await openLive("#changes", address.replace(/:\d+/, `:${relay.port}`));
      // Until the routes are removed, the page reads an earlier cluster with the same revisions.
      await page.route(/api\/(key|folder)$/, async (route) => {
        const text = await (await route.fetch()).text();
        await route.fulfill({ body: text.replace('"NEW"', '"OLD"').replace('["a"]', '["a","gone"]') });
      });
      await page.goto(page.url().replace("#changes", at("/reused/a")));
      await row("gone").waitFor();
      await reviewDraft("mine");
      await page.unrouteAll({ behavior: "wait" });
      await confirm("Save").click();
      await page.locator("dialog .removed", { hasText: "NEW" }).waitFor();
      assert.equal(stored("/reused/a"), "NEW");
      relay.setBlocked(true);
      await sees("Not live.");
      relay.setBlocked(false);
      await page.locator(".value .lines", { hasText: "NEW" }).waitFor();
      await row("gone").waitFor({ state: "detached" });
    });

    test("a tab without a watch says so and polls, until a hidden tab releases its watch", async () => {
      put("/tabs", "old");
      await openLive(at("/tabs"));
      const first = page;
      for (let count = 2; count <= 7; count++) {
        page = await first.context().newPage();
        await page.goto(address + at("/tabs"));
        await (count <= 4 ? page.locator(".dot:not(.bad)").waitFor() : sees("Only 4 tabs"));
      }
      put("/tabs", "new");
      for (const tab of [first, page]) await tab.locator(".value .lines", { hasText: "new" }).waitFor();
      for (const tab of first.context().pages().slice(0, -1)) {
        await tab.evaluate(() => Object.defineProperty(document, "hidden", { value: true }));
      }
      await page.locator(".dot:not(.bad)").waitFor();
      await first.locator(".dot.bad").waitFor();
    });

    test("a watch that falls behind is not live until it catches up", async () => {
      await openLive("#changes");
      // The cluster seems far ahead of every change that the watch delivers.
      const ahead = get("/").header.revision + 1000;
      await page.route("**/api/key", (route) => route.fulfill({ json: { revision: ahead, version: null } }));
      const writer = setInterval(() => put("/behind", ""), 500);
      await sees("Keys change faster than this page receives").finally(() => clearInterval(writer));
      await page.locator(".dot.bad").waitFor();
      await page.locator(".dot:not(.bad)").waitFor();
    });

    test("a past revision is announced on a phone, and on the Leases page", async () => {
      for (const value of ["old", "new"]) put("/announced", value);
      const revision = get("/announced").kvs[0].mod_revision - 1;
      await open(at("/announced"));
      await button("View a past revision…").click();
      await page.getByLabel("Revision number").fill(String(revision));
      await page.keyboard.press("Enter");
      await page.setViewportSize({ width: 390, height: 780 });
      await sees(`Keys as they were at revision ${revision}`);
      await page.getByRole("link", { name: "Leases" }).click();
      await sees("so the console is read-only");
      await button("Back to latest").click();
      await page.getByRole("link", { name: "Keys", exact: true }).click();
      await button("View a past revision…").waitFor();
    });

    test("the diff of a long line shows its change without scrolling", async () => {
      put("/wide", `${"x".repeat(5000)}old`);
      await open(at("/wide"));
      await page.setViewportSize({ width: 390, height: 780 });
      await reviewDraft(`${"x".repeat(5000)}new`);
      assert.match(await page.locator("dialog .added").innerText(), /^\+ \[4,960 unchanged characters\]x{40}new$/);
      assert.ok(await page.locator("dialog .difference").evaluate((diff) => diff.scrollWidth <= diff.clientWidth));
    });

    describe("a user who may read one prefix", () => {
      let restricted = "";
      before(async () => {
        cluster.ctl("role", "add", "team");
        cluster.ctl("role", "grant-permission", "team", "read", "/team/", "--prefix");
        cluster.ctl("user", "add", "ann:x");
        cluster.ctl("user", "grant-role", "ann", "team");
        const flags = cluster.flags.map((flag) => flag.replace("root:secret", "ann:x"));
        restricted = await startConsole({ ...cluster, flags });
      });

      test("is offered that prefix, and its views are live", async () => {
        const lease = grant();
        put("/secret", "", `--lease=${lease}`);
        put("/team/a", "", `--lease=${lease}`);
        await open("", restricted);
        await button("Show only /team/").click();
        await page.locator(".dot:not(.bad)").waitFor();
        put("/team/b", "");
        await row("b").waitFor();
        await row("a").click();
        await sees(/of 600 s left/);
        await page.getByLabel("Search mode").selectOption("prefix");
        await page.getByLabel("Find keys").fill("/");
        await sees("2 found");
        await page.getByRole("link", { name: "Leases" }).click();
        await sees("Your user may not list the leases");
      });

      test("sees which actions need root, and why a download failed", async () => {
        await open("#cluster", restricted);
        await page.getByRole("link", { name: "Snapshot" }).first().click();
        await dialog().getByText("permission denied").waitFor();
        await sees("Compact needs the root role");
        await sees("Snapshots and leadership transfers need the root role");
        await page.goto(restricted + at("/"));
        await page.getByText("Export JSON").click();
        await dialog().getByText("permission denied").waitFor();
      });
    });
  });
}

for (const setting of settings().filter(({ isTls }) => !isTls)) {
  describe(`three members of ${setting.name}`, () => {
    before(async () => {
      cluster = await startCluster({ ...setting, members: 3 });
      address = await startConsole(cluster);
    });
    afterEach(closePage);
    after(endAll);

    test("a lock's holder is found among more leases than the page lists", async () => {
      const grantId = async (ID: number) => {
        const body = JSON.stringify({ ID, TTL: 3600 });
        assert.match(
          await (await fetch(`${cluster.urls[0]}/v3/lease/grant`, { method: "POST", body })).text(),
          /TTL/,
        );
      };
      for (let first = 1; first < 2100; first += 50) {
        await Promise.all(Array.from({ length: 50 }, (_, index) => grantId(first + index)));
      }
      // Both holders, and one of the waiters, are beyond the first 2,000 leases.
      for (const key of ["jobs/820", "jobs/1", "late/821", "late/822"]) put(key, "", `--lease=${key.slice(5)}`);
      await open("#leases");
      const card = (name: string) => page.locator(".cards .card", { hasText: name }).innerText();
      assert.match(await card("jobs"), /holder lease 0+820.*waiting lease 0+1 /s);
      assert.match(await card("late"), /holder lease 0+821.*waiting lease 0+822/s);
      await sees("Only 2,000 of 2,100 leases are shown.");
    });

    test("the page says when the quorum is lost, and loads once it is back", async () => {
      const signalOthers = (signal: NodeJS.Signals) => {
        for (const member of cluster.members.slice(1)) member.kill(signal);
      };
      put("quorum", "");
      await openLive("");
      signalOthers("SIGSTOP");
      try {
        await page.locator(".dot.bad").waitFor({ timeout: 30_000 });
        await page.reload();
        await page.getByRole("heading", { name: "Cluster" }).waitFor({ timeout: 30_000 });
        await page.getByRole("link", { name: "Keys" }).click();
        await page.locator(".row.bad").waitFor({ timeout: 30_000 });
        await sees("Not live.");
      } finally {
        signalOthers("SIGCONT");
      }
      await row("quorum").waitFor();
      await page.getByText("Not live.").waitFor({ state: "detached" });
    });
  });
}
