// The replication panel: this server's primary and replicas, their lag over time, and a group's sentinels.

import { Chart, swatch } from "./chart.js";
import { element, fill, find, say } from "./dom.js";
import { bytes, count, duration, known, percent } from "./format.js";
import { History, seconds } from "./history.js";

const LEVELS = { syncing: "warning", down: "critical", stopped: "critical" };

function progress({ received, total }) {
  if (!known(received)) return "–";
  return total ? `${percent((100 * received) / total)} of ${bytes(total)}` : `${bytes(received)} received`;
}

const COLUMNS = [
  { title: "Peer", wide: true, node: (row) => element("span", {}, known(row.line) ? swatch(row.line) : null, row.address) },
  { title: "Role", left: true, text: (row) => row.role },
  { title: "Link", left: true, node: (row) => element("span", { class: "state", "data-level": LEVELS[row.state] }, row.state) },
  { title: "Lag", hint: "Not yet acknowledged by a replica, or received from the primary but not yet applied", text: (row) => bytes(row.lag) },
  { title: "Last contact", text: (row) => (known(row.silent) ? `${duration(row.silent)} ago` : "–") },
  { title: "Full sync", text: progress },
];

const SENTINEL_COLUMNS = [
  { title: "Sentinel", wide: true, text: (row) => row.address },
  { title: "State", left: true, node: (row) => element("span", { class: "state", "data-level": row.state === "ok" ? undefined : "warning" }, row.state) },
];
const READINESS = {
  ready: "The group can fail over",
  degraded: "The group can fail over, but is weakened",
  impossible: "The group cannot fail over",
};

function showGroup(group) {
  find("#group").hidden = !group;
  if (!group) return;
  const verdict = READINESS[group.readiness] ?? "This server cannot tell whether the group could fail over";
  say(find("#group-summary"), group.reason ? `${verdict}: ${group.reason}.` : `${verdict}.`);
  fill(find("#group table"), SENTINEL_COLUMNS, group.sentinels, (row) => `${row.address} ${row.state}`);
}

const history = new History("replication/history", draw);
let peers = [];
let chart = null;

export function draw() {
  if (!history.points || !peers.length) return;
  chart ??= new Chart(find("#replication-charts"), history.points.series[0], (line) => peers[line]);
  chart.draw(history.points, [...peers.keys()], seconds);
}

export function update({ replication }) {
  const changed = String(peers) !== String(replication.peers);
  peers = replication.peers;
  const age = replication.backup_age_seconds;
  find("#replication").hidden = !peers.length && !known(age) && !replication.group;
  if (find("#replication").hidden) return;
  const state = replication.backup_restorable ? `age: ${duration(age ?? 0)}` : "cannot restore anything yet";
  const backup = known(age) ? `. Backup ${state}` : "";
  say(find("#replication-summary"), `This server is a ${replication.role} at offset ${count(replication.offset)}${backup}`);
  fill(find("#replication table"), COLUMNS, replication.links, (row) => `${row.address} ${row.state} ${row.line}`);
  find("#replication .nothing").hidden = replication.links.length > 0;
  showGroup(replication.group);
  if (changed) history.reload();
  else history.refresh();
}
