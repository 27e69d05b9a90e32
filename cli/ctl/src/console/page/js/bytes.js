// Keys and values are bytes. Here and in the API they are texts with one character for each byte, U+0000 to U+00FF:
// compact, in byte order, and nothing is lost.
const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
const lenientDecoder = new TextDecoder();
const encoder = new TextEncoder();
export function toArray(bytes) {
    return Uint8Array.from(bytes, (byte) => byte.charCodeAt(0));
}
export function fromArray(array) {
    let bytes = "";
    // In pieces, since there is a limit on arguments.
    for (let at = 0; at < array.length; at += 8192)
        bytes += String.fromCharCode(...array.subarray(at, at + 8192));
    return bytes;
}
/** The text that the bytes are in UTF-8, if they are any. */
export function textOf(bytes) {
    // Most are ASCII, which needs no work.
    if (!/[\x80-\xff]/.test(bytes))
        return bytes;
    try {
        return decoder.decode(toArray(bytes));
    }
    catch {
        return undefined;
    }
}
export function bytesOf(text) {
    return /^[\0-\x7f]*$/.test(text) ? text : fromArray(encoder.encode(text));
}
/** Maps keys that differ only in case to the same text, as `fold_case` in search.rs does. */
export function foldCase(bytes) {
    const text = textOf(bytes) ?? lenientDecoder.decode(toArray(bytes));
    return text.toLowerCase().replaceAll("i\u0307", "i").toUpperCase();
}
/** Quotes an argument for bash or zsh. */
export function shellWord(bytes) {
    if (/^[\w/.,:=@-]+$/.test(bytes))
        return bytes;
    const text = textOf(bytes);
    if (text !== undefined && !HIDDEN_IN_LINE.test(text))
        return `'${text.replaceAll("'", "'\\''")}'`;
    return `$'${bytes.replaceAll(/[^\w/.-]/g, (byte) => `\\x${hexOf(byte)}`)}'`;
}
export function hexOf(bytes) {
    return Array.from(bytes, (byte) => byte.charCodeAt(0).toString(16).padStart(2, "0")).join("");
}
/** Reads hexadecimal digits with any space between them; undefined if there is anything else. */
export function bytesOfHex(text) {
    const digits = text.replaceAll(/\s/g, "");
    if (digits.length % 2 || /[^0-9a-f]/i.test(digits))
        return undefined;
    return digits.replaceAll(/../g, (pair) => String.fromCharCode(Number.parseInt(pair, 16)));
}
/** Lines of 16 bytes: place, hexadecimal digits, and what is printable. */
export function hexLines(bytes) {
    const lines = [];
    for (let at = 0; at < bytes.length; at += 16) {
        const row = bytes.slice(at, at + 16);
        const digits = hexOf(row).replaceAll(/../g, "$& ").padEnd(48);
        lines.push(`${at.toString(16).padStart(8, "0")}  ${digits} ${row.replaceAll(/[^ -~]/g, "·")}`);
    }
    return lines;
}
/** What shows no sign of itself, or changes the order of what stands beside it. */
const UNSEEN = "\\0-\\x08\\x0b-\\x1f\\x7f-\\x9f\\u00ad\\u061c\\u115f\\u1160\\u17b4\\u17b5\\u180e\\u200b-\\u200f\\u2028-\\u202e" +
    "\\u2060-\\u206f\\u3164\\ufe00-\\ufe0f\\ufeff\\uffa0\\ufff0-\\uffff";
const HIDDEN = new RegExp(`([${UNSEEN}])`);
const HIDDEN_IN_LINE = new RegExp(`([${UNSEEN}\\t\\n])`);
/** A text in pieces, those that cannot be seen as escapes; in a single line, so are line ends and tabs. */
export function visible(text, isLine = false) {
    const parts = text.split(isLine ? HIDDEN_IN_LINE : HIDDEN);
    // What the pattern caught is at the odd places.
    const piece = (part, place) => place % 2 ? { text: escapeOf(part.charCodeAt(0)), isEscape: true } : { text: part, isEscape: false };
    return parts.map(piece).filter((piece) => piece.text);
}
function escapeOf(code) {
    if (code === 10)
        return "\\n";
    if (code === 9)
        return "\\t";
    return code < 0x100 ? `\\x${code.toString(16).padStart(2, "0")}` : `\\u${code.toString(16).padStart(4, "0")}`;
}
/** Bytes in one line: text where they are UTF-8, escapes elsewhere. */
export function visibleBytes(bytes) {
    const text = textOf(bytes);
    if (text !== undefined)
        return visible(text, true);
    const parts = bytes.split(/([\0-\x1f\x7f-\xff])/);
    const piece = (part, place) => place % 2 ? { text: escapeOf(part.charCodeAt(0)), isEscape: true } : { text: part, isEscape: false };
    return parts.map(piece).filter((piece) => piece.text);
}
export function size(count) {
    const units = ["bytes", "kB", "MB", "GB", "TB"];
    let unit = 0;
    while (count >= 1000 && unit < units.length - 1) {
        count /= 1000;
        unit++;
    }
    const shown = unit === 0 || count >= 100 ? count.toFixed(0) : count.toPrecision(3);
    return `${shown} ${unit === 0 && count === 1 ? "byte" : units[unit]}`;
}
export function grouped(count) {
    return count.toLocaleString("en");
}
