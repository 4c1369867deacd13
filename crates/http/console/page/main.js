// The frame of the page: navigation, routes, signing in, and the warning when the node stops answering.

import { getToken, setToken } from "./api.js";
import { useCluster } from "./cluster.js";
import { Data } from "./data.js";
import { Events } from "./events.js";
import { date } from "./format.js";
import { html, render, useLayoutEffect, useState } from "./lib.js";
import { NodePage } from "./node.js";
import { Now } from "./now.js";
import { Replication } from "./replication.js";
import { RingView } from "./ring.js";
import { button, failure, note, onSubmit, prose, status } from "./ui.js";

const VIEWS = { Now, Events, Ring: RingView, Replication, Data };
const root = document.body;

/** Starts again with another token, and forgets all that the last one has seen. @param {string} token */
function signIn(token) {
	setToken(token);
	start();
}

/** @param {Failure} error */
const signInForm = (
	error,
) => html`<form class="card narrow" onSubmit=${onSubmit(({ token = "" }) => signIn(token.trim()))}>
	<h1>Sign in</h1>
	${note(prose("This cluster needs the token of an account. An administrator makes one with `annulus account add`."))}
	${getToken() && failure(error)}
	<label>Token<input name="token" type="password" required pattern=" *[!-~]+ *" autocomplete="off" autofocus /></label>
	<button class="primary">Sign in</button>
	${note("Only this tab keeps the token.")}
</form>`;

/** @param {Failure} error @param {Cluster} [cluster] */
function outage(error, cluster) {
	const others = cluster?.nodes.filter((node) => node.name !== cluster.node && node.state === "alive") ?? [];
	return html`<div class="box critical" role="alert">
		<h2>${cluster?.node ?? "The node"}, which serves this page, ${error.status ? "reports an error" : "does not answer"}</h2>
		${error.status > 0 && html`<p>${prose(error.message)}. ${error.id && `Request ID ${error.id}`}</p>`}
		<p>${cluster && `The figures below are old: they are from ${date(cluster.time * 1000)}. `}The page keeps trying.</p>
		<p class="row">${others.slice(0, 8).map(({ http, name }) => html`<a href="//${http}/${location.hash}">Open ${name}</a>`)}</p>
	</div>`;
}

function App() {
	const [hash, setHash] = useState(location.hash);
	const { data: cluster, error } = useCluster();
	const [, route = "", query = ""] = hash.match(/^#\/([^?]*)\??(.*)/) ?? [];
	const [first, ...path] = route.split("/");
	const [name, View] = Object.entries(VIEWS).find(([name]) => name.toLowerCase() === first) ?? ["Now", Now];
	const locked = error?.status === 401;
	const urgent = cluster?.attention.filter((item) => item.severity !== "note").length;

	useLayoutEffect(() => {
		window.onhashchange = () => setHash(location.hash);
	}, []);
	useLayoutEffect(() => {
		document.title = `${error && !locked ? "(!) " : urgent ? `(${urgent}) ` : ""}${name} · annulus`;
	});
	useLayoutEffect(() => {
		scrollTo(0, 0);
		// The link that was followed may be gone. Then the keyboard continues in the new view.
		if (route && document.activeElement === root) root.querySelector("main")?.focus({ preventScroll: true });
	}, [route]);

	const availability = cluster?.availability;
	const alarm =
		(name !== "Now" || path[0]) &&
		availability?.severity === "critical" &&
		html`<p class="box critical">${status("critical", availability.summary)} <a href="#/now">Show the buckets</a></p>`;
	const link = (/** @type {string} */ view) =>
		html`<a href="#/${view.toLowerCase()}" aria-current=${view === name && "page"}>${view}
			${view === "Now" && !!urgent && html`<b title="Needs attention">${urgent}</b>`}</a>`;
	const view = cluster
		? html`<${first === "now" && path[0] ? NodePage : View} cluster=${cluster} path=${path} query=${query} old=${!!error} />`
		: !error && note("Loading…");
	return html`<header>
			<strong><img src="console/icon.svg" alt="" />annulus</strong>
			<nav>${Object.keys(VIEWS).map(link)}</nav>
			<span class="row muted">${cluster && !locked && `${error ? "No contact with" : "Live from"} ${cluster.node}`}
				${getToken() && !locked && button("Sign out", () => signIn(""))}</span>
		</header>
		<main tabindex="-1">
			${locked ? signInForm(error) : [error && outage(error, cluster), html`<div class="stack ${error && "old"}">${alarm}${view}</div>`]}
		</main>`;
}

function start() {
	render(null, root);
	root.replaceChildren();
	render(html`<${App} />`, root);
}

start();
