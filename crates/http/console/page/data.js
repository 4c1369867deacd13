// The view "Data": the buckets, and the keys of one.

import { json } from "./api.js";
import { BUCKET_NAME, badName, copies, declaration, lacksKeysWarning } from "./bucket.js";
import { fromUrl, label, toBytes, toText, toUrl, utf8 } from "./bytes.js";
import { count, plural, size } from "./format.js";
import { Key } from "./key.js";
import { html, useState } from "./lib.js";
import { useLoad } from "./load.js";
import { Move } from "./move.js";
import { card, facts, loaded, note, onSubmit, status, table } from "./ui.js";

/** @param {Bucket} bucket */
const levels = ({ consistency, r, w }) => consistency ?? `${r} / ${w}`;

/** @param {Bucket} bucket */
const bucketLink = ({ bucket, lacks_keys }) =>
	html`<a href="#/data/${bucket}">${bucket}</a> ${lacks_keys && status("critical", "lacks keys")}`;

/** The sizes by name. Only an account that may monitor gets them. @param {Cluster} cluster @returns {Loaded<Map<string, BucketSize>>} */
const useSizes = ({ load }) =>
	useLoad(async () => {
		/** @type {BucketSize[]} */
		const sizes = load ? (await json("sizes")).buckets : [];
		return new Map(sizes.map((size) => [size.bucket, size]));
	}, []);

/** @param {BucketSize | undefined} estimate @param {"keys" | "bytes"} field */
function estimated(estimate, field) {
	const format = field === "keys" ? count : size;
	if (!estimate || estimate.sampled_share >= 1) return format(estimate?.[field]);
	const title = `Estimated from ${plural(estimate.sampled_keys, "key")}`;
	return estimate.sampled_keys
		? html`<span title=${title}>≈ ${format(Number(estimate[field].toPrecision(2)))}</span>`
		: "–";
}

/** @param {{cluster: Cluster}} props */
function Buckets({ cluster }) {
	const sizes = useSizes(cluster);
	/** @type {Column<Bucket>[]} */
	const figures = [
		["Keys", ({ bucket }) => estimated(sizes.data?.get(bucket), "keys"), "number wide"],
		["Size", ({ bucket }) => estimated(sizes.data?.get(bucket), "bytes"), "number"],
	];
	/** @type {Loaded<{buckets: Bucket[], complete: boolean}>} */
	const state = useLoad(() => json("buckets"), []);
	const [filter, setFilter] = useState("");
	const rows = state.data?.buckets.filter(({ bucket }) => bucket.includes(filter)) ?? [];
	return html`<div class="row title"><h1>Data</h1>${state.data && note(plural(state.data.buckets.length, "bucket"))}</div>
		${card(
			"Buckets",
			html`<form class="row fields" onSubmit=${onSubmit(() => location.assign(`#/data/${filter}`))}>
				<label>Name<input type="search" required onInput=${(/** @type {any} */ event) => setFilter(event.target.value)} /></label>
				<button>Open</button>
			</form>`,
			loaded(state, ({ complete }) => [
				!complete && note("Too few nodes answered, so buckets that are not declared may be missing."),
				rows.length
					? table(
							rows,
							["Bucket", bucketLink, "wrap"],
							["Conflicts", (row) => row.conflicts],
							["Copies", copies],
							["Read / write", levels, "wide"],
							["Expiry", (row) => row.ttl ?? "never", "wide"],
							["Settings", (row) => (row.declared === false ? "defaults" : "declared"), "wide"],
							...(cluster.load ? figures : []),
						)
					: note("No bucket found."),
			]),
			cluster.load &&
				note(
					sizes.error
						? `The sizes are not known. ${sizes.error.message}.`
						: "Sizes are those of one copy. ≈ marks an estimate from a sample, and a dash a bucket that the sample has missed.",
				),
		)}`;
}

