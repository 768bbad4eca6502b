/** Has the servers review a change of an intention or a config entry, and shows what they say. */

import { ApiError, send } from "../lib/api.js";
import { askFirst } from "../lib/doubts.js";

/** @import {Review} from "../../types/api.js" */

const UNAVAILABLE = [404, 405, 501];

/**
 * Throws the refusal, and asks first if there are warnings. Returns the other remarks, to show after the write.
 * @param {{Op: string, Entry?: unknown, Intention?: object}} change
 */
export async function reviewed(change) {
  /** @type {Review} */
  let review;
  try {
    review = await send("POST", "internal/config/review", {}, { Changes: [change] });
  } catch (error) {
    if (!(error instanceof ApiError && UNAVAILABLE.includes(error.status))) throw error;
    return ["This change was not reviewed, because a server runs Consul or an older release."];
  }
  if (review.Refusal) throw new Error(review.Refusal);
  const texts = (/** @type {boolean} */ isWarning) =>
    review.Remarks.filter((remark) => remark.IsWarning === isWarning).map(({ Text }) => Text);
  if (texts(true).length) askFirst(texts(true).join(" "));
  return texts(false);
}
