// Users, roles, and what a user may do to a key.
import { ask } from "./api.js";
import { bytesOf } from "./bytes.js";
import { trouble } from "./dialog.js";
import { button, h, keyText, quoted, quotedBytes } from "./dom.js";
import { clock } from "./format.js";
import { prefixOf, verdict } from "./permit.js";
import { redraw, state } from "./state.js";
export async function accessView() {
    try {
        return draw(await ask("access", {}));
    }
    catch (error) {
        return h("main", { class: "page" }, title(), trouble(error));
    }
}
/** No watch reports changes to users and roles, so the title gives the time of the read. */
function title() {
    const time = h("span", { class: "muted" }, `as of ${clock(Date.now())}`);
    return h("div", { class: "bar" }, h("h2", {}, "Access"), h("span", { class: "gap" }), time, button("Refresh", redraw));
}
function draw(access) {
    const words = access.enabled
        ? "Authentication is enabled: clients must log in, and their roles determine their permissions."
        : "Authentication is disabled: any client that can reach the cluster has full access.";
    const row = (name, cell) => h("tr", {}, h("td", {}, quoted(name)), h("td", {}, cell));
    const names = (names) => names.map((name) => [h("span", { class: "badge accent" }, quoted(name)), " "]);
    const users = access.users.map((user) => row(user.name, user.roles.length ? names(user.roles) : "no roles"));
    const roles = access.roles.map((role) => row(role.name, permissions(role.name, role.permissions)));
    const table = (head, rows) => h("div", { class: "wide" }, h("table", {}, h("tr", {}, head.map((name) => h("th", {}, name))), rows));
    return h("main", { class: "page" }, title(), h("p", { class: `notice ${access.enabled ? "" : "warn"}` }, words), access.partial &&
        h("p", { class: "muted" }, "Only your own user is shown. Listing other users requires the root role."), access.users.length > 0 && asker(access), h("h2", {}, "Users"), users.length ? table(["User", "Roles"], users) : h("p", { class: "muted" }, "No users."), h("h2", {}, "Roles"), roles.length ? table(["Role", "Permissions"], roles) : h("p", { class: "muted" }, "No roles."));
}
function permissions(role, permissions) {
    if (role === "root")
        return "read and write all keys, and administer the cluster";
    if (!permissions.length)
        return "no permissions";
    return h("ul", { class: "plain-list" }, permissions.map((permission) => h("li", {}, describe(permission))));
}
function describe(permission) {
    const { read, write, key, end } = permission;
    const verb = read && write ? "read and write" : read ? "read" : "write";
    const prefix = prefixOf(permission);
    const badge = h("span", { class: `badge ${write ? "warn" : "good"}` }, verb);
    if (prefix === "")
        return [badge, " all keys"];
    if (prefix !== undefined)
        return [badge, " all keys with the prefix ", keyText(prefix, state.separator)];
    if (end === "")
        return [badge, " the key ", keyText(key, state.separator)];
    if (end === "\0")
        return [badge, " all keys from ", keyText(key, state.separator), " onward"];
    return [
        badge,
        " the keys from ",
        keyText(key, state.separator),
        " up to but not including ",
        h("span", { class: "key" }, quotedBytes(end)),
    ];
}
/** A question and its answer. */
function asker(access) {
    const answer = h("p", { role: "status" });
    const user = h("select", { "aria-label": "User", onchange: () => tell() }, access.users.map((user) => h("option", { value: user.name }, user.name)));
    const key = h("input", {
        class: "mono",
        placeholder: "/a/key",
        "aria-label": "Key to check",
        spellcheck: "false",
        oninput: () => tell(),
    });
    function tell() {
        const asked = bytesOf(key.value);
        const { read, write, reasons } = verdict(access, user.value, asked);
        const can = read && write
            ? "can read and write this key"
            : read
                ? "can only read this key"
                : write
                    ? "can only write this key"
                    : "has no access to this key";
        const because = reasons.map(({ role, permission }) => h("li", {}, "role ", quoted(role), ": ", permission ? describe(permission) : "full access"));
        answer.replaceChildren();
        if (!asked)
            return;
        answer.append(quoted(user.value), " ", h("b", {}, can), h("ul", { class: "plain-list" }, because));
    }
    return h("div", { class: "card" }, h("div", { class: "bar" }, "Check the access of user", user, "to key", key), answer);
}
