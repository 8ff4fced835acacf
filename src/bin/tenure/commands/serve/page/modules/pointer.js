// Keeps the order of the lists of the class `steady` while the user aims at a row.
// A mouse shows where it aims. A finger does not, so on a touch screen all tables keep their order for some time.

// All in milliseconds.
const REST = 60_000; // after which a pointer aims at nothing. Otherwise a forgotten one would stop a list for ever
const APPROACH = 2000; // for which a mouse that has moved may be on its way to a row
const RENEWAL = 60_000; // for which the tables keep their order on a touch screen
const REACTION = 1000; // between the sight of a row and the end of the click or tap on it

/** @type {Element | null} The list under the pointer. */
let pointed = null;
let movedAt = Date.now();
let isTouch = matchMedia("(any-pointer: coarse)").matches;
let renewedAt = 0;
/** @type {Element[]} The lists that keep their rows, while `steadily` draws. */
let keeping = [];
/** @type {WeakMap<Element, string[]>} */
const keysOfList = new WeakMap();
/** @type {WeakMap<Element, number>} When a row has last changed its place. */
const shiftedAt = new WeakMap();

document.addEventListener("pointerover", ({ target, pointerType }) => {
  pointed = /** @type {Element} */ (target).closest(".steady");
  isTouch = pointerType === "touch";
});
document.addEventListener("pointerout", () => {
  pointed = null;
});
for (const type of ["pointermove", "wheel"]) {
  document.addEventListener(type, () => {
    movedAt = Date.now();
  });
}
document.addEventListener("click", ignoreIfShifted);
document.addEventListener("auxclick", ignoreIfShifted);

/**
 * If a row has only just come to this place, the user has aimed at another one. A click by a key has no `detail`.
 * @param {MouseEvent} event
 */
function ignoreIfShifted(event) {
  const row = /** @type {Element} */ (event.target).closest(".steady > *");
  if (event.detail > 0 && row && Date.now() - (shiftedAt.get(row) ?? 0) < REACTION) event.preventDefault();
}

function topsOfRows() {
  const rows = [...document.querySelectorAll(".steady > *")];
  return new Map(rows.map((row) => [row, row.getBoundingClientRect().top]));
}

/**
 * Draws a change that the user has not asked for.
 * @param {() => void} draw
 */
export function steadily(draw) {
  const now = Date.now();
  const keepsTables = isTouch ? now - renewedAt < RENEWAL : now - movedAt < APPROACH;
  // Not the findings: those that are gone would keep new ones out of sight.
  if (keepsTables) keeping = [...document.querySelectorAll("tbody.steady")];
  else renewedAt = now;
  if (pointed && !isTouch && now - movedAt < REST) keeping.push(pointed);
  const before = topsOfRows();
  try {
    draw();
  } finally {
    keeping = [];
  }
  const after = topsOfRows();
  // The browser scrolls by whole pixels.
  const stays = (/** @type {Element} */ row) => Math.abs((after.get(row) ?? NaN) - (before.get(row) ?? NaN)) <= 2;
  if (![...before.keys()].every(stays)) for (const row of after.keys()) if (!stays(row)) shiftedAt.set(row, now);
}

/** @param {Element} list */
export const keepsRows = (list) => keeping.includes(list);

/**
 * Returns the keys of the rows to draw. A list that keeps its rows gets new ones at its end.
 * @param {Element} list
 * @param {string[]} wanted
 */
export function keysToDraw(list, wanted) {
  const kept = (keepsRows(list) && keysOfList.get(list)) || [];
  const keys = [...new Set([...kept, ...wanted])];
  keysOfList.set(list, keys);
  return keys;
}
