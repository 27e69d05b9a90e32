// The top of the cluster page: health, fault tolerance, backup, and the problems with their remedies.
import type { Cluster, Finding, Member } from "./api.js";
import { type Child, h, quoted } from "./dom.js";
import { capitalized, duration, plural } from "./format.js";
import { panel, type Tone } from "./widgets.js";

type Verdict = [tone: Tone, headline: string, detail: Child];

const ICONS = { good: "✓", warn: "!", bad: "✕", "": "–" };

export function summary(cluster: Cluster): HTMLElement {
  const tiles = [
    tile("Health", health(cluster)),
    tile("Fault tolerance", tolerance(cluster)),
    tile("Backup", backup(cluster)),
  ];
  return h("div", { class: "cards" }, tiles);
}

export function tile(title: string, [tone, headline, detail]: Verdict): HTMLElement {
  return h(
    "section",
    { class: `card tile ${tone}`, "aria-label": title },
    h("h3", {}, title),
    h("p", { class: "headline" }, h("span", { class: "icon", "aria-hidden": "true" }, ICONS[tone]), headline),
    h("p", { class: "muted" }, detail),
  );
}

function health({ overview, members }: Cluster): Verdict {
  if (overview.service === "unknown") return ["", "Unknown", "No voter reports its status."];
  if (overview.service === "noQuorum") return ["bad", "Unavailable", "No write can commit."];
  if (overview.service === "alarm") return ["bad", "Writes are rejected", "An alarm is active."];
  const count = (verdict: Member["verdict"]) => members.filter((member) => member.verdict === verdict).length;
  const share = (part: number) => `${part} of ${plural(members.length, "member")} ${part === 1 ? "has" : "have"}`;
  if (count("unhealthy")) return ["bad", "Not healthy", `${share(count("unhealthy"))} problems.`];
  if (count("warning")) return ["warn", "Warning", `No check failed, but ${share(count("warning"))} warnings.`];
  if (count("unverified"))
    return ["", "Not fully checked", "No problem was found, but some checks could not be made."];
  return [
    "good",
    "Healthy",
    members.length === 1
      ? "The member is reachable."
      : `All ${members.length} members are reachable. Their data is not compared.`,
  ];
}

function tolerance({ overview: { service, voters, workingVoters, quorum } }: Cluster): Verdict {
  const spare = workingVoters - quorum;
  const detail = `${workingVoters} of ${plural(voters, "voter")} working. The quorum is ${quorum}.`;
  if (service === "noQuorum") return ["bad", "No quorum", detail];
  if (spare < 0) return ["", "Unknown", "Too few voters respond to this console."];
  if (spare === 0) return [workingVoters < voters ? "bad" : "warn", "Cannot lose a member", detail];
  return ["good", `Can lose ${plural(spare, "member")}`, detail];
}

function backup({ overview: { backup }, members }: Cluster): Verdict {
  if (!backup) {
    if (members.some((member) => member.isQuorate)) {
      return ["", "Not configured", ["Start all members with ", h("code", {}, "--backup-dir"), "."]];
    }
    return ["", "Not reported", "Only Quorate's metrics report backups."];
  }
  const { lagSeconds: lag, snapshotAgeSeconds: age, isFailing } = backup;
  if (lag === null) return ["", "Unknown", "No leader reports a backup."];
  const detail = age === null ? "Last full snapshot: unknown." : `Last full snapshot: ${duration(age)} ago.`;
  if (isFailing) return ["bad", `Failing, ${duration(lag)} behind`, detail];
  // The leader uploads every three seconds.
  return lag < 10 ? ["good", "Up to date", detail] : ["warn", `${duration(lag)} behind`, detail];
}

/** Only a warning passes `check health`. */
function severity({ isCritical, isWarning }: Finding): { label: string; tone: Tone; rank: number } {
  if (isWarning) return { label: "warning", tone: "warn", rank: 2 };
  return isCritical ? { label: "critical", tone: "bad", rank: 0 } : { label: "problem", tone: "bad", rank: 1 };
}

/** Groups the problems by remedy, the most severe first. `keys` describes the largest prefix. */
export function actions({ members }: Cluster, keys: string): HTMLElement {
  const groups = new Map<string, { finding: Finding; problems: Map<string, string[]> }>();
  for (const member of members) {
    for (const finding of member.findings) {
      const id = `${severity(finding).label} ${finding.remedy}`;
      const problems = groups.get(id)?.problems ?? new Map<string, string[]>();
      problems.set(finding.problem, [...(problems.get(finding.problem) ?? []), member.name || member.id]);
      groups.set(id, { finding, problems });
    }
  }
  const sorted = [...groups.values()].sort((a, b) => severity(a.finding).rank - severity(b.finding).rank);
  const items = sorted.map(({ finding, problems }) => {
    const { remedy, isAboutSpace } = finding;
    const { label, tone } = severity(finding);
    const lines = [...problems].map(([problem, names]) => {
      const [title = "", ...rest] = capitalized(problem).split(/(?=: )/);
      return h("p", {}, h("b", {}, quoted(names.join(", ")), " · ", quoted(title)), quoted(rest.join("")));
    });
    const steps = `${capitalized(remedy)}.`.split("`").map((part, index) => (index % 2 ? h("code", {}, part) : part));
    return h(
      "li",
      {},
      h("span", { class: `badge ${tone}` }, label),
      h("div", {}, lines, isAboutSpace && keys && h("p", {}, quoted(keys)), h("p", { class: "muted" }, steps)),
    );
  });
  items.push(...gaps(members));
  return panel(
    "What to do",
    ["To also compare the members' data, run ", h("code", {}, "quoratectl check health")],
    items.length
      ? h("ul", { class: "plain-list findings" }, items)
      : h("p", {}, "The checks on this page found no problem."),
  );
}

/** Lists the checks that were not made, each with the members that it concerns. */
function gaps(members: Member[]): HTMLLIElement[] {
  const groups = new Map<string, string[]>();
  for (const member of members) {
    for (const { check, reason } of member.unchecked) {
      const text = `${capitalized(check)}: ${reason}`;
      groups.set(text, [...(groups.get(text) ?? []), member.name || member.id]);
    }
  }
  return [...groups].map(([text, names]) => {
    const line = h("p", {}, h("b", {}, quoted(names.join(", ")), " · "), quoted(text));
    return h("li", {}, h("span", { class: "badge" }, "not checked"), h("div", {}, line));
  });
}
