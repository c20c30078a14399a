// A time series chart with one line per shard or replica. Hover, tap or use the arrow keys to read values.

import { owner } from "./colours.js";
import { colour, element } from "./dom.js";
import { bytes, clock, known, microseconds, percent, short } from "./format.js";

const TOOLTIP_ROWS_MAX = 8;
const FORMATS = { count: short, bytes, percent, microseconds, milliseconds: (value) => microseconds(value * 1000) };
const BYTE_STEPS = Array.from({ length: 50 }, (_, power) => 2 ** power);

export function swatch(shard) {
  const made = element("span", { class: "swatch" });
  made.style.background = owner(shard);
  return made;
}

/** Indexes of the values that have no neighbour, and so would not show up in a line. */
const isolated = (values) => values.flatMap((value, at) => (known(value) && !known(values[at - 1]) && !known(values[at + 1]) ? [at] : []));

export class Chart {
  #format;
  #label;
  #area;
  #tooltip = element("div", { class: "values", role: "tooltip", hidden: "" });
  #empty = element("p", { class: "empty quiet", hidden: "" }, "No samples in this time range yet.");
  #plot = null;
  #shards = [];

  /** `series` is an entry of SERIES in dashboard/shard_history.py. Charts in one parent share their cursor. */
  constructor(parent, series, label = (shard) => `Shard ${shard}`) {
    this.#label = label;
    this.series = series;
    this.group = parent.id;
    this.#format = FORMATS[series.unit];
    this.#area = element("div", {
      class: "plot", tabindex: 0, role: "application", "aria-label": `${series.title}. Use the arrow keys to read values.`,
      keydown: (event) => this.#step(event),
      focus: () => this.#tooltip.setAttribute("aria-live", "polite"),
      blur: () => {
        this.#tooltip.removeAttribute("aria-live");
        this.#plot.setCursor({ left: -10, top: -10 });
      },
    }, this.#tooltip, this.#empty);
    parent.append(element("figure", {}, element("figcaption", {}, series.title), this.#area));
    new ResizeObserver(() => this.#area.clientWidth && this.#plot?.setSize(this.#size())).observe(this.#area);
  }

  /** Plot the last `seconds` of a history for the given shards. */
  draw({ time, values }, shards, seconds) {
    const data = [time, ...shards.map((shard) => values[this.series.name][shard] ?? time.map(() => null))];
    this.span = [time.at(-1) - seconds, time.at(-1)];
    this.#empty.hidden = data.slice(1).some((line) => line.some((value, at) => known(value) && time[at] >= this.span[0]));
    if (this.#plot && String(shards) === String(this.#shards)) return this.#plot.setData(data);
    this.#shards = shards;
    this.#plot?.destroy();
    this.#plot = new uPlot(this.#options(), data, this.#area);
  }

  #size() {
    return { width: this.#area.clientWidth, height: this.#area.clientHeight };
  }

  #options() {
    const { fontSize, fontFamily } = getComputedStyle(this.#area);
    const em = Math.round(parseFloat(fontSize) * 0.85);
    const axis = {
      font: `${em}px ${fontFamily}`, stroke: () => colour("--quiet"),
      grid: { stroke: () => colour("--line"), width: 1 }, ticks: { show: false },
    };
    const minute = (time) => new Date(time * 1000).toTimeString().slice(0, 5);
    const tick = (value) => (value ? this.#format(value).replace(/\.0+(?!\d)/, "") : "0");
    return {
      ...this.#size(),
      padding: [em, 1.6 * em, 0, 0],
      legend: { show: false },
      cursor: { y: false, drag: { x: false, y: false }, sync: { key: this.group } },
      scales: {
        x: { range: () => this.span },
        y: { range: (plot, low, high) => [0, Math.max(high * 1.1, 4)] },
      },
      axes: [
        { ...axis, size: 2 * em, space: 4 * em, incrs: [1, 2, 5, 10, 15, 30, 120, 240, 360, 720].map((minutes) => minutes * 60), values: (plot, ticks) => ticks.map(minute) },
        { ...axis, size: 5 * em, space: 2.2 * em, ...(this.series.unit === "bytes" && { incrs: BYTE_STEPS }), values: (plot, ticks) => ticks.map(tick) },
      ],
      series: [{}, ...this.#shards.map((shard) => ({
        stroke: owner(shard), width: 1.5,
        points: { show: false, size: 5, fill: owner(shard), filter: (plot, line) => isolated(plot.data[line]) },
      }))],
      hooks: { setCursor: [(plot) => this.#showValues(plot)] },
    };
  }

  #showValues({ cursor, data, over }) {
    this.#tooltip.hidden = !known(cursor.idx) || cursor.left < 0;
    if (this.#tooltip.hidden) return;
    const rows = this.#shards.map((shard, at) => ({ shard, value: data[at + 1][cursor.idx] }));
    rows.sort((one, other) => (other.value ?? -1) - (one.value ?? -1));
    this.#tooltip.classList.toggle("flipped", cursor.left > over.clientWidth / 2);
    this.#tooltip.replaceChildren(
      element("p", { class: "quiet" }, clock(data[0][cursor.idx]), rows.length > TOOLTIP_ROWS_MAX ? `, top ${TOOLTIP_ROWS_MAX}` : ""),
      ...rows.slice(0, TOOLTIP_ROWS_MAX).map(({ shard, value }) =>
        element("p", {}, swatch(shard), `${this.#label(shard)} `, element("b", {}, known(value) ? this.#format(value) : "–"))));
  }

  #step(event) {
    const step = { ArrowLeft: -1, ArrowRight: 1, Home: -Infinity, End: Infinity }[event.key];
    if (!step) return;
    event.preventDefault();
    const [time] = this.#plot.data;
    const at = Math.min(Math.max((this.#plot.cursor.idx ?? time.length) + step, 0), time.length - 1);
    this.#plot.setCursor({ left: this.#plot.valToPos(time[at], "x"), top: 0 });
  }
}
