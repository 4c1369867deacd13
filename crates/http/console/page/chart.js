// A small graph of the last minutes.

import { html, useEffect, useRef, useState } from "./lib.js";

const HEIGHT = 96;
const compact = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });

/** @param {{history: Sample[], fields: (keyof Load)[], title: string}} props */
export function Chart({ history, fields, title }) {
	const box = useRef(/** @type {any} */ (null));
	const [plot, setPlot] = useState(/** @type {import("uplot") | null} */ (null));

	useEffect(() => {
		const element = box.current;
		const color = (/** @type {string} */ name) => () => getComputedStyle(element).getPropertyValue(name);
		const axis = {
			stroke: color("--muted"),
			font: `11px ${getComputedStyle(element).fontFamily}`,
			ticks: { show: false },
		};
		/** @type {import("uplot").Options} */
		const options = {
			width: element.clientWidth,
			height: HEIGHT,
			padding: [8, 12, 0, 0],
			legend: { show: false },
			cursor: { show: false },
			scales: {
				x: { time: false, range: (_, oldest) => [Math.min(oldest, -60), 0] },
				y: { range: (_, __, most) => [0, most * 1.1 || 1] },
			},
			axes: [
				{
					...axis,
					size: 24,
					gap: 9,
					grid: { show: false },
					incrs: [30, 60, 120],
					values: (_, ticks) => ticks.map((s) => (s ? `${-s} s` : "now")),
				},
				{
					...axis,
					size: 36,
					space: 24,
					grid: { stroke: color("--line"), width: 1 },
					values: (_, ticks) => ticks.map(compact.format),
				},
			],
			series: [
				{},
				...fields.map((_, i) => ({ stroke: color(i ? "--muted" : "--accent"), width: 1.5, points: { show: false } })),
			],
		};
		const made = import("./vendor/uplot.js").then((/** @type {any} */ library) => {
			const plot = new library.default(options, [], element);
			const observer = new ResizeObserver(() => plot.setSize({ width: element.clientWidth, height: HEIGHT }));
			observer.observe(element);
			setPlot(plot);
			return () => [observer.disconnect(), plot.destroy()];
		});
		return () => made.then((destroy) => destroy());
	}, []);

	useEffect(() => {
		const now = history.at(-1)?.time ?? 0;
		// Leave a gap where nothing was polled.
		const line = (/** @type {keyof Load} */ field) =>
			history.map((sample, i) => (sample.time - (history[i - 1] ?? sample).time > 5 ? null : sample[field]));
		plot?.setData([history.map(({ time }) => time - now), ...fields.map(line)]);
	}, [plot, history]);

	return html`<div class="chart" ref=${box} role="img" aria-label="Graph: ${title}" />`;
}
