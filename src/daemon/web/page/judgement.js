// Holds the manager's judgement, from which all lists take their colours and their order, and draws the tiles.

import { byId, element, number, setAttributes, setText, syncChildren } from "./dom.js";

/** The gravest comes first. The empty one stands for no finding. */
const IMPACTS = ["down", "degraded", "notice", ""];

/** It is `null` until it has been read. */
export let judgement = null;

/** A judgement that is not current cannot show that a site is up. */
export function setJudgement(latest, isCurrent) {
  judgement = latest;
  if (!latest || isCurrent) return;
  const sites = latest.sites.map((site) => (site.state === "up" ? { ...site, state: "unknown" } : site));
  judgement = { ...latest, sites, up_count: null };
}

/** `kind` is `stacks`, `services` or `nodes`. */
export function impactOn(kind, name) {
  return judgement && Object.hasOwn(judgement.impacts[kind], name) ? judgement.impacts[kind][name] : "";
}

export const isLost = (nodeKey) => judgement?.impacts.lost_nodes?.includes(nodeKey) ?? false;

const collator = new Intl.Collator("en", { numeric: true });
export const byName = (one, other) => collator.compare(one.name, other.name);

export function byImpact(kind) {
  const rank = ({ name }) => IMPACTS.indexOf(impactOn(kind, name));
  return (one, other) => rank(one) - rank(other) || byName(one, other);
}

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
    const { sites, site_count, up_count, findings, finding_count, impacts } = judgement;
    const services = Object.values(impacts.services);
    if (site_count > 0) tiles.push(["Sites up", null, sites.map(({ state }) => state), up_count, site_count]);
    tiles.push(
      ["Findings", null, findings.map(({ impact }) => impact), finding_count],
      ["Services affected", "#/services", services, services.length, swarm?.service_count],
    );
    if (swarm) tiles.push(["Nodes ready", "#/nodes", Object.values(impacts.nodes), swarm.ready_node_count, swarm.node_count]);
  }
  syncChildren(byId("totals"), tiles, {
    key: ([label]) => label,
    create: () => element("a", "", element("span", "muted"), element("p", "", element("b"), element("span", "muted"))),
    update(card, [label, href, impacts, count, all]) {
      if (href) setAttributes(card, { href });
      card.className = `card ${gravest(impacts)}`;
      setText(card.firstChild, label);
      setText(card.querySelector("b"), number(count));
      setText(card.querySelector("b + span"), all === undefined ? "" : ` of ${number(all)}`);
    },
  });
}
