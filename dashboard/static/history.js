// Time series from the dashboard, fetched incrementally, and the time range that all charts share.

import { element } from "./dom.js";
import { ask } from "./session.js";

const RANGES = { 300: "5 min", 3600: "1 hour", 86400: "24 hours" };

export let seconds = 300;
const histories = [];

/** Append newer points, replacing those they overlap and dropping those out of range. The number of lines may differ. */
function merge(old, fresh) {
  const kept = old.time.flatMap((time, at) => (time < fresh.time[0] && time >= fresh.time.at(-1) - seconds ? [at] : []));
  const join = (before, after) => [...kept.map((at) => before?.[at] ?? null), ...(after ?? fresh.time.map(() => null))];
  const values = Object.entries(fresh.values).map(([name, lines]) => {
    const length = Math.max(lines.length, old.values[name].length);
    return [name, Array.from({ length }, (_, line) => join(old.values[name][line], lines[line]))];
  });
  return { ...fresh, time: join(old.time, fresh.time), values: Object.fromEntries(values) };
}

export class History {
  points = null;
  #path;
  #draw;
  #pending = null; // the request in flight; the reply to any other one is stale

  constructor(path, draw) {
    this.#path = path;
    this.#draw = draw;
    histories.push(this);
  }

  async refresh() {
    if (this.#pending) return;
    const request = ask(`${this.#path}/${seconds}?since=${this.points?.time.at(-1) ?? 0}`);
    this.#pending = request;
    const fresh = await request.catch(() => null); // retried with the next frame
    if (this.#pending !== request) return;
    this.#pending = null;
    if (!fresh?.time.length) return;
    this.points = this.points ? merge(this.points, fresh) : fresh;
    this.#draw();
  }

  reload() {
    this.points = this.#pending = null;
    this.refresh();
  }
}

function setRange(event) {
  seconds = Number(event.target.value);
  for (const input of document.querySelectorAll(`.range input[value="${seconds}"]`)) input.checked = true;
  for (const history of histories) history.reload();
}

document.querySelectorAll(".range").forEach((picker, at) => picker.append(...Object.entries(RANGES).map(([value, text]) =>
  element("label", {},
    element("input", { type: "radio", name: `range-${at}`, value, checked: Number(value) === seconds, change: setRange }),
    element("span", {}, text)))));
