// The table of the Configuration tab, and the dialogs that change a directive.

import { element } from "./dom.js";
import { allow, ask, confirm, field, session, Unreachable } from "./session.js";

const KEEP = "Run CONFIG REWRITE to keep the change after a restart.";
const MOVES_DASHBOARD = /^dashboard-(port|bind)$|^tls-/;
let frame = null;

export function update(next) {
  frame = next;
}

/** The columns. `current` returns a directive's latest row, and `changed` is called after a change. */
export const columns = (current, changed) => [
  { title: "Directive", left: true, code: true, text: (row) => row.name },
  { title: "Value", wide: true, code: true, text: (row) => row.value || '""', mark: (row) => (row.value === row.default || row.secret ? "" : "high") },
  { title: "Default", wide: true, code: true, text: (row) => (row.value === row.default ? "" : row.default || '""') },
  { title: "", left: true, text: (row) => (row.idle ? "no effect" : row.fixed ? "requires restart" : "") },
  {
    title: "",
    node: (row) => (!session.rights.configure || row.fixed || row.idle ? "" :
      element("button", { "aria-label": `Change ${row.name}`, click: () => edit(current(row.name) ?? row, changed) }, "Change")),
  },
];

/** Ask for a new value. A value that the field cannot show opens it empty, and is removed with a button instead. */
function edit(row, changed) {
  const set = async (value) => {
    try {
      await ask("config", { name: row.name, value });
    } catch (error) {
      if (!(error instanceof Unreachable && MOVES_DASHBOARD.test(row.name))) throw error;
      throw new Error("The connection closed, as it does when this change restarts the dashboard. Reload it, or open its new address.");
    }
    changed();
  };
  const before = row.editable ?? "";
  const input = field("New value", before, {
    ...(row.secret && { type: "password", autocomplete: "new-password" }),
    input: (event) => allow(event.target.value !== before),
  });
  const remove = element("button", { type: "button", click: () => confirm({ ...removal(row), action: () => set("") }) }, "Remove the value");
  const isShown = row.editable !== null;
  confirm({
    title: `Change ${row.name}`, yes: "Change", ready: false,
    text: `${isShown ? "" : "The current value is not shown. "}Takes effect immediately. ${KEEP}`,
    content: isShown ? [input] : [input, element("p", {}, remove)],
    action: (value) => (row.name === "shards" ? confirm({ ...resize(value), action: () => set(value) }) : set(value)),
  });
}

const removal = ({ name }) => ({
  title: `Remove ${name}?`, yes: "Remove",
  text: name === "requirepass"
    ? "The default user will have no password, so any client that the server admits can use it."
    : "Its value will be empty, and cannot be restored from here.",
});

function resize(value) {
  const now = `The server has ${frame.shards.length} ${frame.shards.length === 1 ? "shard" : "shards"}.`;
  const moves = "Adding or removing shards migrates slots and their keys.";
  const yes = "Change the count";
  if (value.toLowerCase() === "auto") {
    return { title: "Let the server choose the shard count?", yes, text: `${now} It will add and remove shards to follow the load.` };
  }
  if (Number(value) !== 0) return { title: `Fix the shard count at ${value}?`, yes, text: `${now} ${moves}` };
  // With a port for each shard, the machine's count is not shape.max.
  const full = frame.server.cluster && !frame.server.cluster_node ? "one per CPU" : frame.shape.max;
  return { title: `Fix the shard count at ${full}?`, yes, text: `${now} Here, 0 does not keep that count, but picks the one for this machine. ${moves}` };
}
