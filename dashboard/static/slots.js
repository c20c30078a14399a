// The tape: a cell for each of the 16,384 slots, one column after the other.

import { swatch } from "./chart.js";
import { owner, ownerChannels, ranking, scale, word } from "./colours.js";
import { channels, colour, element, fill, find, hint, say } from "./dom.js";
import { bytes, count, duration, known, typeName } from "./format.js";
import * as hour from "./hour.js";
import { MEASURES } from "./hour.js";
import { ask } from "./session.js";

const SLOTS = 16384;
const REFRESH_SECONDS = 5;

const tape = find("#tape canvas");
const strip = find("#tape .owners");
const legend = find("#legend");
let figures = [0, 1, 2].map(() => new Float32Array(SLOTS));
let owners = new Int16Array(SLOTS).fill(-1);
let ranges = [];
let measure = "owner";
let grid = { columns: 512, rows: 32 };
let chosen = null;
let silent = {}; // the state of each shard that has not answered, whose slots would look empty

/** Whole columns that fill the width; narrow windows have fewer and higher ones. */
function fit(width) {
  const rows = width / (SLOTS / 32) >= 2 ? 32 : 64;
  return { rows, columns: SLOTS / rows };
}

function draw() {
  const ratio = window.devicePixelRatio || 1;
  grid = fit(tape.clientWidth);
  tape.width = Math.round(tape.clientWidth * ratio);
  tape.height = Math.round(tape.clientHeight * ratio);
  if (!tape.width || !tape.height) return;
  const edges = (size, parts) => Array.from({ length: parts + 1 }, (_, at) => Math.round((at * size) / parts));
  const lefts = edges(tape.width, grid.columns);
  const tops = edges(tape.height, grid.rows);
  const picture = new ImageData(tape.width, tape.height);
  const words = new Uint32Array(picture.data.buffer);
  const empty = word(channels("--empty"));
  const heat = measure === "owner" ? null : [empty, ...scale().map(word)];
  const values = figures[heat ? MEASURES[measure].at : 0];
  const ground = channels("--panel");
  const shadesOf = (shard) => {
    const mixed = (part) => word(ownerChannels(shard).map((value, at) => value * part + ground[at] * (1 - part)));
    return [mixed(0.3), ...Array.from({ length: 32 }, (_, at) => mixed(0.5 + at / 62))];
  };
  // By owner, a slot is the more its shard's colour the more keys it has.
  const shades = new Map([...new Set(owners)].map((shard) => [shard, shard < 0 ? [empty] : shadesOf(shard)]));
  const stripes = [word(channels("--critical")), word(ground)];
  const { rank, least, most } = ranking(values, heat ? heat.length : 33);
  for (let slot = 0; slot < SLOTS; slot += 1) {
    const steps = heat || shades.get(owners[slot]);
    const column = Math.floor(slot / grid.rows);
    const row = slot % grid.rows;
    const cell = owners[slot] in silent ? stripes[(column + row) % 6 ? 1 : 0] : steps[Math.min(rank(values[slot]), steps.length - 1)];
    for (let y = tops[row]; y < tops[row + 1]; y += 1) {
      words.fill(cell, y * tape.width + lefts[column], y * tape.width + lefts[column + 1]);
    }
  }
  const context = tape.getContext("2d");
  context.putImageData(picture, 0, 0);
  if (chosen !== null && document.activeElement === tape) {
    context.strokeStyle = colour("--text");
    context.lineWidth = Math.max(2, ratio);
    const column = Math.floor(chosen / grid.rows);
    const row = chosen % grid.rows;
    context.strokeRect(lefts[column] - 2, tops[row] - 2, lefts[column + 1] - lefts[column] + 4, tops[row + 1] - tops[row] + 4);
  }
  drawStrip();
  explain(least, most);
  legend.append(...Object.keys(silent).map((shard) => element("span", { class: "problem" }, `Striped: ${silence(shard)}`)));
}

const silence = (shard) => `shard ${shard} is ${silent[shard]}`;

/** Below the tape, whose slots are whose, whatever the cells show. */
function drawStrip() {
  strip.width = grid.columns;
  strip.height = 1;
  const context = strip.getContext("2d");
  for (const [first, last, shard] of ranges) {
    context.fillStyle = owner(shard);
    context.fillRect(first / grid.rows, 0, (last + 1 - first) / grid.rows, 1);
  }
}

function explain(least, most) {
  if (measure === "owner") {
    const shards = [...new Set(ranges.map((range) => range[2]))].sort((one, other) => one - other);
    legend.replaceChildren(...shards.slice(0, 12).map((shard) => element("span", {}, swatch(shard), `Shard ${shard}`)));
    return;
  }
  const bar = element("canvas", { width: 256, height: 1 });
  const context = bar.getContext("2d");
  scale().forEach((step, at) => {
    context.fillStyle = `rgb(${step.join(" ")})`;
    context.fillRect(at, 0, 1, 1);
  });
  const { show } = MEASURES[measure];
  legend.replaceChildren(most ? element("span", {}, show(least), bar, show(most)) : "No data yet");
}

const describe = (slot) => [
  `Slot ${slot}${owners[slot] < 0 ? "" : `, shard ${owners[slot]}`}`,
  ...(owners[slot] in silent ? ["size unknown"] : Object.values(MEASURES).map((one) => one.show(figures[one.at][slot]))),
];

