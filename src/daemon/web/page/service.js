// The plots of one site or service. Only `skep ui` serves their document.

import { byId, clock, plural, read, repeat, setText, syncChildren } from "./dom.js";
import { createPlot, updatePlot } from "./plot.js";

const PAUSE_MS = 10_000;
const TIMEOUT_MS = 35_000;

/** `value` takes the figures of `trend::Subject`. */
const PLOTS = [
  { of: "site", title: "Requests", unit: "/s", color: "blue", value: ([requests]) => requests },
  { of: "site", title: "Errors (5xx)", unit: "/s", color: "red", value: ([, errors]) => errors },
  { of: "site", title: "Mean latency", unit: "ms", color: "honey", value: ([requests, , waitedMs]) => waitedMs / requests },
  { of: "service", title: "Memory", unit: "MiB", color: "violet", value: ([, memory]) => memory },
  { of: "service", title: "Processor", unit: "%", color: "teal", value: ([percent]) => percent },
];

/** The query of the choice that is shown. */
let shown = "";
/** Ends the requests for that choice. */
let requests = new AbortController();

/** Offers the plots of these sites and of these names of services. Without any, the card is hidden. */
export function showChoices(sites, services) {
  const choice = (label, query) => ({ label, query: String(new URLSearchParams(query)) });
  const byLabel = (one, other) => one.label.localeCompare(other.label);
  const withoutSite = services.filter((name) => !sites.some(({ service }) => service === name));
  const choices = [
    ...sites.map(({ address, service }) => choice(`${address} · ${service}`, { service, site: address })).sort(byLabel),
    ...withoutSite.map((service) => choice(service, { service })).sort(byLabel),
  ];
  syncChildren(byId("subject"), choices, {
    key: ({ query }) => query,
    create: ({ label, query }) => new Option(label, query),
    update() {},
  });
  byId("figures").hidden = choices.length === 0;
  if (byId("subject").value !== shown) restart();
}

function restart() {
  requests.abort();
  requests = new AbortController();
  const query = byId("subject").value;
  if (query !== shown) {
    byId("plots").replaceChildren();
    byId("plots-note").replaceChildren();
  }
  shown = query;
  if (!query || document.hidden) return;

  const { signal } = requests;
  const load = async () => {
    const answer = await read(`ui/plots.json?${query}`, TIMEOUT_MS);
    if (!signal.aborted) showPlots(answer);
  };
  repeat(signal, PAUSE_MS, load, (text) => setText(byId("plots-note"), text));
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

byId("subject").onchange = restart;
byId("span").onchange = restart;
document.addEventListener("visibilitychange", restart);
