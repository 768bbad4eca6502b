/** Numbers, times and sizes as short English text. */

const NUMBER = new Intl.NumberFormat("en");
const ROUNDED = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });
/** @type {[string, number][]} */
const UNITS_S = [
  ["year", 365 * 86_400],
  ["day", 86_400],
  ["hour", 3600],
  ["minute", 60],
];

export const number = NUMBER.format;
export const rounded = ROUNDED.format;

/**
 * Returns "1 node" or "1,200 nodes".
 * @param {number} amount
 * @param {string} noun
 */
export function count(amount, noun) {
  return `${number(amount)} ${noun}${amount === 1 ? "" : "s"}`;
}

/**
 * Returns a duration in the largest unit of which it has at least two.
 * @param {number} seconds
 */
export function duration(seconds) {
  const [unit, unitS] = UNITS_S.find(([, lengthS]) => seconds >= 2 * lengthS) ?? ["second", 1];
  return count(Math.round(seconds / unitS), unit);
}

/**
 * Returns "in 3 days" or "5 seconds ago".
 * @param {string | number} time RFC 3339, or milliseconds.
 */
export function relative(time) {
  const seconds = (new Date(time).getTime() - Date.now()) / 1000;
  if (Math.abs(seconds) < 1) return "a moment ago";
  return seconds > 0 ? `in ${duration(seconds)}` : `${duration(Math.abs(seconds))} ago`;
}

/** @param {string} time RFC 3339 */
export function date(time) {
  return `${new Date(time).toISOString().slice(0, 16).replace("T", " ")} UTC`;
}

/** @param {number} amountMs */
export function milliseconds(amountMs) {
  return `${amountMs < 10 ? amountMs.toFixed(1) : number(Math.round(amountMs))} ms`;
}

/** @param {number} amount */
export function bytes(amount) {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(amount, 1)) / 10));
  return `${rounded(amount / 1024 ** power)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

/**
 * Turns a name of the API, such as "config-entries", into "Config entries".
 * @param {string} name
 */
export function title(name) {
  const words = name
    .replaceAll("-", " ")
    .replace(/\b(acl|acme|alpn|api|ca|dns|http|jwt|rpc|sni|tcp|tls|wan)\b/g, (word) => word.toUpperCase());
  return words.charAt(0).toUpperCase() + words.slice(1);
}

/**
 * Shortens text for places where the browser cannot do it.
 * @param {string} text
 * @param {number} length
 */
export function shortened(text, length) {
  return text.length > length ? `${text.slice(0, length - 1)}…` : text;
}

/**
 * Returns "a, b, c, d, e and 7 more".
 * @param {string[]} names
 */
export function someNames(names, shownMax = 5) {
  return names.slice(0, shownMax).join(", ") + (names.length > shownMax ? ` and ${names.length - shownMax} more` : "");
}

/**
 * Returns a clause with a capital letter and a full stop.
 * @param {string} clause
 */
export function sentence(clause) {
  return `${clause.charAt(0).toUpperCase()}${clause.slice(1)}${/[.?]$/.test(clause) ? "" : "."}`;
}
