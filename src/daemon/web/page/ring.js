// The managers as a ring and as a table. A dot flies only where a manager's count of received messages has grown.

import { byId, element, number, setAttributes, setText, svgElement, syncChildren } from "./dom.js";

const FLIGHT_MS = 650;
/** Of the messages between two frames that are further apart, only votes are worth playing. */
const LONGEST_GAP_MS = 3000;
const MAX_DOTS = 300;

/** Each counter with its style and its place in the order of the protocol. */
const MESSAGES = [
  { counter: "vote_request", style: "vote", radius: 8, stage: 0, isVote: true },
  { counter: "vote_granted", style: "vote reply", radius: 7, stage: 1, isVote: true },
  { counter: "vote_refused", style: "refusal reply", radius: 7, stage: 1, isVote: true },
  { counter: "snapshot", style: "snapshot", radius: 10, stage: 0 },
  { counter: "append", style: "append", radius: 6.5, stage: 0.25 },
  { counter: "append_reply", style: "append reply", radius: 5, stage: 1.25 },
  { counter: "heartbeat", style: "heartbeat", radius: 4.5, stage: 0 },
  { counter: "heartbeat_reply", style: "heartbeat reply", radius: 3.5, stage: 1 },
];

const reducedMotion = matchMedia("(prefers-reduced-motion: reduce)");
/** While an election is played in slow motion: its timer, and the frame to draw afterwards. */
let election = null;

/** Draws `frame`, and plays the messages that arrived since `previous`. */
export function showRing(frame, previous) {
  drawTable(frame);
  const traffic = reducedMotion.matches ? [] : trafficBetween(previous, frame);
  const votes = traffic.filter(({ message }) => message.isVote);
  if (election) {
    election.frame = frame;
    fly(frame, votes, 0);
  } else if (votes.length > 0) {
    // An election takes milliseconds. Its result is held back until its votes have arrived on the screen.
    const finish = () => {
      drawRing(election.frame, new Set());
      election = null;
    };
    election = { frame, timer: setTimeout(finish, 2 * FLIGHT_MS) };
    drawRing(frame, new Set(votes.map(({ from, to, message }) => (message.counter === "vote_request" ? from : to))));
    fly(frame, traffic, 2);
  } else {
    drawRing(frame, new Set());
    fly(frame, traffic, 0);
  }
}

export function stopAnimation() {
  clearTimeout(election?.timer);
  election = null;
  byId("messages").replaceChildren();
}

export function roleOf(manager) {
  return manager.view?.role ?? (manager.connected ? "silent" : "unreachable");
}

export const nameOf = (frame, id) => frame.managers.find((manager) => manager.id === id)?.name ?? "";

export const termOf = (frame) => frame.managers.find((manager) => manager.id === frame.here)?.view?.term;

function trafficBetween(previous, frame) {
  if (!previous) return [];
  const isRecent = frame.at_ms - previous.at_ms <= LONGEST_GAP_MS;
  return frame.managers.flatMap(({ id: to, view }) => {
    const before = previous.managers.find((manager) => manager.id === to)?.view;
    if (!view || !before) return [];
    return Object.entries(view.received).flatMap(([from, counts]) =>
      MESSAGES.map((message) => {
        const count = counts[message.counter] - (before.received[from]?.[message.counter] ?? 0);
        return { from, to, message, count };
      }).filter(({ message, count }) => count > 0 && (isRecent || message.isVote)),
    );
  });
}

const scaleOf = (frame) => Math.min(1, 1.85 / Math.sqrt(frame.managers.length));

function places(frame) {
  const count = frame.managers.length;
  const radius = count === 1 ? 0 : count === 3 ? 146 : 128;
  // An odd ring reaches further up than down.
  const shift = count % 2 === 1 ? (radius * (1 - Math.cos(Math.PI / count))) / 2 : 0;
  const place = ({ id }, position) => {
    const angle = (2 * Math.PI * position) / count - (count === 2 ? Math.PI / 2 : 0);
    return [id, { x: 1.28 * radius * Math.sin(angle), y: shift - radius * Math.cos(angle) }];
  };
  return new Map(frame.managers.map(place));
}

