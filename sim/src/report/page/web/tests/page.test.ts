// The page of a real run in a real browser. TARGET_DIR is where the binary lies.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync, statSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { after, before, test } from "node:test";
import { type Browser, chromium, type Page } from "playwright-core";

const BINARY = join(resolve(process.env.TARGET_DIR ?? "../../../../../target/debug"), "quorate-sim");
const MARKUP = "<img src=x onerror=alert(1)>";
const folder = mkdtempSync(join(tmpdir(), "run-page-"));
const good = join(folder, "good.html");
const broken = join(folder, "broken.html");
let browser: Browser;

/** The same page with other data. */
function change(data: (data: Record<string, unknown>) => void): string {
  const page = readFileSync(good, "utf8");
  const [start, rest] = page.split('id="data">') as [string, string];
  const end = rest.indexOf("</script>");
  const found = JSON.parse(rest.slice(0, end)) as Record<string, unknown>;
  data(found);
  return `${start}id="data">${JSON.stringify(found).replaceAll("<", "\\u003c")}${rest.slice(end)}`;
}

before(async () => {
  execFileSync(BINARY, ["page", "5", "--standard", "-o", good]);
  const text = change((data) => {
    const { events, texts, operations } = data.run as {
      events: [number, number, number, string, number, number][];
      texts: string[];
      operations: Record<string, [number, number, number]>;
    };
    const answered = events.findLastIndex(([, , , kind]) => kind === "r");
    const asked = operations[events[answered]![5]]!;
    texts[events[answered]![4]] = MARKUP;
    texts[asked[2]] = MARKUP;
    data.verdict = {
      anomaly: "Lost write (durable.ack)",
      faults: "m1 is cut off",
      hint: "try core/src/files/wal",
      property: "durable.ack",
      rule: "an acknowledged write is on the disks of a quorum",
      seen: MARKUP,
      origin: { text: "It went wrong in a sync", event: answered - 400 },
      evidence: [answered - 900, answered - 400, answered],
      members: ["m1"],
    };
    data.faults = [
      { name: "m1 is cut off", need: "needed" },
      { name: "m2 stands still", need: "not needed" },
    ];
    (data.run as { spans: unknown[] }).spans.push([0, "fault", 1_000_000, 9_000_000, "network partition"]);
    data.shrunk = "format = 1\n";
    const there = answered - 500;
    data.other = {
      change: "Without the cut",
      firstDifference: "m2 leads",
      here: answered - 400,
      there,
      run: data.run,
    };
  });
  writeFileSync(broken, text);
  const executablePath = process.env.CHROMIUM ?? execFileSync("which", ["chromium"], { encoding: "utf8" }).trim();
  const args = ["--disable-quic", "--disable-background-networking", "--disable-component-update", "--disable-sync"];
  browser = await chromium.launch({ executablePath, args });
});

after(async () => {
  await browser?.close();
  rmSync(folder, { recursive: true, force: true });
});

/** A page whose every error, dialog and request to anywhere else makes `close` fail. */
async function open(file: string, options: object = {}): Promise<{ page: Page; close: () => Promise<void> }> {
  const context = await browser.newContext(options);
  const page = await context.newPage();
  page.setDefaultTimeout(8000);
  const wrong: string[] = [];
  page.on("pageerror", (error) => wrong.push(String(error)));
  page.on("console", (message) => message.type() === "error" && wrong.push(message.text()));
  page.on("dialog", (dialog) => {
    wrong.push(`a dialog: ${dialog.message()}`);
    void dialog.dismiss();
  });
  page.on("request", (request) => request.url() !== `file://${file}` && wrong.push(`asked ${request.url()}`));
  await page.goto(`file://${file}`);
  await page.locator("html[data-ready]").waitFor();
  const close = async () => {
    await context.close();
    assert.deepEqual(wrong, []);
  };
  return { page, close };
}

test("ten thousand events open from less than three megabytes", async (context) => {
  assert.ok(statSync(good).size < 3_000_000, `${statSync(good).size} bytes`);
  const { page, close } = await open(good);
  const drawn = await page.evaluate(
    () =>
      new Promise<number>((done) =>
        requestAnimationFrame(() => requestAnimationFrame(() => done(performance.now()))),
      ),
  );
  assert.match(await page.getByRole("status").innerText(), /^10000 events/);
  context.diagnostic(`drawn after ${Math.round(drawn)} ms`);
  await close();
});

test("the overview shows the whole run, and a click on it selects an event", async () => {
  const { page, close } = await open(broken);
  const overview = page.getByRole("img", { name: "Overview of the whole run" });
  await overview.getByText("0 s", { exact: true }).waitFor();
  for (const part of [".span.leads", ".span.fault", ".violation"])
    assert.ok((await overview.locator(part).count()) > 0, part);
  const cursor = async () => Number(await overview.locator(".cursor").getAttribute("x1"));
  const before = await cursor();
  await overview.click({ position: { x: 70, y: 30 } });
  assert.ok((await cursor()) < before);
  assert.equal(await page.getByLabel("Scope").inputValue(), "all");
  await close();
});

test("where the run went wrong is said on top, and one click away", async () => {
  const { page, close } = await open(broken);
  await page.locator("header").getByText("It went wrong in a sync").waitFor();
  await page.getByRole("button", { name: "Go to this event" }).click();
  assert.equal(await page.locator(".step").nth(1).getAttribute("aria-current"), "");
  await close();
});

