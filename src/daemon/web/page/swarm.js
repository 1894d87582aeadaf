// The services, and the nodes with their tasks.

import { byId, byPosition, duration, element, inLine, number, plural } from "./dom.js";
import { setAttributes, setProse, setText, syncChildren } from "./dom.js";
import { countInWords } from "./glance.js";
import { byImpact, byName, impactOn, isAbsentManager, isLost, setBadge } from "./judgement.js";
import { openLog } from "./log.js";
import { addressOf } from "./pages.js";

const PHASES = ["running", "complete", "starting", "stopping", "failing", "lost", "pending"];
const UPDATES = {
  updating: "updating",
  paused: "update paused",
  rollback_started: "rolling back",
  rollback_paused: "rollback paused",
  rollback_completed: "rolled back",
};

/** What the tasks of each service and node use, by name; `null` while that is not known. */
let usage = null;
/** The memory and the disk of each node, by id; `null` while they are not known. */
let machines = null;

export function setUsage(ofTasks, ofMachines) {
  usage = ofTasks;
  machines = ofMachines;
}

function capacityInWords(capacity) {
  if (!capacity) return "–";
  const gib = (bytes) => number(Number((bytes / 2 ** 30).toFixed(bytes < 10 * 2 ** 30 ? 1 : 0)));
  return `${gib(capacity.total_bytes - capacity.free_bytes)} of ${gib(capacity.total_bytes)}\u00a0GiB`;
}

/** `kind` is `services` or `nodes`. */
function usageInWords(kind, name) {
  if (!usage || !Object.hasOwn(usage[kind], name)) return "";
  const { cpu_percent, memory_bytes, memory_limit_bytes, unknown } = usage[kind][name];
  const mib = (bytes) => number(Math.ceil(bytes / 2 ** 20));
  const limit = memory_limit_bytes === null ? "" : ` of ${mib(memory_limit_bytes)}`;
  const parts = [
    cpu_percent !== null && `${cpu_percent.toFixed(1)}\u00a0% CPU`,
    memory_bytes !== null && `${mib(memory_bytes)}${limit}\u00a0MiB`,
    unknown > 0 && `no figures for ${plural(unknown, "task")}`,
  ];
  return parts.filter(Boolean).join(" · ");
}

function matchesFilter({ name }) {
  return name.toLowerCase().includes(byId("filter").value.trim().toLowerCase());
}

/** Shows the page of all services. `swarm` is `null` while it is not known. */
export function showSwarmServices(swarm) {
  drawPhases(swarm);
  if (!swarm) return showServices(null);
  const services = swarm.services.filter(matchesFilter).sort(byImpact("services"));
  let note = "";
  if (swarm.service_count === 0) note = "There are no services yet.";
  else if (swarm.services.length < swarm.service_count) note = partial(swarm.services.length, swarm.service_count);
  else if (services.length === 0) note = "No service matches the filter.";
  showServices(services, { note });
}

export function showNodes(swarm) {
  drawPhases(swarm);
  byId("machines").hidden = !swarm;
  if (swarm) drawNodes(swarm, swarm.nodes.filter(matchesFilter).sort(byImpact("nodes")));
}

function drawPhases(swarm) {
  byId("toolbar").hidden = !swarm;
  syncChildren(byId("phases"), swarm ? PHASES : [], {
    key: (phase) => phase,
    create: (phase) => element("li", "", element("i", `task ${phase}`), element("span")),
    update(item, phase) {
      item.classList.toggle("none", swarm.tasks[phase] === 0);
      setText(item.lastChild, `${number(swarm.tasks[phase])} ${phase}`);
    },
  });
}

const total = (counts) => PHASES.reduce((sum, phase) => sum + counts[phase], 0);
const present = (counts) => PHASES.filter((phase) => counts[phase] > 0);
const inWords = (counts) => present(counts).map((phase) => `${number(counts[phase])}\u00a0${phase}`).join(", ") || "no tasks";

/** The bar is as long as `whole` tasks, or as all that there are. */
function drawBar(bar, counts, whole = 0) {
  setAttributes(bar, { role: "img", "aria-label": inWords(counts), title: inWords(counts) });
  syncChildren(bar, present(counts), {
    key: (phase) => phase,
    create: (phase) => element("i", phase),
    update: (part, phase) => part.style.setProperty("width", `${(100 * counts[phase]) / Math.max(whole, total(counts))}%`),
  });
}

/** Hides the card for `null`. `hasLog` says whether the page has the log of these services. */
export function showServices(services, { note = "", hasLog = false } = {}) {
  byId("workloads").hidden = services === null;
  const update = (item, service) => updateService(item, service, hasLog);
  syncChildren(byId("services"), services ?? [], { key: ({ name }) => name, create: createService, update });
  setText(byId("services-note"), note);
}

const partial = (listed, all) => `${number(listed)} of ${number(all)} are listed; those in trouble are preferred.`;

function createService({ name }) {
  const link = element("a", "name", name);
  link.href = addressOf("service", name);
  const toLog = element("button", "link", "Log");
  toLog.onclick = () => openLog(name);
  const heading = element("div", "heading", link, element("span"), element("span", "facts muted"), toLog, element("span", "count"));
  const update = element("label", "update", element("span"), element("progress"));
  const ended = element("details", "ended", element("summary", "muted"), element("ul", "tasks"));
  const tasks = [element("ul", "tasks"), ended];
  return element("li", "", heading, element("div", "bar"), update, element("ul", "reasons"), element("p", "note"), ...tasks);
}

