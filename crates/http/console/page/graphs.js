// The load as figures and graphs: the last hour from the nodes, and the last seconds from the page's own polls.

import { json } from "./api.js";
import { Chart } from "./chart.js";
import { millis, rate } from "./format.js";
import { html } from "./lib.js";
import { useLoad } from "./load.js";
import { note } from "./ui.js";

/** @param {string} [node] @returns {Promise<{missing: string[], samples: Sample[], isPartial: boolean}>} */
async function loadPast(node) {
	/** @type {Past} */
	const { missing, samples } = await json(`history${node ? `?node=${encodeURIComponent(node)}` : ""}`);
	// The browser's clock may differ from the cluster's. The last sample is between 2.5 and 12.5 seconds old.
	const shift = Date.now() / 1000 - 7.5 - Date.parse(samples.at(-1)?.time ?? "") / 1000;
	const offset = Math.abs(shift) > 6 ? shift : 0;
	return {
		missing,
		samples: samples.map((sample) => ({ ...sample, time: Date.parse(sample.time) / 1000 + offset, step: 10 })),
		isPartial: samples.slice(1).some((sample) => sample.nodes < (samples.at(-1)?.nodes ?? 0)),
	};
}

/** @param {{load: Load, live?: Sample[], node?: string}} props Without `node`, the graphs are those of the cluster. */
export function Graphs({ load, live = [], node }) {
	const { data: past, error } = useLoad(() => loadPast(node), [node], node ? 10_000 : 60_000);
	// The page's own samples include nodes that have stopped since.
	const earlier = past?.samples.filter((sample) => sample.time < (live[0]?.time ?? Infinity)) ?? [];
	const history = [...earlier, ...live];
	/** @param {string} title @param {unknown} figure @param {...keyof Load} fields */
	const tile = (title, figure, ...fields) =>
		html`<section class="card tile"><h2>${title}</h2><p>${figure}</p><${Chart} ...${{ history, fields, title }} /></section>`;
	const gaps = [
		error && "The earlier load could not be loaded.",
		earlier.length > 0 && past?.missing.length && `The earlier load lacks the requests of ${past.missing.join(", ")}.`,
		past?.isPartial && "Some nodes have started later, and remember no earlier load.",
	].filter(Boolean);
	return html`<div class="grid">
			${tile("Requests per second", rate(load.requests_per_second), "requests_per_second")}
			${tile("Latency, estimated", html`${millis(load.p99_ms)} <small class="note">p99</small> ${millis(load.p50_ms)} <small>p50</small>`, "p99_ms", "p50_ms")}
			${tile("Errors per second", rate(load.errors_per_second), "errors_per_second")}
		</div>
		${note(gaps.join(" ") || null)}`;
}