test("the evidence is told in steps, each of which shows what the members were", async () => {
  const { page, close } = await open(broken);
  await page.getByRole("heading", { level: 1, name: "Lost write (durable.ack)" }).waitFor();
  await page.getByText("Violated property: an acknowledged write").waitFor();
  const labels = await page.locator("header dt").allInnerTexts();
  assert.deepEqual(labels, ["Anomaly", "Evidence", "Faults needed", "Where to look", "Reproduce"]);
  const values = await page.locator("header dd").allInnerTexts();
  assert.deepEqual(values.slice(1, 4), [MARKUP, "m1 is cut off", "try core/src/files/wal"]);
  assert.match(values[4]!, /repro 5 --standard/);
  const steps = page.locator(".step");
  assert.equal(await steps.count(), 3);
  assert.equal(await page.locator(".diagram").first().locator(".event.marked").count(), 3);
  assert.equal(await steps.nth(2).getAttribute("aria-current"), "");
  await steps.first().click();
  const chosen = page.getByRole("region", { name: "Selected event" });
  const first = await chosen.getByRole("heading").first().innerText();
  for (const member of ["m1", "m2", "m3"])
    await chosen.getByRole("rowheader", { name: member, exact: true }).first().waitFor();
  await page.keyboard.press("ArrowRight");
  assert.notEqual(await chosen.getByRole("heading").first().innerText(), first);
  await page.locator(".diagram").first().locator(".event.marked").nth(0).click();
  assert.equal(await chosen.getByRole("heading").first().innerText(), first);
  await close();
});

test("what further runs have shown stands below", async () => {
  const { page, close } = await open(broken);
  await page.getByRole("listitem").filter({ hasText: "not needed m2 stands still" }).waitFor();
  await page.getByText("format = 1").waitFor();
  const other = page.getByRole("group", { name: /^Closest passing run/ });
  assert.equal(await other.locator(".event.marked").count(), 1);
  await page.getByRole("button", { name: "Show the difference in the failing run" }).click();
  assert.equal(await page.locator(".step").nth(1).getAttribute("aria-current"), "");
  await close();
});

test("what users chose is text, whatever it holds", async () => {
  const { page, close } = await open(broken);
  assert.equal(await page.locator("img").count(), 0);
  assert.equal(await page.locator(".seen").innerText(), MARKUP);
  assert.ok((await page.locator(".step").last().innerText()).includes(MARKUP));
  await close();
});

test("events are found by words, member, key, entry and kind, and the table has the same ones", async () => {
  const { page, close } = await open(good);
  const status = page.getByRole("status");
  const count = async () => Number((await status.innerText()).split(" ")[0]);
  const narrow = async (change: () => Promise<unknown>) => {
    const before = await status.innerText();
    await change();
    await page.waitForFunction((before) => document.querySelector("[role=status]")!.textContent !== before, before);
    const found = await count();
    assert.ok(found > 0 && found < 10_000, `${found}`);
    await page.getByText(`of ${found} events`).waitFor();
    return found;
  };
  // Typed text takes effect after a delay, and `narrow` would mistake that change for its own.
  const clear = async (label: string) => {
    await page.getByLabel(label).fill("");
    await status.filter({ hasText: /^10000 events/ }).waitFor();
  };
  const [key] = await page.getByLabel("Key", { exact: true }).locator("option:nth-child(2)").allInnerTexts();
  const ofKey = await narrow(() => page.getByLabel("Key", { exact: true }).selectOption(key!));
  const ofBoth = await narrow(() => page.getByLabel("Member or client").selectOption("m1"));
  assert.ok(ofBoth < ofKey);
  await page.getByLabel("Member or client").selectOption("All members and clients");
  await page.getByLabel("Key", { exact: true }).selectOption("All keys");
  await narrow(() => page.getByLabel("Log index").fill("800"));
  for (const text of await page.locator("table.events tbody tr").allInnerTexts())
    assert.match(text, /entr|put|get|delete|if|txn|lease|compact/);
  await clear("Log index");
  await narrow(() => page.getByLabel("Search events").fill("completes WAL writes"));
  await clear("Search events");
  await page.getByText("Event types", { exact: true }).click();
  await narrow(() => page.getByRole("checkbox", { name: "messages" }).uncheck());
  assert.equal(await page.locator("table.events td:last-child", { hasText: "messages" }).count(), 0);
  await close();
});

test("everything can be used without seeing it", async () => {
  const { page, close } = await open(broken, { viewport: { width: 390, height: 800 } });
  const nameless = await page
    .locator("button, input, select, summary, svg[role=img], [tabindex='0']")
    .evaluateAll((found) =>
      found.filter((element) => {
        const label =
          element.getAttribute("aria-label") ?? element.closest("label")?.textContent ?? element.textContent;
        return !label?.trim();
      }),
    );
  assert.deepEqual(nameless, []);
  const table = page.getByRole("table").last();
  await table.getByRole("button").nth(1).focus();
  await page.keyboard.press("Enter");
  const current = table.locator("tr[aria-current]");
  const heading = page.getByRole("region", { name: "Selected event" }).getByRole("heading").first();
  assert.ok((await heading.innerText()).endsWith(await current.getByRole("button").innerText()));
  // Nothing but the diagram and wide tables, which scroll by themselves, is wider than a telephone.
  assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 390);
  await close();
});
