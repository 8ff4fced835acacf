// The page of one name or group.

import { $, child, children, content, duration, linkTo, longText, rows, show, text } from "./draw.js";

/**
 * One entry of a queue.
 * @typedef {object} Entry
 * @property {string} key
 * @property {boolean} holds
 * @property {string} label
 * @property {string} request
 * @property {number} token
 * @property {number | null} since
 * @property {string} lease
 * @property {number | null} ttl
 * @property {number | null} remaining
 * @property {string | null} value
 * @property {string} [remove]
 */

/** @typedef {{ key: string, identity: string, value: string, lease: string }} Member */
/** @typedef {{ partition: number, holder: string | null, next: string | null, token: number | null }} Partition */

/**
 * @template Row
 * @typedef {{ rows: Row[], more: number }} Table
 */

/**
 * @typedef {object} Details
 * @property {boolean} is_outside
 * @property {string | null} blocked
 * @property {string | null} occupancy
 * @property {[string, string][]} job
 * @property {Table<Entry>} queue
 * @property {Table<Member>} members
 * @property {Table<Partition>} partitions
 */

/**
 * @template Row
 * @param {string} selector
 * @param {Table<Row>} found
 * @param {(row: Row) => string} keyOf
 * @param {(row: Row) => (import("./draw.js").Words | import("./draw.js").Link)[]} valuesOf
 */
function fill(selector, found, keyOf, valuesOf) {
  const table = /** @type {HTMLTableElement} */ ($(selector));
  rows(table, found.rows, keyOf, (cells, row) => {
    for (const [at, value] of valuesOf(row).entries()) {
      if (typeof value === "string" && table.id === "partitions") longText(cells[at], value);
      else content(cells[at], value);
    }
  });
  if (found.more) {
    const rest = /** @type {HTMLTableCellElement} */ (child(child(table.createTFoot(), "tr"), "td"));
    rest.colSpan = table.rows[0].cells.length;
    text(rest, `and ${found.more} more`);
  } else {
    table.deleteTFoot();
  }
  show(table, found.rows.length > 0);
}

/**
 * @param {Entry} entry
 * @param {number} now
 */
function askedAt({ since }, now) {
  if (since === null) return "";
  return `${new Date(since * 1000).toISOString().replace(".000", "")}\n${duration(now - since)} ago`;
}

/**
 * Returns the lease of an entry, and what remains of it.
 * @param {Entry} entry
 */
function leaseOf({ lease, remove, remaining, ttl }) {
  if (lease === "0") return [remove ? `none; to remove the key: ${remove}` : "none", "never expires"];
  return [lease, ttl && `${duration(remaining ?? 0)} of ${duration(ttl)}`];
}

/**
 * @param {string} name
 * @param {Details} details
 * @param {number} now The server's time.
 */
export function drawOpened(name, { is_outside, blocked, occupancy, job, queue, members, partitions }, now) {
  const isUsed = job.length + queue.rows.length + members.rows.length > 0;
  show($("#nobody"), !isUsed && !is_outside && !blocked);
  text($("#blocked"), blocked);
  show($("#blocked"), Boolean(blocked));
  show($("#outside"), is_outside);
  text($("#occupancy"), occupancy);
  show($("#occupancy"), Boolean(occupancy));
  children(
    $("#job"),
    "div",
    job,
    ([label]) => label,
    (element, [label, fact]) => {
      text(child(element, "dt"), label);
      text(child(element, "dd"), fact);
    },
  );
  show($("#job"), job.length > 0);
  fill(
    "#queue",
    queue,
    (entry) => entry.key,
    (entry) => [
      entry.holds ? "★" : "",
      entry.label,
      entry.request,
      entry.token,
      askedAt(entry, now),
      ...leaseOf(entry),
      entry.value,
    ],
  );
  fill(
    "#members",
    members,
    (member) => member.key,
    (member) => [member.identity, member.value, member.lease],
  );
  // The members come last, because their table changes its height.
  text($("#to-members a"), `Members (${members.rows.length + members.more}) ↓`);
  show($("#to-members"), partitions.rows.length > 0);
  fill(
    "#partitions",
    partitions,
    ({ partition }) => String(partition),
    ({ partition, holder, next, token }) => [
      { ...linkTo(`${name}/${partition}`), words: String(partition) },
      holder ?? (token ? "(no member)" : ""),
      next ?? "",
      token,
    ],
  );
}

/** @param {string} name */
export function startOpened(name) {
  show($("#overview"), false);
  show($("#opened"), true);
  text($("#opened h2"), name);
  document.title = `${name} · tenure`;
}
