// Requests to the node that serves the page. URLs are relative, so a proxy may add a path prefix.

const TOKEN = `annulus-token:${location.pathname}`;

export const getToken = () => sessionStorage.getItem(TOKEN);
/** @param {string} token */
export const setToken = (token) => (token ? sessionStorage.setItem(TOKEN, token) : sessionStorage.removeItem(TOKEN));

/** A failed request. `status` is 0 if no response came. */
export class Failure extends Error {
	/** @param {Response} [response] @param {Record<string, string>} [problem] @param {string} [right] What a 403 lacks. */
	constructor(response, problem = {}, right = "") {
		const fallback = response ? `The response was ${response.status}` : "The node did not answer";
		super([problem.title ?? fallback, problem.detail].filter(Boolean).join(": "));
		this.status = response?.status ?? 0;
		this.id = response?.headers.get("x-request-id");
		this.headers = response?.headers;
		this.right = right;
		this.detail = problem.detail;
		this.outcome = response ? problem.outcome : "unknown";
	}
}

/** @param {unknown} error */
export const toFailure = (error) => (error instanceof Failure ? error : new Failure());

/**
 * Throws a `Failure` for a status from 400, unless `accept` has it.
 * @typedef {RequestInit & {accept?: number[], timeout?: number}} Options
 * @param {string} path @param {Options} [options]
 */
export async function request(path, { accept = [], timeout = 60_000, ...init } = {}) {
	const headers = new Headers(init.headers);
	if (getToken()) headers.set("authorization", `Bearer ${getToken()}`);
	const signal = AbortSignal.timeout(timeout);
	const response = await fetch(`v1/${path}`, { ...init, headers, signal, cache: "no-store" });
	if (response.status < 400 || accept.includes(response.status)) return response;
	const bucket = path.match(/^(?:kv|explain|buckets)\/([^/?]+)/)?.[1];
	const declares = init.method && path.startsWith("buckets/");
	const right = declares ? "--admin" : bucket && `--${init.method === "PUT" ? "write" : "read"} ${bucket}`;
	throw new Failure(response, await response.json().catch(() => ({})), right);
}

/** @param {string} path @param {Options} [options] */
export const json = async (path, options) => (await request(path, { timeout: 10_000, ...options })).json();

/** The timeout is long, because a declaration waits for a running change. @param {string} path @param {object} body */
export const post = (path, body, method = "POST") =>
	json(path, { method, timeout: 30_000, headers: { "content-type": "application/json" }, body: JSON.stringify(body) });

/** Saves data as a file. The type keeps the browser from running it. @param {BlobPart} data @param {string} name */
export function save(data, name) {
	const href = URL.createObjectURL(new Blob([data], { type: "application/octet-stream" }));
	Object.assign(document.createElement("a"), { href, download: name }).click();
	setTimeout(() => URL.revokeObjectURL(href), 10_000);
}
