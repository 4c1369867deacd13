// The view "Ring": who holds what.

import { json } from "./api.js";
import { byName, health } from "./cluster.js";
import { count, percent, plural } from "./format.js";
import { html, useMemo } from "./lib.js";
import { useLoad } from "./load.js";
import { Changes } from "./ring-change.js";
import { Partitions, shareRing } from "./ring-picture.js";
import { card, loaded, needsMonitor, note, status, table } from "./ui.js";

/** @param {{cluster: Cluster, ring: Ring, selected: string}} props */
function Holdings({ cluster, ring, selected }) {
	const totals = useMemo(() => {
		const totals = new Map();
		for (const owners of ring.owners) {
			owners.forEach((name, place) => {
				const { copies = 0, coordinates = 0 } = totals.get(name) ?? {};
				totals.set(name, { copies: copies + 1, coordinates: coordinates + (place ? 0 : 1) });
			});
		}
		return totals;
	}, [ring]);
	/** @type {Share[]} */
	const shares = cluster.nodes
		.map((node) => ({ node, copies: 0, coordinates: 0, ...totals.get(node.name) }))
		.sort(
			({ node: a }, { node: b }) =>
				byName(a.region, b.region) || byName(a.zone, b.zone) || byName(a.machine ?? "", b.machine ?? ""),
		);
	/** @type {Column<Share>[]} */
	const machines = shares.some(({ node }) => node.machine) ? [["Machine", ({ node }) => node.machine, "wide"]] : [];
	const total = shares.reduce((sum, share) => sum + share.copies, 0);
	/** @param {Share} share */
	const link = ({ node: { name } }) =>
		html`<a href="#/ring${name === selected ? "" : `/${name}`}" aria-current=${name === selected}>${name}</a>`;

	return html`<div class="grid ring">
			${card("Shares", shareRing(shares, total, selected))}
			${card(selected ? `Partitions of ${selected}` : "Partitions", html`<${Partitions} ...${{ cluster, ring, selected }} />`)}
		</div>
		${card(
			html`Nodes <small>Select one to see its partitions</small>`,
			shares.some(({ node }) => node.region !== shares[0]?.node.region) &&
				note("This is the ring of buckets without regions. Other buckets place their copies in each region."),
			ring.pin?.length ? note(`Buckets without regions are pinned to ${ring.pin.join(", ")}.`) : null,
			table(
				shares,
				["Node", link],
				["State", ({ node }) => status(...health(node))],
				["Region", ({ node }) => node.region, "wide"],
				["Zone", ({ node }) => node.zone, "wide"],
				...machines,
				["Voter", ({ node }) => (node.votes ? "yes" : "no"), "wide"],
				["Capacity", ({ node }) => node.capacity, "number wide"],
				["Partitions", (share) => count(share.copies), "number"],
				["Coordinates", (share) => count(share.coordinates), "number wide"],
				["Recovering", ({ node }) => count(node.report?.partitions_recovering), "number wide"],
				["Share", (share) => percent(share.copies / total), "number"],
			),
		)}`;
}

/** @param {{cluster: Cluster, path: string[]}} props */
export function RingView({ cluster, path: [selected = ""] }) {
	// The ring can have megabytes, so it is fetched once for each epoch. The interval only repeats a failed request.
	/** @type {Loaded<Ring>} */
	const state = useLoad(async (ring) => ring ?? json("ring"), [cluster.epoch], 2000);
	const ring = state.data;
	return html`<div class="row title">
			<h1>Ring</h1>
			${ring && note(`${count(ring.partitions)} partitions · ${plural(ring.n, "copy", "copies")} of each · epoch ${ring.epoch}`)}
		</div>
		${cluster.load ? ring && html`<${Changes} cluster=${cluster} ring=${ring} />` : needsMonitor("changes of the ring")}
		${loaded(state, (ring) => html`<${Holdings} ...${{ cluster, ring, selected }} />`)}`;
}
