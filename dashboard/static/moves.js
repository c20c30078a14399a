// Slots that change their shard: how far they are, and how they begin to.

import { element, fill, find, say } from "./dom.js";
import { count, short } from "./format.js";
import { allow, ask, confirm, field, Forbidden, session } from "./session.js";

const REFRESH_SECONDS = 5;
const REFRESH_BUSY_SECONDS = 0.5;
const BY = { keys: "keys", slots: "slots", memory: "memory", operations: "operations per second" };
const slotCount = (slots) => (slots ? `${count(slots)} ${slots === 1 ? "slot" : "slots"}` : "");

export const isUnderWay = (job) => job.state === "moving" || job.state === "waiting";

let heard = () => {};
let shards = 0; // that a move may name, including those that it would start
let isAuto = false;
const caution = () => (isAuto ? " Placing slots by hand turns 'shards auto' off." : "");
let timer = 0;

/** Look how far moves are, and go on looking: more often while there are some. */
export async function refresh() {
  clearTimeout(timer);
  let busy = false;
  try {
    if (!document.hidden) {
      const jobs = await ask("moves");
      busy = jobs.some(isUnderWay);
      tell(jobs.filter(isUnderWay));
      heard(jobs);
    }
  } catch (error) {
    if (error instanceof Forbidden) return; // repeated denials would raise an alert
  }
  clearTimeout(timer);
  timer = setTimeout(refresh, 1000 * (busy ? REFRESH_BUSY_SECONDS : REFRESH_SECONDS));
}

/** One line beside the slots for all that moves. */
function tell(jobs) {
  const sum = (name) => jobs.reduce((total, job) => total + job[name], 0);
  find("#moving").hidden = !jobs.length;
  find("#moving progress").max = sum("slots") || 1;
  find("#moving progress").value = sum("slots_moved");
  say(find("#moving span"), `${count(sum("slots_moved"))} of ${count(sum("slots"))} slots moved`);
}

const begin = async (moves) => {
  await ask("moves", { moves });
  find("#tab-moves").click();
  refresh();
};

const PLAN = [
  { title: "Shard", left: true, text: (row) => `Shard ${row.shard}` },
  { title: "Before", text: (row) => short(row.before) },
  { title: "After", text: (row) => short(row.after) },
  { title: "Outgoing", text: (row) => slotCount(row.gives) },
  { title: "Incoming", text: (row) => slotCount(row.gets) },
];

/** Show what would give each shard its share, and do it if that is wanted. */
function rebalance() {
  const place = element("div", { class: "scroll", role: "status" });
  let plan = { moves: [] };
  const look = async (by) => {
    allow(false);
    place.replaceChildren(element("p", { class: "quiet" }, by === "memory" || by === "operations" ? "Sampling for 3 seconds..." : "Planning..."));
    try {
      const found = await ask(`plan?by=${by}`);
      if (by !== choice.querySelector("select").value) return;
      plan = found;
    } catch (error) {
      return place.replaceChildren(element("p", { class: "problem" }, error.message));
    }
    const summary = element("p", plan.refusal ? { class: "problem" } : {}, plan.summary);
    if (!plan.moves.length) return place.replaceChildren(summary);
    const slots = (name, shard) => plan.moves.reduce((total, move) => total + (move[name] === shard ? move.count : 0), 0);
    const table = element("table");
    fill(table, PLAN, plan.before.map((before, shard) => (
      { shard, before, after: plan.after[shard], gives: slots("from", shard), gets: slots("to", shard) })));
    place.replaceChildren(table, summary);
    allow(!plan.refusal);
  };
  const choice = field("Balance by", "keys", {
    options: Object.entries(BY).map(([value, text]) => ({ value, text })),
    change: (event) => look(event.target.value),
  });
  confirm({
    title: "Rebalance shards", yes: "Apply plan", content: [choice, place], ready: false,
    text: `Migrates slots and their keys between shards. The server keeps serving clients.${caution()}`,
    action: () => begin(plan.moves),
  });
  look("keys");
}

/** Ask where to, and which. */
function move(slots) {
  const options = Array.from({ length: shards }, (_, shard) => ({ value: shard, text: `Shard ${shard}` }));
  confirm({
    title: "Move slots to another shard", yes: "Move",
    text: `Migrates the slots and their keys. The server keeps serving clients.${caution()}`,
    content: [
      field("Slots (e.g. 0-99,200)", slots, { required: "", pattern: "\\d{1,5}(-\\d{1,5})?(,\\d{1,5}(-\\d{1,5})?)*" }),
      field("Target shard", 0, { options }),
    ],
    action: (chosen, to) => begin([{ slots: chosen, to }]),
  });
}

export function stayButton(job) {
  return element("button", {
    "aria-label": `Stop move ${job.id}`,
    click: () => confirm({
      title: "Stop this move?", yes: "Stop move",
      text: `Slots already moved stay on shard ${job.target}. The rest will not be moved.`,
      action: () => ask("moves/stay", { id: job.id }),
    }),
  }, "Stop");
}

export function update({ shape, shards: running }) {
  isAuto = shape.mode === "auto";
  shards = Math.max(running.length, shape.mode === "fixed" ? 0 : shape.max ?? 0);
  if (shape.resizing && session.rights.move && find("#moving").hidden) refresh();
}

/** Follow the moves if this user may; `callback` hears of them. */
export function start(callback) {
  heard = callback;
  for (const name of ["#rebalance", "#move", "#tab-moves", "#slot-move"]) find(name).hidden = !session.rights.move;
  if (session.rights.move) refresh();
  else clearTimeout(timer);
}

find("#rebalance").addEventListener("click", rebalance);
find("#move").addEventListener("click", () => move(""));
find("#slot-move").addEventListener("click", () => {
  find("#slot").close();
  move(find("#slot").dataset.slot);
});
