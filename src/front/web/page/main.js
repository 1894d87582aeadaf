// Polls the node that served the page, and says when it has no leader or is gone.

import { byId, clock, duration, plural, setText } from "./dom.js";
import { showAlerts, showStacks } from "./glance.js";
import { nameOf } from "./ring.js";
import { showRoutes } from "./routes.js";
import { showSwarm, showTotals, showUsage } from "./swarm.js";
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
const alerts = { latest: null, error: null, failures: 0 };
const stacks = { latest: null, error: null, failures: 0 };
const routes = { latest: null, error: null, failures: 0 };

/** Rejects with a sentence for the banner. */
async function read(path, timeoutMs) {
  let response, text;
  try {
    response = await fetch(path, { signal: AbortSignal.timeout(timeoutMs) });
    text = await response.text();
  } catch {
    throw new Error("the node does not answer");
  }
  const isJson = response.headers.get("Content-Type") === "application/json";
  if (response.ok && isJson) return JSON.parse(text);
  throw new Error(isJson ? JSON.parse(text).error : `the node is ${text.trim().slice(0, 200) || "busy"}`);
}

/** One request at a time, and none while the tab is hidden. */
async function poll(source, path, pauseMs, timeoutMs, show) {
  try {
    if (document.hidden) return;
    await read(path, timeoutMs).then(
      (latest) => {
        Object.assign(source, { latest, error: null, failures: 0 });
        show(latest);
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

/** The style and the words of the pill, and the text of the banner. */
function condition() {
  const frame = ring.latest;
  if (!frame) return ring.error && ["bad", "Unavailable", `The page needs a running manager, but ${ring.error}.`];
  const here = nameOf(frame, frame.here);
  if (ring.error) {
    const next = "The page keeps trying; another manager may serve it too.";
    return ["bad", "Manager gone", `Lost ${here}: ${ring.error}. This is the state at ${clock(frame.at_ms)}. ${next}`];
  }
  const voters = frame.managers.filter((manager) => manager.votes);
  const [reachable, needed] = [voters.filter((manager) => manager.connected).length, Math.floor(voters.length / 2) + 1];
  if (!frame.leader) {
    const quorum = `It reaches ${reachable} of ${voters.length} managers, and an election needs ${needed}.`;
    const effect = "Tasks keep running, but nothing is scheduled and their states here may be out of date.";
    return ["bad", "No leader", `${here} has had no leader for ${duration(frame.leaderless_ms)}. ${quorum} ${effect}`];
  }
  if (frame.alarms.length > 0) return ["bad", "Alarm", frame.alarms.join("; ")];
  if (swarm.error) return ["warning", "Out of date", `Services and nodes cannot be read: ${swarm.error}.`];
  if (alerts.error) return ["warning", "Out of date", `Alerts cannot be read: ${alerts.error}.`];
  if (alerts.latest?.length > 0) return ["bad", plural(alerts.latest.length, "alert"), ""];
  return reachable < voters.length ? ["warning", "Managers missing", ""] : ["good", "Live", ""];
}

function showStatus() {
  if (usage.error && usage.latest) showUsage((usage.latest = null));
  if (routes.error && routes.latest) showRoutes((routes.latest = null));
  if (stacks.error && stacks.latest) showStacks((stacks.latest = null));
  const [style, words, banner] = condition() ?? ["", "Connecting", ""];
  byId("status").className = `pill ${style}`;
  setText(byId("status"), words);
  setText(byId("banner"), banner);
  byId("banner").hidden = banner === "";
  document.body.classList.toggle("gone", ring.error !== null);
  document.querySelector("main").hidden = !ring.latest;
  if (ring.latest) {
    const here = nameOf(ring.latest, ring.latest.here);
    document.title = style === "bad" ? `${words} · ${here} · skep` : `${here} · skep`;
    setText(byId("origin"), `${ring.latest.version} on ${here}`);
    showTotals(ring.latest, swarm.latest);
  }
}

poll(ring, "ui/raft.json", RING_PAUSE_MS, RING_TIMEOUT_MS, record);
poll(swarm, "ui/swarm.json", SWARM_PAUSE_MS, SWARM_TIMEOUT_MS, showSwarm);
poll(alerts, "ui/alerts.json", USAGE_PAUSE_MS, SWARM_TIMEOUT_MS, showAlerts);
poll(stacks, "ui/stacks.json", USAGE_PAUSE_MS, SWARM_TIMEOUT_MS, showStacks);
poll(usage, "ui/usage.json", USAGE_PAUSE_MS, SWARM_TIMEOUT_MS, showUsage);
poll(routes, "ui/routes.json", USAGE_PAUSE_MS, SWARM_TIMEOUT_MS, showRoutes);
