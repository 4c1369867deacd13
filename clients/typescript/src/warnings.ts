/** Warns of what needs attention, although the call has worked. */

/** Messages may contain names from a program's data, so their number is limited. */
const MAX_WARNINGS = 100;

const shown = new Set<string>();

/** Shows each message once. */
export function warn(message: string): void {
  if (shown.has(message) || shown.size >= MAX_WARNINGS) return;
  shown.add(message);
  console.warn(`annulus: ${message}`);
}
