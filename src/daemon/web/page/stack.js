// The page of one stack, or of one service.

import { byId, byPosition, duration, element, inLine, plural, setAttributes, setText, syncChildren } from "./dom.js";
import { card, showBackups, showFindings, stackInWords, tableOf, withoutPrefix } from "./glance.js";
import { byImpact, impactOn, judgement, setBadge } from "./judgement.js";
import { showLog } from "./log.js";
import { page } from "./pages.js";
import { showSites } from "./routes.js";
import { showChoices } from "./service.js";
import { showServices } from "./swarm.js";

const TONES = { succeeded: "up", failed: "down", interrupted: "degraded" };
const ACTIONS = { create: "created", update: "updated", remove: "removed" };
const BACKUPS_OFF = {
  name: "The data of these services",
  age_ms: null,
  problem: "unsaved",
  hint: "`skep backup enable` turns backups on",
};

/**
 * Each document is `null` while it is not known. `has` says whether the reader gets a part of the page.
 * Returns a sentence if a visitor without a login has asked for something that does not exist.
 */
export function showSubject({ overview, stacks, traffic, details }, has) {
  const services = has("details") ? detailedServices(overview, details) : publicServices(overview, stacks);
  const names = services.map(({ name }) => name).sort();
  const sites = (judgement?.sites ?? []).filter(({ service }) => names.includes(service));

  showTitle(stacks, details);
  showFindings(details?.findings);
  showSites(sites, sites.length, traffic);
  const omitted = (details?.service_count ?? 0) - services.length;
  const note = omitted > 0 ? `This list leaves out ${plural(omitted, "service")}.` : "";
  showServices(services.length > 0 ? services.sort(byImpact("services")) : null, { note, hasLog: has("logs") });
  drawRevisions(tableOf(details?.revisions));
  drawVariables(tableOf(details?.variables));
  showBackups(details?.has_data ? (details.backups ?? tableOf([BACKUPS_OFF])) : details?.backups);
  // The first choice stays selected, so the sites must be known by then.
  if (has("details") && has("figures") && judgement) showChoices(sites, names);
  else showChoices([], []);
  showLog(has("logs") ? names : []);
  const isMissing = !has("details") && overview && stacks && services.length === 0;
  return isMissing ? `There is no ${page.kind} of this name among those that are listed.` : null;
}

/** Ends the requests for the plots and the log. */
export function hideSubject() {
  showChoices([], []);
  showLog([]);
}

/** The overview adds the bar and the image, but lists only some services of a large swarm. */
function detailedServices(overview, details) {
  const listed = new Map(overview?.services.map((service) => [service.name, service]));
  return (details?.services ?? []).map(({ tasks, ...service }) => ({ ...listed.get(service.name), ...service, taskRows: tasks }));
}

/** Without a login, only its name tells the stack of a service. */
function publicServices(overview, stacks) {
  const stackOf = (service) => {
    const candidates = stacks?.stacks.rows.filter(({ name }) => service.startsWith(`${name}_`)) ?? [];
    return candidates.map(({ name }) => name).sort().at(-1);
  };
  return (overview?.services ?? []).filter(({ name }) => (page.kind === "stack" ? stackOf(name) : name) === page.name);
}

function showTitle(stacks, details) {
  const [name, badge, facts] = byId("title").children;
  const stack = page.kind === "stack" && stacks?.stacks.rows.find((row) => row.name === page.name);
  const { activity } = details ?? {};
  setText(name, page.name);
  setBadge(badge, impactOn(`${page.kind}s`, page.name));
  setText(facts, inLine(activity && `${activity.author} is ${activity.verb} it now`, stack && stackInWords(stack)));
}

const revisionRow = {
  key: ({ number }) => number,
  create() {
    const heading = element("div", "heading", element("b"), element("span"), element("span", "author"), element("time", "facts muted"));
    return element("li", "", heading, element("ul", "changes"), element("p", "note"));
  },
  update({ children: [heading, changes, facts] }, revision) {
    const { number, outcome, author, at_ms, age_ms, restores, spared, commit, has_recovered, has_backup } = revision;
    const [title, badge, who, when] = heading.children;
    setText(title, String(number));
    setBadge(badge, TONES[outcome] ?? "off", outcome === "found" ? "changed by hand" : outcome);
    setText(who, author);
    setText(when, `${duration(age_ms)} ago`);
    setAttributes(when, { title: new Date(at_ms).toLocaleString("en-GB") });
    const exception = spared.length > 0 ? `, except for ${spared.join(", ")}` : "";
    const origin = [restores !== null && `rollback to revision ${restores}${exception}`, commit && `commit ${commit}`];
    setText(facts, inLine(...origin, has_recovered && "has recovered since", has_backup && "its data was backed up"));
    syncChildren(changes, revision.changes, {
      key: byPosition,
      create: () => element("li", "", element("span"), element("span", "muted")),
      update(line, { service, action, fields }) {
        setText(line.firstChild, withoutPrefix(service, page.name));
        setText(line.lastChild, ` ${ACTIONS[action] ?? action}${fields.length > 0 ? `: ${fields.join(", ")}` : ""}`);
      },
    });
  },
};
const drawRevisions = card("revisions", revisionRow, () => 3);

const drawVariables = card("variables", {
  key: ({ name }) => name,
  create: () => element("li", "heading", element("code", "name"), element("span", "facts muted")),
  update({ children: [title, origin] }, { name, deployed_from, stored_for }) {
    const keeper = stored_for === page.name ? "skep env" : `skep env for ${stored_for}`;
    setText(title, name);
    if (deployed_from === null) setText(origin, `in ${keeper}, not deployed`);
    else if (deployed_from !== "skep env") setText(origin, `from ${deployed_from}`);
    else setText(origin, stored_for === null ? "from skep env, removed since" : `from ${keeper}`);
  },
});
