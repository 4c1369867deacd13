/** Durations, and the names of options. */

import { warn } from "./warnings.js";

/** Milliseconds, or text such as `"90s"`, `"1h"` or `"1h 30m"`. */
export type Duration = number | string;

const UNITS: Record<string, number> = { ms: 1, s: 1000, m: 60_000, h: 3_600_000, d: 86_400_000, w: 604_800_000 };

/** Returns a duration in milliseconds. */
export function milliseconds(duration: Duration): number {
  if (typeof duration === "number" && duration >= 0) return duration;
  if (typeof duration === "string" && /^\s*(\d+\s*(ms|[smhdw])\s*)+$/.test(duration)) {
    const parts = duration.matchAll(/(\d+)\s*([a-z]+)/g);
    return Array.from(parts, ([, count, unit]) => Number(count) * (UNITS[unit as string] as number)).reduce(
      (a, b) => a + b,
    );
  }
  throw new TypeError(`invalid duration ${JSON.stringify(duration)}: use milliseconds, or text such as "90s" or "1h"`);
}

/** Returns a duration as the nodes take it. They know more units than this library, so text stays as it is. */
export function durationText(duration: Duration): string {
  return typeof duration === "number" ? `${Math.ceil(milliseconds(duration))}ms` : duration;
}

/** The options of all requests. Where one of them has no meaning, the nodes or the types refuse it. */
const COMMON = ["timeout", "signal", "explain", "r", "w", "sloppy", "durability", "ttl"];

/** The names that the Python client and the command line have for the option `ca`. */
const OTHER_NAMES_OF_CA = ["verify", "authority"];

/** Refuses options that do not exist, so that a typing mistake does not change what a call does. */
export function checkNames(options: object, own: readonly string[], common: readonly string[] = COMMON): void {
  const [complaint] = complaints(options, [...own, ...common]);
  if (complaint) throw new TypeError(complaint);
}

/** As `checkNames`, for calls that released programs make with any options. */
export function warnOfNames(options: object, own: readonly string[], common: readonly string[] = COMMON): void {
  // A client that ignored these would trust other authorities than the given one.
  if (common.includes("ca") && OTHER_NAMES_OF_CA.some((name) => name in options)) checkNames(options, own, common);
  for (const complaint of complaints(options, [...own, ...common])) warn(`${complaint} The option is ignored`);
}

function complaints(options: object, known: string[]): string[] {
  return Object.keys(options)
    .filter((name) => !known.includes(name))
    .map((name) => {
      const meant = known.includes("ca") && OTHER_NAMES_OF_CA.includes(name) ? "ca" : name;
      const [nearest] = known.sort((a, b) => distance(meant, a) - distance(meant, b));
      return `there is no option "${name}" here. Did you mean "${nearest}"?`;
    });
}

/** For writes that cannot have a condition. If they ignored it, they would replace what it should protect. */
export function refuseConditions(options: object): void {
  const { ifMatch, ifAbsent } = options as { ifMatch?: string; ifAbsent?: boolean };
  if (ifMatch === undefined && !ifAbsent) return;
  const name = ifAbsent ? "ifAbsent" : "ifMatch";
  throw new TypeError(`there is no option "${name}" here, so nothing was written. For a condition, use put or delete`);
}

/** How many letters must be added, removed or replaced to make one word of the other. */
function distance(from: string, to: string): number {
  let row = Array.from({ length: to.length + 1 }, (_, index) => index);
  for (const [i, letter] of [...from.toLowerCase()].entries()) {
    const next = [i + 1];
    for (const [j, other] of [...to.toLowerCase()].entries()) {
      const replaced = (row[j] as number) + (letter === other ? 0 : 1);
      next.push(Math.min(replaced, (row[j + 1] as number) + 1, (next[j] as number) + 1));
    }
    row = next;
  }
  return row.at(-1) as number;
}
