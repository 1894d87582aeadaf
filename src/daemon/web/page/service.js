// The plots of one site or service. Only `skep ui` serves their document.

import { byId, plural, read, repeat, setText, syncChildren } from "./dom.js";
import { byImpactAlone } from "./judgement.js";
import { createPlot, deployInWords, updatePlot } from "./plot.js";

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

/**
 * Offers the plots of these sites, of which the worst comes first, and of these names of services. Without any, the card is
 * hidden. It opens on what suffers most, and then keeps the choice.
 */
export function showChoices(sites, services) {
  const choice = (label, query) => ({ label, name: query.service, query: String(new URLSearchParams(query)) });
  const byLabel = (one, other) => one.label.localeCompare(other.label);
  const withoutSite = services.filter((name) => !sites.some(({ service }) => service === name));
  const ofSites = sites.map(({ address, service }) => choice(`${address} · ${service}`, { service, site: address }));
  const ofServices = withoutSite.map((service) => choice(service, { service }));
  const choices = [...ofSites.toSorted(byLabel), ...ofServices.toSorted(byLabel)];
  syncChildren(byId("subject"), choices, {
    key: ({ query }) => query,
    create: ({ label, query }) => new Option(label, query),
    update() {},
  });
  const gravest = [...ofSites, ...ofServices].sort(byImpactAlone("services"))[0];
  if (!choices.some(({ query }) => query === shown)) byId("subject").value = gravest?.query ?? "";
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
    const all = answer[plot.of][series].map((step) => ({ timeS: step.time_s, value: plot.value(step.figures), isPartial: step.is_partial }));
    const steps = all.filter(({ timeS }) => timeS >= fromS);
    return { ...plot, steps, fromS, toS: answer.now_s, stepS: step_s, deploys };
  });
  syncChildren(byId("plots"), plots, { key: ({ title }) => title, create: createPlot, update: updatePlot });

  const silent = Object.keys(answer.silent);
  const unasked = answer.node_count - answer.asked_count;
  const last = deploys.at(-1);
  const notes = [
    last && `Dashed lines are deploys (the last: ${deployInWords(last)}).`,
    "Shaded times have no figures.",
    plots.some(({ steps }) => steps.some(({ isPartial, value }) => isPartial && value > 0)) &&
      "A dotted curve shows only the nodes that have kept theirs.",
    silent.length > 0 && `The figures of ${silent.join(", ")} are missing (${answer.silent[silent[0]]}).`,
    unasked > 0 && `The plots leave out ${plural(unasked, "node")}.`,
  ];
  setText(byId("plots-note"), notes.filter(Boolean).join(" "));
}

byId("subject").onchange = restart;
byId("span").onchange = restart;
document.addEventListener("visibilitychange", restart);
