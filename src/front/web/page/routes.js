// The table of routes. It is hidden while the swarm has none.

import { byId, element, number, setText, syncChildren } from "./dom.js";

let latest = null;

/** `table` is `null` while it is not known. */
export function showRoutes(table) {
  latest = table;
  byId("sites").hidden = !table?.route_count;
  if (!table) return;
  const filter = byId("filter").value.trim().toLowerCase();
  const routes = table.routes.filter(({ address, service }) => `${address} ${service}`.toLowerCase().includes(filter));
  routes.sort((one, other) => one.address.localeCompare(other.address));
  syncChildren(byId("routes"), routes, { key: ({ address, service }) => `${address} ${service}`, create, update });
  const notes = [
    table.routes.length < table.route_count && `${number(table.routes.length)} of ${number(table.route_count)} are listed.`,
    routes.length === 0 && "No route matches the filter.",
    table.silent.length > 0 && `The requests of ${table.silent.join(", ")} are missing.`,
    routes.some(({ severity }) => severity) && "“skep route ls” says what to do.",
  ];
  setText(byId("routes-note"), notes.filter(Boolean).join(" "));
}

function create() {
  const name = element("th", "", element("span"), element("span", "facts muted"));
  name.scope = "row";
  return element("tr", "", name, ...Array.from({ length: 5 }, () => element("td")));
}

const rounded = (value) => number(value == null ? null : Number(value.toFixed(value < 10 ? 1 : 0)));

function update(row, { address, service, state, severity, rates }) {
  const [name, condition, requests, errors, mean, p95] = row.children;
  setText(name.firstChild, address);
  setText(name.lastChild, service);
  condition.className = severity ?? "";
  setText(condition, state.replaceAll("_", " "));
  setText(requests, rounded(rates?.requests));
  setText(errors, rounded(rates?.errors));
  errors.className = rates?.errors > 0 ? "error" : "";
  setText(mean, rounded(rates?.mean_ms));
  if (rates?.mean_ms == null) setText(p95, "–");
  else setText(p95, rates.p95_ms === null ? ">\u00a010,000" : `≤\u00a0${number(rates.p95_ms)}`);
}

byId("filter").addEventListener("input", () => showRoutes(latest));
