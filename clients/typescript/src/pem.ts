/** Reads keys and certificates as people and platforms store them, or says what is really wrong with them. */

import { builtin } from "./tls.js";

/** Text in the format PEM, its bytes, or the path of its file or of a folder with `tls.key`, `tls.crt` and `ca.crt`. */
export type Pem = string | Uint8Array;

/** The content of a file, and its name for errors. */
type Source = [name: string, content: Uint8Array];

const KEYS = ["PRIVATE KEY", "RSA PRIVATE KEY", "EC PRIVATE KEY"];
const CERTIFICATES = ["CERTIFICATE", "X509 CERTIFICATE"];
/** How often a folder that keeps changing is read again. */
const REREADS = 3;

function otherFormat(name: string, command: string): string {
  return `it is ${name}, and not PEM in ASCII or UTF-8. \`${command}\` converts it`;
}

const ENCRYPTED = "its key is encrypted. `openssl pkey -in FILE -out NEW` decrypts it";
const REQUEST = "it has a request for a certificate, which an authority must sign first";
const OTHER_KEYS = new Map([
  ["ENCRYPTED PRIVATE KEY", ENCRYPTED],
  ["OPENSSH PRIVATE KEY", otherFormat("a key of OpenSSH", "ssh-keygen -p -m PKCS8 -f FILE")],
  ["DSA PRIVATE KEY", "its key is for DSA. Use ECDSA, Ed25519 or RSA"],
]);
const OTHER_CERTIFICATES = new Map([
  ["PKCS7", otherFormat("PKCS #7", "openssl pkcs7 -print_certs -in FILE -out NEW")],
  ["TRUSTED CERTIFICATE", otherFormat("a trusted certificate of OpenSSL", "openssl x509 -in FILE -out NEW")],
  ["CERTIFICATE REQUEST", REQUEST],
  ["NEW CERTIFICATE REQUEST", REQUEST],
]);
/** The head of a sequence in DER. */
const SEQUENCE = "30([0-7].|80|81..|82....|83......)";
/** How other formats begin, in hexadecimal. */
const OTHER_FORMATS: [start: string, name: string, command: string][] = [
  ["fffe|feff", "UTF-16", "iconv -f UTF-16 -t UTF-8 FILE >NEW"],
  [
    "feedfeed",
    "a key store of Java",
    "keytool -importkeystore -srckeystore FILE -destkeystore P12 && openssl pkcs12 -in P12 -nodes -out NEW",
  ],
  [`${SEQUENCE}020103`, "PKCS #12", "openssl pkcs12 -in FILE -nodes -out NEW"],
  [`${SEQUENCE}0201`, "a key in DER", "openssl pkey -inform DER -in FILE -out NEW"],
  [`${SEQUENCE}06`, "PKCS #7", "openssl pkcs7 -inform DER -print_certs -in FILE -out NEW"],
  [`${SEQUENCE}308[12]`, "a certificate in DER", "openssl x509 -inform DER -in FILE -out NEW"],
  [`${SEQUENCE}30..06`, "an encrypted key in DER", "openssl pkey -inform DER -in FILE -out NEW"],
  ["4c5330744c533143", "base64", "base64 -d FILE >NEW"],
];

/** The keys and certificates of some files, in their order, each as regular PEM. */
class Parts {
  readonly #name: string;
  readonly #keys: string[] = [];
  readonly #certificates: string[] = [];
  // What is there instead matters only to somebody who needs a key, or a certificate.
  #noKey = "it has no unencrypted key. To only trust a cluster, pass it as ca";
  #noCertificate = "it has no certificate in the format PEM";

  constructor(name: string, sources: Source[]) {
    this.#name = name;
    for (const source of sources) this.#add(source);
  }

