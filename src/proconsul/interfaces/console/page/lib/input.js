/** Parses what users type into fields. Each error says which field is wrong, and what it takes. */

export const HIDDEN = "<hidden>";
const SECRET_KEY = /^(secretid|service_?account_?jwt|oidc_?client_?secret)$/i;
const GO_DURATION = /^((\d+\.?\d*|\.\d+)(ns|us|µs|ms|s|m|h))+$/;

/**
 * Returns "" for the hint of a field, which says what the empty field means.
 * @param {string} text
 * @param {string} hint
 */
export function unlessHint(text, hint) {
  return text.trim().toLowerCase() === hint.toLowerCase() ? "" : text;
}

/**
 * Converts the spellings of the command line, such as `30d` or a last day, to a duration of Go.
 * Returns undefined for an empty field, and for "never" if the empty field means that.
 * Zero is refused, since the API would take it for "never".
 * A last day needs `startsNow`, since a duration that starts again with each login or renewal would outlive it.
 * @param {string} text
 * @param {string} label
 */
export function parseDuration(text, label, { mayBeEndless = true, startsNow = false, nowMs = Date.now() } = {}) {
  const typed = text.trim().toLowerCase();
  if (!typed || (mayBeEndless && ["never", "unlimited"].includes(typed))) return undefined;
  const duration = /^\d{1,5}d$/.test(typed) ? `${parseInt(typed) * 24}h` : typed;
  if (GO_DURATION.test(duration) && /[1-9]/.test(duration)) return duration;
  const seconds = Math.round((endOfDayMs(typed) - nowMs) / 1000);
  if (startsNow && seconds > 0) return `${seconds}s`;
  const others = (startsNow ? ", or a future last day as YYYY-MM-DD" : "") + (mayBeEndless ? ", or Never" : "");
  throw new Error(`"${label}" takes a duration such as 8h or 30d${others}.`);
}

/**
 * Returns the end of a day in local time, or NaN unless the text is one as YYYY-MM-DD.
 * @param {string} text
 */
export function endOfDayMs(text) {
  const day = new Date(`${text}T00:00`);
  // Browsers turn 30 February into a day of March.
  const isDay = /^\d{4}-\d\d-\d\d$/.test(text) && day.getDate() === Number(text.slice(8));
  // Where clocks change at midnight, the day may have begun at 01:00.
  return isDay ? day.setHours(24, 0, 0, 0) : NaN;
}

/**
 * Returns the local day as YYYY-MM-DD whose end, or whose last valid moment, a time is.
 * @param {string} time RFC 3339
 */
export function lastDayOf(time) {
  const last = new Date(Date.parse(time) - 1);
  return new Date(last.getTime() - last.getTimezoneOffset() * 60_000).toISOString().slice(0, 10);
}

/**
 * Returns a field of typed JSON. The API takes the names of fields in any case.
 * @param {Record<string, any>} object
 * @param {string} name
 */
export function fieldOf(object, name) {
  return object[name] ?? Object.entries(object).find(([key]) => key.toLowerCase() === name.toLowerCase())?.[1];
}

/**
 * Parses a JSON object or list.
 * @param {string} text
 * @param {string} label
 * @param {(key: string, value: unknown) => unknown} [reviver]
 */
export function parseJson(text, label, reviver) {
  let value;
  try {
    value = JSON.parse(text, reviver);
  } catch (error) {
    throw new Error(`"${label}" is not valid JSON. ${/** @type {SyntaxError} */ (error).message}.`);
  }
  if (typeof value !== "object" || !value) throw new Error(`"${label}" must be JSON in braces or brackets.`);
  return value;
}

/** Returns JSON for people, with `HIDDEN` in place of secrets. @param {unknown} value */
export function shownJson(value) {
  return JSON.stringify(value, (key, field) => (SECRET_KEY.test(key) ? HIDDEN : field), 2);
}

/** @param {string} text */
export function parseBase64(text) {
  try {
    return Uint8Array.from(atob(text), (character) => character.charCodeAt(0));
  } catch {
    throw new Error("The value is not valid Base64, which has only letters, digits, + and /, and = at its end.");
  }
}
