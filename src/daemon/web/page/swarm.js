// The services, and the nodes with their tasks.

import { byId, element, number, plural, setAttributes, setText, syncChildren } from "./dom.js";
import { byImpact, byName, impactOn, setBadge } from "./judgement.js";
import { openService } from "./service.js";

const PHASES = ["running", "complete", "starting", "stopping", "failing", "lost", "pending"];
const UPDATES = {
  updating: "updating",
  paused: "update paused",
  rollback_started: "rolling back",
  rollback_paused: "rollback paused",
  rollback_completed: "rolled back",
};

let latest = null;
/** The name of the service whose tasks are highlighted. */
let chosen = null;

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

export function showSwarm(swarm) {
  latest = swarm;
  const filter = byId("filter").value.trim().toLowerCase();
  const matches = ({ name }) => name.toLowerCase().includes(filter);
  if (!swarm.services.some(({ name }) => name === chosen)) chosen = null;
  drawServices(swarm, swarm.services.filter(matches).sort(byImpact("services")));
  drawNodes(swarm, swarm.nodes.filter(matches).sort(byImpact("nodes")));
  syncChildren(byId("phases"), PHASES, {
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

function drawServices(swarm, services) {
  syncChildren(byId("services"), services, { key: ({ id }) => id, create: createService, update: updateService });
  let note = "";
  if (swarm.service_count === 0) note = "There are no services yet. Create one with “skep service create”.";
  else if (swarm.services.length < swarm.service_count) note = partial(swarm.services.length, swarm.service_count);
  else if (services.length === 0) note = "No service matches the filter.";
  setText(byId("services-note"), note);
}

const partial = (listed, all) => `${number(listed)} of ${number(all)} are listed; those in trouble are preferred.`;

function createService({ name }) {
  const button = element("button", "name");
  button.onclick = () => {
    chosen = chosen === name ? null : name;
    if (chosen) openService(chosen);
    showSwarm(latest);
  };
  const heading = element("div", "heading", button, element("span"), element("span", "facts muted"), element("span", "count"));
  const update = element("label", "update", element("span"), element("progress"));
  return element("li", "", heading, element("div", "bar"), update, element("ul", "reasons"), element("p", "usage muted"));
}

function updateService(item, service) {
  const [heading, bar, update, reasons, figures] = item.children;
  const [button, badge, facts, count] = heading.children;
  const { name, mode, image, ports, restarts, running, completed, desired, up_to_date } = service;
  item.className = `service ${impactOn("services", name)}`;
  setBadge(badge, impactOn("services", name));
  setText(button, name);
  setAttributes(button, { "aria-pressed": chosen === name, title: "Highlight its tasks" });
  setText(facts, [mode, image, ...ports, ...(restarts > 0 ? [plural(restarts, "restart")] : [])].join(" · "));
  const runsToEnd = mode.endsWith("job") || completed > 0;
  setText(count, `${number(runsToEnd ? completed : running)} / ${number(desired)}${runsToEnd ? " done" : ""}`);
  drawBar(bar, service.tasks, desired);
  setText(figures, usageInWords("services", name));
  update.hidden = !(service.update in UPDATES);
  setText(update.firstChild, `${UPDATES[service.update] ?? "updated"}: ${number(up_to_date)} of ${number(desired)} up to date`);
  setAttributes(update.lastChild, { max: Math.max(desired, 1), value: up_to_date });
  syncChildren(reasons, service.reasons, {
    key: (_, position) => position,
    create: () => element("li", "", element("b"), element("span")),
    update(line, [tasks, text]) {
      setText(line.firstChild, tasks > 0 ? `${plural(tasks, "task")}: ` : "");
      setText(line.lastChild, text);
    },
  });
}

function drawNodes(swarm, nodes) {
  const groups = nodes.map(({ id, name, role, state, availability, tasks }) => {
    const trouble = [state, availability].filter((word) => word !== "ready" && word !== "active");
    const style = `${availability} ${impactOn("nodes", name)}`;
    return { id, name, tasks, style, machine: machines?.[id] ?? {}, facts: [role, ...trouble].join(" · ") };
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
  const tasks = [element("div", "tiles"), element("div", "bar"), element("p", "muted"), element("p", "usage muted")];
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
    update(tile, { name, service, phase }) {
      const dimmed = chosen !== null && chosen !== service ? " dimmed" : "";
      const label = `${name}: ${phase}`;
      setAttributes(tile, { class: `task ${phase}${dimmed}`, title: label, role: "img", "aria-label": label });
    },
  });
}

byId("filter").oninput = () => latest && showSwarm(latest);
