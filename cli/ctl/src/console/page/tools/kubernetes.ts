// Writes kubernetes.json: which field of which number the usual kinds of Kubernetes have, read from its Go sources.
//
//   node build/tools/kubernetes.js FOLDER_OF_k8s.io/api FOLDER_OF_k8s.io/apimachinery > kubernetes.json
import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import type { Field, Schema } from "../src/kubernetes.js";

const [api = "", machinery = ""] = process.argv.slice(2);

/** Groups whose kinds are shown, with their name in `apiVersion`. */
const GROUPS: [folder: string, version: string][] = [
  ["core/v1", "v1"],
  ["apps/v1", "apps/v1"],
  ["autoscaling/v1", "autoscaling/v1"],
  ["autoscaling/v2", "autoscaling/v2"],
  ["batch/v1", "batch/v1"],
  ["certificates/v1", "certificates.k8s.io/v1"],
  ["coordination/v1", "coordination.k8s.io/v1"],
  ["discovery/v1", "discovery.k8s.io/v1"],
  ["events/v1", "events.k8s.io/v1"],
  ["networking/v1", "networking.k8s.io/v1"],
  ["policy/v1", "policy/v1"],
  ["rbac/v1", "rbac.authorization.k8s.io/v1"],
  ["scheduling/v1", "scheduling.k8s.io/v1"],
  ["storage/v1", "storage.k8s.io/v1"],
];

/** Types that encode themselves; the page knows them by these names. */
const OWN: Record<string, string> = {
  "metav1.Time": "Time",
  "metav1.MicroTime": "Time",
  "metav1.Duration": "Duration",
  "metav1.FieldsV1": "Raw",
  "runtime.RawExtension": "Raw",
  "resource.Quantity": "Quantity",
  "intstr.IntOrString": "IntOrString",
};

const BASIC: Record<string, string> = { string: "s", "[]byte": "b", bool: "B", float64: "d" };

interface Source {
  structs: Map<string, string[]>;
  names: Map<string, string>;
}

function read(folder: string): Source {
  const source: Source = { structs: new Map(), names: new Map() };
  for (const file of readdirSync(folder).filter((name) => name.endsWith(".go") && !name.includes("generated"))) {
    const text = readFileSync(join(folder, file), "utf8");
    for (const [, name = "", body] of text.matchAll(/^type (\w+) struct \{\n(.*?)^\}/gms)) {
      source.structs.set(name, body!.split("\n"));
    }
    for (const [, name = "", type] of text.matchAll(/^type (\w+) =? ?([\w[\].]+)$/gm)) source.names.set(name, type!);
  }
  return source;
}

const sources = new Map<string, Source>(GROUPS.map(([folder]) => [folder, read(join(api, folder))]));
sources.set("meta/v1", read(join(machinery, "pkg/apis/meta/v1")));
const IMPORTS: Record<string, string> = { metav1: "meta/v1", v1: "core/v1", corev1: "core/v1" };
const schema: Schema = { kinds: {}, types: {} };

/** The type of a field in short, and what it needs in the schema. */
function typeOf(type: string, group: string): string {
  type = type.replace(/^\*/, "");
  const own = OWN[type] ?? (group === "meta/v1" ? OWN[`metav1.${type}`] : undefined);
  if (own) return own;
  const basic = BASIC[type];
  if (basic) return basic;
  if (/^u?int\d*$/.test(type)) return "i";
  if (type.startsWith("map[")) return `{}${typeOf(type.slice(type.indexOf("]") + 1), group)}`;
  if (type.startsWith("[]")) return `[]${typeOf(type.slice(2), group)}`;
  const [, prefix, name = ""] = /^(?:(\w+)\.)?(\w+)$/.exec(type)!;
  if (prefix === "types") return "s";
  const home = prefix ? IMPORTS[prefix] : group;
  const source = sources.get(home ?? "");
  // From a group that is no part of this, such as an alpha one: the page shows its bytes.
  if (!source || !home) return "";
  const other = source.names.get(name);
  // A named list is a message of its own, so that it can be told from none.
  if (other === "[]string") return "Strings";
  if (other) return typeOf(other, home);
  const full = `${home}.${name}`;
  if (!schema.types[full]) {
    schema.types[full] = [];
    schema.types[full] = fieldsOf(source.structs.get(name)!, home);
  }
  return full;
}

function fieldsOf(lines: string[], group: string): Field[] {
  const fields: Field[] = [];
  for (const line of lines) {
    const field = /^\s(?:\w+\s+)?([\w.*[\]]+)\s+`json:"([^"]*)".*protobuf:"\w+,(\d+)/.exec(line);
    if (!field) continue;
    const [, type = "", json = "", number] = field;
    // Go leaves out what is zero, unless it is pointed to or has no `omitempty`.
    const isAlways = type.startsWith("*") || !/,omit(empty|zero)/.test(json);
    const short = typeOf(type, group);
    fields.push([Number(number), json.split(",")[0]!, isAlways && short.length === 1 ? `!${short}` : short]);
  }
  return fields;
}

for (const [folder, version] of GROUPS) {
  for (const [name, lines] of sources.get(folder)!.structs) {
    const isKind = lines.some((line) => /^\s+metav1.TypeMeta\b/.test(line));
    const isObject = lines.some((line) => /^\s+metav1.ObjectMeta\b/.test(line));
    if (isKind && isObject) schema.kinds[`${version}/${name}`] = typeOf(name, folder);
  }
}
process.stdout.write(`${JSON.stringify(schema).replaceAll(/"(\w[\w./]*|)":(\[\[|\{)/g, '\n"$1":$2')}\n`);
