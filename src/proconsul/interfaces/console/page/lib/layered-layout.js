/**
 * Places a directed graph in columns, with one horizontal lane for each datacenter.
 *
 * It follows Sugiyama, Tagawa and Toda (1981): ranks by the longest path, a dummy node wherever an edge crosses a
 * column, and ordering by barycenters. As in Graphviz's dot, labels are dummy nodes in columns of their own, so they
 * never overlap. A service has the same column in all lanes, unless it calls itself in another one.
 */

/** @import {Edge, Vertex} from "../../types/page.js" */
/** @typedef {{lane: string, column: number, x: number, y: number, width: number, height: number, linked: Box[]}} Box */

export const NODE = { width: 140, height: 48 };
export const LABEL = { width: 108, height: 36 };
const GAP = { x: 36, y: 12 };
const PADDING = { x: 28, top: 32, bottom: 10 };
const SWEEPS = 7;

/**
 * Returns boxes by their centres, in pixels. The route of an edge begins with its source and its label.
 * @param {Vertex[]} vertices
 * @param {Edge[]} edges
 * @param {string[]} laneNames
 * @param {number} widthMin
 */
export function layOut(vertices, edges, laneNames, widthMin) {
  const replicas = edges.filter(({ from, to }) => from !== to && from.service === to.service).map(({ to }) => to);
  const nameOf = (/** @type {Vertex} */ vertex) => (replicas.includes(vertex) ? vertex.id : vertex.service);
  const ranks = rank(edges.map(({ from, to }) => ({ from: nameOf(from), to: nameOf(to) })));
  const columnOf = (/** @type {Vertex} */ vertex) => 2 * (ranks.get(nameOf(vertex)) ?? 0);
  const loops = edges.filter(({ from, to }) => from === to);
  const steps = Math.max(...vertices.map(columnOf), ...loops.map(({ from }) => columnOf(from) + 1));
  const margin = 2 * PADDING.x + NODE.width;
  const stepMin = (NODE.width + LABEL.width) / 2 + GAP.x;
  const width = Math.max(widthMin, margin + steps * stepMin);
  const step = Math.min(1.6 * stepMin, (width - margin) / (steps || 1));
  /** @type {Box[]} */
  const boxes = [];
  /** @param {string} lane @param {number} column @param {number} height */
  function add(lane, column, height) {
    const x = width / 2 + (column - steps / 2) * step;
    boxes.push({ lane, column, x, y: 0, width: (column % 2 ? LABEL : NODE).width, height, linked: [] });
    return boxes[boxes.length - 1];
  }
  const nodes = vertices.map((vertex) => add(vertex.datacenter, columnOf(vertex), NODE.height));
  const routes = edges.map(({ from, to }) => {
    const [first, last] = [from, to].map((vertex) => nodes[vertices.indexOf(vertex)]);
    const direction = last.column < first.column ? -1 : 1;
    const route = [first, add(first.lane, first.column + direction, LABEL.height)];
    for (let at = 2; at < Math.abs(last.column - first.column); at += 1) {
      route.push(add(first.lane, first.column + at * direction, 0));
    }
    route.push(last);
    for (const [at, box] of route.slice(1).entries()) {
      box.linked.push(route[at]);
      route[at].linked.push(box);
    }
    return route;
  });
  return { nodes, routes, width, ...arrange(boxes, laneNames) };
}

/**
 * Returns the length of the longest chain of callers of each service. An edge that closes a cycle does not count.
 * @param {{from: string, to: string}[]} edges
 */
function rank(edges) {
  const outgoing = Map.groupBy(edges, ({ from }) => from);
  const called = new Set(edges.map(({ to }) => to));
  const seen = new Set();
  /** @type {string[]} */
  const order = [];
  /** @param {string} service */
  function visit(service) {
    if (seen.has(service)) return;
    seen.add(service);
    for (const { to } of outgoing.get(service) ?? []) visit(to);
    order.unshift(service);
  }
  [...outgoing.keys()].sort((a, b) => Number(called.has(a)) - Number(called.has(b))).forEach(visit);
  /** @type {Map<string, number>} */
  const ranks = new Map();
  for (const service of order) {
    const callers = edges.filter(({ to }) => to === service);
    ranks.set(service, Math.max(-1, ...callers.map(({ from }) => ranks.get(from) ?? -1)) + 1);
  }
  return ranks;
}

/**
 * Sets the `y` of all boxes, in sweeps from the left and from the right.
 * @param {Box[]} boxes
 * @param {string[]} laneNames
 */
function arrange(boxes, laneNames) {
  let height = GAP.y;
  const lanes = laneNames.map((name) => {
    const own = boxes.filter(({ lane }) => lane === name);
    const stacks = [...Map.groupBy(own, ({ column }) => column).values()];
    const needed = Math.max(0, ...stacks.map((stack) => stack.reduce((sum, box) => sum + box.height + GAP.y, 0)));
    const lane = { name, stacks, y: height, height: PADDING.top + needed + PADDING.bottom };
    for (const box of own) box.y = lane.y + PADDING.top + needed / 2;
    height += lane.height + GAP.y;
    return lane;
  });
  for (let sweep = 0; sweep < SWEEPS; sweep += 1) {
    const direction = sweep % 2 ? -1 : 1;
    for (const lane of lanes) {
      for (const stack of lane.stacks.sort(([a], [b]) => direction * (a.column - b.column))) {
        for (const box of stack) {
          const placed = box.linked.filter(({ column }) => column === box.column - direction);
          const local = placed.filter((other) => other.lane === box.lane);
          const anchors = local.length ? local : placed;
          if (anchors.length) box.y = anchors.reduce((sum, { y }) => sum + y, 0) / anchors.length;
        }
        separate(stack, lane.y + PADDING.top, lane.y + lane.height - PADDING.bottom);
      }
    }
  }
  return { lanes, height };
}

/**
 * Moves boxes as little as possible so that none overlap (isotonic regression, by pooling adjacent violators).
 * @param {Box[]} stack
 * @param {number} top
 * @param {number} bottom
 */
function separate(stack, top, bottom) {
  /** @type {{shift: number, members: Box[]}[]} */
  const pools = [];
  let used = 0;
  for (const box of stack.sort((a, b) => a.y - b.y)) {
    const packed = used + (box.height + GAP.y) / 2;
    let pool = { shift: box.y - packed, members: [box] };
    box.y = packed;
    used += box.height + GAP.y;
    while (pools.length && pools[0].shift > pool.shift) {
      const [above] = pools.splice(0, 1);
      const members = [...above.members, ...pool.members];
      pool = { shift: above.shift + ((pool.shift - above.shift) * pool.members.length) / members.length, members };
    }
    pools.unshift(pool);
  }
  for (const { shift, members } of pools) {
    for (const box of members) box.y += Math.max(top, Math.min(shift, bottom - used));
  }
}
