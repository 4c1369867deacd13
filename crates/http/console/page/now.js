// The view "Now": whether all data is available, what needs attention, the load, and the nodes.

import { getToken, request, save } from "./api.js";
import { health } from "./cluster.js";
import { count, duration, millis, plural, rate, size } from "./format.js";
import { Graphs } from "./graphs.js";
import { html } from "./lib.js";
import { useAction } from "./load.js";
import { button, card, failure, needsMonitor, nodeLink, note, prose, status, table } from "./ui.js";

/** @param {Attention} item */
export function finding({ severity, what, advice }) {
	const [headline = "", ...details] = what.split(/(?<=\.) /);
	return html`<div class="box finding ${severity}">
		${status(severity, severity)}
		<div><h2>${prose(headline)}</h2><p>${prose(details.join(" "))}</p><p>${prose(advice)}</p></div>
	</div>`;
}

/** @param {Affected} affected */
const trouble = ({ buckets, buckets_omitted, what }) =>
	html`<li>${what}${
		buckets.length > 9 &&
		html`<details><summary>${plural(buckets.length + buckets_omitted, "bucket")}</summary>
			<p class="row">${buckets.map((name) => html`<a href="#/data/${name}">${name}</a>`)}${buckets_omitted > 0 && "…"}</p></details>`
	}</li>`;

/** @param {Availability} availability @param {boolean} old */
function verdict({ severity, summary, affected, caveats }, old) {
	const [headline, copies] = summary.split(/(?<=\.) /);
	return html`<section class="box verdict ${severity}" aria-label="Availability">
		<h1 aria-live="polite">${status(severity, `${old ? "Last known: " : ""}${headline}`)}</h1>
		<p><b>${copies}</b></p>
		${caveats.map((caveat) => html`<p>${prose(caveat)}</p>`)}
		<ul>${affected.slice(0, 5).map(trouble)}</ul>
		${affected.length > 5 && html`<details><summary>${count(affected.length - 5)} more</summary><ul>${affected.slice(5).map(trouble)}</ul></details>`}
	</section>`;
}

/** @param {Member} node */
export function remarks({ problem, report, state, silent_seconds }) {
	const silence = state !== "alive" && silent_seconds && `Silent for ${duration(silent_seconds)}`;
	const lines = [problem ?? silence, report?.not_ready, ...(report?.warnings ?? [])];
	return lines.map((line) => (line ? html`<small>${prose(line)}</small>` : null));
}

/** @param {Member[]} nodes @param {boolean} withFigures */
function nodeTable(nodes, withFigures) {
	const isWell = (/** @type {Member} */ node) => Number(health(node)[0] === "good");
	/** @type {Column<Member>[]} */
	const figures = [
		["Requests/s", ({ report }) => rate(report?.load.requests_per_second), "number"],
		["≈ p50", ({ report }) => millis(report?.load.p50_ms), "number wide"],
		["≈ p99", ({ report }) => millis(report?.load.p99_ms), "number wide"],
		["Errors/s", ({ report }) => rate(report?.load.errors_per_second), "number wide"],
		["Stored", ({ report }) => size(report?.storage.bytes), "number wide"],
		["Disk free", ({ report }) => size(report?.storage.free_bytes), "number wide"],
		["Uptime", ({ report }) => duration(report?.uptime_seconds), "number wide"],
	];
	/** @type {Column<Member>[]} */
	const machines = nodes.some((node) => node.machine) ? [["Machine", (node) => node.machine, "wide"]] : [];
	return table(
		nodes.sort((a, b) => isWell(a) - isWell(b)),
		["Node", (node) => html`<b>${nodeLink(node.name)}</b>`],
		["State", (node) => [status(...health(node)), remarks(node)], "wrap state"],
		["Zone", (node) => node.zone, "wide"],
		...machines,
		...(withFigures ? figures : []),
	);
}

/** @param {{cluster: Cluster, old: boolean}} props */
export function Now({ cluster: { attention, availability, history, load, node, nodes }, old }) {
	const { error, run } = useAction();
	const urgent = attention.filter((item) => item.severity !== "note").length;
	const regions = [...new Set(nodes.map((node) => node.region))];
	const up = (/** @type {Member[]} */ some) =>
		`${some.filter((node) => node.state === "alive").length} of ${plural(some.length, "node")} up`;
	const download = async () => save(await (await request("recording")).blob(), `${node}-recording.jsonl`);
	const limits = getToken() ? " Only an administrator can download it. A node sends at most two at a time." : "";
	const isWell = !availability || availability.severity === "good";
	const calm = old
		? "Last known state"
		: !load
			? "All nodes are up"
			: isWell
				? "All is well"
				: "Nothing else needs attention";
	const Heading = availability ? "h2" : "h1";

	return html`${availability && verdict(availability, old)}
		<div class="row title">
			<${Heading} aria-live="polite">${urgent ? `${plural(urgent, "thing needs", "things need")} attention` : calm}<//>
			${note(up(nodes))}
		</div>
		<div class="findings">
			${attention.slice(0, 4).map(finding)}
			${attention.length > 4 && html`<details><summary>${count(attention.length - 4)} more</summary>${attention.slice(4).map(finding)}</details>`}
		</div>
		${load ? html`<${Graphs} load=${load} live=${history} />` : needsMonitor("whether all data is available, load, disks and advice")}
		${regions.map((region) => {
			const members = nodes.filter((node) => node.region === region);
			const title = regions.length > 1 ? html`Region ${region} <small>${up(members)}</small>` : "Nodes";
			return card(title, html`<div class="nodes">${nodeTable(members, !!load)}</div>`);
		})}
		${load && html`<div class="row">${button("Download flight recording", () => run(download))}${note(`The last decisions of ${node}, without values.${limits}`)}</div>`}
		${failure(error)}`;
}
