// Every view in a real browser, before each kind of server.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, describe, test } from "node:test";
import type { Page } from "playwright-core";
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
} from "./harness.js";

after(async () => {
  await closeBrowser();
  endAll();
});

const at = (key: string) => `#keys=${encodeURIComponent(key)}`;

for (const setting of settings()) {
  describe(setting.name, () => {
    let cluster: Cluster;
    let address = "";
    let page: Page;
    let check = () => {};
    const put = (key: string, value: string, ...flags: string[]) => cluster.ctl("put", ...flags, "--", key, value);
    const grant = () => /lease (\w+)/.exec(cluster.ctl("lease", "grant", "600"))![1]!;
    const row = (name: string) => {
      const whole = new RegExp(`^${name.replaceAll(/[^\w/]/g, "\\$&")}$`);
      return page.locator(".row").filter({ has: page.locator(".label", { hasText: whole }) });
    };
    const open = async (hash: string) => {
      await page.goto("about:blank");
      await page.goto(address + hash);
    };
    const ask = async (name: string, body: object) => {
      const answer = await page.evaluate(
        async ([name, body]) => (await fetch(`api/${name}`, { method: "POST", body: body! })).text(),
        [name, JSON.stringify(body)] as const,
      );
      const said = JSON.parse(answer);
      assert.ok(!said?.error, answer);
      return said;
    };

    before(async () => {
      cluster = await startCluster(setting);
      address = await startConsole(cluster);
      ({ page, check } = await openPage(address, { acceptDownloads: true }));
    });
    after(() => check());

    test("keys are a tree, found by folder, text, prefix and range", async () => {
      for (const key of ["/app/a/1", "/app/a/2", "/app/b/1", "/app/top", "/other"]) put(key, key);
      await open("");
      await row("app/").click();
      await row("app/").filter({ hasText: "4" }).waitFor();
      await row("a/").click();
      await row("2").click();
      await page.getByRole("heading", { name: "/app/a/2" }).waitFor();
      const find = async (way: string, text: string, end: string, expected: string[]) => {
        await page.getByLabel("Search mode").selectOption(way);
        await page.getByLabel("Find keys").fill(text);
        if (end) await page.getByLabel("End of the range").fill(end);
        // The search begins when the typing rests.
        await page.waitForFunction((expected) => {
          const found = Array.from(document.querySelectorAll(".found li"), (key) => key.textContent);
          return JSON.stringify(found) === expected;
        }, JSON.stringify(expected));
      };
      await find("text", "P/A/", "", ["/app/a/1", "/app/a/2"]);
      await find("prefix", "/app/b", "", ["/app/b/1"]);
      await find("range", "/app/a/2", "/app/top", ["/app/a/2", "/app/b/1"]);
    });

    test("the keyboard alone finds, opens and changes a key", async () => {
      put("/app/b/1", "old");
      await open("");
      await row("app/").waitFor();
      await page.keyboard.press("/");
      await page.keyboard.type("b/1");
      await page.locator(".found li").waitFor();
      await page.keyboard.press("ArrowDown");
      await page.keyboard.press("Enter");
      await page.getByRole("heading", { name: "/app/b/1" }).waitFor();
      await page.getByRole("button", { name: "Edit" }).waitFor();
      await page.keyboard.press("e");
      await page.getByRole("dialog").getByLabel("Value").press("Control+a");
      await page.keyboard.type("typed");
      await page.keyboard.press("Tab");
      await page.keyboard.press("Tab");
      await page.keyboard.press("Enter");
      await page.locator("dialog .difference .added").waitFor();
      await page.keyboard.press("Enter");
      await page.locator(".value .lines").filter({ hasText: "typed" }).waitFor();
      assert.equal(cluster.ctl("get", "/app/b/1", "--print-value-only"), "typed\n");
      // And through the tree.
      await open("");
      await row("app/").waitFor();
      await page.getByRole("tree").focus();
      for (const key of ["Home", "ArrowDown", "ArrowRight"]) await page.keyboard.press(key);
      await row("top").waitFor();
      for (const key of ["ArrowRight", "Enter"]) await page.keyboard.press(key);
      await page.getByRole("heading", { name: "/app/a/" }).waitFor();
    });

    test("a folder can be used while it is still being listed", async () => {
      for (const name of ["a", "b", "c"]) put(`/many/${name}/1`, "");
      let tellRest = () => {};
      let rest = Promise.resolve();
      const hold = () => {
        rest = new Promise((tell) => {
          tellRest = tell;
        });
      };
      // The list comes in two parts, as that of a large folder does.
      await page.route("**/api/folder", async (route) => {
        const { prefix, after } = route.request().postDataJSON();
        if (prefix !== "/many/") return route.continue();
        if (after !== undefined) {
          await rest;
          return route.continue();
        }
        const response = await route.fetch();
        const listed = await response.json();
        return route.fulfill({ response, json: { ...listed, entries: ["a/"], hasMore: true } });
      });
      try {
        // All folders are opened, also those that come later.
        hold();
        await open(at("/many/"));
        await row("a/").click();
        await row("1").waitFor();
        assert.equal(await row("b/").count(), 0);
        await page.getByRole("tree").press("*");
        tellRest();
        await row("1").nth(2).waitFor();
        // Who picks something is not led back to the key in the address.
        hold();
        await open(at("/many/b/1"));
        await row("a/").click();
        await row("1").waitFor();
        tellRest();
        await row("c/").click();
        await row("1").nth(1).waitFor();
        assert.equal(await row("b/").getAttribute("aria-expanded"), "false");
      } finally {
        tellRest();
        await page.unrouteAll({ behavior: "wait" });
      }
    });

    test("values are shown in their language, and fold", async () => {
      put("/v/json", '{"list":[1,2],"deep":{"x":true}}');
      put("/v/yaml", "a:\n  b: 1\nc: 2\n");
      put("/v/toml", '[server]\nport = 80\nhost = "x"\n');
      await open("");
      for (const kind of ["pod", "deployment"]) {
        const value = readFileSync(`tests/kubernetes/${kind}.bin`, "latin1");
        await ask("change", { key: `/v/${kind}`, value, seen: 0 });
      }
      await ask("change", { key: "/v/bytes", value: "\xff\x00\x01<", seen: 0 });
      const lines = page.locator(".value .lines > div:visible");
      const shown = async (key: string, form: string) => {
        await open(at(key));
        await lines.first().waitFor();
        assert.equal(await page.locator('[aria-label="Display format"] option').first().innerText(), form);
        return (await lines.allInnerTexts()).join("\n");
      };
      assert.match(await shown("/v/json", "JSON"), /"list": \[/);
      assert.equal(await lines.count(), 9);
      await page.getByLabel("Fold line 2").click();
      assert.equal(await lines.count(), 7);
      assert.match(await shown("/v/yaml", "YAML"), /b: 1/);
      assert.equal(await page.locator(".lines .name").first().innerText(), "a");
      assert.match(await shown("/v/toml", "TOML"), /port = 80/);
      assert.match(await shown("/v/pod", "Kubernetes v1/Pod, protobuf"), /image: nginx:1\.27/);
      assert.match(await shown("/v/deployment", "Kubernetes apps/v1/Deployment, protobuf"), /replicas: 3/);
      assert.match(await shown("/v/bytes", "binary"), /ff 00 01 3c/);
      assert.match(await page.locator(".value .bar").innerText(), /4 bytes, not UTF-8/);
    });

    test("nobody's change is overwritten in silence", async () => {
      put("/edit", "first");
      await open(at("/edit"));
      await page.getByRole("button", { name: "Edit" }).click();
      await page.getByRole("dialog").getByLabel("Value").fill("mine");
      await page.getByRole("button", { name: "Review" }).click();
      await page.locator("dialog .added", { hasText: "mine" }).waitFor();
      put("/edit", "theirs");
      await page.getByRole("button", { name: "Save" }).click();
      await page.getByRole("alert").filter({ hasText: "Another client changed this key" }).waitFor();
      await page.locator("dialog .removed", { hasText: "theirs" }).waitFor();
      assert.equal(cluster.ctl("get", "/edit", "--print-value-only"), "theirs\n");
      await page.getByRole("button", { name: "Save anyway" }).click();
      await page.locator(".value .lines", { hasText: "mine" }).waitFor();
      assert.equal(cluster.ctl("get", "/edit", "--print-value-only"), "mine\n");
      await page.getByRole("button", { name: "Delete" }).click();
      await page.getByRole("dialog").getByRole("button", { name: "Delete" }).click();
      await page.getByText("This key does not exist.").waitFor();
      assert.equal(cluster.ctl("get", "/edit"), "");
    });

    test("history has all versions, also those of earlier lives, and restores them", async () => {
      put("/past", "one");
      put("/past", "two");
      cluster.ctl("del", "/past");
      put("/past", "three");
      await open(at("/past"));
      const versions = page.locator(".versions tr");
      await versions.nth(4).waitFor();
      const texts = (await versions.allInnerTexts()).slice(1);
      assert.equal(texts.length, 4);
      assert.match(texts[1]!, /deleted/);
      await versions.nth(3).locator("input").nth(0).check();
      await page.locator(".history .removed", { hasText: "two" }).waitFor();
      await versions.nth(4).getByRole("button", { name: "Restore" }).click();
      await page.getByRole("dialog").getByRole("button", { name: "Restore" }).click();
      await page.locator(".value .lines", { hasText: "one" }).waitFor();
      assert.equal(cluster.ctl("get", "/past", "--print-value-only"), "one\n");
    });

    test("the whole tree goes back to a revision", async () => {
      put("/when/early", "1");
      const { revision } = await ask("key", { key: "/when/early", revision: 0 });
      put("/when/late", "2");
      put("/when/early", "changed");
      await open(at("/when/early"));
      await row("late").waitFor();
      await page.getByRole("button", { name: /View a past revision/ }).click();
      await page.getByLabel("Revision number").fill(String(revision));
      await page.getByLabel("Revision number").press("Enter");
      await page.getByText(`Keys as they were at revision ${revision}`).waitFor();
      await page.locator(".value .lines", { hasText: /^1\s*1$/ }).waitFor();
      await row("early").waitFor();
      assert.equal(await row("late").count(), 0);
      assert.equal(await page.getByRole("button", { name: "Edit" }).count(), 0);
      await page.getByRole("button", { name: "Back to latest" }).click();
      await row("late").waitFor();
    });

    test("changes appear while they happen, can be filtered and held still", async () => {
      put("/live/known", "0");
      await open(at("/live/known"));
      await row("known").waitFor();
      await page.locator(".dot:not(.bad)").waitFor();
      put("/live/new", "1");
      await page.locator(".row.lit", { hasText: "new" }).waitFor();
      await page.keyboard.press("2");
      const changes = page.locator(".changes details");
      await changes.filter({ hasText: "/live/new" }).waitFor();
      put("/live/known", "changed");
      await changes.first().filter({ hasText: "/live/known" }).locator("time").click();
      await changes.first().locator(".added", { hasText: "changed" }).waitFor();
      await page.getByRole("button", { name: "Pause" }).click();
      cluster.ctl("del", "/live/new");
      await page.getByText("Paused; 1 new change").waitFor();
      assert.equal(await changes.count(), 2);
      await page.getByRole("button", { name: "Resume" }).click();
      await changes.filter({ hasText: "deleted" }).waitFor();
      await page.getByLabel("Filter").fill("KNOWN");
      await changes.nth(1).waitFor({ state: "detached" });
      assert.match(await changes.innerText(), /\/live\/known/);
    });

    test("a change between press and release loses no click", async () => {
      for (const key of ["/press/busy/1", "/press/other"]) put(key, "");
      await open(at("/press/"));
      const busy = row("busy/").filter({ hasText: "1" });
      await page.locator(".dot:not(.bad)").waitFor();
      await busy.hover();
      await page.mouse.down();
      put("/press/busy/2", "");
      await row("busy/").filter({ hasText: "2" }).waitFor();
      await page.mouse.up();
      await row("2").waitFor();
    });

    test("leases have their keys and time, locks and elections their queues", async () => {
      const lease = grant();
      put("/leased", "x", `--lease=${lease}`);
      const waiting = ["lock", "lock"].map((name) =>
        spawn(CTL, [...cluster.flags, name, "jobs"], { stdio: "ignore" }),
      );
      const leading = spawn(CTL, [...cluster.flags, "elect", "office", "node-a"], { stdio: "ignore" });
      try {
        await open("#leases");
        const jobs = page.locator(".cards .card", { hasText: "jobs" });
        // A login takes its time: passwords are hashed slowly on purpose.
        await jobs.locator("li", { hasText: "waiting" }).waitFor({ timeout: 30_000 });
        assert.match(await jobs.innerText(), /holder lease \w+ \(\d+ s left\)/);
        await page.locator(".cards .card", { hasText: "office" }).getByText("node-a").waitFor({ timeout: 30_000 });
        await open(at("/leased"));
        await page.locator(".facts", { hasText: / of 600 s left/ }).waitFor();
        await page.locator(".facts").getByRole("link", { name: lease }).click();
        const own = page.locator("tr.marked", { hasText: "/leased" });
        await own.getByRole("button", { name: "Revoke" }).click();
        await page.getByRole("dialog").getByText("deletes its 1 key(s)").waitFor();
        await page.getByRole("button", { name: "Revoke the lease" }).click();
        await own.waitFor({ state: "detached" });
        assert.equal(cluster.ctl("get", "/leased"), "");
      } finally {
        for (const child of [...waiting, leading]) child.kill();
      }
    });

    test("access says what a user may do to a key", async () => {
      cluster.ctl("role", "add", "reader");
      cluster.ctl("role", "grant-permission", "reader", "read", "/app/", "--prefix");
      cluster.ctl("role", "grant-permission", "reader", "write", "/app/top");
      cluster.ctl("user", "add", "ann:x");
      cluster.ctl("user", "grant-role", "ann", "reader");
      await open("#access");
      await page.getByText(setting.hasUsers ? "Authentication is enabled" : "Authentication is disabled").waitFor();
      await page.getByText("all keys with the prefix /app/").first().waitFor();
      if (!setting.hasUsers) return;
      await page.getByLabel("User").selectOption("ann");
      const may = async (key: string, words: string) => {
        await page.getByLabel("Key to check").fill(key);
        assert.match(await page.locator(".card [role=status]").innerText(), new RegExp(words));
      };
      await may("/app/a", "can only read this key");
      await may("/app/top", "can read and write this key");
      await may("/other", "has no access to this key");
      // Who may not see everything begins where something can be seen.
      const flags = cluster.flags.map((flag) => flag.replace("root:secret", "ann:x"));
      const other = await openPage(await startConsole({ ...cluster, flags }));
      await other.page.locator(".row.bad", { hasText: "permission denied" }).waitFor();
      await other.page.getByLabel("Key prefix to show").fill("/app/");
      await other.page.keyboard.press("Enter");
      await other.page.getByRole("treeitem", { name: "top" }).waitFor();
      await other.page.keyboard.press("Escape");
      await other.page.getByRole("link", { name: "Access" }).click();
      await other.page.getByText("Only your own user is shown").waitFor();
      other.check();
    });

    test("the cluster shows its members, and is maintained after a question", async () => {
      await open("#cluster");
      const member = page.locator("table tr", { hasText: "leader" });
      await member.filter({ hasText: "3.7.5" }).waitFor();
      // A steady rate is a flat line, which has no height to be seen by.
      await page.locator(".plot polyline").first().waitFor({ state: "attached" });
      const [download] = await Promise.all([
        page.waitForEvent("download"),
        member.getByRole("link", { name: "Snapshot" }).click(),
      ]);
      const file = join(folder(), "snapshot.db");
      await download.saveAs(file);
      // An image ends with a sector, and its digest behind it.
      assert.equal(readFileSync(file).length % 512, 32);
      await page.getByRole("button", { name: "one…" }).click();
      await page.getByRole("dialog").getByText("blocks all requests while").waitFor();
      await page.getByRole("button", { name: "Defragment", exact: true }).click();
      await page.locator("dialog").waitFor({ state: "detached" });
      put("/compacted", "1");
      put("/compacted", "2");
      const { revision } = await ask("key", { key: "/compacted", revision: 0 });
      // Leases of earlier tests may end meanwhile, and go on with the revisions.
      await page.waitForFunction(
        (revision) => Number(/current revision \((\d+)/.exec(document.body.textContent)?.[1]) >= revision,
        revision,
      );
      await page.getByRole("button", { name: "Compact…" }).click();
      const [, last] = /up to revision (\d+)/.exec(await page.getByRole("dialog").innerText())!;
      await page.getByRole("button", { name: "Compact", exact: true }).click();
      await page.locator("dialog").waitFor({ state: "detached" });
      await open(at("/compacted"));
      await page.getByText(`The history before revision ${last} has been compacted.`).waitFor();
      assert.equal(await page.locator(".versions tr").count(), 2);
    });

    test("an export can be imported, after a preview, and nothing is lost", async () => {
      await open("");
      const value = "\xff\x00 bytes";
      await ask("change", { key: "/files/\xfe", value, seen: 0 });
      put("/files/text", "line\n  two\n");
      for (const form of ["JSON", "YAML"]) {
        await open(at("/files/"));
        const [download] = await Promise.all([
          page.waitForEvent("download"),
          page.getByRole("link", { name: `Export ${form}` }).click(),
        ]);
        const file = join(folder(), `keys.${form.toLowerCase()}`);
        await download.saveAs(file);
        cluster.ctl("del", "/files/", "--prefix");
        put("/files/text", "other");
        await page.getByRole("button", { name: "Import…" }).click();
        await page.getByLabel("File").setInputFiles(file);
        await page.getByRole("button", { name: "Preview" }).click();
        await page.getByText("1 new, 1 changed, 0 unchanged; will be written in one transaction.").waitFor();
        await page.locator("dialog details", { hasText: "/files/text" }).locator("summary").click();
        await page.locator("dialog .removed", { hasText: "other" }).waitFor();
        await page.getByRole("button", { name: "Write 2 keys" }).click();
        await page.locator("dialog").waitFor({ state: "detached" });
        assert.equal((await ask("key", { key: "/files/\xfe", revision: 0 })).version.value, value);
        assert.equal((await ask("key", { key: "/files/text", revision: 0 })).version.value, "line\n  two\n");
      }
    });

    test("what users stored is text everywhere", async () => {
      const evil = '<img src=x onerror="alert(1)"><script>alert(2)</script>\u202e\u0007שלום';
      const key = `/evil/${evil.replaceAll("/", "|")}`;
      const lease = grant();
      put(key, evil, `--lease=${lease}`);
      put(key, `${evil}2`, `--lease=${lease}`);
      // A queue's name and a holder's name.
      put(`${key}/${lease.replace(/^0+/, "")}`, evil, `--lease=${lease}`);
      cluster.ctl("role", "add", evil);
      cluster.ctl("role", "grant-permission", evil, "read", key, `${key}z`);
      cluster.ctl("user", "add", evil, "--no-password");
      cluster.ctl("user", "grant-role", evil, evil);
      const bytes = Buffer.from(key).toString("latin1");
      await open(at(bytes));
      await page.locator(".versions tr").nth(2).waitFor();
      assert.match(
        await page.locator(".value .lines").innerText(),
        /<img src=x onerror="alert\(1\)">.*\\u202e\\x07שלום2/,
      );
      assert.match(await page.locator("h2.trail").innerText(), /<script>.*\\u202e\\x07/);
      await page.locator(".row", { hasText: "<img" }).first().waitFor();
      put(key, evil, `--lease=${lease}`);
      for (const [hash, place] of [
        ["#leases", ".cards"],
        ["#leases", "table"],
        ["#access", "table"],
        [at("/evil/"), ".tree"],
      ] as const) {
        await open(hash);
        await page.locator(place).first().getByText("<img").first().waitFor();
      }
      await page.getByLabel("Find keys").fill("onerror");
      await page.locator(".found li", { hasText: "<img" }).first().waitFor();
      put(key, "again", `--lease=${lease}`);
      await page.keyboard.press("Escape");
      await page.getByRole("link", { name: "Changes", exact: true }).click();
      await page.locator(".changes", { hasText: "<img" }).waitFor();
      assert.equal(await page.locator("main img, main script").count(), 0);
      check();
    });
  });
}

for (const setting of settings().filter(({ isTls }) => !isTls)) {
  test(`three members of ${setting.name} are shown, and another one leads when it is told to`, async () => {
    const cluster = await startCluster({ ...setting, members: 3 });
    const { page, check } = await openPage(`${await startConsole(cluster)}#cluster`);
    await page.getByText("3 of 3 voters working").waitFor();
    const rows = page.locator("table tr");
    const leaders = rows.filter({ hasText: "leader" });
    const heir = rows.filter({ has: page.getByRole("button", { name: "Make leader" }) }).first();
    const name = await heir.locator("b").innerText();
    await heir.getByRole("button", { name: "Make leader" }).click();
    await page.getByRole("button", { name: "Transfer leadership" }).click();
    await leaders
      .filter({ hasText: name })
      .filter({ has: page.locator(".badge.accent") })
      .waitFor();
    check();
  });
}

describe("who may ask", () => {
  let cluster: Cluster;
  before(async () => {
    cluster = await startCluster(settings()[0]!);
  });

  test("read-only changes nothing", async () => {
    cluster.ctl("put", "/a", "1");
    const { page, check } = await openPage((await startConsole(cluster, "--read-only")) + at("/a"));
    await page.getByText("read-only").waitFor();
    await page.locator(".versions").waitFor();
    for (const name of ["Edit", "Delete", "Restore"])
      assert.equal(await page.getByRole("button", { name }).count(), 0);
    const refused = await page.evaluate(async () => {
      const works = {
        change: { key: "/a", seen: 0 },
        import: [],
        deletePrefix: { prefix: "/", revision: 9, count: 1, keys: [] },
        revoke: { id: "1" },
        maintain: { do: "disarm" },
      };
      const asked = Object.entries(works).map(([name, body]) =>
        fetch(`api/${name}`, { method: "POST", body: JSON.stringify(body) }),
      );
      return (await Promise.all(asked)).map((answer) => answer.status);
    });
    assert.deepEqual(refused, [403, 403, 403, 403, 403]);
    assert.equal(cluster.ctl("get", "/a", "--print-value-only"), "1\n");
    check();
  });

  test("the page can be encrypted, and must be beyond this machine", async () => {
    const { cert, key } = certificate();
    const tls = [`--listen-cert=${cert}`, `--listen-key=${key}`];
    const address = await startConsole(cluster, ...tls);
    assert.match(address, /^https:/);
    const { page, check } = await openPage(address);
    await page.getByRole("treeitem").first().waitFor();
    check();
    await assert.rejects(startConsole(cluster, "--listen=0.0.0.0:0"), /requires --listen-cert and --listen-key/);
  });

  test("a page and its parts forbid all but themselves", async () => {
    const address = await startConsole(cluster);
    const answer = await fetch(address);
    assert.match(answer.headers.get("content-security-policy")!, /default-src 'none'.*script-src 'self'/);
    assert.equal(answer.headers.get("referrer-policy"), "no-referrer");
    const stranger = await fetch(`${address}api/about`, {
      method: "POST",
      headers: { origin: "http://evil.example" },
      body: "{}",
    });
    assert.equal(stranger.status, 403);
    assert.equal((await fetch(new URL("/api/about", address), { method: "POST", body: "{}" })).status, 403);
  });
});
