// Keeps what the user aims at in its place. This holds for the lists of the class `steady`.

// All in milliseconds.
const REST = 60_000; // after which a pointer aims at nothing. Otherwise a forgotten one would stop a list for ever

/** @type {Element | null} The row under the pointer. */
let pointed = null;
let movedAt = Date.now();
/** @type {Element[]} The lists that keep their rows, while `steadily` draws. */
let keeping = [];
/** @type {WeakMap<Element, string[]>} */
const keysOfList = new WeakMap();
let scrolledTo = 0; // where the page has scrolled by itself, if it came from the top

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

/** @param {Element} element */
const topOf = (element) => element.getBoundingClientRect().top;

/**
 * Draws a change that the user has not asked for.
 * @param {() => void} draw
 */
export function steadily(draw) {
  try {
    drawForMouse(draw);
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
    draw();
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
  document.body.style.marginTop = `${Math.max(0, scrollY - hidden)}px`;
}

/** Undoes `giveWay`, so that new findings come into view. */
function takeRoomBack() {
  if (scrolledTo > 0 && scrollY === scrolledTo) scrollTo(scrollX, 0);
  scrolledTo = 0;
  document.documentElement.style.minHeight = "";
  document.body.style.marginTop = "";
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
