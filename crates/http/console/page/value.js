// Shows a value. Its bytes become text or the source of an <img>, and never markup.

import { hex, label, toBinary, toBytes, toText } from "./bytes.js";
import { date, exactDate, size } from "./format.js";
import { html, useEffect, useMemo } from "./lib.js";
import { PREVIEW_BYTES } from "./read.js";
import { facts, note, table } from "./ui.js";

/** @param {Value} value */
export const imageType = (value) => value.content_type.match(/^image\/(png|jpeg|gif|webp|avif|svg\+xml)\b/)?.[0];

/** Indents JSON token by token, because parsing would round large numbers. @param {string} text */
function indent(text) {
	let depth = 0;
	const line = (/** @type {number} */ step) => {
		depth += step;
		return `\n${"  ".repeat(Math.max(0, Math.min(depth, 20)))}`;
	};
	return text.replace(/"(?:[^"\\]|\\.)*"?|\{\}|\[\]|[{}[\],:]|\s+/g, (token) => {
		if (token === "{" || token === "[") return token + line(1);
		if (token === "}" || token === "]") return line(-1) + token;
		return token === "," ? token + line(0) : token === ":" ? ": " : token.trim();
	});
}

/** @param {string} text */
function isJson(text) {
	try {
		return typeof JSON.parse(text) === "object";
	} catch {
		return false;
	}
}

/** @param {{bytes: Bytes, type: string}} props */
function Image({ bytes, type }) {
	// In a tab of its own, an SVG with a blob: URL could run scripts in this origin. With a data: URL, it cannot.
	const source = useMemo(
		() =>
			type.includes("svg")
				? `data:${type};base64,${btoa(toBinary(bytes))}`
				: URL.createObjectURL(new Blob([bytes], { type })),
		[bytes],
	);
	useEffect(() => () => URL.revokeObjectURL(source), [source]);
	return html`<img class="value" src=${source} alt="The stored ${type}" />`;
}

/** @param {Value} value */
function content(value) {
	const type = imageType(value);
	if (!value.size) return note("The value is empty.");
	if (type && value.bytes.length === value.size) return html`<${Image} bytes=${value.bytes} type=${type} />`;
	const cut = value.size > PREVIEW_BYTES;
	const text = toText(value.bytes.subarray(0, PREVIEW_BYTES), cut);
	if (text === null || /[^\P{Cc}\t\n\r]/u.test(text)) {
		const start = value.bytes.subarray(0, 512);
		return [
			html`<pre>${Array.from(start, hex).join(" ")}</pre>`,
			note(`Not text. These are the first ${size(start.length)}, in hexadecimal.`),
		];
	}
	return [
		html`<pre tabindex="0">${isJson(text) ? indent(text) : text}</pre>`,
		cut && note(`These are the first ${size(PREVIEW_BYTES)}.`),
	];
}

/** A key may have an ordinary value from before its bucket got a type. @param {Value} value @param {string} typed */
function typedOrPlain(value, typed) {
	try {
		return typedContent(toText(value.bytes) ?? "", typed);
	} catch {
		return content(value);
	}
}

/** @param {string} text @param {string} [conflicts] */
function typedContent(text, conflicts) {
	const item = (/** @type {Encoded} */ item) => html`<code>${label(toBytes(item))}</code>`;
	if (conflicts === "counter") return html`<p class="figure">${BigInt(text).toLocaleString("en")}</p>`;
	if (conflicts === "set") return table(JSON.parse(text), ["Element", item, "wrap"]);
	return table(
		Object.entries(JSON.parse(text)),
		["Field", ([name]) => item(name), "wrap"],
		["Value", ([, value]) => item(value), "wrap"],
	);
}

/** @param {{value: Value, typed?: string}} props `typed` is "counter", "set" or "map" in such a bucket. */
export function ValueView({ value, typed }) {
	const { bytes, content_type, expires, meta, modified } = value;
	return useMemo(
		() => [
			facts({
				Type: typed || content_type,
				Size: size(value.size),
				Modified: modified && exactDate(modified),
				Expires: expires && date(expires),
			}),
			facts(meta),
			typed && bytes.length === value.size ? typedOrPlain(value, typed) : content(value),
		],
		[value],
	);
}
