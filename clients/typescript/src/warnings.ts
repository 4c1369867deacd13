/** Warns about calls that work, but may not do what their author wants. */

/** Messages may contain names from a program's data, so their number is limited. */
const MAX_WARNINGS = 100;

const shown = new Set<string>();

/** Shows each message once. */
export function warn(message: string): void {
  if (shown.has(message) || shown.size >= MAX_WARNINGS) return;
  shown.add(message);
  console.warn(`annulus: ${message}`);
}
