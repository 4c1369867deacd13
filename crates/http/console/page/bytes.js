// Keys and values are bytes. These functions convert them without loss.

/** @param {string} text */
export const utf8 = (text) => new TextEncoder().encode(text);
/** @param {number} byte */
export const hex = (byte) => byte.toString(16).padStart(2, "0").toUpperCase();
/** A string with one character for each byte. @param {Bytes} bytes */
export const toBinary = (bytes) => Array.from(bytes, (byte) => String.fromCharCode(byte)).join("");

/** @param {string} binary */
export function fromBinary(binary) {
	const bytes = new Uint8Array(binary.length);
	for (let i = 0; i < bytes.length; i++) bytes[i] = binary.charCodeAt(i);
	return bytes;
}

/** @param {Encoded} item */
export const toBytes = (item) => (typeof item === "string" ? utf8(item) : fromBinary(atob(item.base64)));

/** The text, or null if the bytes are not UTF-8. `stream` allows a last character that is cut off. @param {Bytes} bytes */
export function toText(bytes, stream = false) {
	try {
		return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes, { stream });
	} catch {
		return null;
	}
}

/** Also encodes `/`, or the browser would resolve `a/../b`. @param {Bytes} bytes */
export const toUrl = (bytes) => toBinary(bytes).replace(/[^\w.~-]/g, (byte) => `%${hex(byte.charCodeAt(0))}`);

/** @param {string} part */
export const fromUrl = (part) =>
	fromBinary(toBinary(utf8(part)).replace(/%([\da-f]{2})/gi, (_, code) => String.fromCharCode(parseInt(code, 16))));

/** Text for the eye: invalid bytes and invisible characters become escapes. @param {Bytes} bytes */
export function label(bytes) {
	const escaped = (/** @type {Bytes} */ part) => Array.from(part, (byte) => `\\x${hex(byte)}`).join("");
	return (
		toText(bytes)?.replace(/[\p{Cc}\p{Cf}]|^ | $/gu, (character) => escaped(utf8(character))) ??
		toBinary(bytes).replace(/[^ -~]/g, (byte) => escaped(fromBinary(byte)))
	);
}
