// The tables of the Cross-shard tab.

import { explainEmpty, fill } from "./dom.js";
import { microseconds, percent, short } from "./format.js";

const STATS = [
  { title: "Since the last reset", hint: "Startup or CONFIG RESETSTAT", wide: true, text: ([name]) => name },
  { title: "Value", text: ([, value]) => value },
];
const KEYS = [
  { title: "Most frequent keys", wide: true, code: true, text: (row) => row.key || '""' },
  { title: "Requests", hint: "Estimated by sampling", text: (row) => short(row.requests) },
];

export function drawCrossShard([stats, frequent], found, keys) {
  fill(stats, STATS, [
    ["Cross-shard commands", short(found.commands)],
    ["Share of all commands", percent(found.percent)],
    ["Batches", short(found.batches)],
    ["Requests per batch", found.batch_size.toFixed(1)],
    ["Lock time per batch", microseconds(found.batch_microseconds)],
  ]);
  fill(frequent, KEYS, keys, (row) => row.key);
  explainEmpty(frequent, found.keys.length ? "Nothing matches the filter." : "No cross-shard keys have been sampled recently.");
}
