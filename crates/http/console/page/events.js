// The view "Events": what the node that serves the page has seen happen.

import { json } from "./api.js";
import { date } from "./format.js";
import { html } from "./lib.js";
import { useLoad } from "./load.js";
import { card, loaded, needsMonitor, nodeLink, note, status, table } from "./ui.js";

/** @type {Record<string, Tone>} */
const TONES = {
	"node-down": "critical",
	"disk-full": "critical",
	"node-suspect": "warning",
	"node-up": "good",
	"disk-free": "good",
};

/** @param {{node?: string}} props With `node`, only the events that are about it. */
export function EventList({ node }) {
	/** @type {Loaded<{node: string, events: ClusterEvent[]}>} */
	const state = useLoad(() => json("events"), [], 2000);
	return loaded(state, ({ events }) => {
		const rows = events.filter((event) => !node || event.nodes.includes(node));
		return rows.length
			? table(
					rows,
					["Time", (event) => date(event.time)],
					["Event", (event) => status(TONES[event.kind] ?? "note", event.what), "wrap rest"],
					["Nodes", (event) => event.nodes.slice(0, 5).map((name) => [nodeLink(name), " "]), "wide"],
				)
			: note("No events.");
	});
}

/** @param {{cluster: Cluster}} props */
export const Events = ({ cluster: { load, node } }) =>
	html`<div class="row title"><h1>Events</h1>${note(`As ${node} has seen them since it started`)}</div>
		${load ? card("The latest first", html`<${EventList} />`) : needsMonitor("events")}`;