/** On the page of a stack, a service has `taskRows` and `why` too, and may lack the fields of the overview. */
function updateService(item, service, hasLog) {
  const [heading, bar, update, reasons, figures, liveTasks, endedTasks] = item.children;
  const [, badge, facts, toLog, count] = heading.children;
  const { name, mode, image, ports = [], restarts, desired, up_to_date } = service;
  item.className = `service ${impactOn("services", name)}`;
  setBadge(badge, impactOn("services", name));
  setText(facts, inLine(mode !== "replicated" && mode, image, ...ports));
  toLog.hidden = !hasLog;
  setText(count, countInWords(service));
  bar.hidden = !service.tasks;
  if (service.tasks) drawBar(bar, service.tasks, desired);
  setText(figures, inLine(usageInWords("services", name), restarts > 0 && plural(restarts, "restart")));
  update.hidden = !(service.update in UPDATES);
  setText(update.firstChild, `${UPDATES[service.update] ?? "updated"}: ${number(up_to_date)} of ${number(desired)} up to date`);
  setAttributes(update.lastChild, { max: Math.max(desired, 1), value: up_to_date ?? 0 });
  syncChildren(reasons, service.why?.reasons.map(({ count, text }) => [count, text]) ?? service.reasons ?? [], {
    key: byPosition,
    create: () => element("li", "", element("b"), element("span")),
    update(line, [tasks, text]) {
      setText(line.firstChild, tasks > 0 ? `${plural(tasks, "task")}: ` : "");
      setProse(line.lastChild, text);
    },
  });
  drawTasks(liveTasks, endedTasks, service);
}

function drawTasks(liveList, details, { taskRows = [], task_count = 0 }) {
  const live = taskRows.filter((task) => !task.has_ended).sort(byName);
  const ended = taskRows.filter((task) => task.has_ended);
  const unlisted = task_count - taskRows.length;
  syncChildren(liveList, live, taskRow);
  syncChildren(details.lastChild, ended, taskRow);
  details.hidden = ended.length + unlisted === 0;
  const counts = [ended.length > 0 && plural(ended.length, "earlier task"), unlisted > 0 && `${number(unlisted)} more are not listed`];
  setText(details.firstChild, inLine(...counts));
}

const taskRow = {
  key: byPosition,
  create: () => element("li", "", element("span"), element("span", "muted"), element("span"), element("p", "detail")),
  update({ children: [title, place, condition, reason] }, { name, node, node_key, state, has_ended, age_ms, error }) {
    setText(title, name);
    setText(place, node);
    if (has_ended) setText(condition, `${state} ${duration(age_ms)} ago`);
    else if (isLost(node, node_key)) setText(condition, `was ${state} when its node last answered`);
    else setText(condition, `${state} for ${duration(age_ms)}`);
    setText(reason, error);
  },
};

function drawNodes(swarm, nodes) {
  const groups = nodes.map(({ id, name, role, state, availability, tasks }) => {
    const trouble = [isAbsentManager(name) ? "unreachable" : state, availability].filter((word) => word !== "ready" && word !== "active");
    const style = `${availability} ${impactOn("nodes", name)}`;
    return { id, name, tasks, style, machine: machines?.[id], facts: [role, ...trouble].join(" · ") };
  });
  const unlisted = swarm.node_count - swarm.nodes.length;
  if (unlisted > 0) {
    const tasks = { counts: swarm.elsewhere, tiles: [] };
    groups.unshift({ id: "others", name: plural(unlisted, "other node"), tasks, style: "wide", facts: "" });
  }
  if (total(swarm.unassigned.counts) > 0) {
    groups.unshift({ id: "none", name: "Without a node", tasks: swarm.unassigned, style: "wide waiting", facts: "" });
  }
  syncChildren(byId("nodes"), groups, { key: ({ id }) => id, create: createNode, update: updateNode });
  const note = nodes.length === 0 ? "No node matches the filter." : "";
  setText(byId("nodes-note"), unlisted > 0 ? partial(swarm.nodes.length, swarm.node_count) : note);
}

function createNode() {
  const heading = element("div", "heading", element("b", "name"), element("span", "facts muted"));
  const machine = element("dl", "machine", element("dt", "muted", "Memory"), element("dd"), element("dt", "muted", "Disk"), element("dd"));
  const tasks = [element("div", "tiles"), element("div", "bar"), element("p", "muted"), element("p", "note")];
  return element("li", "", heading, machine, ...tasks);
}

function updateNode(item, { name, facts, style, machine, tasks: { counts, tiles } }) {
  const [heading, capacities, comb, bar, words, figures] = item.children;
  const [memory, disk] = capacities.querySelectorAll("dd");
  capacities.hidden = !machine;
  setText(memory, capacityInWords(machine?.memory));
  setText(disk, capacityInWords(machine?.disk));
  item.className = `node ${style}`;
  setText(heading.firstChild, name);
  setText(heading.lastChild, facts);
  setText(words, inWords(counts));
  setText(figures, usageInWords("nodes", name));
  bar.hidden = tiles.length === total(counts);
  drawBar(bar, counts);
  const named = tiles.map((tile) => ({ ...tile, name: tile.service + (tile.slot === null ? "" : `.${tile.slot}`) }));
  syncChildren(comb, named.sort(byName), {
    key: ({ id }) => id,
    create: () => element("i"),
    update(tile, { name, phase }) {
      const label = `${name}: ${phase}`;
      setAttributes(tile, { class: `task ${phase}`, title: label, role: "img", "aria-label": label });
    },
  });
}
