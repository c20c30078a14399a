// Per-shard history: the charts on the main page, and the detail view of one shard.

import { Chart, swatch } from "./chart.js";
import { element, find, say } from "./dom.js";
import { shardStats } from "./processes.js";
import { ask } from "./session.js";

const RANGES = { 300: "5 min", 3600: "1 hour", 86400: "24 hours" };
const SLOT_RANGES_MAX = 12;

const dialog = find("#shard");
let seconds = 300;
let history = null;
let pending = null; // the request in flight; the reply to any other one is stale
let frame = null;
let selected = 0;
let overview = null;
let details = null;

/** Append newer points, replacing those they overlap and dropping those out of range. The shard count may differ. */
function merge(old, fresh) {
  const kept = old.time.flatMap((time, at) => (time < fresh.time[0] && time >= fresh.time.at(-1) - seconds ? [at] : []));
  const join = (before, after) => [...kept.map((at) => before?.[at] ?? null), ...(after ?? fresh.time.map(() => null))];
  const values = Object.entries(fresh.values).map(([name, lines]) => {
    const length = Math.max(lines.length, old.values[name].length);
    return [name, Array.from({ length }, (_, shard) => join(old.values[name][shard], lines[shard]))];
  });
  return { ...fresh, time: join(old.time, fresh.time), values: Object.fromEntries(values) };
}

async function refresh() {
  const request = ask(`shards/history/${seconds}?since=${history?.time.at(-1) ?? 0}`);
  pending = request;
  const fresh = await request.catch(() => null); // retried with the next frame
  if (pending !== request) return;
  pending = null;
  if (!fresh?.time.length) return;
  history = history ? merge(history, fresh) : fresh;
  draw();
}

export function draw() {
  if (!history) return;
  const shards = [...Object.values(history.values)[0].keys()];
  const legend = find("#shard-legend");
  if (legend.children.length !== shards.length) {
    legend.replaceChildren(...shards.map((shard) => element("button", { class: "plain", "data-open-shard": shard }, swatch(shard), `Shard ${shard}`)));
  }
  overview ??= history.series.filter((series) => series.overview).map((series) => new Chart(find("#overview-charts"), series));
  for (const chart of overview) chart.draw(history, shards, seconds);
  if (!dialog.open) return;
  details ??= history.series.map((series) => new Chart(find("#shard-charts"), series));
  for (const chart of details) chart.draw(history, [selected], seconds);
}

function describe() {
  const shard = frame.shards[selected];
  const ranges = frame.owners.filter((range) => range[2] === selected).map(([first, last]) => (first === last ? first : `${first}-${last}`));
  const more = ranges.length > SLOT_RANGES_MAX ? ` and ${ranges.length - SLOT_RANGES_MAX} more ranges` : "";
  const slots = ranges.length ? `slots ${ranges.slice(0, SLOT_RANGES_MAX).join(", ")}${more}` : "no slots";
  say(find("#shard-summary"), shard ? `${shard.state} · pid ${shard.pid} · ${slots}` : "This shard has been removed.");
  find("#shard dl").replaceChildren(...(shard ? shardStats(shard) : []).map(([title, text]) =>
    element("div", {}, element("dt", {}, title), element("dd", {}, text))));
}

function open(shard) {
  selected = shard;
  find("#shard-title").replaceChildren(swatch(shard), `Shard ${shard}`);
  describe();
  dialog.showModal();
  draw();
}

export function update(next) {
  frame = next;
  if (dialog.open) describe();
  if (!pending) refresh();
}

function setRange(event) {
  seconds = Number(event.target.value);
  for (const input of document.querySelectorAll(`.range input[value="${seconds}"]`)) input.checked = true;
  history = null;
  refresh();
}

document.querySelectorAll(".range").forEach((picker, at) => picker.append(...Object.entries(RANGES).map(([value, text]) =>
  element("label", {},
    element("input", { type: "radio", name: `range-${at}`, value, checked: Number(value) === seconds, change: setRange }),
    element("span", {}, text)))));

find("main").addEventListener("click", ({ target }) => {
  const button = target.closest("[data-open-shard]") ?? target.closest("tr")?.querySelector("[data-open-shard]");
  if (button && frame) open(Number(button.dataset.openShard));
});
