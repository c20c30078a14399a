// Per-shard history: the charts on the main page, and the detail view of one shard.

import { Chart, swatch } from "./chart.js";
import { element, find, say } from "./dom.js";
import { History, seconds } from "./history.js";
import { outdated, shardStats } from "./processes.js";

const SLOT_RANGES_MAX = 12;

const dialog = find("#shard");
const history = new History("shards/history", draw);
let frame = null;
let selected = 0;
let overview = null;
let details = null;

export function draw() {
  const { points } = history;
  if (!points) return;
  const shards = [...Object.values(points.values)[0].keys()];
  const legend = find("#shard-legend");
  if (legend.children.length !== shards.length) {
    legend.replaceChildren(...shards.map((shard) => element("button", { class: "plain", "data-open-shard": shard }, swatch(shard), `Shard ${shard}`)));
  }
  overview ??= points.series.filter((series) => series.overview).map((series) => new Chart(find("#overview-charts"), series));
  for (const chart of overview) chart.draw(points, shards, seconds);
  if (!dialog.open) return;
  details ??= points.series.map((series) => new Chart(find("#shard-charts"), series));
  for (const chart of details) chart.draw(points, [selected], seconds);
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
  history.refresh();
}

export function expire() {
  frame = { ...frame, shards: frame.shards.map(outdated) };
  if (dialog.open) describe();
}

find("main").addEventListener("click", ({ target }) => {
  const button = target.closest("[data-open-shard]") ?? target.closest("tr")?.querySelector("[data-open-shard]");
  if (button && frame) open(Number(button.dataset.openShard));
});
