// Explains where a key lives, and where the time of a request went.

import { exactDate, millis, plural, size } from "./format.js";
import { html } from "./lib.js";
import { note, prose, status, table } from "./ui.js";

/** @type {Record<string, Tone>} */
const TONES = { current: "good", behind: "warning", recovering: "warning", unreachable: "critical" };

/** @param {Explanation["owners"][0]} owner */
function versions({ versions, state }) {
	if (!versions.length) return state === "unreachable" ? "unknown" : "nothing";
	return versions.map(
		({ id, bytes, written_by, modified, state }) =>
			html`<div title=${id}>${size(bytes)} by ${written_by}, ${exactDate(modified)}${state !== "live" && ` (${state})`}</div>`,
	);
}

/** @param {Explanation} explanation */
export const copiesView = ({ summary, owners, partition }) => [
	html`<p>${prose(summary)}</p>`,
	table(
		owners,
		[
			"Owner",
			({ node, region }) =>
				html`<a href="#/ring/${node}">${node}</a> <span class="muted">${region !== "default" && region}</span>`,
		],
		[
			"Copy",
			({ state, missing }) => [
				status(TONES[state] ?? "note", state),
				missing > 0 && html`<small>lacks ${plural(missing, "write")}</small>`,
			],
		],
		["Has", versions, "wrap"],
	),
	note(`The key's hash puts it in partition ${partition}.`),
];

/** The steps in a `Server-Timing` header. Quoted text may have commas and semicolons. @param {string} header */
function parseTiming(header) {
	return (header.match(/(?:"(?:[^"\\]|\\.)*"|[^,"])+/g) ?? []).map((entry) => {
		const pairs = [...entry.matchAll(/;\s*(\w+)=(?:"((?:[^"\\]|\\.)*)"|([^;]*))/g)];
		const { desc, dur, start, depth } = Object.fromEntries(
			pairs.map(([, name, quoted, plain]) => [name, quoted?.replace(/\\(.)/g, "$1") ?? plain]),
		);
		return { name: entry.split(";")[0], desc, length: +dur || 0, start: +start || 0, depth: +depth || 0 };
	});
}

/** @param {Headers} headers */
export function waterfall(headers) {
	const steps = parseTiming(headers.get("server-timing") ?? "");
	const end = Math.max(...steps.map((step) => step.start + step.length)) || 1;
	const share = (/** @type {number} */ time) => `${(time / end) * 100}%`;
	return html`<ol class="waterfall">${steps.map(
		({ name, desc, length, start, depth }) => html`<li>
			<span style=${{ paddingLeft: `${depth}em` }}>${name} <span class="muted">${desc}</span></span>
			<div><i style=${{ marginLeft: share(start), width: share(length) }} /></div>
			<span class="number">${millis(length)}</span>
		</li>`,
	)}</ol><small>Request ID <code>${headers.get("x-request-id")}</code></small>`;
}
