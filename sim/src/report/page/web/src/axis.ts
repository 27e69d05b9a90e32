// Where things stand on the diagram. Time is stretched where much happens and shortened where nothing does, so that what
// takes microseconds can be seen beside what takes seconds; the order is always that of time.
import { at, type Run } from "./data.js";

/** Free room on both sides. */
const EDGE = 26;

export class Axis {
  readonly width: number;
  private readonly xs: number[] = [];
  private readonly times: number[];

  constructor(
    run: Run,
    /** The events that are shown, in order. */
    readonly events: number[],
    /** The least distance between two of them. */
    room: number,
    /** What is to be filled at least. */
    width: number,
  ) {
    this.times = events.map((event) => at(run, event));
    let x = EDGE;
    this.times.forEach((time, place) => {
      const passed = place ? time - this.times[place - 1]! : 0;
      if (place) x += room * (1 + Math.log10(1 + passed / 200) / 2);
      this.xs.push(x);
    });
    const free = width - 2 * EDGE;
    const stretch = events.length > 1 ? Math.max(1, free / (x - EDGE)) : 1;
    this.xs = this.xs.map((x) => EDGE + (x - EDGE) * stretch);
    this.width = Math.max(width, (this.xs.at(-1) ?? 0) + EDGE);
  }

  /** Where an event stands, if it is shown. */
  x(event: number): number | undefined {
    const place = search(this.events, event);
    return this.events[place] === event ? this.xs[place] : undefined;
  }

  /** Where a time is. */
  xOfTime(us: number): number {
    const after = search(this.times, us);
    if (!this.times.length || after === 0) return 0;
    if (after === this.times.length) return this.width;
    // What lasts until the end covers everything that happens then.
    if (us === this.times.at(-1)) return this.xs.at(-1)!;
    const [from, until] = [this.times[after - 1]!, this.times[after]!];
    const share = until > from ? (us - from) / (until - from) : 1;
    return this.xs[after - 1]! + share * (this.xs[after]! - this.xs[after - 1]!);
  }

  /** The events between two places, and those that are nearest to them outside. */
  between(left: number, right: number): number[] {
    return this.events.slice(Math.max(0, search(this.xs, left) - 1), search(this.xs, right) + 1);
  }

  /** The event that is nearest to a place. */
  nearest(x: number): number | undefined {
    const after = search(this.xs, x);
    const isBefore = after > 0 && (after === this.xs.length || x - this.xs[after - 1]! < this.xs[after]! - x);
    return this.events[isBefore ? after - 1 : after];
  }
}

/** The place of the first number that is not less, in ascending numbers. */
export function search(numbers: readonly number[], number: number): number {
  let [low, high] = [0, numbers.length];
  while (low < high) {
    const middle = (low + high) >> 1;
    if (numbers[middle]! < number) low = middle + 1;
    else high = middle;
  }
  return low;
}
