// The page: begins with what the dashboard remembers, and follows the server from then on.

import * as config from "./config.js";
import { find, say } from "./dom.js";
import { clock, duration } from "./format.js";
import * as moves from "./moves.js";
import * as nodes from "./nodes.js";
import * as panels from "./panels.js";
import * as processes from "./processes.js";
import * as replication from "./replication.js";
import { ask, confirm, session } from "./session.js";
import * as shards from "./shards.js";
import * as slots from "./slots.js";
import * as tiles from "./tiles.js";

const RETRY_SECONDS = 2;
const STALE_SECONDS = 5; // a frame is due every second, or later if INFO waits for a busy process
let events = null;
let wasBusy = false;
let last = null; // the latest frame with stats
let watchdog = 0;

/** Mark the whole page as out of date, until the next frame with stats. */
function expire(report) {
  clearTimeout(watchdog);
  document.body.classList.add("stale");
  document.title = `(stale) shardis ${last?.server.port ?? ""}`;
  processes.warn({ alerts: [], ...report }, last && clock(last.time));
  if (!last) return;
  processes.expire(last);
  tiles.expire(last.time);
  shards.expire();
}

function watch() {
  clearTimeout(watchdog);
  watchdog = setTimeout(() => expire({ problem: "The server is not responding." }), STALE_SECONDS * 1000);
}

function update(frame) {
  if (frame.problem) {
    expire(frame);
    wasBusy ||= frame.alerts.some((alert) => alert.name === "script");
    return;
  }
  last = frame;
  watch();
  document.body.classList.remove("stale");
  if (wasBusy) reload(); // the user's permissions may be unknown so far
  wasBusy = false;
  const { server } = frame;
  say(find("#server"), `port ${server.port}${server.cluster ? ", cluster" : ""} · ${frame.replication.role} · version ${server.version} (Redis ${server.redis}) · up ${duration(server.uptime)}`);
  document.title = `${frame.alerts.length ? `(${frame.alerts.length}) ` : ""}shardis ${server.port}`;
  nodes.restrict(frame);
  tiles.update(frame);
  processes.update(frame);
  nodes.update(frame);
  shards.update(frame);
  replication.update(frame);
  slots.update(frame);
  moves.update(frame);
  config.update(frame);
  const save = find("#save");
  save.disabled = frame.saving.in_background;
  say(save, save.disabled ? "Saving..." : "Save snapshot");
}

/** Follow the frames; when they end, find out why, and begin anew. */
function follow() {
  events?.close();
  events = new EventSource("/events");
  events.onmessage = (event) => update(JSON.parse(event.data));
  events.onerror = () => {
    expire({ problem: "Connection lost, reconnecting." });
    if (events.readyState === EventSource.CLOSED) setTimeout(begin, RETRY_SECONDS * 1000);
  };
}

async function begin() {
  if (document.hidden) return;
  try {
    const { history, ...found } = await ask("session"); // without a session, loads the page again
    Object.assign(session, found);
    tiles.begin(history);
  } catch {
    setTimeout(begin, RETRY_SECONDS * 1000);
    return;
  }
  say(find("#user"), session.user);
  find("#save").hidden = !session.rights.save;
  find("#leave").hidden = !session.may_leave;
  moves.start(panels.hearOfMoves);
  follow();
}

const reload = () => begin().then(panels.reload);

document.addEventListener("denied", reload); // the user's rights have changed

// A browser has six connections for all pages of a server: one that nobody sees needs none.
document.addEventListener("visibilitychange", () => {
  if (!document.hidden) return reload();
  events?.close();
  expire({ problem: "Reconnecting." });
  document.title = `shardis ${last?.server.port ?? ""}`; // a tab in the background claims nothing
});

function repaint() {
  tiles.redraw();
  shards.draw();
  replication.draw();
  slots.redraw();
}

const system = matchMedia("(prefers-color-scheme: dark)");
system.addEventListener("change", repaint);

find("#theme").addEventListener("click", () => {
  const root = document.documentElement;
  const dark = root.dataset.theme ? root.dataset.theme === "dark" : system.matches;
  root.dataset.theme = dark ? "light" : "dark";
  localStorage.setItem("theme", root.dataset.theme);
  repaint();
});

find("#save").addEventListener("click", () => confirm({
  title: "Save a snapshot now?",
  text: "Writes the dataset to disk in the background (BGSAVE). The server keeps serving clients.",
  yes: "Save", action: () => ask("save", {}),
}));

find("#leave").addEventListener("click", async () => {
  await ask("logout", {});
  location.assign("/login");
});

// The page's controls can be used once they do something.
for (const control of document.querySelectorAll(":disabled")) control.disabled = false;

watch();
await begin();
slots.begin();
panels.refresh();
