// The table of sites, with their requests. It is hidden while there are none.

import { byId, element, nameInWords, number, setText } from "./dom.js";
import { card, tableOf } from "./glance.js";
import { setBadge } from "./judgement.js";
import { addressOf } from "./pages.js";

const draw = card("sites", { key: ({ address, url, service, stack }) => `${address} ${url} ${service} ${stack}`, create, update });

/** `sites` and `traffic` are `null` while they are not known. */
export function showSites(sites, count, traffic) {
  const rates = new Map(traffic?.routes.map((route) => [route.address, route.rates]));
  const rows = sites?.map((site) => ({ ...site, rates: rates.get(site.address) }));
  draw(tableOf(rows, count));
  setText(byId("routes-note"), traffic?.silent.length > 0 ? `The requests of ${traffic.silent.join(", ")} are missing.` : "");
}

function create({ address, url, service, stack }) {
  const link = element("a", "", address);
  if (url?.startsWith("https:")) Object.assign(link, { href: url, rel: "noreferrer" });
  const owner = element("a", "facts muted", service);
  owner.href = stack === null ? addressOf("service", service) : addressOf("stack", stack);
  const name = element("th", "", link, " ", owner);
  name.scope = "row";
  const condition = element("td", "", element("span"), " ", element("span", "facts muted"));
  return element("tr", "", name, condition, ...Array.from({ length: 4 }, () => element("td")));
}

const rounded = (value) => number(value == null ? null : Number(value.toFixed(value < 10 ? 1 : 0)));

function update(row, { state, cause, rates }) {
  const [, condition, requests, errors, mean, p95] = row.children;
  row.className = state;
  setBadge(condition.firstChild, state);
  setText(condition.lastChild, nameInWords(cause));
  setText(requests, rounded(rates?.requests));
  setText(errors, rounded(rates?.errors));
  setText(mean, rounded(rates?.mean_ms));
  if (rates?.mean_ms == null) setText(p95, "–");
  else setText(p95, rates.p95_ms === null ? ">\u00a010,000" : `≤\u00a0${number(rates.p95_ms)}`);
}
