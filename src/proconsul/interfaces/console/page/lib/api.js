/** Single requests to the agent's HTTP API, with the token of this tab. Reads that stay current are in live.js. */

import { indexIfUnchanged } from "./doubts.js";

/** @typedef {Record<string, string | number | string[] | undefined>} Query */

const TOKEN_ITEM = "proconsul.token";
/** Longer than a blocking query of the console, and than the agent's own wait for a leader. */
const TIMEOUT_MS = 35_000;
const OWN_TOKEN = "acl/token/self";

let isTokenGone = false;

export class ApiError extends Error {
  /**
   * @param {number} status It is 0 if the agent did not answer.
   * @param {string} message
   */
  constructor(status, message) {
    super(message);
    this.status = status;
    this.isAgentGone = [0, 502, 504].includes(status);
    this.isDenied = status === 403;
    this.isWithoutAcls = status === 401;
    /** True if the request had the token of this tab, and that has expired or was deleted. */
    this.isSessionOver = false;
  }
}

/** Returns the token, or null if the user has not been asked for one. */
export function storedToken() {
  return sessionStorage.getItem(TOKEN_ITEM);
}

/** Returns true if the token of this tab has expired or was deleted. */
export function hasSessionEnded() {
  return isTokenGone;
}

/**
 * Keeps the token until the tab is closed.
 * @param {string} token
 */
export function storeToken(token) {
  sessionStorage.setItem(TOKEN_ITEM, token);
}

/**
 * Returns `?a=1&b=2` without the empty parameters, or "".
 * @param {Query} query
 */
export function queryText(query) {
  const parameters = new URLSearchParams();
  for (const [name, values] of Object.entries(query)) {
    for (const value of [values].flat()) {
      if (value !== undefined && value !== "") parameters.append(name, String(value));
    }
  }
  return parameters.size ? `?${parameters}` : "";
}

/**
 * Escapes the names in a path, so that they cannot lead to another endpoint: path`kv/${key}`.
 * @param {TemplateStringsArray} literals
 * @param {string[]} names
 */
export function path(literals, ...names) {
  const escaped = String.raw(literals, ...names.map((name) => encodeURIComponent(name.toWellFormed())));
  // Browsers resolve "." and ".." even if the dots are escaped, but not after an escaped slash.
  return escaped.replace(/\/(?=\.\.?(\/|$))/g, "%2F");
}

/**
 * Sends a request to a path below `/v1/`. Throws `ApiError`. A read of something missing gives "null".
 * @param {string} method
 * @param {string} endpoint
 * @param {Query} query
 * @param {{body?: BodyInit, signal?: AbortSignal, token?: string | null}} options
 */
export async function request(method, endpoint, query, { body, signal, token = storedToken() } = {}) {
  const timeout = AbortSignal.timeout(TIMEOUT_MS);
  let response, text;
  try {
    response = await fetch(`/v1/${endpoint}${queryText(query)}`, {
      method,
      body,
      headers: token ? { "X-Consul-Token": token } : {},
      cache: "no-store",
      redirect: "error",
      signal: signal ? AbortSignal.any([signal, timeout]) : timeout,
    });
    text = await response.text();
  } catch {
    const doubt = method === "GET" ? "" : " Check whether the change was made before you repeat it.";
    if (timeout.aborted) throw new ApiError(503, `There was no answer within ${TIMEOUT_MS / 1000} seconds.${doubt}`);
    throw new ApiError(0, `The agent does not answer.${doubt}`);
  }
  if (response.status === 404 && method === "GET") return { text: "null", headers: response.headers };
  if (response.status === 400 && !text) text = "A URL cannot have a name with unprintable characters.";
  const error = response.ok ? undefined : new ApiError(response.status, text || response.statusText);
  if (token && token === storedToken() && (!error || error.isDenied)) {
    // An unknown token and a missing permission both get 403. A valid token can always read itself at home.
    if (endpoint === OWN_TOKEN && !query.dc) isTokenGone = Boolean(error);
    else if (error && !isTokenGone) await request("GET", OWN_TOKEN, { stale: 1 }, { signal }).catch(() => {});
    if (error) error.isSessionOver = isTokenGone;
  }
  if (error) throw error;
  return { text, headers: response.headers };
}

/**
 * Sends JSON and returns the decoded answer. Throws `ApiError`.
 * @param {string} method
 * @param {string} endpoint
 * @param {Query} query
 * @param {unknown} [value]
 */
export async function send(method, endpoint, query = {}, value) {
  const { text } = await request(method, endpoint, query, { body: JSON.stringify(value) });
  return JSON.parse(text || "null");
}

/**
 * Reads an object again, and returns its index for a check-and-set. Asks first if it has changed.
 * @param {string} endpoint
 * @param {object} seen
 * @param {string} dc The datacenter that writes the object.
 * @param {Query} [query] It names the object, if the endpoint does not.
 */
export async function unchangedIndex(endpoint, seen, dc, query = {}) {
  return indexIfUnchanged(seen, await send("GET", endpoint, { ...query, dc }));
}

/**
 * Replaces an object with check-and-set. Asks first if it has changed since the user saw it.
 * @param {string} endpoint
 * @param {object} seen
 * @param {unknown} value
 * @param {string} dc The datacenter that writes the object.
 */
export async function update(endpoint, seen, value, dc) {
  return send("PUT", endpoint, { dc, cas: await unchangedIndex(endpoint, seen, dc) }, value);
}

/**
 * Deletes an ACL object. Asks first if it has changed since the user saw it. The API has no check-and-set for this.
 * @param {string} endpoint
 * @param {object} seen
 * @param {string} dc The datacenter that writes the object.
 */
export async function deleteUnchanged(endpoint, seen, dc) {
  await unchangedIndex(endpoint, seen, dc);
  await send("DELETE", endpoint, { dc });
}
