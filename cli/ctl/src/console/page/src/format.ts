// Formats times, rates and words.
import { grouped, size } from "./bytes.js";

export function clock(timeMs: number): string {
  return new Date(timeMs).toLocaleTimeString("en-GB");
}

export function duration(seconds: number): string {
  if (seconds < 120) return `${Math.max(0, Math.round(seconds))} s`;
  if (seconds < 7200) return `${Math.floor(seconds / 60)} min`;
  return seconds < 172_800 ? `${Math.floor(seconds / 3600)} h` : `${Math.floor(seconds / 86_400)} days`;
}

const COMPACT = new Intl.NumberFormat("en", { notation: "compact", maximumFractionDigits: 1 });

export function compact(value: number): string {
  return value > 0 && value < 0.1 ? "<0.1" : COMPACT.format(value).replace("K", "k");
}

export function milliseconds(ms: number): string {
  return ms < 1000 ? `${compact(ms)} ms` : `${compact(ms / 1000)} s`;
}

export function shortSize(bytes: number): string {
  return size(bytes).replace(/bytes?/, "B");
}

export function plural(count: number, noun: string): string {
  return `${grouped(count)} ${noun}${count === 1 ? "" : "s"}`;
}

/** Turns an error message into a sentence. */
export function sentence(text: string): string {
  return `${capitalized(text.replace(/\.$/, ""))}.`;
}

export function capitalized(text: string): string {
  return text.charAt(0).toUpperCase() + text.slice(1);
}
