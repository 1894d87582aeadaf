// Polls the node that served the page, and shows its judgement, or why there is no current one.

import { byId, clock, duration, read, setText } from "./dom.js";
import { showEvents, showFindings, showStacks } from "./glance.js";
import { setJudgement, showTotals } from "./judgement.js";
import { nameOf } from "./ring.js";
import { showSites } from "./routes.js";
import { showChoices } from "./service.js";
import { setUsage, showSwarm } from "./swarm.js";
import { record } from "./timeline.js";

const RING_PAUSE_MS = 500;
const SWARM_PAUSE_MS = 1000;
const USAGE_PAUSE_MS = 3000;
const RING_TIMEOUT_MS = 5000;
const SWARM_TIMEOUT_MS = 35_000;

/** The last documents that were read, and why the last attempt failed. */
const ring = { latest: null, error: null, failures: 0 };
const swarm = { latest: null, error: null, failures: 0 };
const usage = { latest: null, error: null, failures: 0 };
const judged = { latest: null, error: null, failures: 0 };
const events = { latest: null, error: null, failures: 0 };
const machines = { latest: null, error: null, failures: 0 };
const stacks = { latest: null, error: null, failures: 0 };
const routes = { latest: null, error: null, failures: 0 };

/** Holds the manager's time of the last judgement, and the browser's time at which it first came. */
let arrival = null;
/** Holds what the lists were last drawn from. */
let drawn = [];

/** One request at a time, and none while the tab is hidden. */
async function poll(source, path, pauseMs, timeoutMs, show) {
  try {
    if (document.hidden) return;
    await read(path, timeoutMs).then(
      (latest) => {
        Object.assign(source, { latest, error: null, failures: 0 });
        show?.(latest);
      },
      (error) => {
        // A busy node drops a request now and then.
        if (++source.failures > 1) source.error = error.message;
      },
    );
    showStatus();
  } finally {
    setTimeout(poll, pauseMs, source, path, pauseMs, timeoutMs, show);
  }
}

function noteArrival({ at_ms }) {
  if (arrival?.at_ms !== at_ms) arrival = { at_ms, localMs: Date.now() };
}

/** Returns why the judgement cannot be relied on, as the style and the words of the headline and the text of the banner. */
function doubt() {
  const frame = ring.latest;
  if (!frame && ring.error) return ["down", "Unavailable", `The page needs a running manager, but ${ring.error}.`];
  if (!frame) return ["unknown", "Connecting", ""];
  const here = nameOf(frame, frame.here);
  if (ring.error) {
    const next = "The page keeps trying; another manager may serve it too.";
    return ["down", "Manager gone", `Lost ${here}: ${ring.error}. This is the state at ${clock(frame.at_ms)}. ${next}`];
  }
  const voters = frame.managers.filter((manager) => manager.votes);
  const [reachable, needed] = [voters.filter((manager) => manager.connected).length, Math.floor(voters.length / 2) + 1];
  if (!frame.leader) {
    const quorum = `It reaches ${reachable} of ${voters.length} managers, and an election needs ${needed}.`;
    const effect = "Tasks keep running, but nothing is scheduled and their states here may be out of date.";
    return ["down", "No leader", `${here} has had no leader for ${duration(frame.leaderless_ms)}. ${quorum} ${effect}`];
  }
  if (frame.alarms.length > 0) return ["down", "Alarm", frame.alarms.join("; ")];
  if (judged.error) return ["unknown", "Out of date", `Sites and findings cannot be read: ${judged.error}.`];
  if (!judged.latest) return ["unknown", "Connecting", ""];
  // A manager that hangs keeps serving its last document. Each difference is taken on one clock.
  const ageMs = Math.max(frame.at_ms - arrival.at_ms, Date.now() - arrival.localMs);
  if (ageMs > judged.latest.valid_ms) return ["unknown", "Out of date", `This is the state at ${clock(arrival.at_ms)}.`];
  return null;
}

/** A list that cannot be read takes the green away, but hides no failure. */
function verdict() {
  const { tone, headline } = judged.latest;
  const lists = [["Services and nodes", swarm], ["Stacks", stacks], ["Events", events]];
  const [name, source] = lists.find(([, { error }]) => error) ?? [];
  if (!source) return [tone, headline, ""];
  const banner = `${name} cannot be read: ${source.error}.`;
  return tone === "up" ? ["unknown", "Out of date", banner] : [tone, headline, banner];
}

const readable = (source) => (source.error ? null : source.latest);

function showLists(isCurrent) {
  const inputs = [isCurrent, ...[judged, swarm, stacks, routes, events, usage, machines].map(readable)];
  if (inputs.every((input, position) => input === drawn[position])) return;
  drawn = inputs;
  setJudgement(judged.latest, isCurrent);
  showTotals(readable(swarm));
  showSites(readable(routes));
  showFindings();
  showStacks(readable(stacks));
  showEvents(readable(events));
  setUsage(readable(usage), readable(machines));
  if (swarm.latest) showSwarm(swarm.latest);
  if (judged.latest) showChoices(judged.latest.sites, swarm.latest?.services ?? []);
}

function showStatus() {
  const reason = doubt();
  const [style, words, banner] = reason ?? verdict();
  byId("status").className = `pill ${style}`;
  setText(byId("status"), words);
  setText(byId("banner"), banner);
  byId("banner").hidden = banner === "";
  document.body.classList.toggle("gone", ring.error !== null);
  document.body.classList.toggle("stale", reason !== null || swarm.error !== null);
  document.querySelector("main").hidden = !ring.latest;
  const here = ring.latest && nameOf(ring.latest, ring.latest.here);
  document.title = [words, here, "skep"].filter(Boolean).join(" · ");
  if (ring.latest) setText(byId("origin"), `${ring.latest.version} on ${here}`);
  showLists(reason === null);
}

poll(ring, "ui/raft.json", RING_PAUSE_MS, RING_TIMEOUT_MS, record);
poll(judged, "ui/judgement.json", SWARM_PAUSE_MS, SWARM_TIMEOUT_MS, noteArrival);
poll(swarm, "ui/swarm.json", SWARM_PAUSE_MS, SWARM_TIMEOUT_MS);
poll(stacks, "ui/stacks.json", USAGE_PAUSE_MS, SWARM_TIMEOUT_MS);
poll(events, "ui/events.json", USAGE_PAUSE_MS, SWARM_TIMEOUT_MS);
poll(usage, "ui/usage.json", USAGE_PAUSE_MS, SWARM_TIMEOUT_MS);
poll(routes, "ui/routes.json", USAGE_PAUSE_MS, SWARM_TIMEOUT_MS);
poll(machines, "ui/machines.json", USAGE_PAUSE_MS, SWARM_TIMEOUT_MS);

// The judgement also ages while requests hang, and while the tab is hidden.
setInterval(showStatus, SWARM_PAUSE_MS);
document.addEventListener("visibilitychange", showStatus);
