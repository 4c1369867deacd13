// The page of one node: its state, load, disk, replication and events.

import { fromUrl, toText } from "./bytes.js";
import { health } from "./cluster.js";
import { EventList } from "./events.js";
import { count, duration, size } from "./format.js";
import { Graphs } from "./graphs.js";
import { html } from "./lib.js";
import { finding, remarks } from "./now.js";
import { card, facts, needsMonitor, nodeLink, note, status, table } from "./ui.js";

/** @param {NodeReport} report */
function replication({ peers, hints, unreached }) {
	const names = [...new Set([...peers.map((peer) => peer.name), ...hints.map((hint) => hint.for), ...unreached])];
	const lag = (/** @type {string} */ name) => peers.find((peer) => peer.name === name);
	if (!names.length) return note("It reaches all members, knows of no difference to them, and keeps no hints.");
	return table(
		names,
		["Node", nodeLink],
		["Reached", (name) => (unreached.includes(name) ? status("critical", "No") : status("good", "Yes"))],
		["Writes missing there", (name) => count(lag(name)?.behind ?? 0), "number"],
		["Writes missing here", (name) => count(lag(name)?.ahead ?? 0), "number"],
		["Hints for it", (name) => count(hints.find((hint) => hint.for === name)?.count ?? 0), "number"],
	);
}

/** @param {{cluster: Cluster, path: string[]}} props */
export function NodePage({ cluster, path }) {
	const name = toText(fromUrl(path[0] ?? ""));
	const node = cluster.nodes.find((node) => node.name === name);
	const head = html`<div><p class="muted"><a href="#/now">Now</a> /</p><h1>${name}</h1></div>`;
	const events = cluster.load && name && card("Events", html`<${EventList} node=${name} />`);
	if (!node) return [head, note("The cluster has no node with this name. It may have been removed."), events];
	const { report } = node;
	const about = facts({
		Region: node.region,
		Zone: node.zone,
		Machine: node.machine,
		Capacity: String(node.capacity),
		"Votes on the ring": node.votes ? "yes" : "no",
		Clients: html`<a href="//${node.http}/">${node.http}</a>`,
		Peers: node.peer,
		Version: node.version,
		Uptime: report && duration(report.uptime_seconds),
	});
	const storage =
		report &&
		facts({
			Keys: count(report.storage.keys),
			Stored: size(report.storage.bytes),
			"Disk free": size(report.storage.free_bytes),
			"Full below": size(report.storage.min_free_bytes),
			"Partitions recovering": count(report.partitions_recovering),
		});
	return html`${head}
		<div class="findings">${cluster.attention.filter((item) => item.nodes.includes(node.name)).map(finding)}</div>
		${card(status(...health(node)), remarks(node), about)}
		${report && html`<${Graphs} key=${name} load=${report.load} node=${name} />`}
		${report && [card("Storage", storage), card("Other nodes", replication(report))]}
		${events || needsMonitor("load, disks and events")}`;
}
