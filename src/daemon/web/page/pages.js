// Chooses the page by the fragment of the address, such as `#/stack/shop`, and arranges its cards.

import { byId, element, focus } from "./dom.js";

const OF_SUBJECT = [
  [["title", "notice", "findings", "sites", "figures"]],
  [["workloads"], ["revisions", "variables", "backups"]],
  [["output"]],
];

/** A page has rows, a row has columns, and a column has the ids of cards. */
const LAYOUTS = {
  home: [[["totals"]], [["notice"]], [["findings", "sites", "history"], ["stacks", "workloads"]]],
  services: [[["toolbar", "notice", "workloads"]]],
  nodes: [[["toolbar", "machines", "raft"]]],
  backups: [[["notice", "backups"]]],
  events: [[["notice", "history"]]],
  stack: OF_SUBJECT,
  service: OF_SUBJECT,
};

/** `kind` is a key of `LAYOUTS`. A stack or a service has a `name`, and a `query` that selects it in a request. */
export let page = null;

export const addressOf = (kind, name) => `#/${kind}/${encodeURIComponent(name)}`;

export function openPage() {
  page = parse(location.hash);
  const main = document.querySelector("main");
  // A link that was followed leaves the page with its card.
  if (main.contains(document.activeElement)) focus(main);
  byId("cards").append(...main.querySelectorAll(".column > *"));
  const column = (ids) => element("div", "column", ...ids.map(byId));
  main.replaceChildren(...LAYOUTS[page.kind].map((columns) => element("div", "row", ...columns.map(column))));
  document.body.dataset.page = page.kind;
  byId("filter").value = "";
  for (const link of document.querySelectorAll("nav a")) {
    link.ariaCurrent = parse(link.hash).kind === page.kind ? "page" : null;
  }
  scrollTo(0, 0);
}

/** An address that names no page leads to the first. */
function parse(fragment) {
  const [, kind, encodedName] = fragment.split("/");
  if (!Object.hasOwn(LAYOUTS, kind)) return { kind: "home" };
  if (LAYOUTS[kind] !== OF_SUBJECT) return { kind };
  if (!encodedName) return { kind: "home" };
  try {
    const name = decodeURIComponent(encodedName);
    return { kind, name, query: String(new URLSearchParams({ [kind]: name })) };
  } catch {
    return { kind: "home" };
  }
}
