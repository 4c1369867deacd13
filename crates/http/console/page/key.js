// One key: its value, its copies, and the steps of reading and writing it.

import { json, request, save } from "./api.js";
import { toBytes, toUrl } from "./bytes.js";
import { copiesView, waterfall } from "./explain.js";
import { size } from "./format.js";
import { html, useState } from "./lib.js";
import { useAction, useLoad } from "./load.js";
import { Siblings } from "./merge.js";
import { read } from "./read.js";
import { button, card, facts, failure, loaded, note, prose, status } from "./ui.js";
import { imageType, ValueView } from "./value.js";

/** @param {{path: string, typed?: string}} props */
function Contents({ path, typed }) {
	// The key is not polled, so that it does not change while somebody merges it.
	const [attempt, setAttempt] = useState({ whole: false });
	const [written, setWritten] = useState(/** @type {Headers | null} */ (null));
	const state = useLoad(() => read(path, attempt.whole), [attempt]);
	const copies = useLoad(() => json(`explain/${path}`), [attempt]);
	const isStrong = /^"\d{1,16}"$/.test(state.data?.headers.get("etag") ?? "");
	const group = useLoad(async () => isStrong && json(`ring/${path}`), [isStrong, attempt]).data?.group;
	const { error, run } = useAction();
	const again = () => setAttempt({ whole: false });
	const loadAll = (/** @type {number} */ bytes) => button(`Load all ${size(bytes)}`, () => setAttempt({ whole: true }));
	const download = async () => save(await (await request(`kv/${path}?siblings=latest`)).blob(), "value");
	/** @param {Headers} headers */
	function onWrite(headers) {
		setWritten(headers);
		again();
	}

	/** @param {Reading} reading */
	function show(reading) {
		const [value, second] = reading.values;
		if (reading.withheld)
			return [note("These siblings are large. Load them to compare and merge them."), loadAll(reading.withheld)];
		if (!value) return note("This key has no value.");
		if (second) return null;
		return html`<${ValueView} value=${value} typed=${typed} />
			<div class="row">${value.bytes.length < value.size && (typed || imageType(value)) && loadAll(value.size)}
				${button("Download", () => run(download))}</div>`;
	}

	if (copies.data && `${copies.data.bucket}/${toUrl(toBytes(copies.data.key))}` !== path) {
		const advice = "The node has answered about another key. The proxy must pass paths on as they are.";
		return card("A proxy has changed the key", note(advice));
	}
	const siblings = state.data?.siblings ?? 0;
	const headers = (state.data ?? state.error)?.headers;
	return html`<section class="card">
			<div class="row title"><h2>${siblings > 1 ? `${siblings} siblings` : "Value"}</h2>${button("Read again", again)}</div>
			${written && html`<p role="status">${status("good", isStrong ? "The key was changed." : "The merged value was written.")}</p>`}
			${isStrong && facts({ Revision: headers?.get("annulus-revision") })}
			${loaded(state, show)}<${Siblings} ...${{ path, typed, reading: state.data, onWrite }} />${failure(error)}
		</section>
		${state.error?.status !== 403 && card("Where it lives", group && facts({ Group: `${group.number}`, Leader: group.leader ?? "none", Voters: group.voters.join(", ") }), loaded(copies, copiesView))}
		${written && card("Steps of the write", waterfall(written))}
		${headers?.has("server-timing") && card("Steps of the read", waterfall(headers))}`;
}

/** @param {{bucket: string, name: string, conflicts?: string}} props `name` is percent-encoded. */
export function Key({ bucket, name, conflicts }) {
	if (name === "." || name === "..") {
		const advice = `Browsers take it for a step in the path, however it is encoded. Use \`annulus get ${bucket} ${name}\`.`;
		return card("A browser cannot address this key", note(prose(advice)));
	}
	return html`<${Contents} path="${bucket}/${name}" typed=${["counter", "set", "map"].find((type) => type === conflicts)} />`;
}
