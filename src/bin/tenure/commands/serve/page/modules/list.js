// The list of all names, with its search and its order.

import { $, attribute, child, content, duration, linkTo, longText, oneLine, rows, show, text } from "./draw.js";
import { keysToDraw } from "./pointer.js";

/** @typedef {import("./news.js").Name & { line: number[], counted: number }} Listed */

const PAGE = 500; // rows before "Show more"
const BUCKET = 5; // seconds of hand-offs in one point of the line
const POINTS = 60;

/** @type {Map<string, Listed>} What the server says of each name, with its line of hand-offs. */
const names = new Map();
/** @type {Map<string | null, [number, number]>} The seconds that remained when etcd last answered, and those granted. */
export const leases = new Map();

const search = /** @type {HTMLInputElement} */ ($("#search"));
const heads = [...$("#overview").querySelectorAll("th")];
const TOP = { scrolled: 0, row: "", rowTop: 0 };
const view = { search: "", sort: "name", direction: 1, shown: PAGE, names: TOP, findings: TOP };
let now = 0; // the server's time of the last news

/** @param {number[]} counts */
const sum = (counts) => counts.reduce((total, count) => total + count, 0);

/** @param {Listed} name */
function heldBy(name) {
  const holders = name.holders.join(", ") + (name.more_holders ? ` and ${name.more_holders} more` : "");
  return [name.job?.[0][1], name.occupancy, holders].filter(Boolean).join(": ");
}

/** @type {Record<string, (name: Listed) => string | number>} */
const sortKeys = {
  name: (name) => name.name,
  kind: (name) => name.kind,
  holder: heldBy,
  held: (name) => (name.held ? now - name.held.since : 0),
  lease: (name) => leases.get(name.lease)?.[0] ?? Infinity,
  waiting: (name) => name.waiting,
  handoffs: (name) => sum(name.line),
};
const LARGEST_FIRST = ["held", "waiting", "handoffs"]; // at the first click

/**
 * Draws the rate of the last minute, as in the metrics, and the line.
 * @param {Element} cell
 * @param {number[]} counts
 */
function drawHandoffs(cell, counts) {
  const most = Math.max(0, ...counts);
  if (most === 0) return text(cell, "");
  const last = counts.slice(-60 / BUCKET);
  text(child(cell, "span"), `${(sum(last) / (last.length * BUCKET)).toFixed(1)}/s`);
  const from = POINTS - counts.length;
  const points = counts.map((count, at) => `${from + at},${11 - (10 * count) / most}`);
  attribute(cell.querySelector("polyline") ?? addLine(cell), "points", points.join(" "));
}

/** @param {Element} cell */
function addLine(cell) {
  const svg = cell.appendChild(document.createElementNS("http://www.w3.org/2000/svg", "svg"));
  svg.setAttribute("viewBox", `0 0 ${POINTS - 1} 12`);
  svg.setAttribute("preserveAspectRatio", "none");
  svg.setAttribute("aria-hidden", "true");
  const line = svg.appendChild(document.createElementNS(svg.namespaceURI, "polyline"));
  line.setAttribute("fill", "none");
  line.setAttribute("vector-effect", "non-scaling-stroke");
  return line;
}

/**
 * @param {Element[]} cells
 * @param {string} key
 */
function drawRow([title, kind, holder, held, lease, waiting, handoffs], key) {
  const name = names.get(key);
  title.parentElement?.classList.toggle("gone", !name);
  if (!name) {
    longText(holder, "(gone)");
    for (const cell of [held, lease, waiting, handoffs]) text(cell, "");
    return;
  }
  content(title, linkTo(name.name, name.group));
  attribute(title, "title", name.name);
  text(kind, name.kind);
  longText(holder, heldBy(name));
  text(held, name.held && (name.held.at_least ? "≥ " : "") + duration(now - name.held.since));
  text(lease, leases.get(name.lease)?.map(duration).join(" of "));
  text(waiting, name.waiting || "");
  drawHandoffs(handoffs, name.line);
}

function drawList() {
  const wanted = view.search.trim().toLowerCase();
  const matches = (/** @type {string} */ part) => oneLine(part).toLowerCase().includes(wanted);
  const found = [...names.values()].filter((name) =>
    [name.name, name.kind, heldBy(name), ...name.keywords].some(matches),
  );
  const key = sortKeys[view.sort] ?? sortKeys.name;
  found.sort((one, other) => {
    const [a, b] = [key(one), key(other)];
    if (a === b) return one.name < other.name ? -1 : 1;
    return a < b ? -view.direction : view.direction;
  });
  const first = found.slice(0, view.shown).map((name) => name.name);
  // A list that keeps its rows needs room for new ones.
  const keys = keysToDraw($("#overview tbody"), first).slice(0, view.shown + PAGE);
  rows($("#overview table"), keys, String, drawRow);
  for (const head of heads) {
    if (head.dataset.sort === view.sort) attribute(head, "aria-sort", view.direction > 0 ? "ascending" : "descending");
    else head.removeAttribute("aria-sort");
  }
  show($("#empty"), names.size === 0);
  show($("#overview table"), names.size + keys.length > 0);
  show($("#more"), found.length > view.shown);
  text($("#count"), `${found.length} of ${names.size} names`);
}

