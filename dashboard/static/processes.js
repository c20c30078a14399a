// The processes, the busiest commands and the alerts: what each frame brings.

import { element, fill, find, say } from "./dom.js";
import { bytes, clock, count, known, microseconds, percent, short } from "./format.js";
import { swatch } from "./chart.js";

const LEVELS = { unknown: "unknown", up: "good", leaving: "good", loading: "warning", busy: "warning" };
const SKEW_LABELS = { ops: "commands", memory: "data", keys: "keys" };
let skew = {};

const ours = (name) => (row) => skew[name]?.shard === row.index && row.kind === "shard" ? "high" : "";
const shard = (show) => (row) => (row.kind === "shard" ? show(row) : "");

const PROCESSES = [
  { title: "Process", left: true, node: (row) => name(row) },
  { title: "State", left: true, node: () => element("span", { class: "state" }) },
  { title: "CPU", hint: "100% is one core", text: (row) => percent(row.cpu), mark: (row) => (row.cpu > 90 ? "high" : "") },
  { title: "Ops/s", text: (row) => short(row.ops), mark: ours("ops") },
  { title: "p50", hint: "Median execution time over the last 10 seconds", text: shard((row) => microseconds(row.p50)) },
  { title: "p99", hint: "99th percentile of execution time over the last 10 seconds", text: shard((row) => microseconds(row.p99)) },
  { title: "Data", hint: "Memory allocated for the shard's data (used_memory)", text: shard((row) => bytes(row.memory)), mark: ours("memory") },
  { title: "RSS", hint: "Resident set size of the process", text: (row) => bytes(row.resident) },
  { title: "Keys", text: shard((row) => short(row.keys)), mark: ours("keys") },
  { title: "Slots", text: shard((row) => count(row.slots)) },
  { title: "Clients", text: (row) => (known(row.clients) ? count(row.clients) : "") },
  { title: "Blocked", hint: "Clients blocked on keys", text: shard((row) => count(row.blocked)) },
  { title: "Queue", hint: "Size of the commands in flight to the shard", text: shard((row) => bytes(row.queued)), mark: (row) => (row.queued > 16 << 20 ? "high" : "") },
  { title: "Fsync", hint: "Age of the oldest AOF write awaiting fsync", text: shard((row) => fsync(row)), mark: (row) => (row.unsynced > 3000 ? "bad" : "") },
  { title: "Snapshot", hint: "Progress of the current snapshot", text: shard((row) => snapshot(row)) },
  { title: "Restarts", text: (row) => (row.kind === "router" ? "" : count(row.restarts)), mark: (row) => (row.restarts ? "high" : "") },
];

const LATENCY = "Latency since startup or CONFIG RESETSTAT, including waits for locks and other shards";
const COMMANDS = [
  { title: "Command", left: true, text: (row) => row.command.replace("|", " ").toUpperCase() },
  { title: "Calls/s", text: (row) => short(row.calls_per_second) },
  { title: "Rejected/s", hint: "Calls that were refused before they ran", text: (row) => short(row.rejected_per_second ?? 0), mark: (row) => (row.rejected_per_second ? "bad" : "") },
  { title: "Run time", hint: "Mean execution time over the last 10 seconds, without any waits", text: (row) => microseconds(row.microseconds_per_call) },
  { title: "p50", hint: LATENCY, text: (row) => microseconds(row.p50) },
  { title: "p99", hint: LATENCY, text: (row) => microseconds(row.p99) },
  { title: "p99.9", hint: LATENCY, text: (row) => microseconds(row["p99.9"]) },
];

let saving = {};
const fsync = (row) => (!saving.log ? "off" : !row.has_answered ? "–" : row.unsynced ? `${(row.unsynced / 1000).toFixed(1)} s` : "synced");
const snapshot = (row) => (saving.in_background ? percent(Math.min(row.saved, 100)) : "–");

const lastSnapshot = () => (saving.has_saved
  ? `Last snapshot ${clock(saving.last)}, ${short(saving.changes)} changes since.`
  : `No snapshot since startup (${short(saving.changes)} changes).`);

function name({ kind, index }) {
  if (kind === "shard") return element("button", { class: "plain", "data-open-shard": index }, swatch(index), `Shard ${index}`);
  return element("span", {}, element("span", { class: "swatch" }), { router: "Router", replicator: "Replicator" }[kind] ?? `Worker ${index}`);
}

/** A shard's row of the process table, as pairs of title and text. */
export const shardStats = (row) =>
  PROCESSES.filter((column) => column.text).map((column) => [column.title, column.text({ ...row, kind: "shard" })]);

