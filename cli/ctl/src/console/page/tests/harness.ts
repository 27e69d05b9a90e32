// Real servers, the console before them and a browser before that: all on loopback, in folders that go with them.
import { type ChildProcess, execFileSync, spawn } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { connect, createServer, type Socket } from "node:net";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { createInterface } from "node:readline";
import { type Browser, chromium, type Page } from "playwright-core";

const TARGET = resolve(process.env.TARGET_DIR ?? "../../../../../target/debug");
export const CTL = join(TARGET, "quoratectl");

export interface Setting {
  name: string;
  binary: string;
  isTls: boolean;
  hasUsers: boolean;
  /** One if it is not said. */
  members?: number;
  /** Whether peers reach each member through a relay, which `setBlocked` controls. */
  hasRelays?: boolean;
}

/** Quorate, and etcd if ETCD names its binary; with and without TLS and users. ONLY names one of them. */
export function settings(): Setting[] {
  const servers = [
    ["Quorate", join(TARGET, "quorate")],
    ["etcd", process.env.ETCD ?? ""],
  ] as const;
  return servers
    .filter(([, binary]) => binary)
    .flatMap(([server, binary]) => [
      { name: server, binary, isTls: false, hasUsers: false },
      { name: `${server} with TLS and users`, binary, isTls: true, hasUsers: true },
    ])
    .filter(({ name }) => name === (process.env.ONLY ?? name));
}

const running: (() => void)[] = [];

/** Ends all that was started here. */
export function endAll(): void {
  for (const end of running.splice(0).reverse()) end();
}

// Not even a failure leaves anything behind.
process.on("exit", endAll);

function start(binary: string, args: string[], stderr: "pipe" | "inherit" = "pipe"): ChildProcess {
  const env = Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith("ETCD")));
  const child = spawn(binary, args, { stdio: ["ignore", "pipe", stderr], env });
  running.push(() => child.kill("SIGKILL"));
  return child;
}

/** The first line for which `find` has an answer; fails when the process ends without one. */
function awaitLine<T>(child: ChildProcess, find: (line: string) => T | undefined): Promise<T> {
  return new Promise((done, fail) => {
    const said: string[] = [];
    for (const stream of [child.stdout, child.stderr]) {
      if (!stream) continue;
      createInterface(stream).on("line", (line) => {
        said.push(line);
        const found = find(line);
        if (found !== undefined) done(found);
      });
    }
    child.on("exit", (code) => fail(new Error(`ended with ${code}:\n${said.join("\n")}`)));
  });
}

async function freePort(): Promise<number> {
  const server = createServer();
  await new Promise<void>((done) => server.listen(0, "127.0.0.1", done));
  const { port } = server.address() as { port: number };
  await new Promise((done) => server.close(done));
  return port;
}

interface Relay {
  port: number;
  /** Closes all connections through the relay and rejects new ones, or accepts them again. */
  setBlocked: (isBlocked: boolean) => void;
}

export async function startRelay(target: number): Promise<Relay> {
  const sockets = new Set<Socket>();
  let isBlocked = false;
  const server = createServer((client) => {
    if (isBlocked) return void client.destroy();
    const member = connect(target, "127.0.0.1");
    for (const [from, to] of [
      [client, member],
      [member, client],
    ] as const) {
      sockets.add(from.setNoDelay());
      from.pipe(to);
      // A "close" event follows every error.
      from.on("error", () => {});
      from.on("close", () => {
        sockets.delete(from);
        to.destroy();
      });
    }
  });
  await new Promise<void>((done) => server.listen(0, "127.0.0.1", done));
  const setBlocked = (value: boolean) => {
    isBlocked = value;
    if (isBlocked) for (const socket of sockets) socket.destroy();
  };
  running.push(() => {
    setBlocked(true);
    server.close();
  });
  return { port: (server.address() as { port: number }).port, setBlocked };
}

export function folder(): string {
  const folder = mkdtempSync(join(tmpdir(), "console-"));
  running.push(() => rmSync(folder, { recursive: true, force: true, maxRetries: 5 }));
  return folder;
}

export interface Certificate {
  cert: string;
  key: string;
  authority: string;
}

/** A certificate for this machine, and the authority that signed it. */
export function certificate(): Certificate {
  const place = folder();
  const openssl = (...args: string[]) => execFileSync("openssl", args, { cwd: place, stdio: "pipe" });
  const key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-days", "2"];
  openssl("req", "-x509", ...key, "-keyout", "ca.key", "-out", "ca.pem", "-subj", "/CN=tests");
  const names = ["-addext", "subjectAltName=IP:127.0.0.1,DNS:localhost", "-addext", "basicConstraints=CA:FALSE"];
  const signed = ["-CA", "ca.pem", "-CAkey", "ca.key", "-x509"];
  openssl("req", ...signed, ...key, "-keyout", "key.pem", "-out", "cert.pem", "-subj", "/CN=localhost", ...names);
  return { cert: join(place, "cert.pem"), key: join(place, "key.pem"), authority: join(place, "ca.pem") };
}

