// What Kubernetes stores: `k8s`, a zero byte, and an object in protobuf, which is told by tables made from its sources.
import { type Bytes, fromArray, toArray } from "./bytes.js";

/** Number, name (none for fields that are part of the object around them) and type. */
export type Field = [number: number, name: string, type: string];

/**
 * Types: `s` text, `b` bytes, `B` boolean, `i` integer, `d` double, `!` before one that is shown even if it is zero,
 * `[]` and `{}` before those of lists and maps, and names of messages.
 */
export interface Schema {
  kinds: Record<string, string>;
  types: Record<string, Field[]>;
}

export type Plain = string | number | boolean | null | Plain[] | { [name: string]: Plain };
interface Fields {
  [name: string]: Plain;
}

const MAGIC = "k8s\0";
const text = new TextDecoder();

export function isKubernetes(value: Bytes): boolean {
  return value.startsWith(MAGIC);
}

/** The object, as `kubectl get -o yaml` has it; undefined if its kind or its bytes are not understood. */
export function decode(value: Bytes, schema: Schema): Fields | undefined {
  try {
    const unknown = new Reader(toArray(value.slice(MAGIC.length)));
    let raw = new Uint8Array();
    let type: Fields = {};
    for (const [number, field] of unknown.fields()) {
      if (number === 1)
        type = message(
          bytes(field),
          [
            [1, "apiVersion", "s"],
            [2, "kind", "s"],
          ],
          schema,
        );
      if (number === 2) raw = bytes(field);
    }
    const fields = schema.types[schema.kinds[`${type.apiVersion}/${type.kind}`] ?? ""];
    if (!fields) return undefined;
    const object = message(raw, fields, schema);
    // Who wrote which field: longer than the object, and left out by kubectl, too.
    if (isFields(object.metadata)) delete object.metadata.managedFields;
    return { ...type, ...object };
  } catch {
    return undefined;
  }
}

