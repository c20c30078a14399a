// The load at the top: a figure, and its last hour.

import { colour, element, find, say } from "./dom.js";
import { bytes, clock, count, known, microseconds, percent, short } from "./format.js";

const POINTS = 360;
const rate = (value) => `${bytes(value)}/s`;
const words = (name) => name.replace("_", " ");

function dataParts(totals) {
  const limit = totals.memory_limit ? `of ${bytes(totals.memory_limit)}` : "no limit";
  if (!known(totals.memory_cached)) return limit;
  return `${limit}: ${bytes(totals.memory_cached)} cached, ${bytes(totals.memory_protected)} must stay`;
}

function compression({ compressed_strings: strings, compressed_stored: stored, compressed_plain: plain }) {
  if (!strings) return "";
  return `; ${short(strings)} ${strings === 1 ? "string" : "strings"} compressed from ${bytes(plain)} to ${bytes(stored)}`;
}

/** The step of memory pressure, and every holder of a megabyte or more, largest first. */
function pressure({ memory_pressure: step, memory_held: held }) {
  const holders = Object.entries(held).filter(([, size]) => size >= 1 << 20).sort((a, b) => b[1] - a[1]);
  return [step === "ample" ? "no pressure" : `pressure: ${words(step)}`, ...holders.map(([name, size]) => `${words(name)} ${bytes(size)}`)].join(", ");
}

// A tile takes the level of the worst alert among its `checks`.
const TILES = [
  {
    title: "Operations per second", series: ["ops"], format: short,
    value: (totals) => count(totals.ops),
    more: (totals) => (known(totals.hits) ? `${percent(totals.hits)} hit rate` : "no lookups lately"),
  },
  {
    title: "Errors per second", series: ["errors"], format: short,
    hint: "Error replies, with the most frequent codes of the last 10 seconds.",
    value: (totals) => count(totals.errors),
    more: (totals) => totals.error_codes.join(", ") || "none lately",
    checks: ["refused"],
  },
  {
    title: "Latency (p99)", series: ["latency"], format: microseconds,
    hint: "Of the slowest command in the last 10 seconds, including its waits for locks and other shards, or the longest sampled wait for a shard if that is higher.",
    value: (totals) => microseconds(totals.latency),
    more: (totals) => (totals.slowest_command ? `slowest: ${totals.slowest_command.toUpperCase().replace("|", " ")}` : "waiting for a shard"),
  },
  {
    title: "Data memory", series: ["memory"], format: bytes,
    value: (totals) => bytes(totals.memory),
    more: (totals) => dataParts(totals) + compression(totals),
    checks: ["memory", "undersized"],
    // Eviction keeps a full cache within a few percent of its limit.
    isHigh: (totals) => totals.memory_limit && totals.memory - totals.memory_uncounted > totals.memory_limit * 1.1,
  },
  {
    title: "Keys", series: ["keys"], format: short,
    value: (totals) => count(totals.keys),
    more: (totals) => `${short(totals.expired)} expired/s`,
  },
  {
    title: "Evictions per second", series: ["evicted"], format: short,
    value: (totals) => count(totals.evicted),
    more: (totals) => (totals.evicted ? "keys removed to free memory" : "none lately"),
    checks: ["evictions"],
  },
  {
    title: "Free memory", series: ["memory_free"], format: bytes,
    hint: "What is left in the container or on the machine, and who holds memory beside the keys.",
    value: (totals) => bytes(totals.memory_free),
    more: pressure,
    checks: ["pressure", "machine", "buffers"],
  },
  {
    title: "Clients", series: ["clients"], format: count,
    value: (totals) => count(totals.clients),
    more: (totals) => `${totals.blocked ? `${count(totals.blocked)} blocked` : `of ${short(totals.clients_limit)}`}, ${short(totals.connections)} new/s`,
    checks: ["clients", "rejected"],
  },
  {
    title: "Network out", series: ["sent", "received"], format: rate,
    value: (totals) => rate(totals.sent),
    more: (totals) => `${rate(totals.received)} in`,
  },
  {
    title: "CPU", series: ["cpu"], format: percent,
    value: (totals) => percent(totals.cpu),
    more: () => "of one core",
  },
];

let columns = {};
let totals = null;
let staleSince = null;
const made = TILES.map((tile) => {
  const figure = element("output");
  const chart = element("div", { class: "chart" });
  const box = element("article", { class: "tile" }, element("h2", tile.hint ? { title: tile.hint } : {}, tile.title), figure, chart);
  find("#tiles").append(box);
  return { ...tile, box, figure, chart, plot: null };
});

function options(tile) {
  const line = (name, at) => ({
    stroke: () => colour(at ? "--quiet" : "--accent"),
    width: 1.25,
    fill: at ? undefined : () => colour("--accent").replace(/rgba?\((.*?)\)/, "rgba($1, 0.12)"),
    points: { show: false },
    spanGaps: false,
  });
  return {
    width: tile.chart.clientWidth,
    height: tile.chart.clientHeight,
    padding: [4, 0, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false, y: false }, sync: { key: "load" }, points: { show: false } },
    axes: [{ show: false }, { show: false }],
    scales: { y: { range: (plot, low, high) => [0, high > 0 ? high * 1.08 : 1] } },
    series: [{}, ...tile.series.map(line)],
    hooks: { setCursor: [() => write(tile)] },
  };
}

/** The figure now, or that under the pointer. */
function write(tile) {
  const at = tile.plot?.cursor.idx;
  const past = known(at) && tile.plot.cursor.left >= 0 && known(columns.time?.[at]);
  if (!totals && !past) return;
  const value = past ? tile.format(columns[tile.series[0]][at]) : tile.value(totals);
  const more = past ? clock(columns.time[at]) : staleSince ? `as of ${clock(staleSince)}` : tile.more(totals);
  if (!tile.figure.firstChild) tile.figure.append("", element("small"));
  if (tile.figure.firstChild.data !== value) tile.figure.firstChild.data = value;
  say(tile.figure.lastChild, more);
}

function draw() {
  for (const tile of made) {
    const data = [columns.time, ...tile.series.map((name) => columns[name])];
    if (!tile.plot) tile.plot = new uPlot(options(tile), data, tile.chart);
    else tile.plot.setData(data);
    write(tile);
  }
}

/** Begin with the hour that the dashboard remembers. */
export function begin(history) {
  columns = history;
  draw();
}

/** Take in a frame; its point is the last one as it is now, or a new one. */
export function update(frame) {
  totals = frame.totals;
  staleSince = null;
  for (const tile of made) {
    const level = frame.alerts.find((alert) => tile.checks?.includes(alert.name))?.level;
    tile.box.dataset.level = level ?? (tile.isHigh?.(totals) ? "warning" : "good");
  }
  const last = columns.time.length - 1;
  const fresh = columns.time[last] !== frame.point.time;
  for (const [name, values] of Object.entries(columns)) {
    if (fresh) values.push(frame.point[name]);
    else values[last] = frame.point[name];
    if (values.length > POINTS) values.shift();
  }
  draw();
}

export function expire(time) {
  staleSince = time;
  made.forEach(write);
}

export function redraw() {
  for (const tile of made) tile.plot?.redraw(false);
}

new ResizeObserver(() => {
  for (const tile of made) tile.plot?.setSize({ width: tile.chart.clientWidth, height: tile.chart.clientHeight });
}).observe(find("#tiles"));
