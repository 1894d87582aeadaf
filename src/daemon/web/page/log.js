// The live log of a stack or a service, with a filter and a search. Only `skep ui` serves it, and does the searching.

import { byId, clock, day, element, focus, noAnswer, number, plural, repeat, request, setText, syncChildren } from "./dom.js";
import { withoutPrefix } from "./glance.js";
import { page } from "./pages.js";

const PAUSE_MS = 5000;
/** A search reads whole logs, so it waits until the reader has stopped typing. */
const TYPING_PAUSE_MS = 400;
const MAX_LINES = 5000;
const COLOURS = ["blue", "teal", "violet", "accent", "green"];

/** The query of the page whose log is followed, or `null`. */
let followed = null;
let requests = new AbortController();
let typing = null;
/** The names of the services, in the order of their colours. */
let services = [];
let view = emptyView();
/** The day on which the lines were drawn. Those of that day have no date. */
let drawnOn = null;

/**
 * Describes what is shown for one choice of service and search. `lines` has the oldest first, and `newest` the time of each
 * task's last line. With `resumeMs`, a new request continues the lines.
 */
function emptyView(query = null, search = "") {
  return { query, search, lines: [], newest: new Map(), resumeMs: null };
}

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
  byId("log-service").value = "";
  byId("log-search").value = "";
  applyChoice();
}

/** Scrolls to the log, and shows the lines of one service. */
export function openLog(service) {
  if (services.length > 1) byId("log-service").value = service;
  applyChoice();
  goToLog();
}

function goToLog() {
  byId("output").scrollIntoView();
  focus(byId("log"));
}

/** The filter asks for another log, because a noisy service pushes the lines of the others out of this one. */
function applyChoice() {
  const service = byId("log-service").value;
  const query = service ? String(new URLSearchParams({ service })) : followed;
  const search = byId("log-search").value;
  if (query === view.query && search === view.search) return;
  view = emptyView(query, search);
  redraw();
  setText(byId("log-count"), search ? "searching" : "no lines yet");
  setText(byId("log-note"), "");
  restart();
}

function restart() {
  requests.abort();
  requests = new AbortController();
  const { signal } = requests;
  if (view.query === null || document.hidden) return;
  repeat(signal, PAUSE_MS, () => follow(signal), (text) => setText(byId("log-note"), text));
}

async function follow(signal) {
  const { query, search, resumeMs } = view;
  const parameters = new URLSearchParams(resumeMs === null ? { search } : { search, since_ms: resumeMs });
  const response = await request(`ui/log?${query}&${parameters}`, signal);
  if (resumeMs === null) {
    view = emptyView(query, search);
    redraw();
  }
  const known = new Map(view.newest);
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let unfinished = "";
  while (true) {
    const { done, value } = await reader.read().catch(noAnswer);
    if (done || signal.aborted) return;
    const texts = value.split("\n");
    texts[0] = unfinished + texts[0];
    unfinished = texts.pop();
    for (const text of texts) takeBatch(JSON.parse(text), known);
  }
}

/** `known` has the time up to which each task's lines were shown when the request began. */
function takeBatch({ lines, read_count, has_caught_up, missing, resume_ms, error }, known) {
  append(lines.filter(({ task, time_ns }) => BigInt(time_ns) > (known.get(task) ?? -1n)));
  view.resumeMs = resume_ms;
  setText(byId("log-count"), countInWords(has_caught_up, read_count));
  const notes = Object.entries(missing).map(([node, reason]) => `The lines of node ${node} are missing: ${reason}.`);
  setText(byId("log-note"), error ? `This cannot be read: ${error}.` : notes.join(" "));
}

function countInWords(hasCaughtUp, readCount) {
  const { search, lines } = view;
  if (!search) return lines.length === 0 ? "no lines yet" : `${plural(lines.length, "line")}, the latest of each task`;
  if (!hasCaughtUp) return `searching, ${plural(readCount, "line")} read`;
  return `${lines.length === MAX_LINES ? "the latest " : ""}${plural(lines.length, "matching line")} of the whole log`;
}

/** The log scrolls on only while the reader is at its end. */
function append(lines) {
  if (drawnOn !== day(Date.now())) redraw();
  if (lines.length === 0) return;
  const log = byId("log");
  const isAtEnd = log.scrollHeight - log.scrollTop - log.clientHeight < 8;
  for (const { task, time_ns } of lines) view.newest.set(task, BigInt(time_ns));
  view.lines.push(...lines);
  log.append(...lines.map(createLine));
  const dropped = view.lines.splice(0, view.lines.length - MAX_LINES);
  for (const _ of dropped) log.firstChild.remove();
  if (isAtEnd) log.scrollTop = log.scrollHeight;
}

function redraw() {
  drawnOn = day(Date.now());
  byId("log").replaceChildren(...view.lines.map(createLine));
}

function createLine({ name, time_ns, text, bytes_before, bytes_after }) {
  const time = element("span", "muted", `${clock(Number(BigInt(time_ns) / 1_000_000n))} `);
  const source = element("span", "source", `${withoutPrefix(name, page.kind === "stack" && page.name)} `);
  const service = name.slice(0, name.lastIndexOf("."));
  source.style.setProperty("color", `var(--${COLOURS[Math.max(0, services.indexOf(service)) % COLOURS.length]})`);
  const cut = (bytes) => (bytes > 0 ? element("span", "cut", ` [${number(bytes)} bytes left out] `) : "");
  const parts = splitAtMatches(text, view.search).map((part, position) => (position % 2 === 1 ? element("mark", "", part) : part));
  return element("li", "", time, source, cut(bytes_before), ...parts, cut(bytes_after));
}

/** Returns the text with each match at an odd position. */
function splitAtMatches(text, search) {
  const literal = search.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&");
  return search === "" ? [text] : text.split(new RegExp(`(${literal})`, "iu"));
}

byId("log-service").onchange = applyChoice;
byId("log-search").oninput = () => {
  clearTimeout(typing);
  typing = setTimeout(applyChoice, TYPING_PAUSE_MS);
};
byId("to-log").onclick = goToLog;
// A hidden tab gives up its connection, of which a browser has only six to a server.
document.addEventListener("visibilitychange", restart);
