// Keeps what the user aims at in its place. This holds for the lists of the class `steady`.
// A mouse shows where it aims. A finger does not, so on a touch screen all rows keep their places for some time.

import { $ } from "./draw.js";

// All in milliseconds.
const REST = 60_000; // after which a pointer aims at nothing. Otherwise a forgotten one would stop a list for ever
const RENEWAL = 60_000; // for which the rows keep their places on a touch screen
const REACTION = 1000; // between the sight of a row and the end of the tap on it

/** @type {Element | null} The row under the pointer. */
let pointed = null;
let movedAt = Date.now(); // over a list
let isTouch = matchMedia("(any-pointer: coarse)").matches;
let renewedAt = 0;
let hasShownRows = false; // until then, no finger can aim at one
/** @type {Element[]} The lists that keep their rows, while `steadily` draws. */
let keeping = [];
/** @type {WeakMap<Element, string[]>} */
let keysOfList = new WeakMap();
/** @type {WeakMap<Element, number>} When a row has last changed its place on a touch screen. */
const shiftedAt = new WeakMap();
let room = 0; // blank pixels above the page, which keep the rows from moving up
let scrolledTo = 0; // where the page has scrolled by itself, if it came from the top

document.addEventListener("pointerover", ({ target, pointerType }) => {
  pointed = /** @type {Element} */ (target).closest(".steady > *, .steady");
  isTouch = pointerType === "touch";
});
document.addEventListener("pointerout", () => {
  pointed = null;
});
for (const type of ["pointermove", "wheel"]) {
  document.addEventListener(type, () => {
    if (pointed) movedAt = Date.now();
  });
}
// If a row has only just come to this place, the finger has aimed at another one. A click by a key has no `detail`.
document.addEventListener("click", (event) => {
  const row = /** @type {Element} */ (event.target).closest(".steady > *");
  const isTap = isTouch && event.detail > 0;
  if (isTap && row && Date.now() - (shiftedAt.get(row) ?? 0) < REACTION) event.preventDefault();
});

const rows = () => /** @type {HTMLElement[]} */ ([...document.querySelectorAll(".steady > *")]);

/** @param {Element} element */
const topOf = (element) => element.getBoundingClientRect().top;

const heightOfFindings = () => $("#attention").getBoundingClientRect().height;

/**
 * Draws a change that the user has not asked for.
 * @param {() => void} draw
 */
export function steadily(draw) {
  try {
    if (isTouch) drawForFinger(draw);
    else drawForMouse(draw);
  } finally {
    keeping = [];
  }
}

/**
 * If what is above the pointer grows or shrinks, the page gives way. It stays there when the pointer leaves.
 * @param {() => void} draw
 */
function drawForMouse(draw) {
  const isResting = Date.now() - movedAt >= REST;
  const held = pointed?.isConnected && !isResting ? pointed : null;
  if (held) {
    keeping = [held.closest(".steady") ?? held];
    // The browser would scroll a page that becomes shorter.
    document.documentElement.style.minHeight = `${scrollY + innerHeight}px`;
    const top = topOf(held);
    draw();
    if (held.checkVisibility()) giveWay(topOf(held) - top);
  } else {
    const height = heightOfFindings();
    draw();
    // New findings use the room up. Otherwise it would grow each time that they go.
    setRoom(room - Math.max(0, heightOfFindings() - height));
    const isBlank = document.body.getBoundingClientRect().bottom <= 0;
    if (isResting || isBlank) takeRoomBack();
  }
}

/**
 * Moves the page up, or down if `pixels` is negative. It scrolls as far as it can, and adds room for the rest.
 * @param {number} pixels
 */
function giveWay(pixels) {
  const hidden = pixels - topOf(document.body);
  const wanted = Math.max(0, Math.ceil(hidden));
  // A needless call would interrupt the user's own scrolling.
  if (Math.abs(wanted - scrollY) >= 1) {
    const isFromTop = scrollY === 0 || scrollY === scrolledTo;
    document.documentElement.style.minHeight = `${wanted + innerHeight}px`;
    scrollTo(scrollX, wanted);
    scrolledTo = isFromTop ? scrollY : 0;
  }
  setRoom(scrollY - hidden);
}

/** @param {number} pixels */
function setRoom(pixels) {
  room = Math.max(0, pixels);
  document.body.style.marginTop = `${room}px`;
}

/** Undoes `giveWay`, so that new findings come into view. */
function takeRoomBack() {
  if (scrolledTo > 0 && scrollY === scrolledTo) scrollTo(scrollX, 0);
  scrolledTo = 0;
  document.documentElement.style.minHeight = "";
  setRoom(0);
}

/**
 * Until the next renewal, the tables keep their order and no row shrinks. Notes the rows that move all the same.
 * @param {() => void} draw
 */
function drawForFinger(draw) {
  const now = Date.now();
  const isRenewal = now - renewedAt >= RENEWAL;
  if (isRenewal) {
    renewedAt = now;
    keysOfList = new WeakMap();
  }
  // Findings that are gone would push new ones out of their box. So only their room stays, above the page.
  keeping = [...document.querySelectorAll("tbody.steady")];
  const before = new Map(rows().map((row) => [row, row.getBoundingClientRect()]));
  for (const [row, { height }] of before) row.style.setProperty("--kept-height", `${height}px`);
  const roomWithFindings = room + heightOfFindings();
  draw();
  // Further down, scroll anchoring keeps the rows in place, and a change of the room would switch it off.
  const showsFindings = scrollY <= roomWithFindings;
  if (isRenewal) setRoom(0);
  else if (showsFindings) setRoom(roomWithFindings - heightOfFindings());
  if (!hasShownRows) {
    requestAnimationFrame(() => {
      hasShownRows ||= rows().length > 0;
    });
    return;
  }
  // The browser scrolls by whole pixels.
  const stays = (/** @type {HTMLElement} */ row) => Math.abs(topOf(row) - (before.get(row)?.top ?? Infinity)) <= 2;
  const hasMoved = ![...before.keys()].every(stays);
  // After that measurement, because a change of heights in the same layout switches off scroll anchoring.
  if (isRenewal) for (const row of rows()) row.style.removeProperty("--kept-height");
  if (hasMoved || isRenewal) for (const row of rows()) if (!stays(row)) shiftedAt.set(row, now);
}

/**
 * Returns the keys of the rows to draw. A list that keeps its rows gets new ones at its end.
 * @param {Element} list
 * @param {string[]} wanted
 */
export function keysToDraw(list, wanted) {
  const kept = (keeping.includes(list) && keysOfList.get(list)) || [];
  const keys = [...new Set([...kept, ...wanted])];
  keysOfList.set(list, keys);
  return keys;
}