/** One dot for up to nine messages, and another for each further power of ten. */
function fly(frame, traffic, stagesOfVotes) {
  const [at, layer] = [places(frame), byId("messages")];
  for (const { from, to, message, count } of traffic) {
    if (!at.has(from) || layer.childElementCount >= MAX_DOTS) continue;
    const [start, end] = [at.get(from), at.get(to)];
    const length = Math.hypot(end.x - start.x, end.y - start.y);
    const [dx, dy] = [(end.x - start.x) / length, (end.y - start.y) / length];
    // From edge to edge, and each direction on its own side of the line.
    const path = [40 * scaleOf(frame), length - 40 * scaleOf(frame)].map((along) => ({
      transform: `translate(${start.x + along * dx - 7 * dy}px, ${start.y + along * dy + 7 * dx}px)`,
      opacity: 1,
    }));
    for (let dots = 0; 10 ** dots <= count && dots < 4; dots++) {
      const dot = layer.appendChild(svgElement("circle", { class: `dot ${message.style}`, r: message.radius }));
      const delay = (message.stage + (message.isVote ? 0 : stagesOfVotes) + dots / 8) * FLIGHT_MS;
      dot.animate(path, { duration: FLIGHT_MS, delay }).onfinish = () => dot.remove();
    }
  }
}

function drawRing(frame, candidates) {
  const isElection = candidates.size > 0;
  const role = (manager) =>
    candidates.has(manager.id) ? "candidate" : isElection && roleOf(manager) === "leader" ? "follower" : roleOf(manager);
  const [at, scale] = [places(frame), scaleOf(frame)];
  syncChildren(byId("members"), frame.managers, {
    key: (manager) => manager.id,
    create: createMember,
    update(group, manager) {
      const { x, y } = at.get(manager.id);
      setAttributes(group, { class: `member ${role(manager)}`, transform: `translate(${x} ${y}) scale(${scale})` });
      const [roleText, name, term] = group.querySelectorAll("text");
      setText(roleText, role(manager));
      setText(name, manager.name.length > 9 ? `${manager.name.slice(0, 3)}…${manager.name.slice(-5)}` : manager.name);
      setText(term, manager.view ? `term ${manager.view.term}` : "");
    },
  });
  drawLinks(frame, at, isElection ? null : frame.leader);
  const asking = [...candidates].map((id) => nameOf(frame, id)).join(" and ");
  const result = frame.leader ? `${nameOf(frame, frame.leader)} leads in term ${termOf(frame)}` : "no leader";
  setText(byId("caption"), isElection ? `election: votes asked by ${asking}` : result);
}

function createMember() {
  const corner = (radius, turn) => [Math.sin, Math.cos].map((part) => radius * part((turn * Math.PI) / 3));
  const hexagon = (style, radius) =>
    svgElement("polygon", { class: style, points: [0, 1, 2, 3, 4, 5].map((turn) => corner(radius, turn)).join(" ") });
  const line = (style, y) => svgElement("text", { class: style, y });
  return svgElement("g", {}, hexagon("halo", 60), hexagon("body", 52), line("small", -14), line("name", 6), line("small", 23));
}

function drawLinks(frame, at, leader) {
  const pairs = frame.managers.flatMap((one, position) => frame.managers.slice(0, position).map((other) => [one, other]));
  syncChildren(byId("links"), pairs, {
    key: ([one, other]) => one.id + other.id,
    create: () => svgElement("g", {}, svgElement("line"), svgElement("text")),
    update(group, pair) {
      const [start, end] = pair.map((manager) => at.get(manager.id));
      const follower = pair.some(({ id }) => id === leader) && pair.find(({ id }) => id !== leader);
      const style = pair.some((manager) => !manager.view) ? "broken" : follower ? "active" : "idle";
      setAttributes(group, { class: `link ${style}` });
      setAttributes(group.firstChild, { x1: start.x, y1: start.y, x2: end.x, y2: end.y });
      setAttributes(group.lastChild, { x: (start.x + end.x) / 2, y: (start.y + end.y) / 2 + 4 });
      setText(group.lastChild, style === "active" && frame.managers.length <= 3 ? roundTrip(follower, "") : "");
    },
  });
}

function drawTable(frame) {
  syncChildren(byId("managers"), frame.managers, {
    key: (manager) => manager.id,
    create: () => element("tr", "", element("th"), ...Array.from({ length: 5 }, () => element("td"))),
    update(row, manager) {
      const { name, view, matched } = manager;
      row.className = roleOf(manager);
      const texts = [name, roleOf(manager), ...[view?.term, view?.commit, matched].map(number), roundTrip(manager, "–")];
      texts.forEach((text, column) => setText(row.children[column], text));
    },
  });
}

function roundTrip({ rtt_us }, unknown) {
  return rtt_us == null ? unknown : `${(rtt_us / 1000).toFixed(rtt_us < 10_000 ? 2 : 0)} ms`;
}
