// Holds the manager's judgement, from which all lists take their colours and their order, and draws the tiles.

import { byId, element, number, setAttributes, setText, syncChildren } from "./dom.js";

/** The gravest comes first. The empty one stands for no finding. */
const IMPACTS = ["down", "degraded", "notice", ""];

/** It is `null` until it has been read. */
export let judgement = null;
let isOutdated = false;

/** A judgement that is not current cannot show that a site is up. */
export function setJudgement(latest, isCurrent) {
  judgement = latest;
  isOutdated = !isCurrent;
  if (!latest || isCurrent) return;
  const sites = latest.sites.map((site) => (site.state === "up" ? { ...site, state: "unknown" } : site));
  judgement = { ...latest, sites };
}

/** `kind` is `stacks`, `services` or `nodes`. */
export function impactOn(kind, name) {
  return judgement && Object.hasOwn(judgement.impacts[kind], name) ? judgement.impacts[kind][name] : "";
}

export const isAbsentManager = (name) => judgement?.impacts.absent_managers?.includes(name) ?? false;

export const isLost = (name, key) => isAbsentManager(name) || (judgement?.impacts.lost_nodes?.includes(key) ?? false);

const collator = new Intl.Collator("en", { numeric: true });
export const byName = (one, other) => collator.compare(one.name, other.name);

export function byImpactAlone(kind) {
  const rank = ({ name }) => IMPACTS.indexOf(impactOn(kind, name));
  return (one, other) => rank(one) - rank(other);
}

export const byImpact = (kind) => (one, other) => byImpactAlone(kind)(one, other) || byName(one, other);

/** Says the state in a word too, for readers who cannot tell the colours apart. */
export function setBadge(target, state, words = state) {
  target.className = `badge ${state}`;
  setText(target, words);
}

const gravest = (impacts) => IMPACTS.find((impact) => impacts.includes(impact)) ?? "";

/** `swarm` is `null` until it has been read. */
export function showTotals(swarm) {
  const tiles = [];
  if (judgement) {
    const { sites, site_counts, findings, finding_count, impacts } = judgement;
    const services = Object.values(impacts.services);
    const nodes = Object.values(impacts.nodes);
    if (site_counts) tiles.push(["Sites", null, sites.map(({ state }) => state), site_counts.replace(/(\d) /g, "$1\u00a0")]);
    tiles.push(
      ["Findings", null, findings.map(({ impact }) => impact), number(finding_count)],
      ["Services affected", "#/services", services, number(services.length), swarm?.service_count],
      ["Nodes affected", "#/nodes", nodes, number(nodes.length), swarm?.node_count],
    );
  }
  syncChildren(byId("totals"), tiles, {
    key: ([label]) => label,
    create: () => element("a", "", element("span", "muted"), element("p", "", element("b"), element("span", "muted"))),
    update(card, [label, href, impacts, count, all]) {
      if (href) setAttributes(card, { href });
      card.className = `card ${gravest(impacts)}`;
      setText(card.firstChild, label);
      setText(card.querySelector("b"), isOutdated ? "–" : count);
      setText(card.querySelector("b + span"), all === undefined ? "" : ` of ${number(all)}`);
    },
  });
}
