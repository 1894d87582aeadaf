// Keeps the recent frames of Raft, and lets the reader pause and step through them.

import { byId, clock, element, setAttributes, setText, syncChildren } from "./dom.js";
import { roleOf, showRing, stopAnimation } from "./ring.js";

/** Ten minutes. */
const MAX_FRAMES = 1200;

const frames = [];
let events = [];
/** The position of the frame shown; `null` while live. */
let paused = null;

export function record({ events: latest, ...frame }) {
  const previous = frames.at(-1);
  if (previous?.at_ms === frame.at_ms) return;
  events = latest;
  frames.push(frame);
  if (frames.length > MAX_FRAMES) {
    frames.shift();
    if (paused === 0) showRing(frames[0]);
    else if (paused !== null) paused -= 1;
  }
  if (paused === null) showRing(frame, previous);
  drawControls();
  drawEvents();
}

/** Shows the frame at `position` with the messages that led to it, or goes live for `null`. */
function seek(position) {
  const shown = position ?? frames.length - 1;
  paused = position;
  stopAnimation();
  showRing(frames[shown], frames[shown - 1]);
  drawControls();
  drawEvents();
  byId("events").scrollTop = byId("events").querySelector("li:not(.later)")?.offsetTop ?? 0;
}

/** Seeks the nearest frame in `direction` in which more happened than heartbeats. */
function step(direction) {
  const summary = (frame) => frame.managers.map((it) => [roleOf(it), it.view?.term, it.view?.commit]).join();
  const isInside = (position) => position > 0 && position < frames.length - 1;
  let position = (paused ?? frames.length - 1) + direction;
  while (isInside(position) && summary(frames[position]) === summary(frames[position - 1])) position += direction;
  seek(Math.max(0, Math.min(position, frames.length - 1)));
}

function drawControls() {
  const [shown, slider] = [paused ?? frames.length - 1, byId("position")];
  const moment = paused === null ? "live" : clock(frames[shown].at_ms);
  setAttributes(slider, { max: frames.length - 1, "aria-valuetext": moment });
  slider.value = shown;
  setText(byId("moment"), moment);
  setText(byId("pause"), paused === null ? "Pause" : "Go live");
  byId("raft").classList.toggle("paused", paused !== null);
  const changes = [...frames.keys()].filter((it) => it > 0 && frames[it].leader !== frames[it - 1].leader);
  syncChildren(byId("marks"), changes, {
    key: (position) => frames[position].at_ms,
    create: () => element("i"),
    update: (mark, position) => mark.style.setProperty("left", `${(100 * position) / (frames.length - 1)}%`),
  });
}

function drawEvents() {
  syncChildren(byId("events"), events.toReversed(), {
    // Times vary by a millisecond from frame to frame, so they are no part of the key.
    key: ({ manager, text }) => `${manager} ${text}`,
    create: () => element("li", "", element("button", "", element("time"), element("b"), element("span"))),
    update(item, event) {
      const [button, position] = [item.firstChild, frames.findIndex((frame) => frame.at_ms >= event.at_ms)];
      setAttributes(item, { "data-kind": event.kind });
      item.classList.toggle("later", paused !== null && position > paused);
      [clock(event.at_ms), event.manager, event.text].forEach((text, part) => setText(button.children[part], text));
      // The page has no frames from before it was opened.
      button.disabled = position <= 0;
      button.onclick = () => seek(frames.findIndex((frame) => frame.at_ms >= event.at_ms));
    },
  });
}

byId("back").onclick = () => step(-1);
byId("forward").onclick = () => step(1);
byId("pause").onclick = () => seek(paused === null ? frames.length - 1 : null);
byId("position").oninput = (event) => seek(event.target.valueAsNumber);
