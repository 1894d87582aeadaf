// Draws one figure over time. A step whose figures are lost, on any node, is a shaded gap in the curve.

import { clock, day, element, isToday, number, setAttributes, setText, svgElement, syncChildren, timeOfDay } from "./dom.js";

/** The labels of two deploys are at least this far apart, in percent of the width. */
const LABEL_DISTANCE = 14;

export function createPlot({ title, color }) {
  const paths = ["gaps", "area", "partial", "curve"].map((style) => svgElement("path", { class: style }));
  const drawing = svgElement("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none", role: "img" }, ...paths, svgElement("g"));
  const caption = element("figcaption", "", element("span", "", title), element("b"));
  const axis = element("p", "axis", element("span"), element("span"), element("span"));
  const figure = element("figure", "plot", caption, element("p", "top"), drawing, element("p", "labels"), axis);
  figure.style.setProperty("--color", `var(--${color})`);
  return figure;
}

/** `steps` has the start of each step in seconds with its value, oldest first. A latency without requests is no number. */
export function updatePlot(figure, { title, unit, steps, fromS, toS, stepS, deploys }) {
  const [caption, scale, drawing, labels, axis] = figure.children;
  const [gaps, area, partial, curve, marks] = drawing.children;
  const complete = steps.filter(({ isPartial }) => !isPartial);
  const points = complete.filter(({ value }) => Number.isFinite(value));
  // The zero of the remaining nodes says nothing.
  const partialPoints = steps.filter(({ isPartial, value }) => isPartial && value > 0);
  const peakOf = (some) => Math.max(0, ...some.map(({ value }) => value));
  const top = roundUp(peakOf([...points, ...partialPoints]));
  const x = (timeS) => Math.min(100, (100 * (timeS - fromS)) / (toS - fromS)).toFixed(2);
  const y = (value) => (100 - (100 * value) / top).toFixed(2);
  const inWords = (value) => (value === undefined ? "–" : `${number(Number(value.toPrecision(3)))}\u00a0${unit}`);

  // A value is the mean of its whole step, so it is drawn as a level.
  const levels = (run) => run.map(({ timeS, value }) => `V${y(value)}H${x(timeS + stepS)}`).join("");
  const line = (run) => `M${x(run[0].timeS)},${y(run[0].value)}${levels(run)}`;
  const draw = (path, some, shape) => setAttributes(path, { d: splitAtGaps(some, stepS).map(shape).join("") });
  draw(curve, points, line);
  draw(partial, partialPoints, line);
  draw(area, points, (run) => `M${x(run[0].timeS)},100${levels(run)}V100Z`);
  // These times are cut out of a shade over the whole drawing.
  const known = splitAtGaps(complete, stepS).map((run) => `M${x(run[0].timeS)},0H${x(run.at(-1).timeS + stepS)}V100H${x(run[0].timeS)}Z`);
  setAttributes(gaps, { d: `M0,0H100V100H0Z${known.join("")}` });
  setAttributes(drawing, { "aria-label": `${title}: ${points.length > 0 ? `at most ${inWords(peakOf(points))}` : "no figures"}` });
  drawDeploys(marks, labels, deploys, x);
  setText(scale, points.length + partialPoints.length > 0 ? inWords(top) : "No figures yet");
  const tick = (timeS) => `${day(1000 * timeS)} ${minute(timeS)}`;
  const middleS = (fromS + toS) / 2;
  const ticks = [tick(fromS), minute(middleS), isToday(1000 * fromS) ? minute(toS) : tick(toS)];
  ticks.forEach((text, position) => setText(axis.children[position], text));

  const showLatest = () => setText(caption.lastChild, inWords(points.findLast(({ timeS }) => timeS > toS - 3 * stepS)?.value));
  showLatest();
  drawing.onpointerleave = showLatest;
  drawing.onpointermove = ({ clientX }) => {
    const { left, width } = drawing.getBoundingClientRect();
    const pointedS = fromS + ((toS - fromS) * (clientX - left)) / width;
    const point = points.find(({ timeS }) => timeS <= pointedS && pointedS < timeS + stepS);
    setText(caption.lastChild, `${minute(pointedS)} · ${inWords(point?.value)}`);
  };
}

export function deployInWords({ time_s, revision, outcome }) {
  if (revision === null) return `under way since ${clock(1000 * time_s)}`;
  return `revision ${revision} at ${clock(1000 * time_s)}, ${outcome}`;
}

/** The labels are outside the drawing, which would stretch them. Of deploys that are close, the newest gets one. */
function drawDeploys(marks, labels, deploys, x) {
  const key = ({ revision }) => revision;
  syncChildren(marks, deploys, {
    key,
    create: () => svgElement("line", { y1: 0, y2: 100 }, svgElement("title")),
    update(mark, deploy) {
      setAttributes(mark, { x1: x(deploy.time_s), x2: x(deploy.time_s), class: `deploy ${deploy.outcome}` });
      setText(mark.firstChild, deployInWords(deploy));
    },
  });
  const labelled = [];
  for (const deploy of deploys.toReversed()) {
    if (labelled.length === 0 || x(labelled[0].time_s) - x(deploy.time_s) >= LABEL_DISTANCE) labelled.unshift(deploy);
  }
  syncChildren(labels, labelled, {
    key,
    create: () => element("span"),
    update(label, deploy) {
      setAttributes(label, { class: deploy.outcome, title: deployInWords(deploy) });
      label.style.setProperty("--at", `${x(deploy.time_s)}%`);
      setText(label, String(deploy.revision ?? "new"));
    },
  });
}

function splitAtGaps(points, stepS) {
  const runs = [];
  for (const point of points) {
    const run = runs.at(-1);
    if (run && run.at(-1).timeS + stepS === point.timeS) run.push(point);
    else runs.push([point]);
  }
  return runs;
}

/** Returns the next number that is 1, 2 or 5 times a power of ten, and at least 1. */
function roundUp(value) {
  const power = 10 ** Math.floor(Math.log10(Math.max(value, 1)));
  return [1, 2, 5, 10].map((factor) => factor * power).find((top) => top >= value);
}

const minute = (timeS) => timeOfDay(1000 * timeS).slice(0, 5);
