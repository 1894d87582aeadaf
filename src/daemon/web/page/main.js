// Polls the documents that the current page needs and the reader may have, and shows the judgement or why there is none.

import { byId, clock, inLine, keyRefusal, read, setText, showOnly } from "./dom.js";
import { showBackups, showEvents, showFindings, showStacks } from "./glance.js";
import { judgement, setJudgement, showTotals } from "./judgement.js";
import { openPage, page } from "./pages.js";
import { nameOf } from "./ring.js";
import { showSites } from "./routes.js";
import { hideSubject, showSubject } from "./stack.js";
import { setUsage, showNodes, showServices, showSwarmServices } from "./swarm.js";
import { record } from "./timeline.js";

const TICK_MS = 250;
/** The ring of managers is animated from frames that are this far apart. */
const FRAME_PAUSE_MS = 400;
const TIMEOUT_MS = 35_000;
const OF_SUBJECT = ["stack", "service"];

/**
 * Describes a document. It is read only on `pages`, and only if the reader has `part`, as `ui/access.json` says.
 * `latest` is the last one that was read, and the `error` says why the last attempts have failed.
 */
const source = (name, pauseMs, options) => ({ name, pauseMs, latest: null, error: null, failures: 0, dueMs: 0, ...options });

const access = source("access", 3000);
const ring = source("raft", 2000, { timeoutMs: 5000, onRead: record });
const judged = source("judgement", 1000, { onRead: noteArrival });
const swarm = source("swarm", 1000, { part: "figures", title: "Services and nodes" });
const stacks = source("stacks", 3000, { title: "Stacks" });
const events = source("events", 3000, { pages: ["home", "events"], title: "Events" });
const routes = source("routes", 3000, { pages: ["home", ...OF_SUBJECT], part: "figures" });
const usage = source("usage", 3000, { pages: ["services", "nodes", ...OF_SUBJECT] });
const machines = source("machines", 3000, { pages: ["nodes"], part: "machines" });
const details = source("stack", 2000, { pages: OF_SUBJECT, part: "details" });
const SOURCES = [access, ring, judged, swarm, stacks, events, routes, usage, machines, details];

/** Holds the manager's time of the last judgement, and the browser's time at which it first came. */
let arrival = null;
/** Holds what the lists were last drawn from. */
let drawn = [];

const has = (part) => access.latest?.parts.includes(part) ?? false;
const isWanted = ({ pages, part }) => (!pages || pages.includes(page.kind)) && (!part || has(part));
const pathOf = (source) => `ui/${source.name}.json${source === details ? `?${page.query}` : ""}`;

/** Each document has one request at a time, and none while the tab is hidden. */
function pollDue() {
  if (document.hidden || keyRefusal) return;
  for (const source of SOURCES) {
    if (isWanted(source) && !source.isBusy && source.dueMs <= performance.now()) poll(source);
  }
}

async function poll(source) {
  const path = pathOf(source);
  source.isBusy = true;
  const { latest, error } = await read(path, source.timeoutMs ?? TIMEOUT_MS).then(
    (latest) => ({ latest }),
    (error) => ({ error }),
  );
  source.isBusy = false;
  // The reader may have gone on to another stack.
  if (path !== pathOf(source)) return;
  source.dueMs = performance.now() + (source === ring && page.kind === "nodes" ? FRAME_PAUSE_MS : source.pauseMs);
  if (!error) {
    Object.assign(source, { latest, error: null, failures: 0 });
    source.onRead?.(latest);
  } else if (++source.failures > 1) {
    source.error = error;
    if (error.isMissing) source.latest = null;
  } else {
    // A busy node drops a request now and then, so the first failure is only repeated.
    source.dueMs = 0;
  }
  showStatus();
}

function noteArrival({ at_ms }) {
  if (arrival?.at_ms !== at_ms) arrival = { at_ms, localMs: Date.now() };
}

/** Returns why the judgement cannot be relied on, as the style and the words of the headline and the text of the banner. */
function doubt() {
  const frame = ring.latest;
  const { message, isSilent, hasCommandEnded } = ring.error ?? {};
  const asOf = frame ? `This is the state at ${clock(frame.at_ms)}.` : "";
  if (hasCommandEnded) {
    return ["unknown", "Command ended", `“skep ui” has ended. ${asOf} Run it again, and open the address that it prints.`];
  }
  if (!frame && ring.error) return ["down", "Unavailable", `The page needs a running manager, but ${message}.`];
  if (!frame) return ["unknown", "Connecting", ""];
  if (isSilent) {
    const next = "The page keeps trying; another manager may serve it too.";
    return ["down", "Manager gone", `Lost ${nameOf(frame, frame.here)}: ${message}. ${asOf} ${next}`];
  }
  if (ring.error) return ["down", "Unavailable", `The swarm cannot be read: ${message}. ${asOf}`];
  if (frame.alarms.length > 0) return ["down", "Alarm", frame.alarms.join("; ")];
  if (judged.error) return ["unknown", "Out of date", `Sites and findings cannot be read: ${judged.error.message}.`];
  if (!judged.latest) return ["unknown", "Connecting", ""];
  // A manager that hangs keeps serving its last document. Each difference is taken on one clock.
  const ageMs = Math.max(frame.at_ms - arrival.at_ms, Date.now() - arrival.localMs);
  if (ageMs > judged.latest.valid_ms) return ["unknown", "Out of date", `This is the state at ${clock(arrival.at_ms)}.`];
  return null;
}

