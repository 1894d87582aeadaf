// Reads documents, and builds and updates elements. Text from the swarm reaches the page only through `setText` and attributes.

export const byId = (id) => document.getElementById(id);

export function element(tag, className = "", ...children) {
  const made = document.createElement(tag);
  made.className = className;
  made.append(...children);
  return made;
}

export function svgElement(tag, attributes = {}, ...children) {
  const made = document.createElementNS("http://www.w3.org/2000/svg", tag);
  setAttributes(made, attributes);
  made.append(...children);
  return made;
}

export function setAttributes(target, attributes) {
  for (const [name, value] of Object.entries(attributes)) {
    if (target.getAttribute(name) !== String(value)) target.setAttribute(name, value);
  }
}

/** Leaves equal text alone, so that a selection survives and a screen reader does not repeat it. */
export function setText(target, text) {
  if (target.textContent !== text) target.textContent = text;
}

const keys = new WeakMap();

/** Makes the children of `parent` match `items`. A child keeps its element, and so its focus, while its key stays. */
export function syncChildren(parent, items, { key, create, update }) {
  const wanted = new Set(items.map(key));
  const kept = new Map();
  for (const child of [...parent.children]) {
    if (wanted.has(keys.get(child))) kept.set(keys.get(child), child);
    else child.remove();
  }
  let next = parent.firstElementChild;
  items.forEach((item, position) => {
    const child = kept.get(key(item, position)) ?? create(item);
    keys.set(child, key(item, position));
    update(child, item, position);
    if (child === next) next = next.nextElementSibling;
    else parent.insertBefore(child, next);
  });
}

const numbers = new Intl.NumberFormat("en");

export const number = (value) => (value == null ? "–" : numbers.format(value));

export const plural = (count, noun) => `${number(count)} ${noun}${count === 1 ? "" : "s"}`;

export const clock = (ms) => new Date(ms).toLocaleTimeString("en-GB");

export function duration(ms) {
  const seconds = Math.round(ms / 1000);
  if (seconds < 120) return `${seconds} s`;
  if (seconds < 7200) return `${Math.round(seconds / 60)} min`;
  return seconds < 172_800 ? `${Math.round(seconds / 3600)} h` : `${Math.round(seconds / 86_400)} days`;
}

/** Rejects with a sentence for the banner. */
export async function read(path, timeoutMs) {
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
