// Figures as people read them. null, undefined: not known.

const UNKNOWN = "–";
const grouped = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });

export const known = (value) => value !== null && value !== undefined;

/** A count: 0.5, 12,345. */
export function count(value) {
  if (!known(value)) return UNKNOWN;
  return value < 10 && value % 1 ? value.toFixed(1) : grouped.format(value);
}

/** A count in five characters: 12.3k. */
export function short(value) {
  if (!known(value) || value < 10_000) return count(value);
  return scaled(value, 1000, ["", "k", "M", "G", "T"], "");
}

/** Bytes, by 1024 as INFO has them: 1.5 MB. */
export function bytes(value) {
  return known(value) ? scaled(value, 1024, ["B", "KB", "MB", "GB", "TB"], " ") : UNKNOWN;
}

function scaled(value, step, units, space) {
  let unit = 0;
  while (value >= step && unit < units.length - 1) {
    value /= step;
    unit += 1;
  }
  const digits = unit && value < 10 ? 2 : unit && value < 100 ? 1 : 0;
  return value.toFixed(digits) + space + units[unit];
}

/** A short time, from microseconds: 8 µs, 1.2 ms. */
export function microseconds(value) {
  if (!known(value)) return UNKNOWN;
  if (value < 1000) return `${value < 10 ? value.toFixed(1) : Math.round(value)} µs`;
  if (value < 1e6) return `${(value / 1e3).toFixed(value < 1e4 ? 1 : 0)} ms`;
  return `${(value / 1e6).toFixed(1)} s`;
}

/** A long time, from seconds, in its two largest units: 3 d 4 h. */
export function duration(seconds) {
  const parts = [];
  for (const [unit, size] of [["d", 86400], ["h", 3600], ["min", 60], ["s", 1]]) {
    const whole = Math.floor(seconds / size);
    seconds -= whole * size;
    if (whole || (unit === "s" && !parts.length)) parts.push(`${whole} ${unit}`);
  }
  return parts.slice(0, 2).join(" ");
}

export const percent = (value) => (known(value) ? `${value < 10 ? value.toFixed(1) : Math.round(value)}%` : UNKNOWN);

/** A time of day; with the date if it was not today. */
export function clock(seconds) {
  const moment = new Date(seconds * 1000);
  const time = moment.toLocaleTimeString([], { hour12: false });
  return moment.toDateString() === new Date().toDateString() ? time : `${moment.toLocaleDateString()} ${time}`;
}

export const typeName = (type) =>
  ({
    "ReJSON-RL": "JSON",
    "MBbloom--": "Bloom filter",
    MBbloomCF: "Cuckoo filter",
    "CMSk-TYPE": "Count-min sketch",
    "TopK-TYPE": "Top-K",
    "TDIS-TYPE": "t-digest",
    "TSDB-TYPE": "Time series",
    trietype0: "Suggestions",
    vectorset: "Vector set",
  })[type] ?? type ?? "–";
