// Asks the server for news, and says whether the page is live. Each tab asks for itself, with short requests.

/**
 * One row of the list.
 * @typedef {object} Name
 * @property {string} name
 * @property {string} kind
 * @property {string | null} group
 * @property {string | null} occupancy
 * @property {[string, string][] | null} job
 * @property {string[]} holders
 * @property {number} more_holders
 * @property {string[]} keywords
 * @property {string | null} lease
 * @property {{ since: number, at_least: boolean } | null} held
 * @property {number} waiting
 * @property {number} handoffs
 * @property {number[] | null} [history]
 */

/**
 * Only the list gets `first`, `names`, `gone` and `leases`. The page of a name gets `details` if they may have changed.
 * @typedef {object} News
 * @property {boolean} first It has all names, and not only those that have changed.
 * @property {string} prefix
 * @property {string | null} demo
 * @property {number} time
 * @property {number} revision
 * @property {string | null} away
 * @property {Name[]} names
 * @property {string[]} gone
 * @property {[string, number, number][]} leases
 * @property {{ name: string, group: string | null, concern: string, what: string }[]} attention
 * @property {number} more_attention
 * @property {import("./opened.js").Details} [details]
 */

// All in milliseconds.
const INTERVAL = 500; // between a reply and the next request
const SILENCE = 5000; // without news until the page is cut off
const DOWNLOAD = 60_000; // for the body of a reply: all names take long on a slow link
const PRESS = 2000; // for which a pressed button or finger keeps the rows in their places

const CUT_OFF = "Cut off: tenure serve does not answer; trying again …";

/** @param {number} time */
const sleep = (time) => new Promise((resolve) => setTimeout(resolve, time));

/** @param {string} type */
const next = (type) => new Promise((resolve) => document.addEventListener(type, resolve, { once: true }));

/**
 * The browser reports no error if the server is frozen, or a tunnel is dead. So a request has time limits.
 * @param {string} path
 * @returns {Promise<News>}
 */
async function request(path) {
  const limit = new AbortController();
  let timer = setTimeout(() => limit.abort(), SILENCE);
  try {
    const reply = await fetch(path, { cache: "no-store", signal: limit.signal });
    if (!reply.ok) throw new Error(reply.statusText);
    clearTimeout(timer);
    timer = setTimeout(() => limit.abort(), DOWNLOAD);
    return await reply.json();
  } finally {
    clearTimeout(timer);
  }
}

/**
 * Passes news to `take` for as long as the page is open. A hidden tab asks for nothing, since the browser slows it down.
 * @param {string} subject The end of the path: what the page has opened, if anything.
 * @param {(news: News) => void} take
 * @param {(why: string | null) => void} tell Gets the reason why the page may be out of date, or null if it is live.
 */
export async function follow(subject, take, tell) {
  let after = 0; // the server's time of the last news
  let heard = Infinity; // when the page asked for the last news, unless it is connecting
  let released = Promise.resolve();

  // A click is lost if its link moves between the press and the click. A finger clicks some time after its release.
  document.addEventListener("pointerdown", () => {
    released = Promise.race([next("click"), sleep(PRESS)]);
  });
  const pause = () => tell(document.hidden ? "Paused while this tab is hidden" : "Connecting …");
  document.addEventListener("visibilitychange", () => {
    after = 0;
    heard = Infinity;
    pause();
  });
  // By the wall clock, which also runs while the machine sleeps.
  setInterval(() => {
    if (!document.hidden && Date.now() - heard > SILENCE) tell(CUT_OFF);
  }, INTERVAL);

  for (;;) {
    while (document.hidden) {
      pause();
      await next("visibilitychange");
    }
    const asked = Date.now();
    const news = await request(`/news/${after}${subject}`).catch(() => null);
    await released;
    if (document.hidden) continue;
    if (news) heard = asked;
    try {
      if (news) take(news);
      after = news?.time ?? after;
      if (!news || Date.now() - heard > SILENCE) tell(CUT_OFF);
      else tell(news.away && `etcd does not answer: ${news.away}`);
    } catch (error) {
      // The page may have taken only a part, so it asks for everything again.
      after = 0;
      tell(`The page has failed: ${error}; trying again …`);
    }
    await sleep(INTERVAL);
  }
}
