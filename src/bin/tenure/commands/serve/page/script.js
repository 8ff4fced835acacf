// Starts the page, and draws the header that all pages have.

import { $, text } from "./modules/draw.js";
import { drawFindings } from "./modules/findings.js";
import { startList, takeList } from "./modules/list.js";
import { follow } from "./modules/news.js";
import { drawOpened, startOpened } from "./modules/opened.js";
import { steadily } from "./modules/pointer.js";

const asked = new URLSearchParams(location.search);
const kind = asked.get("group") ? "group" : "name";
const opened = asked.get(kind) ?? "";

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

// The list finds its place by itself, and only if the user goes back.
history.scrollRestoration = opened ? "auto" : "manual";
if (opened) startOpened(opened);
else startList();
follow(opened && `/${kind}=${encodeURIComponent(opened)}`, (news) => steadily(() => take(news)), drawState);
