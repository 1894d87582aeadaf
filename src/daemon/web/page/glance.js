// The findings, the stacks, the backups and the last events. Each card is hidden while it has nothing to list.

import { byId, duration, element, number, plural, setAttributes, setText, syncChildren } from "./dom.js";
import { byImpact, impactOn, judgement, setBadge } from "./judgement.js";

/** So many rows are shown until the reader asks for all. */
const FEW = 5;
const MAX_URLS = 8;
const PROBLEMS = {
  awaits_load: "waits for its dump",
  blocked: "cannot begin",
  failed: "last backup failed",
  overdue: "overdue",
  check_failed: "check failed",
  trial_failed: "trial failed",
  retention_failed: "old backups stay",
  unsaved: "no backup",
};

/** Returns the function that shows `rows` of `count` in the card `name`. */
export function card(name, row) {
  const [section, list, button] = [byId(name), byId(name).querySelector("ul, tbody"), byId(name).querySelector("button")];
  let [isOpen, latest] = [false, null];
  function show(table) {
    latest = table;
    section.hidden = !table?.count;
    if (section.hidden) return;
    const { rows, count } = table;
    syncChildren(list, isOpen ? rows : rows.slice(0, FEW), row);
    button.hidden = rows.length <= FEW;
    setAttributes(button, { "aria-expanded": isOpen });
    const all = rows.length < count ? `${number(rows.length)} of ${number(count)}` : `all ${number(count)}`;
    setText(button, isOpen ? "Show fewer" : `Show ${all}`);
  }
  button.onclick = () => {
    isOpen = !isOpen;
    show(latest);
  };
  return show;
}

/** Sets what is between backticks as code. */
function setProse(target, text) {
  syncChildren(target, text.split("`"), {
    key: (_, position) => position,
    create: () => element("span"),
    update(part, words, position) {
      part.className = position % 2 ? "command" : "";
      setText(part, words);
    },
  });
}

const byPosition = (_, position) => position;

const drawFindings = card("findings", {
  key: byPosition,
  create: () => element("li", "", element("span"), element("p", "summary"), element("p", "age muted"), element("p", "hint muted")),
  update({ children: [badge, text, age, hint] }, finding) {
    setBadge(badge, finding.impact);
    setProse(text, finding.summary);
    setText(age, finding.age_ms === null ? "no alert yet" : `for ${duration(finding.age_ms)}`);
    setProse(hint, finding.hint);
  },
});

const drawEvents = card("history", {
  key: byPosition,
  create: () => element("li", "", element("span", "muted"), element("span", "muted"), element("p")),
  update({ children: [age, kind, text] }, event) {
    setText(age, `${duration(event.age_ms)} ago`);
    setText(kind, event.kind);
    setText(text, event.text);
  },
});

const drawStacks = card("stacks", {
  key: ({ name }) => name,
  create() {
    const heading = element("div", "heading", element("b", "name"), element("span"), element("span", "muted"));
    return element("li", "", heading, element("p", "urls"), element("p", "facts muted"));
  },
  update({ children: [heading, urls, facts] }, { name, services, route_count, deploy, backup }) {
    setText(heading.firstChild, name);
    setBadge(heading.children[1], impactOn("stacks", name));
    setText(heading.lastChild, plural(services, "service"));
    setText(facts, [deploy && deployInWords(deploy), backup && backupInWords(backup)].filter(Boolean).join(" · "));
    const sites = (judgement?.sites ?? []).filter(({ stack }) => stack === name).slice(0, MAX_URLS);
    if (route_count > sites.length) sites.push({ address: plural(route_count - sites.length, "more site"), state: "" });
    syncChildren(urls, sites, {
      key: siteKey,
      create: (site) => element("span", "", createLink(site), " ", element("span")),
      update(item, { state }) {
        item.className = state;
        setBadge(item.lastChild, state);
      },
    });
  },
});

function deployInWords({ revision, age_ms, outcome, restores }) {
  const what = restores === null ? `Deployed revision ${revision}` : `Rolled back to revision ${restores}`;
  return `${what}, ${duration(age_ms)} ago${outcome === "succeeded" ? "" : ` (${outcome})`}`;
}

const backupInWords = ({ age_ms }) => (age_ms === null ? "Has data that is not backed up" : `Backed up ${duration(age_ms)} ago`);

export function siteKey({ address, url, service }) {
  return `${address} ${url} ${service}`;
}

export function createLink({ address, url }) {
  if (!url?.startsWith("https:")) return element("span", "", address);
  return Object.assign(element("a", "", address), { href: url, rel: "noreferrer" });
}

const drawBackups = card("backups", {
  key: byPosition,
  create: () => element("li", "heading", element("b", "name"), element("span", "state"), element("span", "muted")),
  update({ children: [title, state, age] }, { name, age_ms, trial, trial_age_ms, problem }) {
    setText(title, name);
    setText(state, problem === null ? "" : (PROBLEMS[problem] ?? "has a problem"));
    const tried = !trial || trial === "not_tried" ? "not tried" : `trial: ${trial} ${duration(trial_age_ms)} ago`;
    setText(age, age_ms !== null ? `${duration(age_ms)} old · ${tried}` : problem === "unsaved" ? "" : "no backup yet");
  },
});

export const showFindings = () => drawFindings(judgement && { rows: judgement.findings, count: judgement.finding_count });

/** Both take `null` while their document is not known. */
export const showEvents = (events) => drawEvents(events && { rows: events, count: events.length });

export function showStacks(document) {
  document?.stacks.rows.sort(byImpact("stacks"));
  drawStacks(document?.stacks);
  drawBackups(document?.backups);
  setText(byId("backups-note"), document?.backups?.is_on_standby ? "on standby" : "");
  byId("glance").hidden = byId("stacks").hidden && byId("backups").hidden;
}
