// The pictures of the ring: the nodes' shares, and the state of each partition.

import { health } from "./cluster.js";
import { count, percent } from "./format.js";
import { html, useEffect, useMemo, useRef, useState } from "./lib.js";
import { note } from "./ui.js";

/** @param {number} turn @param {number} radius */
const point = (turn, radius) => ({
	x: radius * Math.sin(turn * 2 * Math.PI),
	y: -radius * Math.cos(turn * 2 * Math.PI),
});

/** A part of a circle, in turns, with a label if there is room. @param {number} radius @param {number} from @param {number} length @param {string} text */
const arc = (radius, from, length, text, textRadius = radius) => html`
	<circle r=${radius} pathLength="1" transform="rotate(${from * 360 - 89.5})" stroke-dasharray="${Math.max(length - 0.003, 0.001)} 1" />
	${length > 0.04 && html`<text ...${point(from + length / 2, textRadius)}>${text.length > 9 ? `…${text.slice(-8)}` : text}</text>`}`;

/** Each node is an arc, and a line outside marks each zone. @param {Share[]} shares @param {number} total @param {string} selected */
export function shareRing(shares, total, selected) {
	const zones = new Map();
	let turn = 0;
	const arcs = shares.map(({ node, copies }) => {
		if (!copies) return null;
		const [from, length] = [turn, copies / total];
		const place = [node.region, node.zone].filter((name) => name !== "default").join("/");
		const zone = place === node.zone && place.length < 5 ? `zone ${place}` : place;
		turn += length;
		zones.set(zone, { from: zones.get(zone)?.from ?? from, to: turn });
		const [tone, state] = health(node);
		return html`<g class="share ${node.name === selected ? "selected" : tone}">
			<title>${node.name}: ${percent(length)}, ${state}</title>
			${arc(84, from, length, node.name + (tone === "good" ? "" : " !"))}
		</g>`;
	});
	return html`<svg viewBox="-180 -145 360 290" role="img" aria-label="The shares of the nodes. The table has the figures.">
		${arcs}${[...zones].map(([zone, { from, to }]) => zone && arc(114, from, to - from, zone, 142))}
		<text>${count(total)} copies</text>
	</svg>`;
}

const STATES = {
	healthy: "with all copies",
	warning: "with a copy away or recovering",
	critical: "without a majority",
};

const WORST_FIRST = ["critical", "warning", "healthy", "line"];
/** More cells would be too small to see on a phone. */
const MAX_CELLS = 8192;

/** Each cell shows the worst of its partitions. @param {{cluster: Cluster, ring: Ring, selected: string}} props */
export function Partitions({ cluster, ring, selected }) {
	const canvas = useRef(/** @type {any} */ (null));
	const [pointed, setPointed] = useState(-1);
	const cells = Math.min(ring.owners.length, MAX_CELLS);
	const perCell = ring.owners.length / cells;
	const columns = 2 ** Math.ceil(Math.log2(cells * 2) / 2);
	const rows = cells / columns;
	/** For each node: true if it is away, or else the partitions that it recovers. */
	const gaps = cluster.nodes.map((node) => [node.name, node.state !== "alive" || (node.report?.recovering ?? [])]);
	const states = useMemo(() => {
		const byNode = new Map(/** @type {[string, true | number[]][]} */ (gaps));
		return ring.owners.map((owners, partition) => {
			if (selected && !owners.includes(selected)) return "line";
			const lacking = owners
				.map((name) => byNode.get(name) ?? true)
				.filter((gap) => gap === true || gap.includes(partition));
			return lacking.length * 2 >= owners.length ? "critical" : lacking.length ? "warning" : "healthy";
		});
	}, [ring, selected, JSON.stringify(gaps)]);

	/** The partition that a cell shows. @param {number} cell */
	function worst(cell) {
		const ranks = states.slice(cell * perCell, (cell + 1) * perCell).map((state) => WORST_FIRST.indexOf(state));
		return cell * perCell + ranks.indexOf(Math.min(...ranks));
	}

	useEffect(() => {
		const context = canvas.current.getContext("2d");
		const style = getComputedStyle(canvas.current);
		const [width, height] = [1024 / columns, 512 / rows];
		const gap = width > 8 ? 2 : 0;
		context.clearRect(0, 0, 1024, 512);
		const shown = Array.from({ length: cells }, (_, cell) => states[worst(cell)]);
		for (const state of WORST_FIRST) {
			context.fillStyle = style.getPropertyValue(`--${state}-fill`);
			shown.forEach((other, i) => {
				if (other === state)
					context.fillRect((i % columns) * width, Math.floor(i / columns) * height, width - gap, height - gap);
			});
		}
	}, [states, matchMedia("(prefers-color-scheme: dark)").matches]);

	/** @param {PointerEvent} event */
	function point({ offsetX, offsetY }) {
		const { clientWidth, clientHeight } = canvas.current;
		const row = Math.floor((offsetY / clientHeight) * rows);
		setPointed(worst(row * columns + Math.floor((offsetX / clientWidth) * columns)));
	}
	const owners = ring.owners[pointed];
	return html`<canvas ref=${canvas} class=${selected && "picked"} width="1024" height="512" onPointerMove=${point}
			role="img" aria-label="The state of each partition" />
		<p class="row">${Object.entries(STATES).map(
			([state, text]) =>
				html`<span class="legend ${state}">${count(states.filter((other) => other === state).length)} ${text}</span>`,
		)}</p>
		${note(owners ? `Partition ${pointed} is on ${owners.join(", ")}.` : "Point at a partition to see its owners.")}
		${perCell > 1 && note(`Each cell shows the worst of ${perCell} partitions.`)}`;
}
