// Figures as text. A figure that is not known is a dash.

/** @typedef {(value?: number | null) => string} Format */

/** @param {(value: number) => string} format @returns {Format} */
const known = (format) => (value) => (value == null ? "–" : format(value));

const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const rounded = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });

export const count = known(whole.format);
export const rate = known((value) => (value < 10 ? value.toFixed(value ? 1 : 0) : count(value)));
export const millis = known((value) => `${value < 1 ? value.toFixed(2) : rate(value)} ms`);
export const percent = known((share) => `${(share * 100).toFixed(1)} %`);

export const size = known((bytes) => {
	const power = Math.min(Math.floor(Math.log2(bytes || 1) / 10), 4);
	return `${rounded.format(bytes / 1024 ** power)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
});

export const duration = known((seconds) => {
	if (seconds < 120) return `${count(seconds)} s`;
	if (seconds < 7200) return `${count(seconds / 60)} min`;
	return seconds < 172_800 ? `${count(seconds / 3600)} h` : `${count(seconds / 86_400)} days`;
});

/** Local time, as in 2027-01-31 18:00:00. @param {string | number | null} time */
export const date = (time) => (time ? new Date(time).toLocaleString("sv") : "–");

/** Like `date`, with milliseconds if `time` has them. @param {string} time */
export const exactDate = (time) => date(time) + (time.match(/\.\d{3}/)?.[0] ?? "");

/** @param {number} n @param {string} one */
export const plural = (n, one, many = `${one}s`) => `${count(n)} ${n === 1 ? one : many}`;