/** Every page shows this finding, because it puts all else in doubt. */
const lostMajority = () => judged.latest?.findings.find(({ cause }) => cause === "majority-lost");

/** A list that cannot be read takes the green away, but hides no failure. */
function summary() {
  const { tone, headline } = judged.latest;
  const majority = lostMajority();
  if (majority) return [tone, "No leader", `${majority.summary}. The states of tasks and nodes may be out of date.`];
  const failed = SOURCES.find((source) => source.title && source.error && isWanted(source));
  if (!failed) return [tone, headline, ""];
  const banner = `${failed.title} cannot be read: ${failed.error.message}.`;
  return tone === "up" ? ["unknown", "Out of date", banner] : [tone, headline, banner];
}

const readable = (source) => (source.error || !isWanted(source) ? null : source.latest);

function showLists(isCurrent) {
  const inputs = [isCurrent, page, details.error, ...SOURCES.filter((source) => source !== ring).map(readable)];
  if (inputs.every((input, position) => input === drawn[position])) return;
  drawn = inputs;
  setJudgement(judged.latest, isCurrent);
  setUsage(readable(usage), readable(machines));
  byId("to-backups").hidden = !stacks.latest?.backups;
  const notice = showPage(has("figures") ? swarm.latest : null);
  setText(byId("notice"), notice || "");
  byId("notice").hidden = !notice;
}

/** Returns a sentence if the page would otherwise be empty. */
function showPage(overview) {
  if (page.name !== undefined) {
    const documents = { overview, stacks: readable(stacks), traffic: readable(routes), details: details.latest };
    return showSubject(documents, has) ?? (details.error && `This ${page.kind} cannot be read: ${details.error.message}.`);
  }
  hideSubject();
  switch (page.kind) {
    case "services":
      showSwarmServices(overview);
      return null;
    case "nodes":
      showNodes(overview);
      return null;
    case "backups":
      showBackups(stacks.latest?.backups);
      if (!stacks.latest || stacks.latest.backups) return null;
      return has("backups") ? "Backups are off." : "Only an admin sees the list of backups.";
    case "events":
      showEvents(readable(events));
      return readable(events)?.length === 0 && "There are no events yet.";
    default:
      return showHome(overview);
  }
}

function showHome(overview) {
  showTotals(readable(swarm));
  showFindings(judgement?.findings, judgement?.finding_count);
  showSites(judgement?.sites, judgement?.site_count, readable(routes));
  showEvents(readable(events));
  showStacks(readable(stacks));
  // A visitor without a login gets no row for the services outside stacks.
  const hasNoRows = stacks.latest !== null && byId("stacks").hidden;
  showServices(hasNoRows && overview?.service_count > 0 ? overview.services : null);
  return hasNoRows && !overview?.service_count && "Nothing is deployed yet. Run “skep up” beside a Compose file.";
}

function showStatus() {
  if (keyRefusal) return endAccess();
  const reason = doubt();
  const [style, words, banner] = reason ?? summary();
  byId("status").className = `pill ${style}`;
  setText(byId("status"), words);
  setText(byId("banner"), banner);
  byId("banner").hidden = banner === "";
  document.body.classList.toggle("gone", ring.error !== null);
  document.body.classList.toggle("stale", reason !== null || swarm.error !== null || lostMajority() !== undefined);
  document.querySelector("main").hidden = !ring.latest;
  const here = ring.latest && nameOf(ring.latest, ring.latest.here);
  document.title = inLine(words, page.name, here, "skep");
  const { user, role } = access.latest ?? {};
  if (ring.latest) setText(byId("origin"), inLine(user ? `${user}, ${role}` : role, `${ring.latest.version} on ${here}`));
  showLists(reason === null);
}

function endAccess() {
  if (document.body.classList.contains("cleared")) return;
  hideSubject();
  showOnly("Access ended", `Your access has ended: ${keyRefusal}. With a new key, run “skep ui” again.`);
}

function navigate() {
  if (keyRefusal) return;
  openPage();
  Object.assign(details, { latest: null, error: null, failures: 0, dueMs: 0 });
  pollDue();
  showStatus();
}

navigate();
addEventListener("hashchange", navigate);
setInterval(pollDue, TICK_MS);
// The judgement also ages while requests hang, and while the tab is hidden.
setInterval(showStatus, 1000);
document.addEventListener("visibilitychange", showStatus);
byId("filter").oninput = () => {
  drawn = [];
  showStatus();
};
