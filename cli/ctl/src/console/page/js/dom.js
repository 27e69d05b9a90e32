// Elements made of code, so that what users stored is only ever text. There is no way here to read markup.
import { visible, visibleBytes } from "./bytes.js";
/** An element; `on...` properties are listeners, others attributes, and `true` is one without a value. */
export function h(name, properties = {}, ...children) {
    const element = document.createElement(name);
    apply(element, properties);
    add(element, children);
    return element;
}
/** The same for pictures. */
export function s(name, properties = {}, ...children) {
    const element = document.createElementNS("http://www.w3.org/2000/svg", name);
    apply(element, properties);
    add(element, children);
    return element;
}
function apply(element, properties) {
    for (const [name, value] of Object.entries(properties)) {
        if (typeof value === "function")
            Reflect.set(element, name, value);
        else if (value === true)
            element.setAttribute(name, "");
        else if (value !== undefined && value !== false)
            element.setAttribute(name, String(value));
    }
}
function nodesOf(child) {
    if (Array.isArray(child))
        return child.flatMap(nodesOf);
    if (child instanceof Node)
        return [child];
    return child || child === 0 ? [new Text(String(child))] : [];
}
function add(parent, children) {
    for (const node of nodesOf(children))
        parent.append(node);
}
export function fill(parent, ...children) {
    parent.replaceChildren();
    add(parent, children);
}
/**
 * Like `fill`, but keeps the nodes that look the same, so that focus, selection, scroll positions and a click in
 * progress survive. An element with a `data-id` is matched by that ID, and any other node by its position.
 */
export function update(parent, ...children) {
    const focused = document.activeElement;
    patch(parent, nodesOf(children));
    // Moving an element takes its focus away.
    if (focused instanceof HTMLElement && focused !== document.activeElement)
        focused.focus({ preventScroll: true });
}
function patch(parent, children) {
    const idOf = (node) => (node instanceof HTMLElement ? node.dataset.id : undefined);
    const olds = [...parent.childNodes];
    const byId = new Map(olds.map((old) => [idOf(old), old]));
    const nodes = children.map((child, index) => {
        const id = idOf(child);
        const old = id === undefined ? olds[index] : byId.get(id);
        if (!old || old === child || !canReuse(old, child))
            return child;
        // The new listener refers to the new data.
        if (old instanceof HTMLElement)
            old.onclick = child.onclick;
        patch(old, [...child.childNodes]);
        return old;
    });
    const kept = new Set(nodes);
    for (const old of olds)
        if (!kept.has(old))
            old.remove();
    let next = parent.firstChild;
    for (const node of nodes) {
        if (node === next)
            next = next.nextSibling;
        else
            parent.insertBefore(node, next);
    }
}
function canReuse(old, fresh) {
    // A button with another label is another action, and must not inherit the focus.
    if (old instanceof HTMLButtonElement)
        return old.isEqualNode(fresh);
    return old.cloneNode().isEqualNode(fresh.cloneNode());
}
function pieces(parts) {
    return parts.map((part) => (part.isEscape ? h("span", { class: "escape" }, part.text) : part.text));
}
/** A text that somebody else chose, apart from the order of the letters around it. */
export function quoted(text) {
    return h("bdi", {}, pieces(visible(text, true)));
}
/** The same for bytes. */
export function quotedBytes(bytes) {
    return h("bdi", {}, pieces(visibleBytes(bytes)));
}
/** One line of a longer text. */
export function lineOf(text) {
    return pieces(visible(text));
}
/** A part of a key; what separates it from the next one stays behind it in every writing direction. */
export function partText(part, separator) {
    if (!part.endsWith(separator))
        return [quotedBytes(part)];
    return [quotedBytes(part.slice(0, -separator.length)), quotedBytes(separator)];
}
/** A key, each part by itself, so that no writing direction moves one before another. */
export function keyText(key, separator) {
    const parts = key.split(separator);
    const part = (text, place) => [place > 0 && quotedBytes(separator), quotedBytes(text)];
    return h("span", { class: "key" }, parts.map(part));
}
export function button(label, onclick, properties = {}) {
    return h("button", { type: "button", onclick: () => void onclick(), ...properties }, label);
}
