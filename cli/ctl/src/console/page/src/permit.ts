// What a user may do to a key, by etcd's rules.
import type { Access, Permission } from "./api.js";
import type { Bytes } from "./bytes.js";

export interface Verdict {
  read: boolean;
  write: boolean;
  /** Each role that says so, with its permission; none for `root`, who may do everything. */
  reasons: { role: string; permission: Permission | undefined }[];
}

/** Whether a permission is for a key. */
export function covers({ key, end }: Permission, asked: Bytes): boolean {
  if (end === "") return key === asked;
  return asked >= key && (end === "\0" || asked < end);
}

export function verdict(access: Access, user: string, key: Bytes): Verdict {
  const verdict: Verdict = { read: !access.enabled, write: !access.enabled, reasons: [] };
  for (const name of access.users.find((known) => known.name === user)?.roles ?? []) {
    if (name === "root") {
      verdict.read = verdict.write = true;
      verdict.reasons.push({ role: name, permission: undefined });
    }
    for (const permission of access.roles.find((role) => role.name === name)?.permissions ?? []) {
      if (!covers(permission, key)) continue;
      verdict.read ||= permission.read;
      verdict.write ||= permission.write;
      verdict.reasons.push({ role: name, permission });
    }
  }
  return verdict;
}

/** The prefix whose keys a permission is for, if it is for those of one. */
export function prefixOf({ key, end }: Permission): Bytes | undefined {
  if (end === "\0") return key === "\0" || key === "" ? "" : undefined;
  const last = key.length - 1;
  const next = last >= 0 ? key.slice(0, last) + String.fromCharCode(key.charCodeAt(last) + 1) : "";
  return next === end ? key : undefined;
}
