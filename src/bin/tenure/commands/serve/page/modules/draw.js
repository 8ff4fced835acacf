// Changes the document as little as possible, so that the focus, a selection and a click survive.
// Names and values come from other clients of etcd: they are only ever set as text.

/** @typedef {{ href: string, words: string }} Link */
/** @typedef {string | number | null | undefined} Words */

/** @param {string} selector */
export const $ = (selector) => /** @type {HTMLElement} */ (document.querySelector(selector));

/** @param {number} time in seconds */
export function duration(time) {
  const seconds = Math.max(0, Math.round(time));
  const days = Math.floor(seconds / 86400);
  const hours = Math.floor(seconds / 3600) % 24;
  const minutes = Math.floor(seconds / 60) % 60;
  if (days) return `${days}d ${hours}h`;
  if (hours) return `${hours}h ${minutes}m`;
  return minutes ? `${minutes}m ${seconds % 60}s` : `${seconds}s`;
}

/**
 * Replaces each line break, and the white space after it, with one space. Other repeated spaces stay.
 * @param {Words} words
 */
export const oneLine = (words) => String(words ?? "").replace(/[\n\v\f\r\u0085\u2028\u2029]\s*/g, " ");

/**
 * Sets the text of an element. Replaces only the part that differs.
 * @param {Element} element
 * @param {Words} words
 */
export function text(element, words) {
  const next = String(words ?? "");
  const node = element.firstChild;
  if (element.textContent === next) return;
  if (!(node instanceof Text) || !next) {
    element.textContent = next;
    return;
  }
  const last = node.data;
  const shorter = Math.min(last.length, next.length);
  let start = 0;
  while (start < shorter && last[start] === next[start]) start++;
  let end = 0;
  while (start + end < shorter && last.at(-1 - end) === next.at(-1 - end)) end++;
  node.replaceData(start, last.length - start - end, next.slice(start, next.length - end));
}

/**
 * @param {Element} element
 * @param {string} name
 * @param {string} value
 */
export function attribute(element, name, value) {
  if (element.getAttribute(name) !== value) element.setAttribute(name, value);
}

/**
 * @param {Element} element
 * @param {boolean} isShown
 */
export const show = (element, isShown) => element.toggleAttribute("hidden", !isShown);

/**
 * Returns the child with this tag, and adds it if there is none.
 * @param {Element} parent
 * @param {string} tag
 */
export const child = (parent, tag) => parent.querySelector(tag) ?? parent.appendChild(document.createElement(tag));

/**
 * Sets the text of a cell that may be cut off, and whose height must not change. Its tooltip has all lines.
 * @param {Element} cell
 * @param {Words} words
 */
export function longText(cell, words) {
  text(child(cell, "span"), oneLine(words));
  attribute(cell, "title", String(words ?? ""));
}

/**
 * Returns the link to the page of a name, or of its group.
 * @param {string} name
 * @param {string | null} [group]
 * @returns {Link}
 */
export function linkTo(name, group) {
  return { href: `/?${group ? "group" : "name"}=${encodeURIComponent(group ?? name)}`, words: name };
}

/**
 * Sets the text of an element, or the link in it.
 * @param {Element} element
 * @param {Words | Link} value
 */
export function content(element, value) {
  if (typeof value === "object" && value) {
    const anchor = child(element, "a");
    attribute(anchor, "href", value.href);
    text(anchor, value.words);
  } else {
    text(element, value);
  }
}

/** @type {WeakMap<Element, Map<string, Element>>} */
const childrenByKey = new WeakMap();

/**
 * Gives `parent` one child for each entry, in their order. An entry keeps its child for as long as it keeps its key.
 * @template Entry
 * @param {Element} parent
 * @param {string} tag
 * @param {Entry[]} entries
 * @param {(entry: Entry) => string} keyOf
 * @param {(element: Element, entry: Entry) => void} draw
 */
export function children(parent, tag, entries, keyOf, draw) {
  const known = childrenByKey.get(parent) ?? new Map();
  const wanted = new Map();
  for (const entry of entries) {
    let key = keyOf(entry);
    while (wanted.has(key)) key += "\0";
    const element = known.get(key) ?? document.createElement(tag);
    draw(element, entry);
    wanted.set(key, element);
  }
  childrenByKey.set(parent, wanted);
  for (const [key, element] of known) if (!wanted.has(key)) element.remove();
  arrange(parent, wanted.values());
}

/**
 * An element that is moved loses the focus and the selection. So the others move around such an element.
 * @param {Element} parent
 * @param {Iterable<Element>} elements
 */
function arrange(parent, elements) {
  const selection = getSelection();
  const inUse = [document.activeElement, selection?.anchorNode ?? null, selection?.focusNode ?? null];
  let next = parent.firstElementChild;
  for (const element of elements) {
    if (element === next || (element.isConnected && inUse.some((node) => element.contains(node)))) {
      while (next && next !== element) {
        const passed = next;
        next = next.nextElementSibling;
        passed.remove();
      }
      next = element.nextElementSibling;
    } else {
      parent.insertBefore(element, next);
    }
  }
}

/**
 * Gives a table one row for each entry. `draw` gets the cells of a row.
 * @template Entry
 * @param {Element} table
 * @param {Entry[]} entries
 * @param {(entry: Entry) => string} keyOf
 * @param {(cells: Element[], entry: Entry) => void} draw
 */
export function rows(table, entries, keyOf, draw) {
  const heads = [...table.querySelectorAll("th")];
  children(child(table, "tbody"), "tr", entries, keyOf, (row, entry) => {
    for (const head of heads.slice(row.children.length)) {
      row.appendChild(document.createElement("td")).dataset.label = head.textContent;
    }
    draw([...row.children], entry);
  });
}
