/** The peers on the map. They are not members of the federation, so they stand above and below it. */

import { shortened } from "../lib/format.js";
import { html } from "../lib/html.js";
import { link } from "../lib/route.js";
import { PATHS, toneOf } from "../parts/icons.js";
import { peeringFeed } from "../parts/reads.js";

/** @import {MatrixReport} from "../../types/api.js" */
/** @import {Point} from "./federation-map.js" */
/** @typedef {{Name: string, Datacenter: string, State: string}} MapPeer */

const BOX = { x: 156, y: 46 };
const CELL = { x: 184, y: 72 };

/**
 * Returns the peers of all datacenters. The state is unknown if the latest read has failed.
 * @param {MatrixReport} matrix
 * @returns {MapPeer[]}
 */
export function peersOf({ Datacenters }) {
  return Datacenters.filter(({ HasPeers }) => HasPeers).flatMap(({ Name: Datacenter }) => {
    const { value, error } = peeringFeed(Datacenter);
    return (value?.Peers ?? []).map(({ Name, Health }) => ({ Name, Datacenter, State: error ? "unknown" : Health }));
  });
}

/**
 * Returns the drawing of the peers, and the heights that it adds above and below a map of this size.
 * @param {MapPeer[]} peers
 * @param {Point} size
 * @param {(datacenter: string) => Point} placeOf
 */
export function peerBands(peers, size, placeOf) {
  const homeOf = (/** @type {MapPeer} */ peer) => placeOf(peer.Datacenter);
  const columns = Math.floor(size.x / CELL.x);
  const sorted = peers.toSorted((a, b) => homeOf(a).x - homeOf(b).x);
  const heights = { above: 0, below: 0 };
  const lines = [];
  const boxes = [];
  for (const [side, band] of Map.groupBy(sorted, (peer) => (homeOf(peer).y < size.y / 2 ? "above" : "below"))) {
    while (band.length) {
      const row = band.splice(0, columns);
      const homes = row.map(homeOf);
      const distance = heights[side] + BOX.y / 2 + 6;
      const y = side === "above" ? -distance : size.y + distance;
      heights[side] += CELL.y;
      for (const [at, x] of spread(homes, size.x).entries()) {
        const path = `M${homes[at].x} ${homes[at].y}L${x} ${y}`;
        lines.push(html`<path class="peering ${toneOf(row[at].State)}" d=${path} />`);
        boxes.push(peerBox(row[at], { x, y }));
      }
    }
  }
  return { ...heights, drawing: [lines, boxes] };
}

/**
 * Returns the horizontal centres of boxes that are near these points, and do not overlap.
 * @param {Point[]} homes From left to right.
 * @param {number} width
 */
function spread(homes, width) {
  let previous = -CELL.x / 2;
  return homes.map(({ x }, at) => {
    const siblings = homes.filter((home) => home.x === x).length - 1;
    const rightmost = width - (homes.length - at - 0.5) * CELL.x;
    previous = Math.min(Math.max(x - (siblings * CELL.x) / 2, previous + CELL.x), rightmost);
    return previous;
  });
}

/** @param {MapPeer} peer @param {Point} centre */
function peerBox({ Name, Datacenter, State }, { x, y }) {
  return html`
    <a class="peer ${toneOf(State)}" href=${link("peers", { dc: Datacenter, peer: Name })}
      aria-label="Peer ${Name} of ${Datacenter}: ${State}" transform="translate(${x - BOX.x / 2} ${y - BOX.y / 2})">
      <rect width=${BOX.x} height=${BOX.y} rx=${BOX.y / 2} />
      <path class="icon" d=${PATHS[toneOf(State)]} transform="translate(13 15)" />
      <text class="name" x="37" y="20">${shortened(Name, 13)}</text>
      <text class="caption" x="37" y="36">peer of ${shortened(Datacenter, 10)}</text>
    </a>`;
}