function slotAt(event) {
  const box = tape.getBoundingClientRect();
  const column = Math.floor(((event.clientX - box.left) / box.width) * grid.columns);
  const row = Math.floor(((event.clientY - box.top) / box.height) * grid.rows);
  const slot = column * grid.rows + row;
  return row >= 0 && row < grid.rows && slot >= 0 && slot < SLOTS ? slot : null;
}

tape.addEventListener("pointermove", (event) => {
  const slot = slotAt(event);
  hint(event, slot === null ? "" : describe(slot).join("\n"));
});
tape.addEventListener("pointerleave", hint);
tape.addEventListener("click", (event) => {
  const slot = slotAt(event);
  if (slot !== null) open(slot);
});
tape.addEventListener("keydown", (event) => {
  const steps = { ArrowRight: grid.rows, ArrowLeft: -grid.rows, ArrowDown: 1, ArrowUp: -1, PageDown: 1024, PageUp: -1024 };
  if (event.key === "Enter" && chosen !== null) open(chosen);
  else if (event.key in steps) choose(Math.min(Math.max((chosen ?? 0) + steps[event.key], 0), SLOTS - 1));
  else if (event.key === "Home" || event.key === "End") choose(event.key === "Home" ? 0 : SLOTS - 1);
  else return;
  event.preventDefault();
});
tape.addEventListener("blur", draw);
tape.addEventListener("focus", () => chosen !== null && choose(chosen));

function choose(slot) {
  chosen = slot;
  say(find("#slot-text"), describe(slot).join(", "));
  draw();
}

const KEYS = [
  { title: "Key", wide: true, code: true, text: (row) => row.key },
  { title: "Type", left: true, text: (row) => typeName(row.type) },
  { title: "Memory", text: (row) => bytes(row.memory) },
  { title: "Expires in", text: (row) => (!known(row.expires) ? "–" : row.expires ? duration(row.ttl) : "never") },
  { title: "Database", text: (row) => count(row.database) },
];

/** Show a slot's keys, starting with the one whose name in hexadecimal is `first`. */
export async function open(slot, first) {
  find("#slot-as-key").hidden = true;
  const place = find("#slot .scroll");
  find("#slot").dataset.slot = slot;
  say(find("#slot-title"), `Slot ${slot}`);
  say(find("#slot-figures"), describe(slot).slice(1).join(" · ") + (owners[slot] < 0 ? "" : ` · shard ${owners[slot]}`));
  place.replaceChildren(element("p", { class: "quiet" }, "Loading..."));
  if (!find("#slot").open) find("#slot").showModal();
  try {
    if (owners[slot] in silent) throw new Error(`The keys cannot be listed while ${silence(owners[slot])}.`);
    const { keys, complete } = await ask(`slots/${slot}${known(first) ? `?first=${first}` : ""}`);
    if (!keys.length) return place.replaceChildren(element("p", { class: "quiet" }, complete ? "This slot is empty." : "No keys were found in the first part of this slot."));
    const table = element("table");
    place.replaceChildren(table, complete ? "" : element("p", { class: "nothing" }, `Showing the first ${keys.length} keys.`));
    fill(table, KEYS, keys);
  } catch (error) {
    place.replaceChildren(element("p", { class: "problem" }, error.message));
  }
}

async function openKey() {
  const input = find("#key");
  try {
    const { slot, id } = await ask(`slot-of?key=${encodeURIComponent(input.value)}`);
    open(slot, id);
  } catch (error) {
    input.setCustomValidity(error.message);
    input.reportValidity();
  }
}

find("#key").addEventListener("input", (event) => event.target.setCustomValidity(""));
find("#slot-as-key").addEventListener("click", openKey);
find("#find-slot").addEventListener("submit", (event) => {
  event.preventDefault();
  const text = find("#key").value;
  if (!text) return;
  if (!/^\d{1,5}$/.test(text) || Number(text) >= SLOTS) return openKey();
  open(Number(text));
  say(find("#slot-as-key"), `Find the key "${text}" instead`);
  find("#slot-as-key").hidden = false;
});

find("#measure").addEventListener("change", (event) => {
  measure = event.target.value;
  draw();
  hour.show(measure);
});

/** Take in whose slots are whose. */
export function update(frame) {
  const unanswered = Object.fromEntries(frame.shards.filter((one) => !one.has_answered).map((one) => [one.index, one.state]));
  if (JSON.stringify([frame.owners, unanswered]) === JSON.stringify([ranges, silent])) return;
  if (Object.keys(silent).length) refresh().catch(() => {}); // the figures lack those shards
  silent = unanswered;
  ranges = frame.owners;
  owners = new Int16Array(SLOTS).fill(-1);
  for (const [first, last, shard] of ranges) owners.fill(shard, first, last + 1);
  draw();
}

export async function refresh() {
  if (document.hidden) return;
  const data = await ask("slots");
  figures = [0, 1, 2].map((at) => new Float32Array(data, at * SLOTS * 4, SLOTS));
  draw();
  await hour.follow();
}

export function begin() {
  const again = () => refresh().catch(() => {}).finally(() => setTimeout(again, REFRESH_SECONDS * 1000));
  again();
  new ResizeObserver(draw).observe(tape);
}

export function redraw() {
  draw();
  hour.draw();
}
