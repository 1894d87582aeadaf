// The card of one site or service: its plots, its tasks and its log. Only `skep ui` serves their documents.

import { byId, clock, duration, element, plural, read, setText, syncChildren } from "./dom.js";
import { createPlot, updatePlot } from "./plot.js";

const HAS_TOKEN = /^\/[0-9a-f]{32}\/$/.test(location.pathname);
const PLOTS_PAUSE_MS = 10_000;
const TASKS_PAUSE_MS = 2000;
const LOG_PAUSE_MS = 10_000;
const TIMEOUT_MS = 35_000;
const MAX_LOG_LINES = 1000;
const COLOUR_CODE = /\x1b\[[0-9;]*m/g;

/** `value` takes the figures of `trend::Subject`. */
const PLOTS = [
  { of: "site", title: "Requests", unit: "/s", color: "blue", value: ([requests]) => requests },
  { of: "site", title: "Errors (5xx)", unit: "/s", color: "red", value: ([, errors]) => errors },
  { of: "site", title: "Mean latency", unit: "ms", color: "honey", value: ([requests, , waitedMs]) => waitedMs / requests },
  { of: "service", title: "Memory", unit: "MiB", color: "violet", value: ([, memory]) => memory },
  { of: "service", title: "Processor", unit: "%", color: "teal", value: ([percent]) => percent },
];

let choices = [];
/** The query of the choice that is shown. */
let shown = null;
/** Ends the requests for that choice. */
let requests = new AbortController();

export function showChoices(sites, services) {
  if (!HAS_TOKEN) return;
  const choice = (label, query) => ({ label, service: query.service, query: String(new URLSearchParams(query)) });
  const byLabel = (one, other) => one.label.localeCompare(other.label);
  const withoutSite = services.filter(({ name }) => !sites.some(({ service }) => service === name));
  choices = [
    ...sites.map(({ address, service }) => choice(`${address} · ${service}`, { service, site: address })).sort(byLabel),
    ...withoutSite.map(({ name }) => choice(name, { service: name })).sort(byLabel),
  ];
  syncChildren(byId("subject"), choices, {
    key: ({ query }) => query,
    create: ({ label, query }) => new Option(label, query),
    update() {},
  });
  byId("service").hidden = choices.length === 0;
  if (byId("subject").value !== shown) restart();
}

export function openService(name) {
  const choice = choices.find(({ service }) => service === name);
  if (!choice) return;
  byId("subject").value = choice.query;
  // Opening the details restarts the requests too.
  if (byId("inside").open) restart();
  byId("inside").open = true;
  byId("service").scrollIntoView();
}

function restart() {
  requests.abort();
  requests = new AbortController();
  const query = byId("subject").value;
  if (query !== shown) {
    for (const id of ["plots", "plots-note", "why", "tasks", "log", "log-note"]) byId(id).replaceChildren();
  }
  shown = query;
  if (!query || document.hidden) return;

  const { signal } = requests;
  const load = (path, show) => async () => {
    const answer = await read(`${path}?${query}`, TIMEOUT_MS);
    if (!signal.aborted) show(answer);
  };
  repeat(signal, PLOTS_PAUSE_MS, load("ui/plots.json", showPlots), (text) => setText(byId("plots-note"), text));
  if (!byId("inside").open) return;
  repeat(signal, TASKS_PAUSE_MS, load("ui/tasks.json", showTasks), (text) => showLines("why", [text]));
  repeat(signal, LOG_PAUSE_MS, () => followLog(query, signal), (text) => setText(byId("log-note"), text));
}

async function repeat(signal, pauseMs, attempt, complain) {
  while (!signal.aborted) {
    try {
      await attempt();
    } catch (error) {
      if (!signal.aborted) complain(`This cannot be read: ${error.message}.`);
    }
    await new Promise((resolve) => setTimeout(resolve, pauseMs));
  }
}

function showPlots(answer) {
  const series = byId("span").value === "day" ? "day" : "hour";
  const { length_s, step_s } = answer.spans[series];
  const fromS = answer.now_s - (byId("span").value === "minutes" ? 900 : length_s);
  const deploys = answer.deploys.filter(({ time_s }) => time_s >= fromS);
  const plots = PLOTS.filter((plot) => answer[plot.of]).map((plot) => {
    const all = Object.entries(answer[plot.of][series]).map(([timeS, figures]) => [Number(timeS), plot.value(figures)]);
    const points = all.filter(([timeS, value]) => timeS >= fromS && Number.isFinite(value));
    return { ...plot, points, fromS, toS: answer.now_s, stepS: step_s, deploys };
  });
  syncChildren(byId("plots"), plots, { key: ({ title }) => title, create: createPlot, update: updatePlot });

  const silent = Object.keys(answer.silent);
  const unasked = answer.node_count - answer.asked_count;
  const last = deploys.at(-1);
  const notes = [
    last && `Dashed lines are deploys. The last is revision ${last.revision}, at ${clock(1000 * last.time_s)}.`,
    silent.length > 0 && `The figures of ${silent.join(", ")} are missing (${answer.silent[silent[0]]}).`,
    unasked > 0 && `The plots leave out ${plural(unasked, "node")}.`,
  ];
  setText(byId("plots-note"), notes.filter(Boolean).join(" "));
}

function showTasks({ why, tasks, task_count }) {
  const reasons = why.reasons.map(({ tasks, text }) => (tasks.length > 0 ? `${tasks.join(", ")}: ${text}` : text));
  showLines("why", [why.summary, ...reasons]);
  const describe = ({ name, node, state, age_ms, error }) => [name, node, `${state} for ${duration(age_ms)}`, error];
  const lines = tasks.map((task) => describe(task).filter(Boolean).join(" · "));
  if (task_count > tasks.length) lines.push(`and ${plural(task_count - tasks.length, "more task")}`);
  showLines("tasks", lines);
}

function showLines(id, lines) {
  syncChildren(byId(id), lines, { key: (_, position) => position, create: () => element("li"), update: setText });
}

async function followLog(query, signal) {
  const response = await fetch(`ui/log?${query}`, { signal });
  if (!response.ok) throw new Error((await response.json()).error);
  byId("log").replaceChildren();
  setText(byId("log-note"), "");
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let unfinished = "";
  for (let part = await reader.read(); !part.done && !signal.aborted; part = await reader.read()) {
    const lines = (unfinished + part.value).split("\n");
    unfinished = lines.pop();
    appendToLog(lines.filter(Boolean).slice(-MAX_LOG_LINES).map((line) => JSON.parse(line)));
  }
}

/** The log scrolls on only while the reader is at its end. */
function appendToLog(entries) {
  const log = byId("log");
  const isAtEnd = log.scrollHeight - log.scrollTop - log.clientHeight < 8;
  for (const { error, at_ms, task, text } of entries) {
    if (error) setText(byId("log-note"), `Log: ${error}.`);
    else log.append(element("li", "", element("span", "muted", `${clock(at_ms)} ${task} `), text.replace(COLOUR_CODE, "")));
  }
  while (log.childElementCount > MAX_LOG_LINES) log.firstChild.remove();
  if (isAtEnd) log.scrollTop = log.scrollHeight;
}

byId("subject").onchange = restart;
byId("span").onchange = restart;
byId("inside").ontoggle = restart;
document.addEventListener("visibilitychange", restart);
