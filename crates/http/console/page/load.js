// Hooks that load data and run actions.

import { toFailure } from "./api.js";
import { useEffect, useState } from "./lib.js";

const RETRY_MS = 2000;

/**
 * Loads when `inputs` change, and then every `interval` ms, if given. Requests never overlap, and none begins while
 * the tab is hidden. After a failure, the last data stays. A refusal ends the polling. A request without an
 * answer is always retried.
 * @template T
 * @param {(previous?: T) => Promise<T>} load @param {unknown[]} inputs
 * @returns {Loaded<T>}
 */
export function useLoad(load, inputs, interval = 0) {
	const [state, setState] = useState({});
	useEffect(() => {
		let active = true;
		(async () => {
			/** @type {Loaded<T>} */
			let last = {};
			while (active) {
				if (document.hidden) {
					await new Promise((resume) => document.addEventListener("visibilitychange", resume, { once: true }));
					continue;
				}
				const pause = new Promise((resume) => setTimeout(resume, interval || RETRY_MS));
				last = await load(last.data).then(
					(data) => ({ data }),
					(error) => ({ data: last.data, error: toFailure(error) }),
				);
				if (active) setState(last);
				const status = last.error?.status;
				if (status === 401 || status === 403 || (!interval && status !== 0)) return;
				await pause;
			}
		})();
		return () => {
			active = false;
		};
	}, inputs);
	return state;
}

/** Runs what a button does, one at a time, and keeps its failure. */
export function useAction() {
	const [state, setState] = useState(/** @type {{busy?: boolean, error?: Failure}} */ ({}));
	/** @param {() => Promise<unknown>} action */
	const run = (action) => {
		if (state.busy) return;
		setState({ busy: true });
		action().then(
			() => setState({}),
			(error) => setState({ error: toFailure(error) }),
		);
	};
	return { ...state, run };
}
