// Draws one figure over time. A step without a value is a gap in the curve.

import { clock, element, number, setAttributes, setText, svgElement, syncChildren } from "./dom.js";

export function createPlot({ title, color }) {
  const paths = [svgElement("path", { class: "area" }), svgElement("path", { class: "curve" }), svgElement("g")];
  const drawing = svgElement("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none", role: "img" }, ...paths);
  const caption = element("figcaption", "", element("span", "", title), element("b"));
  const axis = element("p", "axis", element("span"), element("span"), element("span"));
  const figure = element("figure", "plot", caption, element("p", "top"), drawing, axis);
  figure.style.setProperty("--color", `var(--${color})`);
  return figure;
}

/** `points` has the start of each step in seconds with its value, oldest first. */
export function updatePlot(figure, { title, unit, points, fromS, toS, stepS, deploys }) {
  const [caption, scale, drawing, axis] = figure.children;
  const [area, curve, marks] = drawing.children;
  const peak = Math.max(0, ...points.map(([, value]) => value));
  const top = roundUp(peak);
  const x = (timeS) => Math.min(100, (100 * (timeS - fromS)) / (toS - fromS)).toFixed(2);
  const y = (value) => (100 - (100 * value) / top).toFixed(2);
  const inWords = (value) => (value === undefined ? "–" : `${number(Number(value.toPrecision(3)))}\u00a0${unit}`);

  // A value is the mean of its whole step, so it is drawn as a level.
  const levels = (run) => run.map(([timeS, value]) => `V${y(value)}H${x(timeS + stepS)}`).join("");
  const runs = splitAtGaps(points, stepS);
  setAttributes(curve, { d: runs.map((run) => `M${x(run[0][0])},${y(run[0][1])}${levels(run)}`).join("") });
  setAttributes(area, { d: runs.map((run) => `M${x(run[0][0])},100${levels(run)}V100Z`).join("") });
  setAttributes(drawing, { "aria-label": `${title}: ${points.length > 0 ? `at most ${inWords(peak)}` : "no figures"}` });
  syncChildren(marks, deploys, {
    key: ({ revision }) => revision,
    create: () => svgElement("line", { y1: 0, y2: 100 }, svgElement("title")),
    update(mark, { time_s, revision, outcome }) {
      setAttributes(mark, { x1: x(time_s), x2: x(time_s), class: `deploy ${outcome}` });
      setText(mark.firstChild, `Revision ${revision} at ${minute(time_s)}: ${outcome}`);
    },
  });
  setText(scale, points.length > 0 ? inWords(top) : "No figures yet");
  [fromS, (fromS + toS) / 2, toS].forEach((timeS, position) => setText(axis.children[position], minute(timeS)));

  const showLatest = () => setText(caption.lastChild, inWords(points.findLast(([timeS]) => timeS > toS - 3 * stepS)?.[1]));
  showLatest();
  drawing.onpointerleave = showLatest;
  drawing.onpointermove = ({ clientX }) => {
    const { left, width } = drawing.getBoundingClientRect();
    const pointedS = fromS + ((toS - fromS) * (clientX - left)) / width;
    const point = points.find(([timeS]) => timeS <= pointedS && pointedS < timeS + stepS);
    setText(caption.lastChild, `${minute(pointedS)} · ${inWords(point?.[1])}`);
  };
}

function splitAtGaps(points, stepS) {
  const runs = [];
  for (const point of points) {
    const run = runs.at(-1);
    if (run && run.at(-1)[0] + stepS === point[0]) run.push(point);
    else runs.push([point]);
  }
  return runs;
}

/** Returns the next number that is 1, 2 or 5 times a power of ten, and at least 1. */
function roundUp(value) {
  const power = 10 ** Math.floor(Math.log10(Math.max(value, 1)));
  return [1, 2, 5, 10].map((factor) => factor * power).find((top) => top >= value);
}

const minute = (timeS) => clock(1000 * timeS).slice(0, 5);