function isFields(value: Plain | undefined): value is Fields {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

type Wire = bigint | Uint8Array;

class Reader {
  private at = 0;

  constructor(private readonly array: Uint8Array) {}

  *fields(): Generator<[number, Wire]> {
    while (this.at < this.array.length) {
      const tag = Number(this.varint());
      const kind = tag & 7;
      if (kind === 0) yield [tag >> 3, this.varint()];
      else if (kind === 1) yield [tag >> 3, this.take(8)];
      else if (kind === 2) yield [tag >> 3, this.take(Number(this.varint()))];
      else if (kind === 5) yield [tag >> 3, this.take(4)];
      else throw new Error("no protobuf");
    }
  }

  private varint(): bigint {
    let value = 0n;
    for (let shift = 0n; shift < 70n; shift += 7n) {
      const byte = this.array[this.at++];
      if (byte === undefined) throw new Error("cut off");
      value |= BigInt(byte & 127) << shift;
      if (byte < 128) return BigInt.asIntN(64, value);
    }
    throw new Error("no number");
  }

  private take(length: number): Uint8Array {
    const taken = this.array.subarray(this.at, this.at + length);
    if (taken.length < length) throw new Error("cut off");
    this.at += length;
    return taken;
  }
}

function bytes(wire: Wire): Uint8Array<ArrayBuffer> {
  if (typeof wire === "bigint") throw new Error("a number where bytes belong");
  return new Uint8Array(wire);
}

function message(array: Uint8Array, fields: Field[], schema: Schema): Fields {
  const known = new Map(fields.map((field) => [field[0], field]));
  const found: Fields = {};
  for (const [number, wire] of new Reader(array).fields()) {
    const [, name, type] = known.get(number) ?? [0, `field${number}`, ""];
    if (type.startsWith("[]")) {
      found[name] ??= [];
      (found[name] as Plain[]).push(plain(wire, type.slice(2), schema));
    } else if (type.startsWith("{}")) {
      const entry = message(
        bytes(wire),
        [
          [1, "key", "!s"],
          [2, "value", type.slice(2).replace(/^(?=[sbBid]$)/, "!")],
        ],
        schema,
      );
      found[name] ??= {};
      Object.defineProperty(found[name], String(entry.key ?? ""), {
        value: entry.value ?? "",
        enumerable: true,
        configurable: true,
      });
    } else {
      const value = plain(wire, type.replace("!", ""), schema);
      if (name === "" && isFields(value)) Object.assign(found, value);
      else if (type.startsWith("!") || (value !== "" && value !== 0 && value !== false && value !== null)) {
        found[name] = value;
      }
    }
  }
  return found;
}

function plain(wire: Wire, type: string, schema: Schema): Plain {
  switch (type) {
    case "":
      return typeof wire === "bigint" ? integer(wire) : base64(wire);
    case "s":
      return text.decode(bytes(wire));
    case "b":
      return base64(bytes(wire));
    case "B":
      return wire !== 0n;
    case "i":
      return integer(wire);
    case "d":
      return new DataView(bytes(wire).buffer).getFloat64(0, true);
    case "Time": {
      const time = message(
        bytes(wire),
        [
          [1, "seconds", "i"],
          [2, "nanos", "i"],
        ],
        schema,
      );
      if (time.seconds === undefined) return null;
      const [date, fraction] = [new Date(Number(time.seconds) * 1000), Number(time.nanos ?? 0) / 1000];
      const micros = fraction ? `.${fraction.toFixed(0).padStart(6, "0")}` : "";
      return date.toISOString().replace(/\.\d+/, micros);
    }
    case "Duration":
      return `${Number(message(bytes(wire), [[1, "duration", "!i"]], schema).duration ?? 0) / 1e9}s`;
    case "Quantity":
      return message(bytes(wire), [[1, "string", "!s"]], schema).string ?? "";
    case "IntOrString": {
      const value = message(
        bytes(wire),
        [
          [1, "type", "i"],
          [2, "number", "!i"],
          [3, "text", "!s"],
        ],
        schema,
      );
      return (value.type ? value.text : value.number) ?? 0;
    }
    case "Raw": {
      const raw = message(bytes(wire), [[1, "raw", "!s"]], schema).raw ?? "";
      return JSON.parse(String(raw) || "null") as Plain;
    }
    case "Strings":
      return message(bytes(wire), [[1, "items", "[]s"]], schema).items ?? [];
    default:
      return message(bytes(wire), schema.types[type] ?? [], schema);
  }
}

function integer(wire: Wire): Plain {
  if (typeof wire !== "bigint") throw new Error("bytes where a number belongs");
  const number = Number(wire);
  return Number.isSafeInteger(number) ? number : wire.toString();
}

function base64(array: Uint8Array): string {
  return btoa(fromArray(array));
}

/** An object as YAML. */
export function yaml(value: Plain, margin = ""): string {
  if (Array.isArray(value)) {
    if (!value.length) return "[]\n";
    return value.map((item) => `${margin}- ${yaml(item, `${margin}  `).trimStart()}`).join("");
  }
  if (isFields(value)) {
    const entries = Object.entries(value).sort(([a], [b]) => (a < b ? -1 : 1));
    if (!entries.length) return "{}\n";
    return entries.map(([name, item]) => `${margin}${scalar(name, "")}:${named(item, margin)}`).join("");
  }
  return `${scalar(value, margin)}\n`;
}

/** What stands behind a name and its colon. */
function named(value: Plain, margin: string): string {
  const isEmpty = typeof value !== "object" || value === null || !Object.keys(value).length;
  if (isEmpty) return ` ${yaml(value, margin)}`;
  // As kubectl: lists are not indented.
  return `\n${yaml(value, Array.isArray(value) ? margin : `${margin}  `)}`;
}

function scalar(value: string | number | boolean | null, margin: string): string {
  if (typeof value !== "string") return String(value);
  const lines = value.split("\n");
  const isBlock =
    lines.length > 1 && /^\S/.test(value) && !/[^\n\t\x20-\x7e\u00a0-\ud7ff\ue000-\ufffd]|\n\n$/.test(value);
  if (isBlock) {
    const end = value.endsWith("\n");
    const text = (end ? lines.slice(0, -1) : lines).map((line) => (line ? `\n${margin}  ${line}` : "\n"));
    return `${end ? "|" : "|-"}${text.join("")}`;
  }
  const isWord =
    /^[A-Za-z_/.][\w./@-]*(:[\w./@-]+)*$/.test(value) && !/^(true|false|null|yes|no|on|off|y|n)$/i.test(value);
  return isWord ? value : JSON.stringify(value);
}
