// Shows siblings side by side, and replaces them with one value. Edits and deletes keys of strong buckets.

import { Failure, request, save } from "./api.js";
import { toBinary, toText, utf8 } from "./bytes.js";
import { date, plural, size } from "./format.js";
import { html, useState } from "./lib.js";
import { PREVIEW_BYTES } from "./read.js";
import { button, Confirm, note, onSubmit } from "./ui.js";
import { ValueView } from "./value.js";

/** The text of a value, or null if a text field would alter it. It alters carriage returns, too. @param {Value} value */
function editable({ bytes }) {
	const text = bytes.length > PREVIEW_BYTES ? null : toText(bytes);
	return text === null || /[^\P{Cc}\t\n]/u.test(text) ? null : text;
}

/** The `Date` header is rounded down and may be a second old, so an expiry this close counts as passed. */
const EXPIRY_MARGIN_MS = 2000;

/** When the longest-lived value expires, or null for never. @param {Value[]} values */
function lastExpiry(values) {
	const last = Math.max(...values.map(({ expires }) => (expires ? Date.parse(expires) : Infinity)));
	return last === Infinity ? null : last;
}

/** Asks the node for the time, because the browser's clock may be wrong. @param {string} path @param {number} expiry */
async function refuseIfPassed(path, expiry) {
	const { headers } = await request(`kv/${path}`, { method: "HEAD", accept: [404] });
	if (expiry > (Date.parse(headers.get("date") ?? "") || Date.now()) + EXPIRY_MARGIN_MS) return;
	const title = "All values have expired, or are about to. Nothing was written. Go back and read the key again";
	throw new Failure(new Response(), { title });
}

/**
 * It stays mounted whatever a read returns, so that reading again never discards a draft.
 * @param {{path: string, typed?: string, reading?: Reading, onWrite: (headers: Headers) => void}} props
 */
export function Siblings({ path, typed, reading, onWrite }) {
	const { values = [], headers = new Headers() } = reading ?? {};
	const etag = headers.get("etag");
	const isStrong = headers.has("annulus-revision");
	const ifMatch = { "if-match": etag ?? "" };
	const close = () => setDialog(null);
	const [draft, setDraft] = useState(/** @type {{base: Value, number: number, etag: string | null} | null} */ (null));
	const [dialog, setDialog] = useState(null);
	const expiry = lastExpiry(values);

	/** @param {Value} value */
	async function write({ bytes, content_type, meta }) {
		if (expiry) await refuseIfPassed(path, expiry);
		// The context covers exactly the siblings on the screen. A write that came later stays.
		const fields = new Headers(isStrong ? ifMatch : { "annulus-context": headers.get("annulus-context") ?? "" });
		if (content_type) fields.set("content-type", toBinary(utf8(content_type)));
		for (const [name, text] of Object.entries(meta)) fields.set(`annulus-meta-${name}`, toBinary(utf8(text)));
		const query = expiry ? `expires=${new Date(expiry).toISOString()}` : "ttl=never";
		const response = await request(`kv/${path}?explain=true&${query}`, { method: "PUT", headers: fields, body: bytes });
		setDraft(null);
		onWrite(response.headers);
	}

	/** @param {Value} value @param {Bytes} bytes */
	function confirm(value, bytes) {
		const merged = { ...value, bytes, size: bytes.length, modified: null, expires: null };
		const noun = isStrong ? "value" : "sibling";
		const lifetime = expiry ? `It expires at ${date(expiry)}` : "It never expires";
		setDialog(html`<${Confirm} title="Replace ${plural(values.length, noun)}" verb="Replace the ${noun}${isStrong ? "" : "s"}" action=${() => write(merged)} close=${close}>
			${note(`The key gets this value of ${size(bytes.length)}. You cannot undo this.`)}
			<p>${lifetime}, ${isStrong ? "as before" : "like the longest-lived sibling"}.</p><${ValueView} value=${merged} /><//>`);
	}

	const remove = async () =>
		onWrite((await request(`kv/${path}?explain=true`, { method: "DELETE", headers: ifMatch })).headers);
	const [base] = values;
	const actions =
		base &&
		isStrong &&
		html`<div class="row">
		${!typed && editable(base) !== null && button("Edit", () => setDraft({ base, number: 0, etag }))}
		${button("Delete…", () => setDialog(html`<${Confirm} title="Delete the key" verb="Delete it" action=${remove} close=${close}>You cannot undo this.<//>`))}</div>`;

	/** @param {Value} value @param {number} i */
	const sibling = (value, i) => html`<article class="box">
		<h2>Sibling ${i + 1}</h2><${ValueView} value=${value} />
		<div class="row">${button("Keep this one…", () => confirm(value, value.bytes))}
			${editable(value) !== null && button("Edit", () => setDraft({ base: value, number: i + 1, etag }))}
			${button("Download", () => save(value.bytes, `sibling-${i + 1}`))}</div>
	</article>`;
	const outdated = reading && draft?.etag !== etag;
	return html`${actions}${
		values.length > 1 && [
			note("These values were written concurrently. Keep one, or edit one to merge them."),
			html`<div class="grid">${values.map(sibling)}</div>`,
		]
	}${
		draft &&
		html`<form key=${`${draft.etag}${draft.number}`} class="editor" onSubmit=${onSubmit(({ text = "" }) => confirm(draft.base, utf8(text)))}>
			${outdated && html`<p class="box warning" role="status">The key has changed since you began this draft. It replaces all that you see above.</p>`}
			<label>${draft.number ? "Merged" : "New"} value${!outdated && draft.number > 0 && `, from sibling ${draft.number}`}<textarea name="text" rows="8" defaultValue=${editable(draft.base)} /></label>
			<div class="row">${values.length > 0 && html`<button class="primary">${isStrong ? "Save" : "Merge"}…</button>`}${button("Discard the draft", () => setDraft(null))}</div>
		</form>`
	}${dialog}`;
}
