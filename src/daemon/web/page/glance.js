// The findings, the stacks, the backups and the last events. Each card is hidden while it has nothing to list.

import { byId, byPosition, duration, element, inLine, nameInWords, number, plural } from "./dom.js";
import { setAttributes, setProse, setText, syncChildren } from "./dom.js";
import { byImpact, byName, impactOn, setBadge } from "./judgement.js";
import { addressOf, page } from "./pages.js";

/** Returns the function that shows `rows` of `count` in the card `name`. It shows `few()` until the reader asks for all. */
export function card(name, row, few = () => 5) {
  const section = byId(name);
  const list = section.querySelector("ul, tbody");
  const button = section.querySelector(".more");
  let openOn = null;
  let latest = null;
  function show(table) {
    latest = table;
    section.hidden = !table?.count;
    if (section.hidden) return;
    const { rows, count } = table;
    const isOpen = openOn === page;
    syncChildren(list, isOpen ? rows : rows.slice(0, few()), row);
    button.hidden = rows.length <= few();
    setAttributes(button, { "aria-expanded": isOpen });
    const all = rows.length < count ? `${number(rows.length)} of ${number(count)}` : `all ${number(count)}`;
    setText(button, isOpen ? "Show fewer" : `Show ${all}`);
  }
  button.onclick = () => {
    openOn = openOn === page ? null : page;
    show(latest);
  };
  return show;
}

export const tableOf = (rows, count = rows?.length) => rows && { rows, count };

// A row keeps its hint, so that a focused button never comes to copy another command.
const findingRow = {
  key: ({ hint }) => hint,
  create() {
    const texts = [element("p", "summary"), element("p", "age muted"), element("p", "detail"), element("p", "hint muted")];
    return element("li", "", element("span"), ...texts);
  },
  update(item, finding) {
    const [badge, summary, age, detail, hint] = item.children;
    setAttributes(item, { "data-cause": finding.cause });
    setBadge(badge, finding.impact);
    setProse(summary, finding.summary);
    setText(age, finding.age_ms === null ? "no alert yet" : `for ${duration(finding.age_ms)}`);
    setText(detail, finding.detail ?? "");
    setAttributes(detail, { title: finding.detail ?? "" });
    setProse(hint, finding.hint, { isHint: true });
  },
};
const drawFindings = card("findings", findingRow, () => 3);

const eventRow = {
  key: byPosition,
  create: () => element("li", "", element("span", "muted"), element("span", "kind muted"), element("p")),
  update(item, { age_ms, kind, text, user, outcome, level }) {
    const [age, kindText, words] = item.children;
    item.className = level ?? "";
    setText(age, `${duration(age_ms)} ago`);
    setText(kindText, kind);
    setText(words, [user, text, outcome && outcome !== "ok" && `[${outcome}]`].filter(Boolean).join(" "));
  },
};
const drawEvents = card("history", eventRow, () => (page.kind === "events" ? Infinity : 5));

const stackRow = {
  key: ({ name }) => name,
  create() {
    const heading = element("div", "heading", element("a", "name"), element("span"), element("span", "facts muted"));
    return element("li", "", heading, element("p", "chips"), element("p", "note"));
  },
  update({ children: [heading, chips, facts] }, stack) {
    const { name, services, service_rows = [] } = stack;
    const [link, badge, count] = heading.children;
    setText(link, name ?? "Without a stack");
    setAttributes(link, { href: name === null ? "#/services" : addressOf("stack", name) });
    setBadge(badge, name === null ? "" : impactOn("stacks", name));
    setText(count, plural(services, "service"));
    setText(facts, stackInWords(stack));
    syncChildren(chips, service_rows.toSorted(byName), {
      key: (service) => service.name,
      create: () => element("a", "", element("span"), element("b")),
      update(chip, service) {
        setAttributes(chip, { class: `chip ${impactOn("services", service.name)}`, href: addressOf("service", service.name) });
        setText(chip.firstChild, withoutPrefix(service.name, name));
        setText(chip.lastChild, countInWords(service));
      },
    });
  },
};
const drawStacks = card("stacks", stackRow, () => 12);

export function withoutPrefix(service, stack) {
  return stack && service.startsWith(`${stack}_`) ? service.slice(stack.length + 1) : service;
}

export function countInWords({ mode, running, completed, desired }) {
  const runsToEnd = mode.endsWith("job") || completed > 0;
  return `${number(runsToEnd ? completed : running)} / ${number(desired)}${runsToEnd ? " done" : ""}`;
}

export const stackInWords = ({ deploy, backup }) => inLine(deploy && deployInWords(deploy), backup && backupInWords(backup));

function deployInWords({ revision, age_ms, outcome, restores, author }) {
  const what = restores === null ? `Revision ${revision} deployed` : `Rolled back to revision ${restores}`;
  return `${what}${author ? ` by ${author}` : ""}, ${duration(age_ms)} ago${outcome === "succeeded" ? "" : ` (${outcome})`}`;
}

function backupInWords({ age_ms, problem }) {
  if (age_ms === null) return "Has data without a backup";
  return `Last backup ${duration(age_ms)} ago${problem ? ` (${nameInWords(problem)})` : ""}`;
}

const backupRow = {
  key: ({ name }) => name,
  create() {
    const heading = element("div", "heading", element("b", "name"), element("span", "badge degraded"));
    return element("li", "", heading, element("p", "note"), element("p", "detail"), element("p", "hint muted"));
  },
  update({ children: [heading, facts, detail, hint] }, part) {
    const { name, age_ms, size_bytes, contents, trial, trial_age_ms, problem } = part;
    setText(heading.firstChild, name);
    setText(heading.lastChild, nameInWords(problem));
    const tried = !trial || trial === "not_tried" ? "not tried" : `trial: ${trial} ${duration(trial_age_ms)} ago`;
    const missing = problem === "unsaved" ? "" : "no backup yet";
    const size = size_bytes && sizeInWords(size_bytes);
    setText(facts, age_ms === null ? missing : inLine(`${duration(age_ms)} old`, size, contents, tried));
    setText(detail, part.text ?? "");
    setProse(hint, part.hint ?? "", { isHint: true });
  },
};
const drawBackups = card("backups", backupRow, () => (page.kind === "backups" ? Infinity : 5));

function sizeInWords(bytes) {
  const power = Math.min(4, Math.floor(Math.log2(bytes) / 10));
  return `${number(Number((bytes / 1024 ** power).toPrecision(3)))}\u00a0${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

/** These take `null` while their document is not known. */
export const showFindings = (findings, count) => drawFindings(tableOf(findings, count));
export const showEvents = (events) => drawEvents(tableOf(events));

export function showStacks(document) {
  const others = document?.without_stack?.services > 0 ? [{ ...document.without_stack, name: null }] : [];
  const rows = document?.stacks.rows.toSorted(byImpact("stacks")).concat(others);
  drawStacks(tableOf(rows, document?.stacks.count + others.length));
}

export function showBackups(backups) {
  drawBackups(backups);
  setText(byId("backups-note"), backups?.is_on_standby ? "on standby" : "");
}
