// Starts the page, and draws what all pages have: the state and the findings.

import { $, child, children, content, linkTo, show, text } from "./modules/draw.js";
import { drawList, learn, startList } from "./modules/list.js";
import { follow } from "./modules/news.js";
import { drawOpened, startOpened } from "./modules/opened.js";

const asked = new URLSearchParams(location.search);
const kind = asked.get("group") ? "group" : "name";
const opened = asked.get(kind) ?? "";

/** @param {import("./modules/news.js").News} news */
function drawFindings({ attention, more_attention }) {
  // The figures in a finding change, and its element stays.
  children(
    $("#attention ul"),
    "li",
    attention,
    ({ name, what }) => name + what.replace(/\d/g, ""),
    (item, { name, group, what }) => {
      content(item, linkTo(name, group));
      text(child(item, "span"), `: ${what}`);
    },
  );
  text($("#attention p"), `and ${more_attention} more`);
  show($("#attention p"), more_attention > 0);
  show($("#attention"), attention.length > 0);
}

/** @param {import("./modules/news.js").News} news */
function take(news) {
  drawFindings(news);
  text($("#revision"), `revision ${news.revision}`);
  text($("#prefix"), news.prefix ? `prefix ${news.prefix}` : "no prefix");
  text($("#empty code"), `tenure lock ${news.demo ?? "NAME"}`);
  if (!opened) {
    learn(news);
    drawList();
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
follow(opened && `/${kind}=${encodeURIComponent(opened)}`, take, drawState);
