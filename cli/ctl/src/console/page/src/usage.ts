// The busiest clients, and the key prefixes with the most load and the most data.
import { ask, type ClientUsage, type Cluster, type Member, type Prefix, type Ranking, type Space } from "./api.js";
import { type Bytes, grouped } from "./bytes.js";
import { button, type Child, h, keyText, quoted } from "./dom.js";
import { capitalized, clock, compact, shortSize } from "./format.js";
import { addressOf, state } from "./state.js";
import { cells, note, panel, table } from "./widgets.js";

const CLIENTS_MAX = 8;
const UNNAMED = "other clients (log in as root to see which)";
const SUMMED_FIELDS = ["cpu", "requests", "received_bytes", "sent_bytes", "rejected"] as const;

export function clientsPanel(members: Member[]): HTMLElement {
  const clients = sumByClient(members);
  const rows = clients
    .sort((a, b) => b.cpu - a.cpu)
    .slice(0, CLIENTS_MAX)
    .map((client) => {
      const name = [
        quoted(client.user ? `user ${client.user}` : client.address || UNNAMED),
        client.rejected > 0 && [" ", h("span", { class: "badge bad" }, `${compact(client.rejected)}/s rejected`)],
        note(client.agent && [quoted(client.agent), " · "], quoted(client.members.join(", "))),
      ];
      const traffic = [client.received_bytes, client.sent_bytes].map(shortSize);
      return h("tr", {}, cells(name, `${(100 * client.cpu).toFixed(1)}%`, compact(client.requests), ...traffic));
    });
  const empty = members.some((member) => member.isQuorate)
    ? "No recent requests."
    : "Only Quorate's metrics report clients.";
  const columns = ["Client", "CPU", "Requests", "Received", "Sent"];
  return panel(
    "Top clients",
    "per second, last minute",
    rows.length ? table("ranking", columns, rows) : muted(empty),
    clients.length > rows.length && note(`Only the ${rows.length} clients that use the most CPU are listed.`),
  );
}

function sumByClient(members: Member[]) {
  const sums = new Map<string, ClientUsage & { members: string[] }>();
  for (const { name, clients } of members) {
    for (const client of clients) {
      const id = JSON.stringify([client.user, client.address, client.agent]);
      const before = sums.get(id);
      const sum = { ...client, members: [...(before?.members ?? []), name] };
      for (const field of SUMMED_FIELDS) sum[field] += before?.[field] ?? 0;
      sums.set(id, sum);
    }
  }
  return [...sums.values()];
}

export function loadPanel({ members, load }: Cluster): HTMLElement {
  const missing = members.filter((member) => !member.reportsPrefixes).map((member) => member.name || member.id);
  const body = [
    ranking(load, ["Reads", "Keys read", "Writes", "Written"], "No recent reads or writes.", (row) => [
      ...[row.reads, row.read_keys, row.writes].map(compact),
      shortSize(row.written_bytes),
    ]),
    missing.length > 0 && note("Requests to ", quoted(missing.join(", ")), " are not included."),
  ];
  return panel(
    "Busiest prefixes",
    "per second, last minute",
    missing.length < members.length ? body : unsupported(members),
  );
}

/** A measurement scans the whole store, so it runs on request, and once when space runs short. */
export class SpacePanel {
  /** Describes the largest prefix. */
  summary = "";
  private result?: { at: number; space: Ranking<Space> };
  private error = "";
  private isMeasuring = false;
  private wasShort = false;

  constructor(private readonly redraw: () => void) {}

  observe(members: Member[]): void {
    const source = sourceOf(members);
    if (!source) return;
    const isShort = members.some((member) => member.findings.some((finding) => finding.isAboutSpace));
    if (isShort && !this.wasShort) void this.measure(source);
    this.wasShort = isShort;
  }

  draw(members: Member[]): HTMLElement {
    const source = sourceOf(members);
    if (!source) return panel("Largest prefixes", "", unsupported(members));
    const { result, isMeasuring } = this;
    const properties = { disabled: isMeasuring };
    const start = button(isMeasuring ? "Measuring…" : "Measure", () => this.measure(source), properties);
    return panel(
      "Largest prefixes",
      [result && `as of ${clock(result.at)}`, start],
      this.error && h("p", { class: "notice bad" }, quoted(this.error)),
      result
        ? ranking(result.space, ["Keys", "Live", "History"], "No keys.", (row) => [
            grouped(row.live_keys),
            shortSize(row.live_bytes),
            shortSize(row.history_bytes),
          ])
        : muted("Not measured yet. Measuring scans all keys on one member."),
    );
  }

  private async measure(member: string): Promise<void> {
    this.isMeasuring = true;
    this.error = "";
    this.redraw();
    try {
      const space = await ask("space", { member });
      this.result = { at: Date.now(), space };
      this.summary = `At ${clock(this.result.at)}, ${space.summary}`;
    } catch (error) {
      this.error = capitalized((error as Error).message);
    }
    this.isMeasuring = false;
    this.redraw();
  }
}

/** Prefers a follower for the scan. */
function sourceOf(members: Member[]): string | undefined {
  const able = members.filter((member) => member.reportsPrefixes);
  return (able.find((member) => !member.isLeader && member.condition === "healthy") ?? able[0])?.id;
}

function ranking<T>(data: Ranking<T>, columns: string[], empty: string, values: (usage: T) => Child[]): Child {
  const row = (prefix: Prefix<T>, kind: string) =>
    h("tr", { class: kind }, cells(prefixName(prefix), ...values(prefix)));
  const rows = data.prefixes.map((prefix) => [
    row(prefix, ""),
    prefix.subprefixes.map((child) => row(child, "nested")),
  ]);
  const total = h("tr", { class: "total" }, cells("Total", ...values(data.total)));
  return [
    rows.length || data.restricted ? table("ranking", ["Prefix", ...columns], [rows, total]) : muted(empty),
    data.restricted && note("Only the prefixes that your user may read are listed."),
    data.approximate && note("There are too many prefixes to count exactly, so the rows are lower bounds."),
  ];
}

function prefixName({ prefix, name }: Prefix<unknown>): Child {
  const key: Bytes = atob(prefix);
  if (!key) return name;
  const text = keyText(key, state.separator);
  return key.endsWith(state.separator) ? h("a", { href: addressOf({ view: "keys", key }) }, text) : text;
}

function unsupported(members: Member[]): HTMLElement {
  const reason = members.find((member) => member.prefixError)?.prefixError ?? "no member responds";
  return muted(quoted(`${capitalized(reason)}.`));
}

function muted(text: Child): HTMLElement {
  return h("p", { class: "muted" }, text);
}