  #add([name, content]: Source): void {
    const blocks = new TextDecoder().decode(content).split("-----BEGIN ").slice(1);
    const head = Array.from(content.subarray(0, 16), (byte) => byte.toString(16).padStart(2, "0")).join("");
    const other = OTHER_FORMATS.find(([start]) => new RegExp(`^(${start})`).test(head));
    if (other && blocks.length === 0) throw new TypeError(`cannot use ${name}: ${otherFormat(other[1], other[2])}`);
    for (const block of blocks) {
      const label = block.split("-----")[0] ?? "";
      const digits = digitsOf(block, label);
      const damaged = `its block ${label} is damaged or incomplete`;
      if (KEYS.includes(label)) {
        if (digits) this.#keys.push(regular(label, digits));
        else this.#noKey = block.includes("Proc-Type: 4,ENCRYPTED") ? ENCRYPTED : damaged;
      } else if (CERTIFICATES.includes(label)) {
        if (!digits) throw new TypeError(`cannot use ${name}: ${damaged}`);
        this.#certificates.push(regular("CERTIFICATE", digits));
      }
      this.#noKey = OTHER_KEYS.get(label) ?? this.#noKey;
      this.#noCertificate = OTHER_CERTIFICATES.get(label) ?? this.#noCertificate;
    }
  }

  /** At least one. */
  keys(): string[] {
    if (this.#keys.length === 0) throw new TypeError(`cannot use ${this.#name}: ${this.#noKey}`);
    return this.#keys;
  }

  /** At least one. */
  certificates(): string[] {
    if (this.#certificates.length === 0) throw new TypeError(`cannot use ${this.#name}: ${this.#noCertificate}`);
    return this.#certificates;
  }
}

/** The base64 of a block, if it is whole. */
function digitsOf(block: string, label: string): string | undefined {
  const [body = "", after] = block.slice(`${label}-----`.length).split(`-----END ${label}-----`);
  const digits = body.replace(/\s/g, "");
  return after !== undefined && /^[A-Za-z\d+/]+={0,2}$/.test(digits) ? digits : undefined;
}

function regular(label: string, digits: string): string {
  return `-----BEGIN ${label}-----\n${digits.replace(/.{1,64}/g, "$&\n")}-----END ${label}-----`;
}

/** The authorities in `pem`, without any key. `option` names it in errors. */
export function certificates(pem: Pem, option: string): string[] {
  if (!isFolder(pem)) return partsOf(pem, option).certificates();
  // The secret of a public certificate has no authority, or an empty one.
  const file = [`${pem}/ca.crt`, `${pem}/tls.crt`].find((path) => (about(path)?.size ?? 0) > 1);
  if (!file) throw new TypeError(`cannot use ${pem}: it is a directory, so it needs an authority in ca.crt`);
  return partsOf(file, option).certificates();
}

/** The first certificate whose key is there, that key, and all other certificates. */
export function identity(cert: Pem, key: Pem | undefined): { own: string; key: string; others: string[] } {
  const parts = partsOf(cert, "cert");
  const all = parts.certificates();
  const keys = (key === undefined ? parts : partsOf(key, "key")).keys();
  const crypto = builtin("node:crypto") as typeof import("node:crypto");
  const name = key === undefined ? nameOf(cert, "cert") : nameOf(key, "key");
  try {
    for (const own of all) {
      const parsed = new crypto.X509Certificate(own);
      const fitting = keys.find((key) => parsed.checkPrivateKey(crypto.createPrivateKey(key)));
      if (fitting) return { own, key: fitting, others: all.filter((other) => other !== own) };
    }
  } catch (cause) {
    throw new TypeError(`cannot use ${name}: its key or a certificate is damaged`, { cause });
  }
  throw new TypeError(`cannot use ${name}: its key does not belong to its certificate`);
}

function partsOf(pem: Pem, option: string): Parts {
  const name = nameOf(pem, option);
  if (isFolder(pem)) return new Parts(name, readFolder(name));
  if (isPath(pem)) return new Parts(name, [[name, readBytes(name)]]);
  return new Parts(name, [[name, typeof pem === "string" ? new TextEncoder().encode(pem) : pem]]);
}

function nameOf(pem: Pem, option: string): string {
  return isPath(pem) ? String(pem) : `the option ${option}`;
}

function isPath(pem: Pem): boolean {
  return typeof pem === "string" && !pem.includes("-----BEGIN");
}

function isFolder(pem: Pem): boolean {
  return isPath(pem) && about(String(pem))?.isDirectory() === true;
}

function about(path: string): import("node:fs").Stats | undefined {
  const { statSync } = builtin("node:fs") as typeof import("node:fs");
  try {
    return statSync(path);
  } catch {
    return undefined; // Reading it says why.
  }
}

function readFolder(folder: string): Source[] {
  const readAll = () => {
    const names = ["tls.key", "tls.crt", ...(about(`${folder}/ca.crt`) ? ["ca.crt"] : [])];
    return names.map((name): Source => [`${folder}/${name}`, readBytes(`${folder}/${name}`)]);
  };
  // Kubernetes replaces all files at once, by swapping a link. That can happen between two of them.
  let sources = readAll();
  for (let round = 0; round < REREADS; round++) {
    const earlier = sources;
    sources = readAll();
    if (String(sources) === String(earlier)) break;
  }
  return sources;
}

/** Reads a text file, without the byte order mark that editors on Windows add. */
export function readText(path: string): string {
  const bytes = readBytes(path);
  if (["255,254", "254,255"].includes(bytes.subarray(0, 2).join())) {
    throw new TypeError(`cannot use ${path}: it is UTF-16. Save it as ASCII or UTF-8`);
  }
  return new TextDecoder().decode(bytes);
}

function readBytes(path: string): Uint8Array {
  const { readFileSync } = builtin("node:fs") as { readFileSync(path: string): Uint8Array };
  try {
    return readFileSync(path);
  } catch (error) {
    // The error is not the cause of the new one, because it repeats the path.
    const isSecret = /^\s*annulus_[\w-]{30,}\s*$|^[\w\s+/=-]{160,}$/.test(path);
    if (isSecret) throw new TypeError("a token or a key was given where the path of its file is expected");
    throw new TypeError(`cannot use ${path}: ${(error as Error).message.split(",")[0]}`);
  }
}
