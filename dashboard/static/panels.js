// The tabs: keys, slow log, clients, configuration. Only the one that is open is asked for.

import * as config from "./config.js";
import { drawCrossShard } from "./cross-shard.js";
import { element, explainEmpty, fill, find } from "./dom.js";
import { bytes, clock, count, duration, known, microseconds, short, typeName } from "./format.js";
import { drawIndexes } from "./indexes.js";
import * as moves from "./moves.js";
import { ask, confirm, Forbidden, session } from "./session.js";
import { open } from "./slots.js";

const REFRESH_SECONDS = 5;
const panel = find("#panel");
const filter = find("#filter");
const tabs = [...document.querySelectorAll('[role="tab"]')];

const plural = (type) =>
  ({ string: "bytes", hash: "fields", stream: "entries", "TSDB-TYPE": "samples", "TDIS-TYPE": "observations" })[type] || "elements";

const LARGEST = [
  { title: "Largest keys", wide: true, node: (row) => keyButton(row) },
  { title: "Type", left: true, text: (row) => typeName(row.type) },
  { title: "Memory", text: (row) => bytes(row.memory) },
  { title: "Length", text: (row) => `${short(row.length)} ${plural(row.type)}` },
  { title: "Shard", text: (row) => count(row.shard) },
];
const BUSIEST = [
  { title: "Hot keys", wide: true, node: (row) => keyButton(row) },
  { title: "Ops/s", hint: "Estimated by sampling the last 10 seconds", text: (row) => short(row.ops_per_sec) },
  { title: "Shard", text: (row) => count(row.shard) },
];
const SLOW = [
  { title: "Time", left: true, text: (row) => clock(row.time) },
  { title: "Duration", text: (row) => microseconds(row.microseconds) },
  { title: "Command", wide: true, code: true, text: (row) => row.command },
  { title: "Client", left: true, text: (row) => row.name || row.address },
];
const CLIENTS = [
  { title: "Client", left: true, text: (row) => row.addr },
  { title: "Name", wide: true, text: (row) => row.name || row["lib-name"] || "–" },
  { title: "User", left: true, text: (row) => row.user },
  { title: "Last command", left: true, text: (row) => row.cmd.replace("|", " ") },
  { title: "Idle", text: (row) => duration(row.idle) },
  { title: "Age", text: (row) => duration(row.age) },
  { title: "Memory", text: (row) => bytes(row["tot-mem"]) },
  { title: "", node: (row) => killButton(row) },
];
const MOVES = [
  { title: "Move", left: true, text: (row) => `${row.id}, to shard ${row.target}` },
  { title: "State", left: true, text: (row) => row.state, mark: (row) => (row.state === "failed" ? "bad" : "") },
  { title: "Progress", left: true, node: () => element("progress", { "aria-label": "Progress" }) },
  { title: "Slots", text: (row) => `${count(row.slots_moved)} of ${count(row.slots)}` },
  { title: "Keys", text: (row) => short(row.keys) },
  { title: "Size", text: (row) => bytes(row.bytes) },
  { title: "Duration", text: (row) => `${row.seconds.toFixed(1)} s` },
  { title: "Max pause", hint: "Longest time that commands on these slots were paused", text: (row) => `${row.pause_ms_max} ms` },
  { title: "", wide: true, text: (row) => row.error },
  { title: "", node: (row) => moves.stayButton(row) },
];
const CONFIG = config.columns((name) => found?.find((one) => one.name === name), refresh);

const VIEWS = {
  keys: {
    path: "keys",
    draw(found, place) {
      if (!found.largest.length && !found.busiest.length) return nothing(place, "No keys found yet, or this user lacks permission to list them.");
      const [largest, busiest] = tables(place, 2, "pair");
      const id = (row) => `${row.db} ${row.id}`;
      list(largest, LARGEST, found.largest, (row) => row.key, id, "The background scan has not found any keys yet.");
      list(busiest, BUSIEST, found.busiest, (row) => row.key, id, "No key was used often enough to be sampled in the last 10 seconds.");
    },
  },
  slowlog: {
    path: "slowlog",
    draw(found, place) {
      if (!found.length) return nothing(place, "The slow log is empty. It lists commands slower than slowlog-log-slower-than.");
      list(tables(place, 1)[0], SLOW, found, (row) => `${row.command} ${row.address} ${row.name}`, (row) => row.id);
    },
  },
  clients: {
    path: "clients",
    draw(found, place) {
      const text = (row) => `${row.addr} ${row.name} ${row.user} ${row.cmd} ${row["lib-name"]}`;
      list(tables(place, 1)[0], CLIENTS, found.clients, text, (row) => row.id, "No clients are connected.");
    },
  },
  cross: {
    path: "cross-shard",
    draw(found, place) {
      if (!found.commands) return nothing(place, "No command has used several shards.");
      drawCrossShard(tables(place, 2, "pair"), found, matching(found.keys, (row) => row.key));
    },
  },
  indexes: {
    path: "indexes",
    draw(found, place) {
      drawIndexes(tables(place, 1), found, matching(found.indexes, (row) => row.name));
    },
  },
  moves: {
    path: "moves",
    draw(found, place) {
      if (!found.length) return nothing(place, "No slots have moved since startup.");
      const [table] = tables(place, 1);
      const rows = list(table, MOVES, found, (row) => `${row.id} ${row.state} shard ${row.target} ${row.error}`, (row) => row.id);
      rows.forEach((row, at) => {
        const cells = table.tBodies[0].rows[at].cells;
        const progress = cells[2].firstChild;
        progress.max = row.slots || 1;
        progress.value = row.slots ? row.slots_moved : 1;
        cells[cells.length - 1].firstChild.hidden = !moves.isUnderWay(row);
      });
    },
  },
  config: {
    path: "config",
    draw(found, place) {
      // What somebody has chosen comes first.
      const rows = [...found].sort((one, other) => (one.value === one.default) - (other.value === other.default));
      list(tables(place, 1)[0], CONFIG, rows, (row) => `${row.name} ${row.secret ? "" : row.value}`, (row) => row.name, "The server lists no directives.");
    },
  },
};

