// What several views know about a bucket.

import { request } from "./api.js";
import { note } from "./ui.js";

export const BUCKET_NAME = /^(?!\.\.?$)[\w.-]{1,64}$/;
export const badName = () => note("The name of a bucket has 1 to 64 characters of a-z A-Z 0-9 . _ -");

/** @param {Shape} shape */
export const copies = ({ n, regions }) =>
	regions
		? Object.entries(regions)
				.map((pair) => pair.join(": "))
				.join(", ")
		: n;

/**
 * A loader for `useLoad` that asks once, and again only while the bucket moves. A bucket that is not declared has no settings.
 * @param {string} bucket @returns {(last?: Partial<Bucket>) => Promise<Partial<Bucket>>}
 */
export const declaration = (bucket) => async (last) => {
	if (last && !last.change) return last;
	const response = await request(`buckets/${bucket}`, { accept: [404], timeout: 10_000 });
	return response.ok ? response.json() : {};
};