export interface Cluster {
  /** Flags of quoratectl that lead there. */
  flags: string[];
  ctl: (...args: string[]) => string;
  members: ChildProcess[];
  /** The client URL of each member. */
  urls: string[];
  relays: Relay[];
}

/** Members of its own, with the user `root` if there are users. */
export async function startCluster(setting: Setting, ...more: string[]): Promise<Cluster> {
  const scheme = setting.isTls ? "https" : "http";
  const tls = setting.isTls ? certificate() : undefined;
  const names = ["one", "two", "three"].slice(0, setting.members ?? 1);
  const places = await Promise.all(
    names.map(async (name) => {
      const peerPort = await freePort();
      const relay = setting.hasRelays ? await startRelay(peerPort) : undefined;
      const url = `${scheme}://127.0.0.1:${await freePort()}`;
      return { name, url, peerPort, peerUrl: `http://127.0.0.1:${relay?.port ?? peerPort}`, relay };
    }),
  );
  const members = places.map(({ name, url, peerPort, peerUrl }) =>
    start(setting.binary, [
      `--name=${name}`,
      `--data-dir=${join(folder(), "data")}`,
      `--listen-client-urls=${url}`,
      `--advertise-client-urls=${url}`,
      `--listen-peer-urls=http://127.0.0.1:${peerPort}`,
      `--initial-advertise-peer-urls=${peerUrl}`,
      `--initial-cluster=${places.map((place) => `${place.name}=${place.peerUrl}`).join(",")}`,
      // Passwords of tests need no slow hash.
      "--bcrypt-cost=4",
      ...more,
      ...(tls ? [`--cert-file=${tls.cert}`, `--key-file=${tls.key}`] : []),
    ]),
  );
  const isReady = (line: string) => (line.includes("ready to serve client requests") ? true : undefined);
  await Promise.all(members.map((member) => awaitLine(member, isReady)));
  const { url } = places[0]!;
  const flags = [
    `--endpoints=${url}`,
    "--dial-timeout=20s",
    "--command-timeout=20s",
    ...(tls ? [`--cacert=${tls.authority}`] : []),
  ];
  const run = (...args: string[]) => execFileSync(CTL, [...flags, ...args], { encoding: "utf8", stdio: "pipe" });
  if (setting.hasUsers) {
    run("user", "add", "root:secret");
    run("user", "grant-role", "root", "root");
    run("auth", "enable");
    flags.push("--user=root:secret");
  }
  const relays = places.flatMap(({ relay }) => relay ?? []);
  return { flags, ctl: run, members, urls: places.map(({ url }) => url), relays };
}

/** Blocks every fsync of `member` until the returned process is killed. */
export async function hangDisk(member: ChildProcess): Promise<ChildProcess> {
  const args = `-f -o /dev/null -e trace=fsync,fdatasync -e inject=fsync,fdatasync:delay_enter=3600s -p ${member.pid}`;
  const tracer = start("strace", args.split(" "));
  await awaitLine(tracer, (line) => line.includes(" attached") || undefined);
  return tracer;
}

/** A console for a cluster; gives its address. */
export function startConsole(cluster: Cluster, ...flags: string[]): Promise<string> {
  const console = start(CTL, [...cluster.flags, "ui", ...flags]);
  return awaitLine(console, (line) => (/^https?:/.test(line) ? line : undefined));
}

let browser: Browser | undefined;

export async function openBrowser(): Promise<Browser> {
  if (browser) return browser;
  const executablePath = process.env.CHROMIUM ?? execFileSync("which", ["chromium"], { encoding: "utf8" }).trim();
  const args = ["--disable-quic", "--disable-background-networking", "--disable-component-update", "--disable-sync"];
  // `ignoreHTTPSErrors` does not cover a download that opens a new connection.
  args.push("--ignore-certificate-errors");
  browser = await chromium.launch({ executablePath, args });
  return browser;
}

export async function closeBrowser(): Promise<void> {
  await browser?.close();
  browser = undefined;
}

/** A page whose every error, and every request to anywhere else, makes `check` fail. */
export async function openPage(address: string, options: object = {}): Promise<{ page: Page; check: () => void }> {
  const context = await (await openBrowser()).newContext({ ignoreHTTPSErrors: true, ...options });
  const page = await context.newPage();
  page.setDefaultTimeout(8000);
  const wrong: string[] = [];
  page.on("pageerror", (error) => wrong.push(String(error)));
  page.on("dialog", (dialog) => {
    wrong.push(`a dialog: ${dialog.message()}`);
    void dialog.dismiss();
  });
  page.on("console", (message) => {
    // What the server refuses, the browser tells there, too.
    if (message.type() === "error" && !message.text().includes("Failed to load resource")) wrong.push(message.text());
  });
  page.on("request", (request) => {
    if (new URL(request.url()).origin !== new URL(address).origin) wrong.push(`asked ${request.url()}`);
  });
  await page.goto(address);
  const check = () => {
    if (wrong.length) throw new Error(wrong.join("\n"));
  };
  return { page, check };
}
