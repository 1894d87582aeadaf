// The table of sites, with their requests. It is hidden while the swarm has none.

import { byId, element, number, setText } from "./dom.js";
import { card, createLink, siteKey } from "./glance.js";
import { judgement, setBadge } from "./judgement.js";

const draw = card("sites", { key: siteKey, create, update });
let latest = null;

/** `traffic` is `null` while it is not known. */
export function showSites(traffic) {
  latest = traffic;
  if (!judgement) return;
  const filter = byId("filter").value.trim().toLowerCase();
  const sites = judgement.sites.filter(({ address, service }) => `${address} ${service}`.toLowerCase().includes(filter));
  const rates = new Map(traffic?.routes.map((route) => [route.address, route.rates]));
  draw({ rows: sites.map((site) => ({ ...site, rates: rates.get(site.address) })), count: judgement.site_count });
  const notes = [
    sites.length < judgement.sites.length && `The filter hides ${number(judgement.sites.length - sites.length)}.`,
    traffic?.silent.length > 0 && `The requests of ${traffic.silent.join(", ")} are missing.`,
  ];
  setText(byId("routes-note"), notes.filter(Boolean).join(" "));
}

function create(site) {
  const name = element("th", "", createLink(site), element("span", "facts muted", site.service));
  name.scope = "row";
  const condition = element("td", "", element("span"), element("span", "facts muted"));
  return element("tr", "", name, condition, ...Array.from({ length: 4 }, () => element("td")));
}

const rounded = (value) => number(value == null ? null : Number(value.toFixed(value < 10 ? 1 : 0)));

function update(row, { state, cause, rates }) {
  const [, condition, requests, errors, mean, p95] = row.children;
  row.className = state;
  setBadge(condition.firstChild, state);
  setText(condition.lastChild, cause?.replaceAll("-", " ") ?? "");
  setText(requests, rounded(rates?.requests));
  setText(errors, rounded(rates?.errors));
  setText(mean, rounded(rates?.mean_ms));
  if (rates?.mean_ms == null) setText(p95, "–");
  else setText(p95, rates.p95_ms === null ? ">\u00a010,000" : `≤\u00a0${number(rates.p95_ms)}`);
}

byId("filter").addEventListener("input", () => showSites(latest));