/** A process whose frame is out of date. Sizes remain as last seen, but its state and rates mean nothing. */
export const outdated = (row) => ({ ...row, state: "unknown", has_answered: false, cpu: null, ops: null, p50: null, p99: null });

export const expire = (frame) => drawProcesses(frame, outdated);

function drawProcesses(frame, change = (row) => row) {
  const rows = [
    ...frame.shards.map((one) => ({ ...one, kind: "shard" })),
    ...frame.workers.map((one) => ({ ...one, kind: "worker" })),
    ...(frame.replicator ? [{ ...frame.replicator, kind: "replicator" }] : []),
    { ...frame.router, kind: "router" },
  ].map(change);
  const table = find("#processes table");
  fill(table, PROCESSES, rows, (row) => row.kind + row.index,
    (row, at) => (row.kind === "shard" ? "" : rows[at - 1].kind === row.kind ? "second" : "second rule"));
  rows.forEach((row, at) => {
    const state = table.tBodies[0].rows[at].cells[1].firstChild;
    state.dataset.level = LEVELS[row.state] || "critical";
    say(state, row.state);
  });
}

export function update(frame) {
  ({ saving } = frame);
  skew = frame.alerts.some((alert) => alert.name === "skew") ? frame.skew : {}; // otherwise it harms nobody
  drawProcesses(frame);
  const called = Object.entries(skew).map(([figure, one]) =>
    `shard ${one.shard} has ${one.ratio.toFixed(1)}× its share of the ${SKEW_LABELS[figure]}`);
  say(find("#skew"), called.length ? `Skew: ${called.join(", ")}` : "");
  explainShape(frame);
  fill(find("#commands table"), COMMANDS, frame.commands, (row) => row.command);
  find("#commands .nothing").hidden = frame.commands.length > 0;
  find("#commands table").hidden = !frame.commands.length;
  warn(frame);
  say(find("#saving"), [
    saving.in_background ? "Snapshot in progress." : lastSnapshot(),
    `AOF is ${saving.log ? "on" : "off"}.`,
  ].join(" "));
}

/** The shard count, why the server has it, and what would change it. */
function explainShape({ shape, shards }) {
  find("#shape").hidden = !shape.mode;
  if (!shape.mode) return;
  say(find("#shape strong"), `${shards.length} ${shards.length === 1 ? "shard" : "shards"} (${shape.mode}):`);
  say(find("#shape span"), `${shape.reason}. ${shape.outlook.replace(/\.$/, "")}.`);
}

/** Show the results of the health checks. A frame with a `problem` has no stats, and those shown are from `since`. */
export function warn({ alerts, advice, unchecked, server, problem }, since) {
  const health = find("#health");
  const worst = problem ? "critical" : alerts[0]?.level || "good";
  health.dataset.level = worst;
  const many = alerts.length > 1 ? `${alerts.length} alerts` : "1 alert";
  if (problem) say(health, alerts[0]?.text || problem.replace(/\.$/, ""));
  else if (known(server.loaded)) say(health, `Loading data, ${percent(server.loaded)}`);
  else say(health, worst === "good" ? "Healthy" : many);
  const list = find("#alerts ul");
  const signature = JSON.stringify([alerts, advice, unchecked, problem]);
  if (list.dataset.shown === signature) return;
  list.dataset.shown = signature;
  const quiet = (text) => element("li", { class: "quiet" }, text);
  const wasOpen = list.querySelector("details")?.open;
  list.replaceChildren(...alerts.map(finding));
  if (problem) return list.append(element("li", { class: "problem" }, `The stats on this page are not current${since ? `: they are from ${since}` : ""}. ${problem}`));
  if (!alerts.length) list.append(quiet("No active alerts."));
  const skipped = unchecked.flatMap((one) => one.names).length;
  if (!advice.length && !skipped) return;
  const counts = [advice.length && `Advice (${advice.length})`, skipped && `Unchecked (${skipped})`];
  const details = element("details", {}, element("summary", {}, counts.filter(Boolean).join(", ")),
    element("ul", {}, ...advice.map(finding), ...unchecked.map((one) => quiet(`Unchecked: ${one.names.join(", ")}. ${one.reason}`))));
  details.open = wasOpen;
  list.append(element("li", {}, details));
}

function finding({ name, level, text, advice }) {
  const entry = element("a", { class: "code", href: `/static/checks.html#${name}`, target: "_blank", title: "What this check measures" }, name);
  return element("li", {}, element("strong", { class: "level", "data-level": level }, text), entry, element("small", {}, advice));
}
