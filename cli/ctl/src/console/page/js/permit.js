/** Whether a permission is for a key. */
export function covers({ key, end }, asked) {
    if (end === "")
        return key === asked;
    return asked >= key && (end === "\0" || asked < end);
}
export function verdict(access, user, key) {
    const verdict = { read: !access.enabled, write: !access.enabled, reasons: [] };
    for (const name of access.users.find((known) => known.name === user)?.roles ?? []) {
        if (name === "root") {
            verdict.read = verdict.write = true;
            verdict.reasons.push({ role: name, permission: undefined });
        }
        for (const permission of access.roles.find((role) => role.name === name)?.permissions ?? []) {
            if (!covers(permission, key))
                continue;
            verdict.read ||= permission.read;
            verdict.write ||= permission.write;
            verdict.reasons.push({ role: name, permission });
        }
    }
    return verdict;
}
/** The prefix whose keys a permission is for, if it is for those of one. */
export function prefixOf({ key, end }) {
    if (end === "\0")
        return key === "\0" || key === "" ? "" : undefined;
    const last = key.length - 1;
    const next = last >= 0 ? key.slice(0, last) + String.fromCharCode(key.charCodeAt(last) + 1) : "";
    return next === end ? key : undefined;
}
