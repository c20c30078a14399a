// The table of the Indexes tab.

import { explainEmpty, fill } from "./dom.js";
import { bytes, short } from "./format.js";

const COLUMNS = [
  { title: "Search index", wide: true, code: true, text: (row) => row.name || '""' },
  { title: "Documents", text: (row) => short(row.docs) },
  { title: "Memory", hint: "Estimated", text: (row) => bytes(row.memory) },
  { title: "Failures", hint: "Documents with a value that does not fit its field", text: (row) => short(row.failures) },
  { title: "State", text: (row) => (row.percent_indexed < 100 ? `Building, ${row.percent_indexed}%` : "Ready") },
];

export function drawIndexes([table], found, rows) {
  fill(table, COLUMNS, rows, (row) => row.name);
  explainEmpty(table, found.indexes.length ? "Nothing matches the filter." : "There are no search indexes.");
}
