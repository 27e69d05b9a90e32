// What differs between two texts, line by line.

export interface Line {
  /** Removed, added or neither. */
  mark: "-" | "+" | " ";
  text: string;
}

/** Beyond this many steps the rest counts as replaced: nobody reads such a difference. */
const STEPS_MAX = 2000;

/** The shortest way from one text to the other (Myers). */
export function difference(before: string, after: string): Line[] {
  const [a, b] = [before.split("\n"), after.split("\n")];
  let begin = 0;
  while (begin < a.length && begin < b.length && a[begin] === b[begin]) begin++;
  let end = 0;
  while (end < a.length - begin && end < b.length - begin && a[a.length - 1 - end] === b[b.length - 1 - end]) end++;
  const same = (text: string): Line => ({ mark: " ", text });
  const changed = between(a.slice(begin, a.length - end), b.slice(begin, b.length - end));
  return [...a.slice(0, begin).map(same), ...changed, ...a.slice(a.length - end).map(same)];
}

/** Pairs removed lines with the added lines that follow them, and maps the index of each to the other's text. */
export function counterparts(lines: Line[]): Map<number, string> {
  const others = new Map<number, string>();
  let removed: number[] = [];
  lines.forEach(({ mark, text }, index) => {
    if (mark === " ") removed = [];
    if (mark === "-") removed.push(index);
    const old = mark === "+" ? removed.shift() : undefined;
    if (old !== undefined) others.set(old, text).set(index, lines[old]!.text);
  });
  return others;
}

function between(a: string[], b: string[]): Line[] {
  // How far each diagonal was reached after each number of steps.
  const reached: Map<number, number>[] = [];
  let front = new Map([[1, 0]]);
  for (let steps = 0; steps <= Math.min(a.length + b.length, STEPS_MAX); steps++) {
    reached.push(new Map(front));
    for (let diagonal = -steps; diagonal <= steps; diagonal += 2) {
      let x = isDown(front, diagonal, steps) ? front.get(diagonal + 1)! : front.get(diagonal - 1)! + 1;
      while (x < a.length && x - diagonal < b.length && a[x] === b[x - diagonal]) x++;
      front.set(diagonal, x);
      if (x >= a.length && x - diagonal >= b.length) return wayBack(a, b, reached);
    }
    front = new Map(front);
  }
  const marked = (mark: Line["mark"]) => (text: string) => ({ mark, text });
  return [...a.map(marked("-")), ...b.map(marked("+"))];
}

function isDown(front: Map<number, number>, diagonal: number, steps: number): boolean {
  return diagonal === -steps || (diagonal !== steps && front.get(diagonal - 1)! < front.get(diagonal + 1)!);
}

function wayBack(a: string[], b: string[], reached: Map<number, number>[]): Line[] {
  const lines: Line[] = [];
  let [x, y] = [a.length, b.length];
  for (let steps = reached.length - 1; steps >= 0; steps--) {
    const front = reached[steps]!;
    const diagonal = x - y;
    const from = isDown(front, diagonal, steps) ? diagonal + 1 : diagonal - 1;
    const fromX = front.get(from)!;
    const fromY = fromX - from;
    while (x > fromX && y > fromY) {
      lines.push({ mark: " ", text: a[--x]! });
      y--;
    }
    if (steps === 0) break;
    if (x === fromX) lines.push({ mark: "+", text: b[--y]! });
    else lines.push({ mark: "-", text: a[--x]! });
  }
  return lines.reverse();
}
