// The live log of a stack or a service, with a filter and a search. Only `skep ui` serves it.

import { byId, clock, element, number, plural, repeat, request, setText, syncChildren } from "./dom.js";
import { withoutPrefix } from "./glance.js";
import { page } from "./pages.js";

const PAUSE_MS = 5000;
const MAX_LINES = 5000;
const COLOURS = ["blue", "teal", "violet", "accent", "green"];
/** Matches the control sequences, the operating system commands and the other escape sequences of ECMA-48. */
const ESCAPE_SEQUENCE = /\x1b(\[[0-?]*[ -/]*[@-~]|\][^\x07\x1b]*(\x07|\x1b\\)?|[ -/]*[0-~])/g;
/** Matches the control characters except the tab, and the marks that would reorder a line. */
const CONTROL_CHARACTER = /[\x00-\x08\x0a-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069]/g;

/** The query of the log that is followed, or `null`. */
let followed = null;
let requests = new AbortController();
/** The names of the services, in the order of their colours. */
let services = [];
/** The lines, oldest first. Each has an `item` while it is shown. */
let lines = [];

/** Follows the log of the current page, which has these names of services. Without any, the card is hidden. */
export function showLog(names) {
  services = names;
  const query = names.length > 0 ? page.query : null;
  byId("output").hidden = query === null;
  byId("to-log").hidden = query === null;
  byId("log-service").hidden = names.length < 2;
  syncChildren(byId("log-service"), ["", ...names], {
    key: (name) => name,
    create: (name) => new Option(name || "All services", name),
    update() {},
  });
  if (query === followed) return;
  followed = query;
  lines = [];
  byId("log-service").value = "";
  byId("log-search").value = "";
  redraw();
  restart();
}

/** Scrolls to the log, and shows the lines of one service, or of all for an empty name. */
export function openLog(service) {
  byId("log-service").value = service;
  applyFilter();
  byId("output").scrollIntoView();
}

/** The filter asks for another log, because a noisy service pushes the lines of the others out of this one. */
function applyFilter() {
  lines = [];
  redraw();
  restart();
}

function restart() {
  requests.abort();
  requests = new AbortController();
  const { signal } = requests;
  if (followed === null || document.hidden) return;
  repeat(signal, PAUSE_MS, () => follow(signal), (text) => setText(byId("log-note"), text));
}

async function follow(signal) {
  const service = byId("log-service").value;
  const response = await request(`ui/log?${service ? new URLSearchParams({ service }) : followed}`, signal);
  lines = [];
  redraw();
  setText(byId("log-note"), "");
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let unfinished = "";
  for (let part = await reader.read(); !part.done && !signal.aborted; part = await reader.read()) {
    const texts = (unfinished + part.value).split("\n");
    unfinished = texts.pop();
    append(texts.filter(Boolean).slice(-MAX_LINES).map((text) => JSON.parse(text)));
  }
}

/** The log scrolls on only while the reader is at its end. */
function append(entries) {
  if (entries.length === 0) return;
  const log = byId("log");
  const isAtEnd = log.scrollHeight - log.scrollTop - log.clientHeight < 8;
  for (const { error, at_ms, task, text } of entries) {
    if (error) {
      setText(byId("log-note"), `Log: ${error}.`);
      continue;
    }
    const plain = text.replace(ESCAPE_SEQUENCE, "").replace(CONTROL_CHARACTER, (mark) => (mark === "\r" ? " " : ""));
    const line = { at_ms, task, service: task.slice(0, task.lastIndexOf(".")), text: plain };
    lines.push(line);
    draw(line);
  }
  for (const { item } of lines.splice(0, lines.length - MAX_LINES)) item?.remove();
  if (isAtEnd) log.scrollTop = log.scrollHeight;
  showCount();
}

function redraw() {
  byId("log").replaceChildren();
  for (const line of lines) draw(line);
  byId("log").scrollTop = byId("log").scrollHeight;
  showCount();
}

/** Adds a line to the list if it passes the search. */
function draw(line) {
  const parts = splitAtMatches(line.text, byId("log-search").value);
  line.item = null;
  if (parts === null) return;
  const task = element("span", "source", `${withoutPrefix(line.task, page.kind === "stack" && page.name)} `);
  task.style.setProperty("color", `var(--${COLOURS[Math.max(0, services.indexOf(line.service)) % COLOURS.length]})`);
  const text = parts.map((part, position) => (position % 2 === 1 ? element("mark", "", part) : part));
  line.item = element("li", "", element("span", "muted", `${clock(line.at_ms)} `), task, ...text);
  byId("log").append(line.item);
}

/** Returns the text with each match at an odd position, or `null` without a match. The search ignores case. */
function splitAtMatches(text, search) {
  if (search === "") return [text];
  const literal = search.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&");
  const parts = text.split(new RegExp(`(${literal})`, "i"));
  return parts.length > 1 ? parts : null;
}

function showCount() {
  const shown = byId("log").childElementCount;
  const all = `${plural(lines.length, "line")}, the latest of each task`;
  const text = shown < lines.length ? `${number(shown)} of ${all}` : all;
  setText(byId("log-count"), lines.length === 0 ? "no lines yet" : text);
}

byId("log-service").onchange = applyFilter;
byId("log-search").oninput = redraw;
byId("to-log").onclick = () => openLog("");
document.addEventListener("visibilitychange", restart);
