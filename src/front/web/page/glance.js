// The open alerts, the stacks and the backups. Each card is hidden while it has nothing to list.

import { byId, duration, element, number, plural, setAttributes, setText, syncChildren } from "./dom.js";

/** So many rows are shown until the reader asks for all. */
const FEW = 5;
const PROBLEMS = {
  awaits_load: "waits for its dump",
  blocked: "cannot begin",
  failed: "last backup failed",
  overdue: "overdue",
  check_failed: "check failed",
  retention_failed: "old copies stay",
  unsaved: "no backup",
};

/** Returns the function that shows `rows` of `count` in the card `name`. */
function card(name, row) {
  const [section, list, button] = [byId(name), byId(name).querySelector("ul"), byId(name).querySelector("button")];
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

const drawAlerts = card("alerts", {
  key: ({ key }) => key,
  create: () => element("li", "", element("p", "summary"), element("p", "age muted"), element("p", "hint muted")),
  update({ children: [text, age, hint] }, alert) {
    setProse(text, alert.summary);
    setText(age, `for ${duration(alert.age_ms)}`);
    setProse(hint, alert.hint);
  },
});

const drawStacks = card("stacks", {
  key: ({ name }) => name,
  create: () => element("li", "", element("div", "heading", element("b", "name"), element("span", "state")), element("p", "urls")),
  update({ children: [heading, urls] }, { name, services, converged, routes, route_count }) {
    setText(heading.firstChild, name);
    heading.lastChild.className = converged < services ? "state warning" : "state muted";
    setText(heading.lastChild, converged < services ? `${number(converged)} of ${number(services)} converged` : plural(services, "service"));
    const rest = route_count > routes.length ? [{ address: `and ${number(route_count - routes.length)} more` }] : [];
    syncChildren(urls, [...routes, ...rest], { key: ({ address }) => address, create: createLink, update() {} });
  },
});

function createLink({ address, url }) {
  if (!url?.startsWith("https:")) return element("span", "muted", address);
  return Object.assign(element("a", "", address), { href: url, rel: "noreferrer" });
}

const drawBackups = card("backups", {
  key: byPosition,
  create: () => element("li", "heading", element("b", "name"), element("span", "state error"), element("span", "muted")),
  update({ children: [title, state, age] }, { name, age_ms, problem }) {
    setText(title, name);
    setText(state, problem === null ? "" : (PROBLEMS[problem] ?? "has a problem"));
    setText(age, age_ms !== null ? `${duration(age_ms)} old` : problem === "unsaved" ? "" : "no copy yet");
  },
});

/** Both take `null` while their document is not known. */
export const showAlerts = (alerts) => drawAlerts(alerts && { rows: alerts, count: alerts.length });

export function showStacks(document) {
  drawStacks(document?.stacks);
  drawBackups(document?.backups);
  setText(byId("backups-note"), document?.backups?.is_on_standby ? "on standby" : "");
  byId("glance").hidden = byId("stacks").hidden && byId("backups").hidden;
}
