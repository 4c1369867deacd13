// The parts that all views use.

import { count } from "./format.js";
import { html, useLayoutEffect, useRef, useState } from "./lib.js";
import { useAction } from "./load.js";

const MARKS = { good: "✓", note: "i", warning: "!", critical: "×" };

/** A state as a mark and a word, never as a colour alone. @param {Tone} tone @param {unknown} text */
export const status = (tone, text) =>
	html`<span class="status ${tone}"><i aria-hidden="true">${MARKS[tone]}</i>${text}</span>`;

/** A message from a node, in which backticks mark code. @param {string} text */
export const prose = (text) => text.split("`").map((part, i) => (i % 2 ? html`<code>${part}</code>` : part));

/** @param {unknown} text */
export const note = (text) => html`<p class="muted">${text}</p>`;

/** @param {string} name */
export const nodeLink = (name) => html`<a href="#/now/${encodeURIComponent(name)}">${name}</a>`;

/** @param {string} what */
export const needsMonitor = (what) => note(`To see ${what}, an account needs the monitor right.`);

/** @param {unknown} title @param {...unknown} content */
export const card = (title, ...content) => html`<section class="card"><h2>${title}</h2>${content}</section>`;

/** @param {string} text @param {() => unknown} onClick */
export const button = (text, onClick) => html`<button type="button" onClick=${onClick}>${text}</button>`;

/** The pairs that have a value. @param {Record<string, unknown>} pairs */
export const facts = (pairs) =>
	html`<dl>${Object.entries(pairs).map(([name, value]) => value && html`<div><dt>${name}</dt><dd>${value}</dd></div>`)}</dl>`;

/** A missing right is no fault, so it gets a calm note. @param {Failure} [error] */
export function failure(error) {
	if (!error) return null;
	if (error.status === 403) {
		const advice = error.right && prose(` Ask an administrator for \`${error.right}\`.`);
		return note([prose(`Not available to this account: ${error.detail}.`), advice]);
	}
	return html`<p class="box critical" role="alert">${prose(error.message)}.
		${error.id && html`<small>Request ID <code>${error.id}</code></small>`}</p>`;
}

/** @template T @param {Loaded<T>} state @param {(data: T) => unknown} show */
export const loaded = ({ data, error }, show) => [failure(error), data ? show(data) : !error && note("Loading…")];

/** A handler that passes on the fields of a form. @param {(fields: Record<string, string>) => unknown} submit */
export const onSubmit = (submit) => (/** @type {any} */ event) => {
	event.preventDefault();
	submit(/** @type {any} */ (Object.fromEntries(new FormData(event.target))));
};

/** @template Row @param {{rows: Row[], columns: Column<Row>[]}} props */
function Table({ rows, columns }) {
	const [limit, setLimit] = useState(100);
	return html`<div class="scroll"><table>
			<thead><tr>${columns.map(([title, , kind]) => html`<th class=${kind}>${title}</th>`)}</tr></thead>
			<tbody>${rows.slice(0, limit).map((row) => html`<tr>${columns.map(([, cell, kind]) => html`<td class=${kind}>${cell(row)}</td>`)}</tr>`)}</tbody>
		</table></div>
		${rows.length > limit && button(`Show more (${count(rows.length - limit)} left)`, () => setLimit(limit + 400))}`;
}

/** A table that begins with 100 rows. @template Row @param {Row[]} rows @param {...Column<Row>} columns */
export const table = (rows, ...columns) => html`<${Table} rows=${rows} columns=${columns} />`;

/**
 * Shows what would happen, and does it only after a confirmation.
 * @param {{title: string, verb: string, action: () => Promise<unknown>, close: () => void, children: unknown}} props
 */
export function Confirm({ title, verb, action, close, children }) {
	const dialog = useRef(/** @type {HTMLDialogElement | null} */ (null));
	const { busy, error, run } = useAction();
	const back = () => dialog.current?.close();
	useLayoutEffect(() => dialog.current?.showModal(), []);
	return html`<dialog ref=${dialog} onClose=${close} aria-label=${title}>
		<h2>${title}</h2>${children}${failure(error)}
		${error?.outcome === "unknown" && note("It may still take effect. Check before you try again.")}
		<div class="row end">${button("Go back", back)}
			<button class="primary" aria-busy=${busy} onClick=${() => run(() => action().then(back))}>${verb}</button>
		</div>
	</dialog>`;
}
