// The state of the cluster, polled once a second.

import { json, toFailure } from "./api.js";
import { useLoad } from "./load.js";

const HISTORY_SECONDS = 300;
const timeout = 4000;

export const byName = new Intl.Collator("en", { numeric: true }).compare;

/** What an account without the monitor right can see. @returns {Promise<Overview>} */
async function limitedOverview() {
	/** @type {Overview} */
	const cluster = await json("cluster", { timeout });
	const attention = cluster.nodes
		.filter((node) => node.state !== "alive")
		.map((node) => ({
			severity: health(node)[0],
			kind: "node",
			nodes: [node.name],
			what: `${node.name} is ${node.state}. ${node.problem ?? ""}`,
			advice: "Tell an administrator of the cluster.",
		}));
	return { ...cluster, attention };
}

/** @param {Cluster} [previous] @returns {Promise<Cluster>} */
async function poll(previous) {
	/** @type {Overview} */
	const overview = await (previous && !previous.load
		? limitedOverview()
		: json("overview", { timeout }).catch((error) => {
				if (toFailure(error).status === 403) return limitedOverview();
				throw error;
			}));
	overview.nodes.sort((a, b) => byName(a.region, b.region) || byName(a.name, b.name));
	const time = Date.now() / 1000;
	const history = previous?.history.filter((sample) => sample.time > time - HISTORY_SECONDS) ?? [];
	if (overview.load) history.push({ time, ...overview.load });
	return { ...overview, time, history };
}

export const useCluster = () => useLoad(poll, [], 1000);

/** @param {Member} node @returns {[Tone, string]} */
export function health({ state, report, in_ring }) {
	if (state === "down") return ["critical", "Down"];
	if (state === "suspect") return ["warning", "Suspect"];
	if (in_ring === false) return ["note", "Not in the ring"];
	if (report === null) return ["warning", "No report"];
	if (report?.storage.is_full) return ["critical", "Disk full"];
	if (report?.partitions_recovering) return ["warning", "Recovering"];
	return report?.not_ready ? ["warning", "Not ready"] : ["good", "Up"];
}
