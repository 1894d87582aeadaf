// Reads documents, and builds and updates elements. Text from the swarm reaches the page only through `setText` and attributes.

/** It is replaced when access ends. Answers that are still under way then draw into a body that nobody sees. */
const { body } = document;

export const byId = (id) => body.querySelector(`#${id}`);

/** Replaces the whole page with a message. */
export function showOnly(title, text) {
  const banner = element("p", "banner");
  setAttributes(banner, { id: "banner", role: "alert" });
  setProse(banner, text);
  const status = element("p", "pill down", title);
  status.id = "status";
  document.body = element("body", "cleared", element("header", "", byId("logo").cloneNode(true), status), banner);
  document.title = inLine(title, "skep");
}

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

/**
 * Makes the children of `parent` match `items`. A child keeps its element while its key stays, and items with equal keys
 * are told apart by their order. The keyboard's focus stays in its child, or else goes to `parent`.
 */
export function syncChildren(parent, items, { key, create, update }) {
  const counts = new Map();
  const wanted = items.map((item, position) => {
    const name = key(item, position);
    counts.set(name, (counts.get(name) ?? 0) + 1);
    return `${counts.get(name)} ${name}`;
  });
  const children = new Map([...parent.children].map((child) => [keys.get(child), child]));
  const focused = [...parent.children].find((child) => child.contains(document.activeElement));
  for (const name of new Set(children.keys()).difference(new Set(wanted))) children.get(name).remove();
  if (focused && !focused.isConnected) focus(parent);

  let next = parent.firstElementChild;
  items.forEach((item, position) => {
    const child = children.get(wanted[position]) ?? create(item);
    keys.set(child, wanted[position]);
    update(child, item, position);
    // An element that is moved loses the focus, so the others are moved around it.
    if (child === next || child === focused) next = child.nextElementSibling;
    else parent.insertBefore(child, next);
  });
}

/** The next Tab continues from `target`. */
export function focus(target) {
  if (!target.hasAttribute("tabindex")) target.tabIndex = -1;
  target.focus({ preventScroll: true });
}

const numbers = new Intl.NumberFormat("en");

export const number = (value) => (value == null ? "–" : numbers.format(value));

export const plural = (count, noun) => `${number(count)} ${noun}${count === 1 ? "" : "s"}`;

const days = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short" });
const times = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" });

export const day = (ms) => days.format(ms);

export const isToday = (ms) => new Date(ms).toDateString() === new Date().toDateString();

export const timeOfDay = (ms) => times.format(ms);

/** Names the day too, unless it is today. */
export const clock = (ms) => (isToday(ms) ? timeOfDay(ms) : `${day(ms)} ${timeOfDay(ms)}`);

/** Turns the name of a cause or a problem, such as `no-task`, into words. */
export const nameInWords = (name) => name?.replace(/[-_]/g, " ") ?? "";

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

/** Whether `skep ui` serves the page, whose addresses begin with a token. Otherwise a node does. */
export const isServedByCommand = /^\/[0-9a-f]{32}\/$/.test(location.pathname);

/** Resolves to the response if it is a success. Rejects with a sentence for the banner. */
export async function request(path, signal) {
  if (keyRefusal) throw new Error(keyRefusal);
  const response = await fetch(path, { signal }).catch(noAnswer);
  if (response.ok) return response;
  const text = await response.text().catch(noAnswer);
  if (response.headers.get("Content-Type") !== "application/json") {
    // Another `skep ui` has the port now, and refuses this token.
    if (isServedByCommand && response.status === 403) throw commandEnded();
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

const commandEnded = () => Object.assign(new Error("“skep ui” has ended"), { hasCommandEnded: true });

/** Takes the error of a request that got no whole answer. */
export function noAnswer(error) {
  if (!isServedByCommand) throw Object.assign(new Error("the node does not answer"), { isSilent: true });
  throw error.name === "TimeoutError" ? new Error("“skep ui” is suspended, or waits for a manager") : commandEnded();
}

/** Repeats `attempt` with pauses until `signal` ends that, and gives `complain` a sentence for each failure. */
export async function repeat(signal, pauseMs, attempt, complain) {
  while (!signal.aborted && !keyRefusal) {
    try {
      await attempt();
    } catch (error) {
      if (!signal.aborted) complain(`This cannot be read: ${error.message}.`);
    }
    await new Promise((resolve) => setTimeout(resolve, pauseMs));
  }
}
