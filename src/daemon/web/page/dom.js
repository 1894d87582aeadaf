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

export const byPosition = (_, position) => position;

/** Joins the parts that exist. */
export const inLine = (...parts) => parts.filter(Boolean).join(" · ");

/** Sets what is between backticks as code. A hint's commands get a button that copies them. */
export function setProse(target, text, { isHint = false } = {}) {
  syncChildren(target, text.split("`"), {
    key: byPosition,
    create: () => element("span", "", element("span")),
    update(part, words, position) {
      const isCode = position % 2 === 1;
      part.className = isCode ? "command" : "";
      setText(part.firstChild, words);
      const isCommand = isHint && isCode && words.includes(" ");
      if (isCommand && part.childElementCount === 1) part.append(createCopyButton(part.firstChild));
      if (!isCommand) part.children[1]?.remove();
    },
  });
}

/** The label is in the style sheet, so that it is no part of a selection. */
function createCopyButton(source) {
  const button = element("button", "copy");
  setAttributes(button, { type: "button", "aria-label": "Copy the command" });
  button.onclick = () => {
    // `navigator.clipboard` is missing on a node's listener, which has no TLS.
    getSelection().selectAllChildren(source);
    button.classList.toggle("done", document.execCommand("copy"));
    setTimeout(() => button.classList.remove("done"), 1500);
  };
  return button;
}

/** Is set once a manager has refused the key. Each further request would be another line in its audit log. */
export let keyRefusal = null;

/** Resolves to the response if it is a success. Rejects with a sentence for the banner. */
export async function request(path, signal) {
  if (keyRefusal) throw new Error(keyRefusal);
  const response = await fetch(path, { signal }).catch(noAnswer);
  if (response.ok) return response;
  const text = await response.text().catch(noAnswer);
  if (response.headers.get("Content-Type") !== "application/json") {
    throw new Error(`the node is ${text.trim().slice(0, 200) || "busy"}`);
  }
  const { error, is_key_refused, is_missing, is_silent } = JSON.parse(text);
  if (is_key_refused) keyRefusal = error;
  throw Object.assign(new Error(error), { isMissing: is_missing === true, isSilent: is_silent === true });
}

export async function read(path, timeoutMs) {
  const response = await request(path, AbortSignal.timeout(timeoutMs));
  return response.json().catch(noAnswer);
}

function noAnswer() {
  throw Object.assign(new Error("the node does not answer"), { isSilent: true });
}

/** Repeats `attempt` with pauses until `signal` ends that, and gives `complain` a sentence for each failure. */
export async function repeat(signal, pauseMs, attempt, complain) {
  while (!signal.aborted) {
    try {
      await attempt();
    } catch (error) {
      if (!signal.aborted) complain(`This cannot be read: ${error.message}.`);
    }
    await new Promise((resolve) => setTimeout(resolve, pauseMs));
  }
}
