// The cluster's nodes. The panel appears only when the server is one of them.

import { element, fill, find, say } from "./dom.js";
import { count } from "./format.js";
import { ask, Forbidden } from "./session.js";

const SLOTS = 16384;
const LEVELS = { online: "good", failed: "critical" };
const COLUMNS = [
  { title: "Node", left: true, text: (row) => [row.address, row.hostname, row.myself && "(this server)"].filter(Boolean).join(" ") },
  { title: "Health", left: true, node: () => element("span", { class: "state" }) },
  { title: "Role", left: true, text: (row) => row.role },
  { title: "ID", left: true, text: (row) => row.id.slice(0, 8) },
  { title: "Slots", text: (row) => (row.role === "primary" ? count(row.slots) : "") },
  { title: "Epoch", hint: "The claim with the highest epoch wins a slot", text: (row) => count(row.epoch) },
  { title: "Notes", wide: true, text: (row) => row.remark },
];
const panel = find("#nodes");
const table = find("#nodes table");
let asking = false;
let served = []; // this node's slot ranges, or its primary's; null if the user may not see them

function mark(place, level, text) {
  place.dataset.level = level;
  say(place, text);
}

/** The shards of a node divide all 16,384 slots among them. Keep only those that the node serves. */
export function restrict(frame) {
  if (!frame.server.cluster_node || !served) return;
  const isServed = new Uint8Array(SLOTS);
  for (const [first, last] of served) isServed.fill(1, first, last + 1);
  const ranges = [];
  for (const shard of frame.shards) shard.slots = 0;
  for (const [first, last, shard] of frame.owners) {
    for (let slot = first; slot <= last; slot += 1) {
      if (!isServed[slot]) continue;
      if (slot > first && isServed[slot - 1]) ranges.at(-1)[1] = slot;
      else ranges.push([slot, slot, shard]);
      frame.shards[shard].slots += 1;
    }
  }
  frame.owners = ranges;
}

export async function update(frame) {
  panel.hidden = !frame.server.cluster_node;
  if (panel.hidden || asking) return;
  asking = true;
  const answer = await ask("nodes").catch((error) => ({ error, summary: error.message, nodes: [], served: null }));
  const { state, summary, nodes } = answer;
  served = answer.served;
  asking = answer.error instanceof Forbidden; // repeated denials would raise an alert
  const online = state === "ok" && nodes.every((row) => row.health === "online");
  mark(find("#nodes-summary"), state === "fail" ? "critical" : online ? "good" : "warning", summary);
  fill(table, COLUMNS, nodes, (row) => row.id, (row) => (row.role === "replica" ? "second" : ""));
  nodes.forEach((row, at) => mark(table.tBodies[0].rows[at].cells[1].firstChild, LEVELS[row.health] || "warning", row.health));
}
