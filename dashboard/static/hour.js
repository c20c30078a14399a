// The last hour of the slots, below the tape: the columns are the tape's, a row is a minute, the newest first.

import { ranking, scale, word } from "./colours.js";
import { channels, find, hint, say } from "./dom.js";
import { bytes, clock, short } from "./format.js";
import { ask } from "./session.js";

const MINUTES = 60;
const COLUMNS = 512;
const TOGETHER = 32; // slots in a column
const REFRESH_SECONDS = 30;
/** Of slots: the place in what the dashboard sends, and how a value reads. */
export const MEASURES = {
  keys: { at: 0, title: "Keys", show: (value) => `${short(value)} keys` },
  memory: { at: 1, title: "Memory", show: bytes },
  operations: { at: 2, title: "Operations", show: (value) => `${short(value)} ops/s` },
};

const map = find("#tape .hour");
let measure = MEASURES.operations;
let rows = new Map(); // by the minutes that they are ago
let taken = 0;
let chosen = { column: 0, ago: 0 };

/** Follow the tape; owners have no history, and leave the place to the operations. */
export function show(name) {
  measure = MEASURES[name] || MEASURES.operations;
  refresh().catch(() => {}); // the next look at the tape brings it
}

export function draw() {
  const picture = new ImageData(COLUMNS, MINUTES);
  const words = new Uint32Array(picture.data.buffer);
  const steps = [word(channels("--empty")), ...scale().map(word)];
  words.fill(word(channels("--raised")));
  const { rank } = ranking([...rows.values()].flatMap((row) => [...row]), steps.length);
  for (const [ago, row] of rows) {
    row.forEach((value, column) => (words[ago * COLUMNS + column] = steps[rank(value)]));
  }
  map.width = COLUMNS;
  map.height = MINUTES;
  map.getContext("2d").putImageData(picture, 0, 0);
  map.setAttribute("aria-label", `${measure.title} per slot over the last hour. Use the arrow keys to select slots and minutes.`);
  const filling = rows.size < MINUTES / 4 ? ". One row is added each minute." : "";
  say(find("#tape .axis"), `${measure.title} over the last hour, newest on top${filling}`);
}

async function refresh() {
  const asked = measure;
  const data = new Float32Array(await ask(`slots/history/${asked.at}`));
  if (asked !== measure) return;
  rows = new Map();
  for (let at = 0; at < data.length; at += COLUMNS + 1) {
    rows.set(data[at], data.subarray(at + 1, at + 1 + COLUMNS));
  }
  taken = Date.now() / 1000;
  draw();
}

/** The tape has been looked at: from time to time that is worth another row. */
export async function follow() {
  if (!rows.size || Date.now() / 1000 - taken > REFRESH_SECONDS) await refresh();
}

function describe({ column, ago }) {
  const first = column * TOGETHER;
  const value = rows.get(ago)?.[column];
  return [
    `Slots ${first} to ${first + TOGETHER - 1}`,
    clock(Math.floor(taken / 60 - ago) * 60).replace(/:\d\d$/, ""),
    value === undefined ? "no data" : measure.show(value),
  ];
}

map.addEventListener("pointermove", (event) => {
  const box = map.getBoundingClientRect();
  const part = (at, size, many) => Math.min(Math.max(Math.floor((at / size) * many), 0), many - 1);
  const cell = {
    column: part(event.clientX - box.left, box.width, COLUMNS),
    ago: part(event.clientY - box.top, box.height, MINUTES),
  };
  hint(event, describe(cell).join("\n"));
});
map.addEventListener("pointerleave", hint);
map.addEventListener("keydown", (event) => {
  const step = { ArrowRight: [1, 0], ArrowLeft: [-1, 0], ArrowDown: [0, 1], ArrowUp: [0, -1], PageDown: [0, 10], PageUp: [0, -10] }[event.key];
  if (!step) return;
  event.preventDefault();
  const within = (value, many) => Math.min(Math.max(value, 0), many - 1);
  chosen = { column: within(chosen.column + step[0], COLUMNS), ago: within(chosen.ago + step[1], MINUTES) };
  const box = map.getBoundingClientRect();
  const place = { clientX: box.left + (chosen.column / COLUMNS) * box.width, clientY: box.top + (chosen.ago / MINUTES) * box.height };
  hint(place, describe(chosen).join("\n"));
  say(find("#slot-text"), describe(chosen).join(", "));
});
map.addEventListener("blur", hint);
