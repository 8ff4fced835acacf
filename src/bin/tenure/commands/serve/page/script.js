// Starts the page, and draws what all pages have: the state and the findings.

import { $, child, children, content, linkTo, show, text } from "./modules/draw.js";
import { startList, takeList } from "./modules/list.js";
import { follow } from "./modules/news.js";
import { drawOpened, startOpened } from "./modules/opened.js";
import { keysToDraw, steadily } from "./modules/pointer.js";

const asked = new URLSearchParams(location.search);
const kind = asked.get("group") ? "group" : "name";
const opened = asked.get(kind) ?? "";

/** @param {import("./modules/news.js").News} news */
function drawFindings({ attention, more_attention }) {
  const list = $("#attention ul");
  // The figures in a finding change, and its element stays.
  const findings = new Map(attention.map((found) => [`${found.name}\0${found.what.replace(/\d/g, "")}`, found]));
  const keys = keysToDraw(list, [...findings.keys()]);
  children(list, "li", keys, String, (item, key) => {
    const found = findings.get(key);
    item.classList.toggle("gone", !found);
    if (found) content(item, linkTo(found.name, found.group));
    text(child(item, "span"), `: ${found?.what ?? "this finding is gone"}`);
  });
  text($("#attention h2"), `Needs attention (${attention.length + more_attention})`);
  text($("#attention p"), `and ${more_attention} more`);
  show($("#attention p"), more_attention > 0);
  show($("#attention"), keys.length > 0);
}

/** @param {import("./modules/news.js").News} news */
function take(news) {
  drawFindings(news);
  text($("#revision"), `revision ${news.revision}`);
  text($("#prefix"), news.prefix ? `prefix ${news.prefix}` : "no prefix");
  text($("#empty code"), `tenure lock ${news.demo ?? "NAME"}`);
  if (!opened) {
    takeList(news);
  } else if (news.details) {
    drawOpened(opened, news.details, news.time);
  }
}

/**
 * A screen reader reads each change of the state aloud.
 * @param {string | null} why The reason why the page may be out of date.
 */
function drawState(why) {
  text($("#state"), why ?? "Live");
  document.body.classList.toggle("old", why !== null);
}

if (opened) startOpened(opened);
else startList();
follow(
  opened && `/${kind}=${encodeURIComponent(opened)}`,
  (news) => steadily(() => take(news)),
  (why) => steadily(() => drawState(why)),
);
