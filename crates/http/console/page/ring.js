// The view "Ring": who holds what.

import { json } from "./api.js";
import { BUCKET_NAME, badName, copies, declaration, lacksKeysWarning } from "./bucket.js";
import { byName, health } from "./cluster.js";
import { count, percent, plural } from "./format.js";
import { html, useMemo, useState } from "./lib.js";
import { useLoad } from "./load.js";
import { Changes } from "./ring-change.js";
import { Partitions, shareRing } from "./ring-picture.js";
import { card, loaded, needsMonitor, note, onSubmit, status, table } from "./ui.js";

/** @param {string} node @param {string} bucket */
const address = (node, bucket) => `#/ring${node && `/${node}`}${bucket && `?bucket=${encodeURIComponent(bucket)}`}`;

/** @typedef {{cluster: Cluster, ring: Ring, selected: string, bucket: string}} Props */

/** With `regional`, the bucket may have regions, so a first owner need not coordinate. @param {Props & {regional?: boolean}} props */
function Holdings({ cluster, ring, selected, bucket, regional }) {
	const totals = useMemo(() => {
		const totals = new Map();
		for (const owners of ring.owners) {
			owners.forEach((name, place) => {
				const { copies = 0, coordinates = 0 } = totals.get(name) ?? {};
				totals.set(name, { copies: copies + 1, coordinates: coordinates + (place ? 0 : 1) });
			});
		}
		return totals;
	}, [ring]);
	/** @type {Share[]} */
	const shares = cluster.nodes
		.map((node) => ({ node, copies: 0, coordinates: 0, ...totals.get(node.name) }))
		.sort(
			({ node: a }, { node: b }) =>
				byName(a.region, b.region) || byName(a.zone, b.zone) || byName(a.machine ?? "", b.machine ?? ""),
		);
	/** @type {Column<Share>[]} */
	const machines = shares.some(({ node }) => node.machine) ? [["Machine", ({ node }) => node.machine, "wide"]] : [];
	const total = shares.reduce((sum, share) => sum + share.copies, 0);
	/** @param {Share} share */
	const link = ({ node: { name } }) =>
		html`<a href=${address(name === selected ? "" : name, bucket)} aria-current=${name === selected}>${name}</a>`;

	return html`<div class="grid ring">
			${card("Shares", shareRing(shares, total, selected))}
			${card(selected ? `Partitions of ${selected}` : "Partitions", html`<${Partitions} ...${{ cluster, ring, selected }} />`)}
		</div>
		${card(
			html`Nodes <small>Select one to see its partitions</small>`,
			!bucket &&
				shares.some(({ node }) => node.region !== shares[0]?.node.region) &&
				note("This is the ring of buckets without regions. Other buckets place their copies in each region."),
			!regional && ring.pin?.length ? note(`Buckets without regions are pinned to ${ring.pin.join(", ")}.`) : null,
			table(
				shares,
				["Node", link],
				["State", ({ node }) => status(...health(node))],
				["Region", ({ node }) => node.region, "wide"],
				["Zone", ({ node }) => node.zone, "wide"],
				...machines,
				["Voter", ({ node }) => (node.votes ? "yes" : "no"), "wide"],
				["Capacity", ({ node }) => node.capacity, "number wide"],
				["Partitions", (share) => count(share.copies), "number"],
				["Coordinates", (share) => count(regional ? null : share.coordinates), "number wide"],
				["Recovering", ({ node }) => count(node.report?.partitions_recovering), "number wide"],
				["Share", (share) => percent(share.copies / total), "number"],
			),
		)}`;
}

/** The ring of a bucket that has these settings. @param {Props & {settings: Partial<Bucket>}} props */
function Placed({ settings, ...props }) {
	const { cluster, bucket } = props;
	const { n = props.ring.n, regions, change } = settings;
	const shape = regions ? `copies in ${copies(settings)}` : plural(n, "copy", "copies");
	/** @type {Loaded<Ring>} */
	const state = useLoad(async (ring) => ring ?? json(`ring?bucket=${bucket}`), [cluster.epoch], 2000);
	const verb = change ? "is moving to" : settings.n ? "has" : "is not declared, so it has";
	return html`<p class=${change && "box warning"}>Bucket <a href="#/data/${bucket}">${bucket}</a> ${verb} ${shape}.
			${change && ` These are the owners that answer reads now. Change ${change} has not settled yet.`}</p>
		${lacksKeysWarning(settings)}
		${loaded(state, (ring) => html`<${Holdings} ...${props} ring=${ring} regional=${!!(regions || change)} />`)}`;
}

/** @param {Props} props */
function OfBucket(props) {
	const state = useLoad(declaration(props.bucket), [props.cluster.epoch], 2000);
	return loaded(state, (settings) => html`<${Placed} ...${props} settings=${settings} />`);
}

/** @param {{selected: string, bucket: string}} props */
function Chooser({ selected, bucket }) {
	const [text, setText] = useState(bucket);
	// A list of buckets asks other nodes too, so it waits until somebody wants to choose.
	const [wanted, setWanted] = useState(false);
	/** @type {Loaded<{buckets: Bucket[]}>} */
	const { data } = useLoad(async () => (wanted ? json("buckets") : undefined), [wanted]);
	const rows = data?.buckets.filter((row) => row.bucket.includes(text)) ?? [];
	return html`<form class="row fields" onSubmit=${onSubmit(() => location.assign(address(selected, text.trim())))}>
		<label>Bucket<input type="search" list="buckets" placeholder="Any with the defaults" value=${text}
			onFocus=${() => setWanted(true)} onInput=${(/** @type {any} */ event) => setText(event.target.value)} /></label>
		<datalist id="buckets">${rows.slice(0, 100).map((row) => html`<option value=${row.bucket}>${row.lacks_keys && `${row.bucket} lacks keys`}</option>`)}</datalist>
		<button>Show its ring</button>
	</form>`;
}

/** @param {{cluster: Cluster, path: string[], query: string}} props */
export function RingView({ cluster, path: [selected = ""], query }) {
	const bucket = new URLSearchParams(query).get("bucket") ?? "";
	// The ring can have megabytes, so it is fetched once for each epoch. The interval only repeats a failed request.
	/** @type {Loaded<Ring>} */
	const state = useLoad(async (ring) => ring ?? json("ring"), [cluster.epoch], 2000);
	const ring = state.data;
	return html`<div class="row title">
			<h1>Ring</h1>
			${ring && note(`${count(ring.partitions)} partitions · ${bucket ? "" : `${plural(ring.n, "copy", "copies")} of each · `}epoch ${ring.epoch}`)}
		</div>
		${cluster.load ? ring && html`<${Changes} cluster=${cluster} ring=${ring} />` : needsMonitor("changes of the ring")}
		<${Chooser} key="choose ${bucket}" ...${{ selected, bucket }} />
		${
			bucket && !BUCKET_NAME.test(bucket)
				? badName()
				: loaded(
						state,
						(ring) => html`<${bucket ? OfBucket : Holdings} key=${bucket} ...${{ cluster, ring, selected, bucket }} />`,
					)
		}`;
}
