// Follows, plans, starts and cancels changes of the ring.

import { json, post } from "./api.js";
import { count, duration, percent, plural, size } from "./format.js";
import { html, useState } from "./lib.js";
import { useAction, useLoad } from "./load.js";
import { button, Confirm, card, facts, failure, note, onSubmit, prose, status, table } from "./ui.js";

const KINDS = {
	add: "Add a node",
	remove: "Remove a node",
	replace: "Replace a node",
	set: "Set capacity, zone or machine",
	lost: "Declare a node lost",
	grow: "Double the partitions",
};

/** The title and the document of a change. @param {Record<string, string>} fields @param {Ring} ring @returns {[string, object]} */
function describe({ kind, node = "", spare, capacity, zone, machine }, ring) {
	if (kind === "add") return [`Add ${spare}`, { add: [spare] }];
	if (kind === "remove") return [`Remove ${node}`, { remove: [node] }];
	if (kind === "lost") return [`Declare ${node} lost`, { lost: [node] }];
	if (kind === "replace") return [`Replace ${node} with ${spare}`, { replace: { [node]: spare } }];
	if (kind === "grow") return [KINDS.grow, { partitions: ring.partitions * 2 }];
	const given = Object.entries({ capacity: Number(capacity), zone, machine }).filter(([, value]) => value);
	const [settings, words] = [Object.fromEntries(given), given.map((pair) => pair.join(" ")).join(" and ")];
	return [`Give ${node} ${words || "the same settings"}`, { set: { [node]: settings } }];
}

/** The names of these nodes, and then those of their machines. @param {Member[]} nodes */
const names = (nodes) => [
	...nodes.map((node) => node.name),
	...new Set(nodes.flatMap((node) => (node.machine ? `machine:${node.machine}` : []))),
];

/** @param {Plan} plan */
export const planView = ({ moves, nodes, estimated_seconds, warnings }) => [
	note("This is the plan. Nothing has changed yet."),
	facts({
		Moves: plural(moves.copies, "copy", "copies"),
		Data: `${size(moves.bytes)} (${percent(moves.share)})`,
		"Takes about": duration(estimated_seconds),
	}),
	warnings.map((warning) => html`<p class="box warning">${prose(warning)}</p>`),
	nodes.length > 0 &&
		table(
			nodes,
			["Node", (node) => node.name],
			["Copies now", (node) => count(node.copies_before), "number"],
			["Then", (node) => count(node.copies_after), "number"],
			["Receives", (node) => size(node.bytes_in), "number"],
		),
];

/** @param {{cluster: Cluster, ring: Ring}} props */
function Planner({ cluster, ring }) {
	const [kind, setKind] = useState("add");
	const [dialog, setDialog] = useState(null);
	const { busy, error, run } = useAction();
	/** @param {Record<string, string>} fields */
	async function plan(fields) {
		const [title, change] = describe(fields, ring);
		/** @type {Plan} */
		const plan = await post("cluster/plan", change);
		// With the epoch, the node refuses the change if the plan is no longer true.
		const action = () => post("cluster/changes", { ...change, if_epoch: plan.epoch });
		setDialog(html`<${Confirm} title=${title} verb="Start the change" action=${action} close=${() => setDialog(null)}>
			${planView(plan)}<//>`);
	}
	/** @param {string} title @param {string} name @param {Member[]} nodes */
	const choice = (title, name, nodes) => html`<label key=${name}>${title}<select name=${name} required>
		<option value="">Choose…</option>${names(nodes).map((name) => html`<option key=${name}>${name}</option>`)}
	</select></label>`;
	const members = cluster.nodes.filter((node) => node.in_ring);
	const spares = cluster.nodes.filter((node) => !node.in_ring);
	const needsSpare = kind === "add" || kind === "replace";

	return html`<form class="row fields" onSubmit=${onSubmit((fields) => run(() => plan(fields)))}>
			<label>Change<select name="kind" onChange=${(/** @type {any} */ event) => setKind(event.target.value)}>
				${Object.entries(KINDS).map(([value, text]) => html`<option value=${value}>${text}</option>`)}
			</select></label>
			${kind !== "add" && kind !== "grow" && choice("Node", "node", members)}
			${needsSpare && choice("New node", "spare", spares)}
			${
				kind === "set" &&
				html`<label>Capacity<input name="capacity" type="number" min="0.01" max="1000" step="any" /></label>
				<label>Zone<input name="zone" size="10" /></label>
				<label>Machine<input name="machine" size="10" /></label>`
			}
			<button aria-busy=${busy}>Show the plan</button>
			${needsSpare && !spares.length && note(prose("First start a new node with `--join`."))}
		</form>${failure(error)}${dialog}`;
}

/** @param {Change} change */
export const isRunning = ({ state, waiting_for }) => ["copying", "joint"].includes(state) || waiting_for.length > 0;

/** @param {Change} change */
export const outcome = ({ id, state }) => `Change ${id} ${state === "settled" ? "has settled" : "was cancelled"}`;

/** @param {{change: Change}} props */
export function Progress({ change: { id, state, copies, copies_moved, bytes, bytes_moved, waiting_for } }) {
	const [asking, setAsking] = useState(false);
	const cancel = () => json(`cluster/changes/${id}`, { method: "DELETE" });
	const phase = state === "joint" ? "switching to the new owners" : state === "cancelled" ? "being cancelled" : state;
	const moved = copies
		? `${count(copies_moved)} of ${count(copies)} copies moved, ${size(bytes_moved)} of ${size(bytes)}`
		: "No copies to move so far";
	return card(
		`Change ${id} is ${phase}`,
		html`<progress max=${copies || 1} value=${copies_moved} aria-label="Copies moved" />
		<div class="row title">${note(moved)}${state !== "cancelled" && button("Cancel the change…", () => setAsking(true))}</div>`,
		waiting_for.length > 0 &&
			table(
				waiting_for.toSorted((a, b) => +a.reachable - +b.reachable),
				["Waits for", ({ node, reachable }) => status(reachable ? "note" : "critical", node)],
				["Why", ({ why }) => prose(why), "wrap"],
			),
		asking &&
			html`<${Confirm} title="Cancel change ${id}" verb="Cancel the change" action=${cancel} close=${() => setAsking(false)}>
				<p>${moved}. The old owners keep the data. Partitions that have been halved stay halved.</p><//>`,
	);
}

/** @param {{cluster: Cluster, ring: Ring}} props */
export function Changes(props) {
	/** @type {Loaded<{changes: Change[]}>} */
	const { data, error } = useLoad(() => json("cluster/changes"), [], 1000);
	const last = data?.changes[0];
	const running = last && isRunning(last);
	return html`${error?.status ? failure(error) : null}${running && html`<${Progress} key=${last.id} change=${last} />`}
		${card(html`Change the ring <small>${last && !running && outcome(last)}</small>`, html`<${Planner} ...${props} />`)}`;
}
