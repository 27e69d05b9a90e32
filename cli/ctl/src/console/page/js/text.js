// Values for people: which language a text is in, its colours, and which lines belong together.
import { textOf } from "./bytes.js";
/** What a text looks like. */
export function languageOf(text) {
    if (isJson(text))
        return "JSON";
    const lines = text.split("\n", 200).filter((line) => /\S/.test(line) && !/^\s*#/.test(line));
    const some = (pattern) => lines.filter((line) => pattern.test(line)).length;
    if (!lines.length)
        return "text";
    if (some(/^\s*(\[{1,2}[\w."' -]+\]{1,2}|[\w."'-]+\s*=\s*\S.*)$/) > lines.length * 0.6)
        return "TOML";
    const isYaml = some(/^(---|\s*(- )*(["']?[\w./ -]+["']?:(\s|$)|- ))/) > lines.length / 2;
    return isYaml && (lines.length > 1 || /^\s*[\w.-]+: /.test(text)) ? "YAML" : "text";
}
function isJson(text) {
    if (!/^\s*[[{]/.test(text))
        return false;
    try {
        JSON.parse(text);
        return true;
    }
    catch {
        return false;
    }
}
/** The text, unless it has more control characters than stray into one. */
export function readable(value) {
    const text = textOf(value);
    const controls = text?.match(/[\0-\x08\x0b\x0c\x0e-\x1f]/g)?.length ?? 0;
    return controls * 10 > value.length ? undefined : text;
}
/** JSON with a line for each entry. Numbers and the order of names stay as they are written. */
export function laidOut(json) {
    let text = "";
    let margin = "";
    const tokens = json.match(/"(?:[^"\\]|\\.)*"|[[\]{},:]|[^\s[\]{},:"]+/g) ?? [];
    tokens.forEach((token, place) => {
        const [before, after] = [tokens[place - 1], tokens[place + 1]];
        if (token === "[" || token === "{") {
            margin += "  ";
            text += after === "]" || after === "}" ? token : `${token}\n${margin}`;
        }
        else if (token === "]" || token === "}") {
            margin = margin.slice(2);
            text += before === "[" || before === "{" ? token : `\n${margin}${token}`;
        }
        else if (token === ",")
            text += `,\n${margin}`;
        else if (token === ":")
            text += ": ";
        else
            text += token;
    });
    return text;
}
const NUMBER = /^[+-]?(\d[\d_]*(\.\d+)?(e[+-]?\d+)?|0x[\da-f]+|\.inf|\.nan)$/i;
const WORD = /^(true|false|null|~)$/;
/** The colours of one line. */
export function colours(line, language) {
    if (language === "text")
        return [{ text: line, kind: "" }];
    if (language === "JSON")
        return values(line, /("(?:[^"\\]|\\.)*"(?=\s*:))|("(?:[^"\\]|\\.)*")|([\w.+-]+)/g);
    if (/^\s*#/.test(line))
        return [{ text: line, kind: "comment" }];
    const name = language === "TOML"
        ? /^(\s*)(\[{1,2}.*\]{1,2}|[\w."'-]+(?=\s*=))/.exec(line)
        : /^(\s*(?:- )*)("(?:[^"\\]|\\.)*"|'[^']*'|[^\s"'#[{][^#]*?)(?=:(\s|$))/.exec(line);
    const [whole = "", margin = "", text = ""] = name ?? [];
    const rest = values(line.slice(whole.length), /(\0)|("(?:[^"\\]|\\.)*"|'[^']*')|(\s#.*$|[\w.+~:/@-]+)/g);
    return [{ text: margin, kind: "" }, { text, kind: "name" }, ...rest];
}
/** Names, strings and other words by the groups of a pattern. */
function values(line, pattern) {
    const tokens = [];
    let at = 0;
    for (const found of line.matchAll(pattern)) {
        const [text, name, string] = found;
        const kind = name ? "name" : string ? "string" : kindOf(text);
        tokens.push({ text: line.slice(at, found.index), kind: "" }, { text, kind });
        at = found.index + text.length;
    }
    tokens.push({ text: line.slice(at), kind: "" });
    return tokens;
}
function kindOf(word) {
    if (/^\s*#/.test(word))
        return "comment";
    if (NUMBER.test(word))
        return "number";
    return WORD.test(word) ? "word" : "";
}
/** For each line, the last line of what can be folded away below it; its own number if there is nothing. */
export function folds(lines, language) {
    const ends = lines.map((_, place) => place);
    if (language === "text")
        return ends;
    // Lines whose part is not over, with their depth.
    const open = [];
    let last = 0;
    lines.forEach((line, place) => {
        if (!/\S/.test(line))
            return;
        const depth = depthOf(line, language);
        while (open.length && open[open.length - 1][1] >= depth)
            ends[open.pop()[0]] = last;
        open.push([place, depth]);
        last = place;
    });
    for (const [place] of open)
        ends[place] = last;
    return ends;
}
function depthOf(line, language) {
    const margin = /^\s*/.exec(line)[0].length;
    if (language === "TOML")
        return /^\s*\[[^\]]*\]{1,2}\s*(#.*)?$/.test(line) ? 0 : margin + 1;
    // A list may stand as deep as the name above it.
    return language === "YAML" ? margin * 2 + (line.startsWith("- ", margin) ? 1 : 0) : margin * 2;
}
