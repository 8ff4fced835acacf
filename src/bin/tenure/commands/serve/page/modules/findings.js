// The box of findings, which all pages have. Its height is fixed, so it says what is out of sight.

import { $, attribute, child, children, content, linkTo, oneLine, text } from "./draw.js";
import { keepsRows, keysToDraw } from "./pointer.js";

const list = $("#attention ul");
let unlisted = 0; // findings that the server only counts

/** Under the pointer, each finding keeps its number of lines, whatever its next words are. */
function keepHeights() {
  const line = parseFloat(getComputedStyle(list).lineHeight);
  const heights = new Map([...list.querySelectorAll("li")].map((item) => [item, item.offsetHeight]));
  for (const [item, height] of heights) item.style.setProperty("--lines", String(Math.round(height / line)));
}

function freeHeights() {
  // The browser keeps the view in place when findings above it go, but not if styles change in the same layout.
  list.getBoundingClientRect();
  for (const item of list.children) item.removeAttribute("style");
}

/**
 * Draws a finding that keeps its place under the pointer, although the server does not list it any more.
 * @param {Element} item
 */
function drawMissing(item) {
  item.className = unlisted ? "unlisted" : "gone";
  text(child(item, "span"), unlisted ? ": gone, or no longer among the most urgent" : ": this finding is gone");
}

function drawRest() {
  const box = list.getBoundingClientRect();
  const items = [...list.querySelectorAll("li:not(.gone, .unlisted)")].map((item) => item.getBoundingClientRect());
  const parts = [
    items.some(({ top }) => top < box.top - 2) && "↑ more above",
    items.some(({ bottom }) => bottom > box.bottom + 2) && "↓ more below",
    unlisted && `${unlisted} not listed`,
  ];
  text($("#attention p"), parts.filter(Boolean).join(" · "));
}

/** @param {import("./news.js").News} news */
export function drawFindings({ attention, more_attention }) {
  unlisted = more_attention;
  if (keepsRows(list)) keepHeights();
  const findings = new Map(attention.map((found) => [`${found.concern} ${found.name}`, found]));
  const keys = keysToDraw(list, [...findings.keys()]);
  children(list, "li", keys, String, (item, key) => {
    const found = findings.get(key);
    if (found) {
      item.removeAttribute("class");
      content(item, linkTo(found.name, found.group));
      text(child(item, "span"), `: ${oneLine(found.what)}`);
    } else {
      drawMissing(item);
    }
    // Tab stops only at the first one. The arrow keys lead to the others.
    attribute(child(item, "a"), "tabindex", key === keys[0] ? "0" : "-1");
  });
  if (!keepsRows(list)) freeHeights();
  // Words that do not fit into the kept lines are in the tooltip.
  for (const item of list.children) {
    attribute(item, "title", item.scrollHeight > item.clientHeight ? item.textContent : "");
  }
  const count = attention.length + unlisted;
  text($("#attention h2"), count ? `Needs attention (${count})` : "Nothing needs attention");
  $("#attention").classList.toggle("found", count > 0);
  drawRest();
}

list.addEventListener("scroll", drawRest);
list.addEventListener("keydown", (event) => {
  const item = /** @type {Element} */ (event.target).closest("li");
  const next = { ArrowUp: item?.previousElementSibling, ArrowDown: item?.nextElementSibling }[event.key];
  if (!next) return;
  event.preventDefault();
  next.querySelector("a")?.focus();
});
