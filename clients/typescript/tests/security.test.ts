/** Tokens, certificates and accounts, with real nodes that have certificates. */

import assert from "node:assert/strict";
import { type ChildProcess, execFile, spawn } from "node:child_process";
import { createPrivateKey, X509Certificate } from "node:crypto";
import { once } from "node:events";
import { copyFile, mkdir, mkdtemp, readFile, rename, rm, symlink, writeFile } from "node:fs/promises";
import { createServer } from "node:http";
import { createServer as createTlsServer } from "node:https";
import type { AddressInfo } from "node:net";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { after, before, type TestContext, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { inspect, promisify } from "node:util";
import {
  type AccountSettings,
  BatchError,
  Client,
  type ClientOptions,
  ConditionFailedError,
  ForbiddenError,
  UnauthenticatedError,
} from "annulus";
import { startNode } from "annulus/testing";
import { Clock, failure, ok } from "./fake.js";
import { program } from "./local-cluster.js";

const run = promisify(execFile);
const annulus = resolve(await program());
const folder = await mkdtemp(join(tmpdir(), "annulus-secure-"));
const file = (name: string) => join(folder, "certs", name);
const cert = async (...command: string[]) => (await run(annulus, ["cert", ...command], { cwd: folder })).stdout;

const listeners = Array.from({ length: 6 }, () => createServer().listen(0, "127.0.0.1"));
await Promise.all(listeners.map((listener) => once(listener, "listening")));
const free = listeners.map((listener) => `127.0.0.1:${(listener.address() as AddressInfo).port}`);
const [addresses, peers] = [free.slice(0, 3), free.slice(3)];
const address = addresses[0] as string;
const url = `https://${address}`;
const nodes: ChildProcess[] = [];
let admin: Client;

before(async () => {
  await cert("cluster", "n0=127.0.0.1", "n1=127.0.0.1", "n2=127.0.0.1");
  await Promise.all(listeners.map((listener) => once(listener.close(), "close")));
  for (const [i, http] of addresses.entries()) {
    const own = `--name n${i} --data-dir data${i} --http ${http} --peer ${peers[i]} --certificate certs/n${i}.pem`;
    const command = `serve ${own} --join ${peers} --bootstrap-expect 3`.split(" ");
    nodes.push(spawn(annulus, command, { cwd: folder, stdio: "ignore" }));
  }
  const options = { cert: file("admin.pem"), discover: false, timeout: "1m", log: () => {} };
  for (const http of addresses) await new Client(http, options).bucket("ready").get("k");
  admin = new Client(address, { cert: file("admin.pem") });
});

after(async () => {
  await Promise.all(nodes.map((node) => node.kill("SIGKILL") && once(node, "exit")));
  await rm(folder, { recursive: true });
});

const clientOf = (options: ClientOptions) => new Client(address, { ca: file("ca.pem"), ...options });

async function tokenOf(name: string, settings: AccountSettings = {}): Promise<string> {
  const rights = [{ bucket: "carts", prefix: "eu/", may: "write" }] as const;
  const { token } = await admin.accounts.put(name, { rights, ...settings });
  assert.ok(token);
  return token;
}

const environment = process.env;

function setVariables(t: TestContext, variables: Record<string, string>): void {
  process.env = { ...process.env, ...variables };
  t.after(() => {
    process.env = environment;
  });
}

test("an account uses only its prefix", async () => {
  const client = clientOf({ token: await tokenOf("prefix"), ca: await readFile(file("ca.pem")) });
  const carts = client.bucket("carts");
  await carts.put("eu/1", "milk", { meta: { by: "Zoë" } });
  const [version] = (await carts.read("eu/1")).versions;
  assert.deepEqual([version?.value, version?.meta], ["milk", { by: "Zoë" }]);
  await assert.rejects(carts.put("us/1", 1), { name: "ForbiddenError", outcome: "none", message: /attempts: 1\b/ });
  const pairs = Object.entries({ "eu/2": 1, "us/2": 2 });
  await assert.rejects(carts.putMany(pairs), (error) => {
    return error instanceof BatchError && error.errors.size === 1 && error.errors.get("us/2") instanceof ForbiddenError;
  });
  await assert.rejects(carts.changes({ since: "beginning" }).next(), ForbiddenError);
  await assert.rejects(client.accounts.list(), ForbiddenError);
});

test("an unknown token is refused, and not shown", async () => {
  for (const token of [undefined, "annulus_secret"]) {
    const client = clientOf({ token });
    const error = await client
      .bucket("carts")
      .put("eu/1", new Uint8Array(1_000_000))
      .catch((error) => error);
    assert.ok(error instanceof UnauthenticatedError, inspect(error));
    assert.equal(error.outcome, "none");
    assert.match(error.message, /attempts: 1\b/);
    assert.equal(/tokenFile/.test(error.message), token === undefined);
    assert.doesNotMatch(inspect([error, client, admin], { depth: 9, showHidden: true }), /secret|PRIVATE/);
  }
});

test("an administrator manages accounts", async () => {
  const { accounts } = admin;
  const rights = [{ bucket: "*", prefix: Uint8Array.of(255), may: "read" }] as const;
  const settings = { rights, limits: { requests: 9 }, expires: new Date("2099-01-01") };
  const made = await accounts.put("shop", settings, { ifAbsent: true });
  assert.deepEqual(made, { ...made, ...settings, unreached: [] });
  assert.ok(made.token && !inspect(made).includes(made.token));
  await assert.rejects(accounts.put("shop", {}, { ifAbsent: true }), ConditionFailedError);
  const read = await accounts.get("shop");
  assert.equal((await accounts.put("shop", { ...read, monitor: true }, { ifMatch: read.etag })).token, undefined);
  await assert.rejects(accounts.put("shop", {}, { ifMatch: read.etag }), ConditionFailedError);
  assert.match((await accounts.replaceToken("shop")).token, /^annulus_/);
  assert.equal((await accounts.list()).find(({ name }) => name === "shop")?.monitor, true);
  assert.deepEqual(await accounts.delete("shop"), []);
  await assert.rejects(accounts.get("shop"), { status: 404 });
});

test("a revoked certificate is refused", async () => {
  const [serial = ""] = (await cert("admin", "mia")).match(/\b[\da-f]{32}\b/) ?? [];
  const mia = clientOf({ cert: await readFile(file("mia.pem"), "utf8") });
  await mia.accounts.list();
  assert.deepEqual(await admin.accounts.revoke(serial), []);
  assert.equal((await admin.accounts.revocations())[0]?.serial, serial);
  await assert.rejects(mia.accounts.list(), /revoked|refused this client's certificate/);
});

test("the removal of an account ends its loop over changes", { timeout: 8000 }, async () => {
  const carts = clientOf({ token: await tokenOf("reader") }).bucket("carts");
  const ended = assert.rejects(carts.changes({ prefix: "eu/quiet" }).next(), UnauthenticatedError);
  await sleep(300);
  await admin.accounts.delete("reader");
  await ended;
});

test("a token file is read again", async () => {
  const tokenFile = file("token");
  await writeFile(tokenFile, `\ufeff${await tokenOf("rotating")}\r\n`);
  const carts = clientOf({ tokenFile }).bucket("carts");
  await carts.put("eu/r", 1);
  const { token } = await admin.accounts.replaceToken("rotating");
  await assert.rejects(carts.put("eu/r", 2), UnauthenticatedError);
  await writeFile(tokenFile, `${token}\n`);
  await carts.put("eu/r", 3);

  const changes = carts.changes({ prefix: "eu/rotated", timeout: "20s" });
  const next = changes.next();
  await sleep(300);
  await writeFile(tokenFile, await tokenOf("successor"));
  await admin.accounts.delete("rotating");
  await admin.bucket("carts").put("eu/rotated", 4);
  assert.equal((await next).value?.value, 4);
  await changes.return();
});

for (const consumer of [undefined, "late"]) {
  test(`a ${consumer ? "consumer" : "follower"} waits for its new token`, async () => {
    const [name, prefix, tokenFile] = [`late-${consumer}`, `eu/late-${consumer}`, file(`late-${consumer}`)];
    await writeFile(tokenFile, await tokenOf(name));
    const carts = clientOf({ tokenFile }).bucket("carts");
    await carts.put(prefix, 0);
    const changes = carts.changes({ prefix, since: "beginning", consumer });
    assert.equal((await changes.next()).value?.value, 0);
    // The follower is refused while it waits for a change, and the consumer when it stores its position.
    let next = consumer ? undefined : changes.next();
    await sleep(consumer ? 1100 : 300);
    await writeFile(tokenFile, "");
    const { token } = await admin.accounts.replaceToken(name);
    next ??= changes.next();
    await sleep(300);
    await rm(tokenFile);
    await admin.bucket("carts").put(prefix, 1);
    await sleep(300);
    await writeFile(tokenFile, token);
    assert.equal((await next).value?.value, 1);
    await changes.return();
  });
}

test("the wait for a new token ends, and sends no requests", async (t) => {
  const tokenFile = file("gone");
  await writeFile(tokenFile, "annulus_gone");
  const cases = [
    [{}, 10_000, 2],
    [{ timeout: 0 }, 0, 2],
    [{ since: "beginning" }, 0, 1], // Its token has never worked.
  ] as const;
  for (const [options, time, count] of cases) {
    const clock = new Clock(t);
    let requests = 0;
    const fetch = async (url: string | URL | Request) => {
      requests += 1;
      return String(url).includes("since=now") ? Response.json({ token: "t" }) : failure(401)(new Request(url));
    };
    const carts = new Client("https://node", { tokenFile, discover: false, fetch }).bucket("carts");
    await assert.rejects(carts.changes(options).next(), UnauthenticatedError);
    assert.deepEqual([clock.time, requests], [time, count]);
  }
});

for (const option of ["ca", "cert", "SSL_CERT_FILE"]) {
  test(`${option} is read again after a failed handshake`, async (t) => {
    await cert("cluster", "--dir", option, "other=127.0.0.1");
    const name = option === "cert" ? "admin.pem" : "ca.pem";
    const path = join(folder, option, name);
    const isVariable = option === "SSL_CERT_FILE";
    if (isVariable) setVariables(t, { [option]: path });
    const options = isVariable ? {} : { ca: file("ca.pem"), [option]: path };
    const carts = new Client(url, { token: await tokenOf(option.toLowerCase()), ...options }).bucket("carts");
    for (const _ of ["unchanged", "half written"]) {
      await assert.rejects(carts.put("eu/again", 1), /TLS handshake failed.*attempts: 1/);
      await writeFile(path, "-----BEGIN");
    }
    await copyFile(file(name), path);
    await Promise.all([carts.put("eu/again", 1), carts.put("eu/together", 1)]);
  });
}

test("an open connection gives way to a renewed certificate", async () => {
  await cert("admin", "busy", "--valid-for", "3s");
  const { accounts } = new Client(url, { cert: file("busy.pem"), discover: false });
  await accounts.list();
  await cert("renew", "busy");
  await sleep(3100);
  await accounts.list();
});

test("an intermediate authority needs no root, but the host must match", async (t) => {
  for (const [name, issuer] of Object.entries({ root: "", middle: " -CA root", leaf: " -CA middle" })) {
    const command = `req -x509 -newkey ed25519 -nodes -keyout - -subj /CN=${name} -addext subjectAltName=DNS:localhost`;
    await writeFile(file(name), (await run("openssl", (command + issuer).split(" "), { cwd: file("") })).stdout);
  }
  const [leaf, middle] = [await readFile(file("leaf"), "utf8"), await readFile(file("middle"), "utf8")];
  const server = createTlsServer({ key: leaf, cert: leaf }, (_, response) => {
    response.writeHead(200, { "annulus-context": "c", connection: "close" }).end("1");
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close());
  const { port } = server.address() as AddressInfo;
  const get = (host: string, options: ClientOptions) =>
    new Client(`${host}:${port}`, { discover: false, ...options }).bucket("b").get("k");
  await get("localhost", { cert: leaf + middle.split("KEY-----\n").at(-1) });
  await get("localhost", { ca: middle });
  await assert.rejects(get("127.0.0.1", { ca: middle }), /TLS handshake failed.*another host.*attempts: 1/);
});

test("an account over its limit waits", async () => {
  const messages: string[] = [];
  const token = await tokenOf("slow", { limits: { requests: 2 } });
  const carts = clientOf({ token, discover: false, log: (message) => messages.push(message) }).bucket("carts");
  for (let i = 0; i < 6; i++) await carts.put("eu/slow", i);
  assert.match(messages.join(), /tried again/);
});

test("a failed handshake says what to do", async (t) => {
  const fails = (node: string, reason: string, options: ClientOptions = {}) => {
    const message = new RegExp(`TLS handshake failed.*${reason}.*attempts: 1`);
    return assert.rejects(new Client(node, options).bucket("b").put("k", 1), { outcome: "none", message });
  };
  await cert("cluster", "--dir", "other", "other=127.0.0.1");
  await fails(url, "ANNULUS_AUTHORITY");
  await fails(url, "ANNULUS_AUTHORITY", { ca: file("../other/ca.pem") });
  await fails(url, "refused this client's", { ca: file("ca.pem"), cert: file("../other/admin.pem") });
  const plain = await startNode({ program: annulus });
  t.after(() => plain.stop());
  await fails(plain.url.replace("http:", "https:"), "does not speak TLS");
  await fails(plain.url.replace("http:", "https:"), "does not speak TLS", { ca: file("ca.pem") });
  await cert("admin", "brief", "--valid-for", "1s");
  await sleep(2100);
  await fails(url, "has expired", { cert: file("brief.pem") });
});

test("the environment fills in the rest", async (t) => {
  const token = await tokenOf("environment");
  const get = (client: Client) => client.bucket("carts").get("eu/1");
  const script = `import { Client } from "annulus"; await new Client("${url}").bucket("carts").get("eu/1");`;
  const env = { ...process.env, NODE_EXTRA_CA_CERTS: file("ca.pem"), ANNULUS_TOKEN: token };
  await run(process.execPath, ["--input-type=module", "--eval", script], { env });
  setVariables(t, { SSL_CERT_FILE: file("ca.pem") });
  await get(new Client(url, { token }));
  setVariables(t, { SSL_CERT_FILE: "", ANNULUS_CERTIFICATE: file("admin.pem") });
  await new Client(address).accounts.list();
  await assert.rejects(new Client(address, { token }).accounts.list(), ForbiddenError);
  await writeFile(file("mine"), token);
  setVariables(t, { ANNULUS_CERTIFICATE: "", ANNULUS_AUTHORITY: file("ca.pem"), ANNULUS_TOKEN_FILE: file("mine") });
  await get(new Client(address));
  setVariables(t, { ANNULUS_TOKEN: "annulus_wrong" });
  await assert.rejects(get(new Client(address)), UnauthenticatedError);
  await new Client(address, { cert: file("admin.pem") }).accounts.list();
});

test("the node for tests ignores certificates", async (t) => {
  setVariables(t, { ANNULUS_CERTIFICATE: "missing", ANNULUS_AUTHORITY: "missing", ANNULUS_TOKEN: "missing" });
  const node = await startNode({ program: annulus });
  t.after(() => node.stop());
  await new Client(node.url).bucket("b").put("k", 1);
});

test("a token travels only with TLS or within this machine", async () => {
  const cases = { "https://a": true, localhost: true, "[::1]:1": true, a: false, "127.0.0.1.example": false };
  for (const [node, isSent] of Object.entries(cases)) {
    let request: Request | undefined;
    const fetch = async (url: string | URL | Request, init?: RequestInit) => {
      request = new Request(url, init);
      return ok(request);
    };
    await new Client(node, { token: "annulus_secret", discover: false, fetch }).bucket("b").get("k");
    assert.equal(request?.headers.has("authorization"), isSent, node);
  }
});

test("a token follows no redirect", async (t) => {
  let requests = 0;
  const server = createServer((_, response) => {
    requests += 1;
    response.writeHead(307, { location: "/elsewhere", connection: "close" }).end();
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close());
  const client = new Client(`127.0.0.1:${(server.address() as AddressInfo).port}`, { token: "annulus_secret" });
  await assert.rejects(client.bucket("b").get("k"), { status: 307 });
  assert.equal(requests, 1);
});

test("a redirect is the same error with and without a token", async (t) => {
  const paths: string[] = [];
  const server = createServer((request, response) => {
    const [, status] = request.url?.split("/") ?? [];
    paths.push(String(status));
    const location = `http://mia:secret@${request.headers.host}/elsewhere?secret`;
    response.writeHead(Number(status), { location, connection: "close" }).end();
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close());
  const proxy = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  for (const status of [301, 302, 303, 307, 308]) {
    for (const options of [{}, { token: "annulus_secret" }]) {
      const counters = new Client(`${proxy}/${status}`, options).counters("b");
      const expected = { status, title: `the answer is a redirect to ${proxy}/elsewhere` };
      await assert.rejects(counters.get("k"), expected);
      await assert.rejects(counters.increment("k"), expected);
      assert.deepEqual(paths.splice(0), [String(status), String(status)]);
    }
  }
});

test("unusable credentials are explained, and not shown", async () => {
  await writeFile(file("wide"), "\ufeffannulus_secret", "utf16le");
  await writeFile(file("empty"), "\n");
  await writeFile(file("secret"), "");
  for (const token of ["of/a.proxy", "x".repeat(5000), folder]) new Client(url, { token });
  const cases: [ClientOptions, RegExp][] = [
    [{ tokenFile: file("empty") }, /it is empty/],
    [{ token: file("secret") }, /tokenFile/],
    [{ verify: "ca.pem" } as ClientOptions, /Did you mean "ca"/],
    [{ authority: "ca.pem" } as ClientOptions, /Did you mean "ca"/],
    [{ tokenFile: file("wide") }, /UTF-16/],
    [{ tokenFile: file("missing") }, /no such file/],
    [{ tokenFile: `annulus_${"secret".repeat(7)}` }, /path of its file/],
    [{ token: "secret\r\nx: y" }, /one word/],
    [{ cert: file("ca.pem") }, /no unencrypted key/],
    [{ ca: "-----BEGIN PRIVATE KEY-----\nsecret" }, /no certificate/],
    [{ ca: file("ca.pem"), fetch }, /cannot be used with fetch/],
  ];
  for (const [options, reason] of cases) {
    assert.throws(
      () => new Client(url, options),
      (error) => error instanceof TypeError && reason.test(error.message) && !/secret/.test(inspect(error)),
    );
  }
});

// This is the last test, because it leaves two nodes.
test("a change names the nodes that it has not reached", async (t) => {
  const node = nodes.pop() as ChildProcess;
  node.kill("SIGKILL");
  await once(node, "exit");
  const { accounts, links } = new Client(address, { cert: file("admin.pem"), discover: false });
  assert.deepEqual((await accounts.put("late", {})).unreached, ["n2"]);
  const warn = t.mock.method(console, "warn", () => {});
  await links.put("dr", { bucket: "copy", from: addresses[2] as string });
  await links.delete("dr");
  assert.match(String(warn.mock.calls[0]?.arguments[0]), /n2 may still run link dr/);
});

/** The key, the certificate and the authority. */
async function blocks(path: string): Promise<[string, string, string]> {
  return (await readFile(path, "utf8")).match(/-----BEGIN.*?-----END [A-Z ]+-----/gs) as [string, string, string];
}

/** Creates or renews a folder as Kubernetes does. */
async function mount(mounted: string, version: string, parts: string[]): Promise<void> {
  await mkdir(join(mounted, version), { recursive: true });
  for (const [i, name] of ["tls.key", "tls.crt", "ca.crt"].entries()) {
    await writeFile(join(mounted, version, name), parts[i] as string);
    await symlink(`..data/${name}`, join(mounted, name)).catch(() => {});
  }
  await symlink(version, join(mounted, "..new"));
  await rename(join(mounted, "..new"), join(mounted, "..data"));
}

test("a folder is read again after its link is swapped", async () => {
  await cert("cluster", "n1", "--dir", "earlier");
  const mounted = join(folder, "mounted");
  await mount(mounted, "..1", await blocks(join(folder, "earlier", "admin.pem")));
  const client = new Client(url, { cert: mounted, discover: false });
  await mount(mounted, "..2", await blocks(file("admin.pem")));
  await client.accounts.list();
  await new Client(url, { ca: mounted, cert: file("admin.pem") }).accounts.list();
});

test("a joined file may have any order, and a refusal names the real flaw", async () => {
  const [key, own, authority] = await blocks(file("admin.pem"));
  const sec1 = createPrivateKey(key).export({ type: "sec1", format: "pem" });
  const joined = `\ufeff${authority}\nBag Attributes\n${own}\ufeff${sec1}`.replaceAll("\n", "\r\n");
  await new Client(url, { cert: joined }).accounts.list();
  const locked = (type: "pkcs8" | "sec1") =>
    createPrivateKey(key).export({ type, format: "pem", cipher: "aes-256-cbc", passphrase: "example" });
  const cases: [string | Uint8Array, RegExp][] = [
    [locked("pkcs8") + own, /encrypted. `openssl pkey/],
    [locked("sec1") + own, /encrypted. `openssl pkey/],
    [(await blocks(file("ca.key")))[0] + own, /does not belong/],
    [key + own.slice(0, 200), /incomplete/],
    [new X509Certificate(own).raw, /openssl x509 -inform DER/],
  ];
  for (const [pem, reason] of cases) assert.throws(() => new Client(url, { cert: pem }), reason);
});
