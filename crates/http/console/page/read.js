// Reads a key. Unless `whole` is true, it loads only the beginning of a large value, and no large siblings.

import { request } from "./api.js";
import { fromBinary, label, toBytes } from "./bytes.js";

export const PREVIEW_BYTES = 65_536;

/** @param {Headers} headers */
const countSiblings = (headers) => Number(headers.get("annulus-siblings"));

/** @param {string} path @param {boolean} whole @returns {Promise<Reading>} */
export async function read(path, whole) {
	const url = `kv/${path}?explain=true`;
	const range = { range: `bytes=0-${PREVIEW_BYTES - 1}` };
	// `Range` does not limit a list of siblings, so the first request asks for one value.
	const response = await (whole
		? request(url, { accept: [404] })
		: request(`${url}&siblings=latest`, { headers: range, accept: [404, 416] }));
	// 416 means that the latest value is empty. It may have siblings, too.
	if (!whole && (response.status === 416 || countSiblings(response.headers) > 1)) {
		const { headers } = await request(url, { method: "HEAD", accept: [404] });
		const withheld = Number(headers.get("content-length"));
		if (withheld <= 4 * PREVIEW_BYTES) return read(path, true);
		return { values: [], siblings: countSiblings(headers), withheld, headers };
	}

	const { headers, status } = response;
	/** @type {Value[]} */
	const values = [];
	if (status === 300) {
		for (const { value, ...sibling } of (await response.json()).siblings) {
			const bytes = toBytes({ base64: value });
			values.push({ ...sibling, bytes, size: bytes.length });
		}
	} else if (status !== 404) {
		const bytes = new Uint8Array(await response.arrayBuffer());
		const meta = [...headers].filter(([name]) => name.startsWith("annulus-meta-"));
		values.push({
			bytes,
			size: Number(headers.get("content-range")?.split("/")[1] ?? bytes.length),
			content_type: headers.get("content-type") ?? "",
			meta: Object.fromEntries(meta.map(([name, value]) => [name.slice(13), label(fromBinary(value))])),
			modified: headers.get("last-modified"),
			expires: headers.get("annulus-expires"),
		});
	}
	return { values, siblings: values.length, headers };
}
