import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import {
  bytesOf,
  bytesOfHex,
  fromArray,
  hexOf,
  shellWord,
  textOf,
  toArray,
  visible,
  visibleBytes,
} from "../src/bytes.js";
import { difference } from "../src/diff.js";
import { decode, type Schema, yaml } from "../src/kubernetes.js";
import { colours, folds, laidOut, languageOf } from "../src/text.js";
import { entryOf, Folder } from "../src/tree.js";

const shown = (pieces: { text: string }[]) => pieces.map((piece) => piece.text).join("");

test("bytes survive every form", () => {
  const all = fromArray(Uint8Array.from({ length: 256 }, (_, byte) => byte));
  assert.equal(fromArray(toArray(all)), all);
  assert.equal(bytesOfHex(hexOf(all)), all);
  assert.equal(textOf(all), undefined);
  assert.equal(textOf(bytesOf("שלום 🦀")), "שלום 🦀");
  assert.equal(bytesOfHex("abc"), undefined);
  assert.equal(bytesOfHex("zz"), undefined);
});

test("what cannot be seen is an escape", () => {
  assert.equal(shown(visible("a\u202eb\u0000\tc\n")), "a\\u202eb\\x00\tc\n");
  assert.equal(shown(visible("a\tb\n", true)), "a\\tb\\n");
  assert.equal(shown(visibleBytes("a\xff\x00<b>")), "a\\xff\\x00<b>");
  assert.equal(shown(visibleBytes(bytesOf("🦀é"))), "🦀é");
});

test("a shell reads a quoted word as the same bytes", () => {
  for (const word of ["/a/b", "", "it's $(x) `y` *", bytesOf("é!"), "a\nb\\", "\xff'1", bytesOf("\u202e")]) {
    assert.equal(execFileSync("bash", ["-c", `printf %s ${shellWord(word)}`], { encoding: "latin1" }), word);
  }
});

test("languages are told apart", () => {
  assert.equal(languageOf('{"a": [1]}'), "JSON");
  assert.equal(languageOf("{no"), "text");
  assert.equal(languageOf("a: 1\nb:\n  - x\n  - y: 2\n"), "YAML");
  assert.equal(languageOf('# set\n[server]\nport = 80\nname = "x"\n'), "TOML");
  assert.equal(languageOf("10.0.0.1:80"), "text");
  assert.equal(languageOf("just some words\nand more"), "text");
});

test("JSON is laid out without a change of what it says", () => {
  const text = laidOut('{"b":12345678901234567890,"a":[],"c":[{"d":"x, {y}"}]}');
  assert.equal(
    text,
    '{\n  "b": 12345678901234567890,\n  "a": [],\n  "c": [\n    {\n      "d": "x, {y}"\n    }\n  ]\n}',
  );
});

test("colours change no letter", () => {
  for (const language of ["JSON", "YAML", "TOML", "text"] as const) {
    for (const line of [
      '  "a": "b\\"c", 12, true',
      "- key: 'v' # why",
      "[a.b] # c",
      'x = "y" # z',
      "",
      "a:b",
      "\tq",
    ]) {
      const tokens = colours(line, language);
      assert.equal(shown(tokens), line, language);
    }
  }
  assert.deepEqual(
    colours("port: 80 # why", "YAML")
      .filter((token) => token.kind)
      .map((token) => [token.kind, token.text]),
    [
      ["name", "port"],
      ["number", "80"],
      ["comment", " # why"],
    ],
  );
});

test("lines fold by their depth", () => {
  assert.deepEqual(folds(["{", '  "a": {', '    "b": 1', "  }", "}"], "JSON"), [3, 2, 2, 3, 4]);
  assert.deepEqual(folds(["a:", "- x", "- y", "b: 1"], "YAML"), [2, 1, 2, 3]);
  assert.deepEqual(folds(["[a]", "b = 1", "", "[c]", "d = 2"], "TOML"), [1, 1, 2, 4, 4]);
});

test("a difference is short and leads from one text to the other", () => {
  const mark = (before: string, after: string) => difference(before, after).map((line) => line.mark + line.text);
  assert.deepEqual(mark("a\nb\nc", "a\nx\nc"), [" a", "-b", "+x", " c"]);
  assert.deepEqual(mark("a", "a"), [" a"]);
  assert.deepEqual(mark("", "a\nb"), ["-", "+a", "+b"]);
  // Texts of few different lines, where ways abound.
  let state = 7;
  const draw = () => {
    state = (state * 48271) % 2147483647;
    return state % 3;
  };
  for (let round = 0; round < 200; round++) {
    const [a, b] = [0, 1].map(() => Array.from({ length: (draw() + 1) * 4 }, draw).join("\n")) as [string, string];
    const lines = difference(a, b);
    const side = (other: string) =>
      lines
        .filter((line) => line.mark !== other)
        .map((line) => line.text)
        .join("\n");
    assert.equal(side("+"), a);
    assert.equal(side("-"), b);
  }
});

test("rows of a tree are found by number", () => {
  const root = new Folder("/");
  root.entries = ["a/", "b", "c/", "d"];
  root.changed();
  const a = root.open("a/");
  a.entries = ["1", "2"];
  a.changed();
  const c = root.open("c/");
  c.entries = ["x/"];
  c.changed();
  c.open("x/").isLoading = true;
  c.opened.get("x/")!.changed();
  const names = (first: number, count: number) =>
    root.window(first, count).map((row) => row.folder.prefix + (row.folder.entries[row.place] ?? "..."));
  const all = ["/a/", "/a/1", "/a/2", "/b", "/c/", "/c/x/", "/c/x/...", "/d"];
  assert.equal(root.rows, all.length);
  for (let first = 0; first <= all.length; first++) {
    for (const count of [1, 3, 99]) assert.deepEqual(names(first, count), all.slice(first, first + count));
  }
  assert.equal(c.numberOf(0), 5);
  assert.equal(root.numberOf(3), 7);
  assert.equal(a.insert("15"), true);
  assert.equal(a.insert("15"), false);
  assert.deepEqual(names(0, 4), ["/a/", "/a/1", "/a/15", "/a/2"]);
  root.remove("a/");
  assert.equal(root.rows, 5);
  assert.deepEqual(entryOf("/a/", "/a/b/c", "/"), { entry: "b/", isFolder: true });
  assert.deepEqual(entryOf("/a/", "/a/b", "/"), { entry: "b", isFolder: false });
});

test("Kubernetes' objects are decoded as kubectl shows them", () => {
  const schema = JSON.parse(readFileSync("kubernetes.json", "utf8")) as Schema;
  for (const name of ["pod", "deployment", "configmap", "service", "lease"]) {
    const value = fromArray(readFileSync(`tests/kubernetes/${name}.bin`));
    const object = decode(value, schema);
    assert.ok(object, name);
    // What Kubernetes' own library says of the same bytes.
    const expected = JSON.parse(readFileSync(`tests/kubernetes/${name}.json`, "utf8")) as object;
    assert.deepEqual(JSON.parse(JSON.stringify(object)), expected, name);
  }
  const text = yaml({ kind: "A", b: { c: [], d: [{ f: 1, e: "x: y" }, "true"] }, a: "1\n 2\n" });
  assert.equal(text, 'a: |\n  1\n   2\nb:\n  c: []\n  d:\n  - e: "x: y"\n    f: 1\n  - "true"\nkind: A\n');
  assert.equal(decode("k8s\0garbage", schema), undefined);
});
