/** Finds the nodes that own a key, so that no other node has to forward the request. */

import { fromBinary, toBinary, toBytes } from "./values.js";

/** The answer to `GET /v1/ring`. */
export interface RingDocument {
  epoch: number;
  /** The names of the owners of each partition. The first one coordinates the writes. */
  owners: string[][];
}

/** Returns the number of the partition that has this key. `undefined` if the name is too long to be worth the time. */
export function partitionOf(bucket: string, key: Uint8Array, partitions: number): number | undefined {
  const name = new Uint8Array(bucket.length + 1 + key.length);
  if (name.length > LONGEST_NAME) return undefined;
  name.set(toBytes(bucket));
  name.set(key, bucket.length + 1);
  return Number((hash(name) * BigInt(partitions)) >> 64n);
}

/** As `partitionOf`, for a strong bucket. The first byte of the hash of the key's tag is its group. */
export function strongPartitionOf(bucket: string, key: Uint8Array, partitions: number): number | undefined {
  const tags = Array.from(toBinary(key).matchAll(/\{([^}]*)\}/g), ([, tag]) => tag);
  const tag = tags.find(Boolean);
  const group = partitionOf(bucket, tag ? fromBinary(tag) : key, GROUPS);
  return group === undefined ? undefined : Math.floor((group * partitions) / GROUPS);
}

const GROUPS = 256;

/** Longer names need another algorithm. Any node forwards their requests. */
const LONGEST_NAME = 240;

const SECRET_BYTES =
  "b8fe6c3923a44bbe7c01812cf721ad1cded46de9839097db7240a4a4b7b3671fcb79e64eccc0e578825ad07dccff7221b8084674f743248e" +
  "e03590e6813a264c3c2852bb91c300cb88d0658b1b532ea371644897a20df94e3819ef46a9deacd8a8fa763fe39c343ff9dcbbc7c70b4f1d" +
  "8a51e04bcdb45931c89f7ec9d9787364eac5ac8334d3ebc3";
const SECRET = new DataView(
  Uint8Array.from(SECRET_BYTES.match(/../g) ?? [], (byte) => Number.parseInt(byte, 16)).buffer,
);

const PRIME_1 = 0x9e3779b185ebca87n;
const PRIME_2 = 0xc2b2ae3d27d4eb4fn;
const PRIME_3 = 0x165667b19e3779f9n;
const PRIME_MX1 = 0x165667919e3779f9n;
const PRIME_MX2 = 0x9fb21c651e98df25n;

const u64 = (number: bigint) => BigInt.asUintN(64, number);
const secret = (offset: number) => SECRET.getBigUint64(offset, true);

/** XXH3 with 64 bits, for 3 to 240 bytes. */
export function hash(bytes: Uint8Array): bigint {
  const { length } = bytes;
  const data = new DataView(bytes.buffer, bytes.byteOffset, length);
  const mix = (at: number, secretAt: number) =>
    fold(data.getBigUint64(at, true) ^ secret(secretAt), data.getBigUint64(at + 8, true) ^ secret(secretAt + 8));
  if (length <= 3) {
    const [first, middle, last] = [0, length >> 1, length - 1].map((at) => BigInt(data.getUint8(at))) as [
      bigint,
      bigint,
      bigint,
    ];
    const combined = (first << 16n) | (middle << 24n) | last | (BigInt(length) << 8n);
    let sum = combined ^ (BigInt(SECRET.getUint32(0, true) ^ SECRET.getUint32(4, true)) & 0xffffffffn);
    sum = u64((sum ^ (sum >> 33n)) * PRIME_2);
    sum = u64((sum ^ (sum >> 29n)) * PRIME_3);
    return sum ^ (sum >> 32n);
  }
  if (length <= 8) {
    const combined = BigInt(data.getUint32(length - 4, true)) + (BigInt(data.getUint32(0, true)) << 32n);
    let sum = combined ^ secret(8) ^ secret(16);
    sum ^= rotate(sum, 49n) ^ rotate(sum, 24n);
    sum = u64(sum * PRIME_MX2);
    sum = u64((sum ^ ((sum >> 35n) + BigInt(length))) * PRIME_MX2);
    return sum ^ (sum >> 28n);
  }
  if (length <= 16) {
    const low = data.getBigUint64(0, true) ^ secret(24) ^ secret(32);
    const high = data.getBigUint64(length - 8, true) ^ secret(40) ^ secret(48);
    return avalanche(BigInt(length) + swap(low) + high + fold(low, high));
  }
  let sum = BigInt(length) * PRIME_1;
  if (length <= 128) {
    for (let pair = (length - 1) >> 5; pair >= 0; pair--) {
      sum += mix(16 * pair, 32 * pair) + mix(length - 16 * (pair + 1), 32 * pair + 16);
    }
    return avalanche(sum);
  }
  for (let block = 0; block < 8; block++) sum += mix(16 * block, 16 * block);
  sum = avalanche(sum);
  for (let block = 8; block < length >> 4; block++) sum += mix(16 * block, 16 * (block - 8) + 3);
  return avalanche(sum + mix(length - 16, 119));
}

function rotate(number: bigint, bits: bigint): bigint {
  return u64(number << bits) | (number >> (64n - bits));
}

/** Reverses the bytes. */
function swap(number: bigint): bigint {
  const view = new DataView(new ArrayBuffer(8));
  view.setBigUint64(0, number, true);
  return view.getBigUint64(0);
}

function fold(a: bigint, b: bigint): bigint {
  const product = a * b;
  return u64(product) ^ (product >> 64n);
}

function avalanche(sum: bigint): bigint {
  const number = u64(sum);
  const mixed = u64((number ^ (number >> 37n)) * PRIME_MX1);
  return mixed ^ (mixed >> 32n);
}
