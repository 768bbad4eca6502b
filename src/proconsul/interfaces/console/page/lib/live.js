/**
 * Reads that stay current. A screen calls `watch` or `poll` each time it is drawn. The first call starts
 * the requests, and they end when the page is drawn without that call.
 */

import { ApiError, queryText, request } from "./api.js";
import { redraw } from "./draw.js";

/** @import {Query} from "./api.js" */

/**
 * @typedef {object} Options
 * @property {string} [wait] How long a blocking query may wait. Without it, the read is polled.
 * @property {number} [everyMs] The pause between polls. With `Infinity`, only `refresh` repeats the read.
 * @property {number} [retryMs] The pause after an error.
 * @property {(text: string) => unknown} [decode]
 */

/** All tabs share six connections to the agent. Reads beyond this number are polled instead. */
const BLOCKING_MAX = 2;
const WAIT = "15s";
const POLL_MS = 2000;
/** The pause between blocking queries, which limits the cost of data that changes all the time. */
const PAUSE_MS = 250;
/** The agent logs each refusal, so refused reads are repeated rarely. */
const REFUSED_MS = 30_000;
/** Answers of earlier screens are kept, in case their datacenter becomes unreachable. */
const KEPT_MAX = 36;

/** @type {Map<string, Feed<any>>} By URL, the least recently used first. */
const feeds = new Map();
/** @type {Set<Feed<any>>} */
const used = new Set();
let blocking = 0;

/**
 * The latest answer of one endpoint.
 * @template T
 */
export class Feed {
  /** @type {T | undefined} It survives errors, except for a refusal. */
  value;
  /** @type {ApiError | undefined} */
  error;
  startedAtMs = 0;
  /** If it is before the start, the value is from an earlier visit. */
  answeredAtMs = 0;
  hasLeader = true;
  #text = "";
  /** @type {AbortController | undefined} */
  #running;

  /** @param {string} endpoint @param {Query} query @param {Options} options */
  constructor(endpoint, query, options) {
    this.endpoint = endpoint;
    this.query = query;
    this.options = options;
  }

  start() {
    if (this.#running) return;
    this.#running = new AbortController();
    this.startedAtMs = Date.now();
    this.#follow(this.#running.signal);
  }

  stop() {
    this.#running?.abort();
    this.#running = undefined;
    this.startedAtMs = 0;
    // The result of an earlier test must not pass for that of the next one.
    if (this.options.everyMs === Infinity) this.value = undefined;
  }

  /** @param {AbortSignal} signal */
  async #follow(signal) {
    let index = "";
    while (!signal.aborted) {
      index = await this.#read(blocking < BLOCKING_MAX ? index : "", signal);
      redraw();
      let pauseMs = this.options.everyMs ?? POLL_MS;
      if (index && blocking < BLOCKING_MAX) pauseMs = PAUSE_MS;
      if (this.error) pauseMs = this.options.retryMs ?? POLL_MS;
      if (this.error?.isDenied || this.error?.isWithoutAcls) pauseMs = REFUSED_MS;
      if (pauseMs === Infinity) return;
      await new Promise((resolve) => setTimeout(resolve, pauseMs));
    }
  }

  /**
   * Reads once, and waits for a change if there is an index. Returns the index for the next read, or "".
   * @param {string} index
   * @param {AbortSignal} signal
   */
  async #read(index, signal) {
    const { wait, decode = JSON.parse } = this.options;
    if (index) blocking += 1;
    try {
      const query = index ? { ...this.query, index, wait } : this.query;
      const { text, headers } = await request("GET", this.endpoint, query, { signal });
      if (this.value === undefined || text !== this.#text) this.value = decode(text);
      this.#text = text;
      this.error = undefined;
      this.answeredAtMs = Date.now();
      this.hasLeader = !this.query.stale || headers.get("X-Consul-Knownleader") !== "false";
      return (wait && headers.get("X-Consul-Index")) || "";
    } catch (error) {
      if (signal.aborted) return "";
      this.error = error instanceof ApiError ? error : new ApiError(500, String(error));
      if (this.error.isDenied) this.value = undefined;
      return "";
    } finally {
      if (index) blocking -= 1;
    }
  }
}

/**
 * Repeats a read of a path below `/v1/`.
 * @param {string} endpoint
 * @param {Query} query
 * @param {Options} options
 * @returns {Feed<any>}
 */
export function poll(endpoint, query = {}, options = {}) {
  const url = endpoint + queryText(query);
  const feed = feeds.get(url) ?? new Feed(endpoint, query, options);
  feeds.delete(url);
  feeds.set(url, feed);
  used.add(feed);
  return feed;
}

/**
 * Follows a read by blocking queries. Any server may answer, so it also works without a leader.
 * @param {string} endpoint
 * @param {Query} query
 * @param {Options} options
 */
export function watch(endpoint, query = {}, options = {}) {
  return poll(endpoint, { stale: 1, ...query }, { wait: WAIT, ...options });
}

/** Starts the feeds that were asked for since the last call, and stops all others. A hidden tab reads nothing. */
export function followUsedFeeds() {
  for (const [url, feed] of feeds) {
    if (used.has(feed) && !document.hidden) {
      feed.start();
    } else {
      feed.stop();
      if (feeds.size > KEPT_MAX) feeds.delete(url);
    }
  }
  used.clear();
}

/** Ends all requests. They start again with the next frame, which a hidden tab gets only when it is shown. */
export function refresh() {
  for (const feed of feeds.values()) feed.stop();
  redraw();
}
