// What several views know about a bucket.

import { request } from "./api.js";
import { html } from "./lib.js";
import { note, status } from "./ui.js";

export const BUCKET_NAME = /^(?!\.\.?$)[\w.-]{1,64}$/;
export const badName = () => note("The name of a bucket has 1 to 64 characters of a-z A-Z 0-9 . _ -");

/** @param {Shape} shape */
export const copies = ({ n, regions }) =>
	regions
		? Object.entries(regions)
				.map((pair) => pair.join(": "))
				.join(", ")
		: n;

/** Warns of a strong bucket whose keys a standby has left out. @param {Partial<Bucket>} settings */
export const lacksKeysWarning = ({ bucket, lacks_keys }) =>
	lacks_keys &&
	html`<p class="box critical">${status("critical", "This bucket lacks keys.")} It is strong, so the link of a standby has left them out.
		After a promotion, stop its programs, run <code>annulus bucket set ${bucket} --consistency strong --accept-loss</code>, and restore it from a backup.</p>`;

/**
 * A loader for `useLoad` that asks once, and again only while the bucket moves. A bucket that is not declared has no settings.
 * @param {string} bucket @returns {(last?: Partial<Bucket>) => Promise<Partial<Bucket>>}
 */
export const declaration = (bucket) => async (last) => {
	if (last && !last.change) return last;
	const response = await request(`buckets/${bucket}`, { accept: [404], timeout: 10_000 });
	return response.ok ? response.json() : {};
};