/** @param {Bucket} settings */
const settingsView = (settings) =>
	facts({
		Conflicts: settings.conflicts,
		Copies: [copies(settings), settings.change && ` once change ${settings.change} has settled`],
		Home: settings.home,
		"Read / write": levels(settings),
		Survives:
			settings.survives && `the loss of ${settings.survives === "nothing" ? "no node" : `one ${settings.survives}`}`,
		Quorums: settings.sloppy ? "sloppy" : "strict",
		Durability: settings.durability,
		Expiry: settings.ttl ?? "never",
		"Most siblings": !settings.consistency && settings.max_siblings,
	});

/** @param {{bucket: string, query: string}} props */
function Keys({ bucket, query }) {
	const parameter = (/** @type {string} */ name) => fromUrl(query.match(`(?:^|&)${name}=([^&]*)`)?.[1] ?? "");
	const [prefix, start] = [parameter("prefix"), toUrl(parameter("start"))];
	const here = `#/data/${bucket}`;
	const search = `prefix=${toUrl(prefix)}`;
	/** @type {Loaded<{keys: Encoded[], next: string | null}>} */
	const state = useLoad(() => json(`kv/${bucket}?limit=100&${search}${start && `&start=${start}`}`), [query]);
	const list = onSubmit(({ prefix = "" }) => location.assign(`${here}?prefix=${toUrl(utf8(prefix))}`));
	return card(
		"Keys",
		html`<form class="row fields" onSubmit=${list}>
			<label>Prefix<input name="prefix" type="search" defaultValue=${toText(prefix)} /></label><button>List keys</button>
		</form>`,
		state.error?.status === 403 && note("If this account may read only a part of the bucket, enter that prefix."),
		loaded(
			state,
			({ keys, next }) => html`
			<ul class="keys">${keys.map(toBytes).map((key) => html`<li><a href="${here}/${toUrl(key)}">${label(key)}</a></li>`)}</ul>
			${!keys.length && note("No key found.")}
			<p class="row">${start && html`<a href="${here}?${search}">First page</a>`}
				${next && html`<a href="${here}?${search}&start=${next}">Next page</a>`}</p>`,
		),
	);
}

/** @param {{cluster: Cluster, bucket: string, name: Bytes, query: string}} props */
function InBucket({ cluster, bucket, name, query }) {
	const [asked, setAsked] = useState(0);
	const reload = () => setAsked((n) => n + 1);
	// A move that somebody else begins shows as a new epoch.
	const state = useLoad(declaration(bucket), [asked, !name.length && cluster.epoch], 2000);
	const move =
		cluster.load && state.data && html`<${Move} ...${{ cluster, bucket }} settings=${state.data} reload=${reload} />`;
	const { conflicts } = state.data ?? {};
	const settings = () =>
		conflicts
			? settingsView(/** @type {Bucket} */ (state.data))
			: note("This bucket is not declared, so it has the defaults.");
	return html`<div>
			<p class="muted"><a href="#/data">Data</a> / ${name.length > 0 && html`<a href="#/data/${bucket}">${bucket}</a> /`}</p>
			<h1>${name.length ? label(name) : bucket}</h1>
		</div>
		${state.data && lacksKeysWarning(state.data)}
		${
			name.length
				? loaded(
						state,
						() => html`<${Key} key=${toUrl(name)} bucket=${bucket} name=${toUrl(name)} conflicts=${conflicts} />`,
					)
				: [
						card(
							html`Settings <small><a href="#/ring?bucket=${bucket}">Show its ring</a></small>`,
							loaded(state, settings),
						),
						move,
						html`<${Keys} bucket=${bucket} query=${query} />`,
					]
		}`;
}

/** @param {{cluster: Cluster, path: string[], query: string}} props */
export function Data({ cluster, path: [bucket, ...key], query }) {
	if (!bucket) return html`<${Buckets} cluster=${cluster} />`;
	if (!BUCKET_NAME.test(bucket)) return badName();
	return html`<${InBucket} key=${bucket} cluster=${cluster} bucket=${bucket} name=${fromUrl(key.join("/"))} query=${query} />`;
}
