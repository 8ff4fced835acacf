// Keeps what the user aims at in its place. This holds for the lists of the class `steady`.

// A pointer that rests for so many milliseconds aims at nothing. Otherwise a forgotten one would stop a list for ever.
const REST = 60_000;

/** @type {Element | null} The row under the pointer. */
let pointed = null;
let movedAt = Date.now();
/** @type {Element | null} The row that has to stay, while `steadily` draws. */
let held = null;
let shift = 0; // pixels by which the page is moved, so that this row stays
/** @type {WeakMap<Element, string[]>} */
const keysOfList = new WeakMap();

document.addEventListener("pointerover", ({ target }) => {
  pointed = /** @type {Element} */ (target).closest(".steady > *, .steady");
});
document.addEventListener("pointerout", () => {
  pointed = null;
});
for (const type of ["pointermove", "wheel"]) {
  document.addEventListener(type, () => {
    movedAt = Date.now();
  });
}

/**
 * Draws a change that the user has not asked for. If what is above the pointer grows or shrinks, the page gives way.
 * @param {() => void} draw
 */
export function steadily(draw) {
  held = pointed?.isConnected && Date.now() - movedAt < REST ? pointed : null;
  // The browser would scroll a page that becomes shorter.
  document.documentElement.style.minHeight = held ? `${scrollY + innerHeight}px` : "";
  const top = held?.getBoundingClientRect().top ?? 0;
  try {
    draw();
  } finally {
    shift = held?.checkVisibility() ? shift + top - held.getBoundingClientRect().top : 0;
    document.body.style.marginTop = `${shift}px`;
    held = null;
  }
}

/**
 * Returns the keys of the rows to draw. Under the pointer, a list keeps all its rows, and gets new ones at its end.
 * @param {Element} list
 * @param {string[]} wanted
 */
export function keysToDraw(list, wanted) {
  const kept = (list.contains(held) && keysOfList.get(list)) || [];
  const keys = [...new Set([...kept, ...wanted])];
  keysOfList.set(list, keys);
  return keys;
}
