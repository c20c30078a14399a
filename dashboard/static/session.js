// Requests in the signed-in user's name, and the question before each action.

import { element, find, say } from "./dom.js";

export const session = { user: "", rights: {}, csrf: "" };

export class Unreachable extends Error {}
export class Forbidden extends Error {}

/** The answer of the dashboard, or an Error with its words. A body makes it an action. */
export async function ask(path, body) {
  const answer = await fetch(`/api/${path}`, body && {
    method: "POST",
    headers: { "content-type": "application/json", "x-csrf-token": session.csrf },
    body: JSON.stringify(body),
  }).catch(() => {
    throw new Unreachable("Cannot reach the dashboard.");
  });
  if (answer.status === 401) {
    location.reload(); // the session is over
    return new Promise(() => {});
  }
  if (answer.headers.get("content-type") === "application/octet-stream") return answer.arrayBuffer();
  const found = await answer.json();
  if (answer.status === 403 && body) document.dispatchEvent(new Event("denied"));
  if (!answer.ok) throw new (answer.status === 403 ? Forbidden : Error)(found.error);
  return found;
}

const dialog = find("#confirm");
const fields = find("#confirm-fields");
const yesButton = find("#confirm-yes");
let act = null;

dialog.querySelector("footer button").addEventListener("click", () => dialog.close());
dialog.querySelector("form").addEventListener("submit", async (event) => {
  event.preventDefault();
  yesButton.disabled = true;
  const action = act;
  try {
    await action(...[...fields.querySelectorAll("input, select")].map((one) => one.value));
    if (act !== action) return; // it has asked another question
    dialog.close();
  } catch (error) {
    say(find("#confirm-problem"), error.message);
  }
  yesButton.disabled = false;
});

/** A text that is asked for, or one of several. */
export function field(label, value, { options, ...attributes } = {}) {
  const input = options
    ? element("select", attributes, ...options.map((one) => element("option", { value: one.value }, one.text)))
    : element("input", { autocomplete: "off", spellcheck: "false", ...attributes });
  input.value = value;
  return element("label", {}, element("span", {}, label), input);
}

/** Ask before something is done; `action` gets the values of the fields in `content`. */
export function confirm({ title, text, yes, content = [], action, ready = true }) {
  say(find("#confirm-title"), title);
  say(find("#confirm-text"), text);
  say(yesButton, yes);
  say(find("#confirm-problem"), "");
  fields.replaceChildren(...content);
  allow(ready);
  act = action;
  if (!dialog.open) dialog.showModal();
  (fields.querySelector("input, select") || dialog.querySelector("footer button")).focus();
}

/** Whether there is something to say yes to. */
export const allow = (ready) => (yesButton.disabled = !ready);