let view = "keys";
let found = null;
let timer = 0;

const matching = (rows, text) => {
  const words = filter.value.toLowerCase().split(/\s+/).filter(Boolean);
  return rows.filter((row) => words.every((word) => text(row).toLowerCase().includes(word)));
};

/** Show and return the rows whose `text` matches the filter. `reason` says why there are none at all. */
function list(table, columns, all, text, key, reason = "") {
  const rows = matching(all, text);
  fill(table, columns, rows, key);
  explainEmpty(table, all.length ? "Nothing matches the filter." : reason);
  return rows;
}

function tables(place, many, className = "") {
  const there = [...place.querySelectorAll("table")];
  if (there.length === many && place.dataset.view === view) return there;
  const made = Array.from({ length: many }, () => element("table"));
  place.replaceChildren(element("div", { class: className }, ...made.map((table) => element("div", {}, table))));
  place.dataset.view = view;
  return made;
}

function nothing(place, text) {
  place.dataset.view = "";
  place.replaceChildren(element("p", { class: "nothing" }, text));
}

const shortened = (key) => (key.length > 200 ? `${key.slice(0, 100)}…${key.slice(-50)}` : key);
const keyButton = (row) =>
  element("button", { class: "plain code", title: row.key, click: () => open(row.slot, row.id) }, shortened(row.key) || '""');

function killButton(row) {
  if (!session.rights.kill) return "";
  const action = async () => {
    await ask("clients/kill", { id: row.id });
    refresh();
  };
  return element("button", {
    "aria-label": `Disconnect ${row.addr}`,
    click: () => confirm({
      title: "Disconnect this client?",
      text: `${row.addr}${row.name ? ` (${row.name})` : ""}, user ${row.user}. The client may reconnect.`,
      yes: "Disconnect", action,
    }),
  }, "Disconnect");
}

function draw() {
  if (found !== null) VIEWS[view].draw(found, panel);
}

export async function refresh() {
  clearTimeout(timer);
  const asked = view;
  try {
    if (!document.hidden) {
      const answer = await ask(VIEWS[asked].path);
      if (asked !== view) return;
      found = answer;
      draw();
    }
  } catch (error) {
    if (asked !== view) return;
    found = null;
    nothing(panel, error.message);
    if (error instanceof Forbidden) return; // repeated denials would raise an alert
  }
  clearTimeout(timer);
  timer = setTimeout(refresh, REFRESH_SECONDS * 1000);
}

/** Rebuild the open tab, whose buttons depend on the user's rights. */
export function reload() {
  panel.dataset.view = "";
  return refresh();
}

function show(tab) {
  for (const one of tabs) {
    one.setAttribute("aria-selected", String(one === tab));
    one.tabIndex = one === tab ? 0 : -1;
  }
  view = tab.id.replace("tab-", "");
  found = null;
  filter.value = "";
  panel.setAttribute("aria-labelledby", tab.id);
  nothing(panel, "Loading...");
  refresh();
}

for (const tab of tabs) {
  tab.addEventListener("click", () => show(tab));
  tab.addEventListener("keydown", (event) => {
    const step = { ArrowRight: 1, ArrowLeft: -1 }[event.key];
    if (!step) return;
    const shown = tabs.filter((one) => !one.hidden);
    const next = shown[(shown.indexOf(tab) + step + shown.length) % shown.length];
    next.focus();
    show(next);
  });
}
filter.addEventListener("input", draw);

/** Moves are followed more closely than the rest. */
export function hearOfMoves(jobs) {
  if (view !== "moves") return;
  found = jobs;
  draw();
}
