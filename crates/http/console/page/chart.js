// A small graph of up to an hour.

import { duration } from "./format.js";
import { html } from "./lib.js";

const compact = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
/** The pixels above the highest grid line, and from there to the lowest. */
const [TOP, HEIGHT] = [8, 64];

/** The smallest round number that is at least `most`. @param {number} most */
function roundUp(most) {
	const unit = 10 ** Math.floor(Math.log10(most));
	return unit * ([1, 2, 3, 4, 6, 8].find((factor) => factor * unit >= most) ?? 10);
}

/** @param {{history: Sample[], fields: (keyof Load)[], title: string}} props */
export function Chart({ history, fields, title }) {
	const now = history.at(-1)?.time ?? 0;
	const span = Math.max(now - (history[0]?.time ?? 0), 60);
	const step = [30, 60, 120, 300, 600].find((step) => span <= 3 * step) ?? 1200;
	const ages = [0, step, 2 * step, 3 * step].filter((age) => age <= span);
	const top = roundUp(Math.max(0, ...history.flatMap((sample) => fields.map((field) => sample[field] ?? 0))) || 1);
	const x = (/** @type {number} */ age) => 100 - (100 * age) / span;
	const y = (/** @type {number} */ value) => TOP + HEIGHT * (1 - value / top);
	/** The line has a gap where there is no figure, or where nothing was polled. @param {keyof Load} field */
	const line = (field) =>
		history.map(({ time, step = 1, [field]: value }, i) => {
			const before = history[i - 1];
			const joined = before?.[field] != null && time - before.time <= Math.max(step, before.step ?? 1) + 4;
			return value == null ? "" : `${joined ? "L" : "M"}${x(now - time)} ${y(value)}`;
		});

	return html`<div class="chart" role="img" aria-label="Graph: ${title}"><svg>
		${[0, top / 2, top].map(
			(value) => html`<line x2="100%" y1=${y(value)} y2=${y(value)} />
				<text class="level" x="-6" y=${y(value)}>${compact.format(value)}</text>`,
		)}
		${ages.map((age) => html`<text x="${x(age)}%" y="87">${age ? duration(age) : "now"}</text>`)}
		<svg viewBox="0 0 100 96" preserveAspectRatio="none">${fields.map((field) => html`<path d=${line(field).join("")} />`)}</svg>
	</svg></div>`;
}