/** @param {import("./news.js").News} news */
function learn(news) {
  now = news.time;
  if (news.first) {
    names.clear();
    leases.clear();
  }
  for (const name of news.names) {
    const { line, counted } = names.get(name.name) ?? { line: name.history ?? [], counted: name.handoffs };
    names.set(name.name, { ...name, line, counted });
  }
  for (const name of news.gone) names.delete(name);
  for (const [lease, remaining, granted] of news.leases) leases.set(lease, [remaining, granted]);
  // The server does not say when a lease is gone.
  const used = new Set([...names.values()].map((name) => name.lease));
  for (const lease of leases.keys()) if (!used.has(lease)) leases.delete(lease);
}

/** Adds one point to every line of hand-offs. */
function count() {
  for (const name of names.values()) {
    // Of partitions it is a sum, which is smaller when one of them is gone.
    name.line = [...name.line, Math.max(0, name.handoffs - name.counted)].slice(-POINTS);
    name.counted = name.handoffs;
  }
}

/**
 * The tab remembers the view while the user opens a name.
 * @param {Partial<typeof view>} change
 */
function changeView(change) {
  Object.assign(view, change);
  if (now) drawList();
  try {
    sessionStorage.setItem("view", JSON.stringify(view));
  } catch {
    // The user has forbidden storage.
  }
}

/** @typedef {{ list: Element, box: Element }} Scrolling A list, and the element that scrolls it. */
const scrollingNames = { list: $("#overview tbody"), box: document.documentElement };
const scrollingFindings = { list: $("#attention ul"), box: $("#attention ul") };

/**
 * Returns the link of each row, and its distance from the top of what the box shows.
 * @param {Scrolling} scrolling
 */
function placesOfRows({ list, box }) {
  const top = box === document.documentElement ? 0 : box.getBoundingClientRect().top;
  const links = [...list.querySelectorAll("a")];
  return links.map((link) => ({ row: link.href, rowTop: link.getBoundingClientRect().top - top }));
}

/**
 * Rows come and go while the user is away, so the place is that of the first row in view.
 * @param {Scrolling} scrolling
 */
function placeIn(scrolling) {
  const first = placesOfRows(scrolling).find(({ rowTop }) => rowTop >= 0);
  return { ...TOP, scrolled: scrolling.box.scrollTop, ...first };
}

/**
 * The browser cannot do that, because the list is still empty when the page has loaded.
 * @param {Scrolling} scrolling
 * @param {typeof TOP} place
 */
function restorePlace(scrolling, place) {
  scrolling.box.scrollTo(0, place.scrolled);
  const first = placesOfRows(scrolling).find(({ row }) => row === place.row);
  if (first && place.scrolled > 0) scrolling.box.scrollBy(0, first.rowTop - place.rowTop);
}

/** By the browser's button, or by a link on the page of a name. Any other visit begins at the top. */
function hasGoneBack() {
  const [visit] = /** @type {PerformanceNavigationTiming[]} */ (performance.getEntriesByType("navigation"));
  return visit.type === "back_forward" || (visit.type === "navigate" && document.referrer.includes("?"));
}

/** @param {import("./news.js").News} news */
export function takeList(news) {
  const isFirst = !now;
  learn(news);
  drawList();
  if (!isFirst) return;
  if (hasGoneBack()) {
    restorePlace(scrollingNames, view.names);
    restorePlace(scrollingFindings, view.findings);
  }
  addEventListener("pagehide", () =>
    changeView({ names: placeIn(scrollingNames), findings: placeIn(scrollingFindings) }),
  );
}

export function startList() {
  try {
    Object.assign(view, JSON.parse(sessionStorage.getItem("view") ?? "{}"));
  } catch {
    // The user has forbidden storage.
  }
  search.value = view.search;
  search.addEventListener("input", () => changeView({ search: search.value, shown: PAGE }));
  $("form").addEventListener("submit", (event) => event.preventDefault());
  $("#more").addEventListener("click", () => changeView({ shown: view.shown + PAGE }));
  for (const head of heads) {
    const sort = head.dataset.sort ?? "";
    const first = LARGEST_FIRST.includes(sort) ? -1 : 1;
    head.addEventListener("click", () => changeView({ sort, direction: sort === view.sort ? -view.direction : first }));
  }
  setInterval(count, BUCKET * 1000);
}
