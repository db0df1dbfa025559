// Starts the console: shows the page that the address names, and polls the node while the tab is visible.

import { startAccount } from "./account.js";
import { showActivity } from "./activity.js";
import { addressOf, currentAddress, go } from "./address.js";
import { call, url } from "./api.js";
import { showBackups } from "./backups.js";
import { drawCharts } from "./charts.js";
import { showCommands, startCommands } from "./commands.js";
import { showDocs } from "./docs.js";
import { byId } from "./dom.js";
import { startCountdowns } from "./expiry.js";
import { setNodeTime } from "./format.js";
import { showIndexes, startIndexes } from "./indexes.js";
import { showKeys, startKeys } from "./keys.js";
import { showLocks, startLocks } from "./locks.js";
import { drawLogin, drawNow, drawSilence } from "./now.js";
import { drawShards } from "./shards.js";

const CLUSTER_POLL_MS = 2000;
const PAGE_POLL_MS = 5000;
const SILENCE_MS = 5000;

// Each resolves to whether it should be refreshed. Polling a refused request would fill ACL LOG.
const PAGES = {
  now: showHistory,
  keys: showKeys,
  indexes: showIndexes,
  locks: showLocks,
  commands: showCommands,
  activity: showActivity,
  backups: showBackups,
  shards: () => false, // drawn with each answer about the cluster
  api: showDocs,
};
const PAGE_OF = { key: "keys", lease: "locks" };
const links = document.querySelectorAll("a[data-page]");

let cluster = null;
let visits = 0;
let previous = null;
// The last address of each page, to which its link leads back.
const places = new Map();
let isRefused = false;

async function pause(ms) {
  await new Promise((resolve) => setTimeout(resolve, ms));
  if (document.hidden)
    await new Promise((resolve) => document.addEventListener("visibilitychange", resolve, { once: true }));
}

async function showCluster() {
  try {
    cluster = await call("GET", url("cluster"), { timeoutMs: SILENCE_MS });
  } catch (error) {
    isRefused = error.needsUser;
    if (isRefused) drawLogin(error);
    else drawSilence(error, cluster);
    return;
  }
  isRefused = false;
  setNodeTime(cluster.time);
  drawNow(cluster);
  drawShards(cluster);
}

async function showHistory() {
  await answer;
  if (isRefused) return false;
  // Ignore errors: the summary already shows when the node does not respond.
  const history = await call("GET", url("history")).catch(() => null);
  if (history) drawCharts(history, cluster);
  return true;
}

async function showPage() {
  const address = { ...currentAddress(), from: previous };
  const wanted = Object.hasOwn(PAGE_OF, address.page) ? PAGE_OF[address.page] : address.page;
  const page = Object.hasOwn(PAGES, wanted) ? wanted : "now";
  previous = address.page;
  places.set(page, { db: address.db, hash: location.hash });
  for (const link of links) {
    const name = link.dataset.page;
    const place = name !== page && places.get(name);
    byId(`page-${name}`).hidden = name !== page;
    link.ariaCurrent = name === page ? "page" : null;
    link.href = (place?.db === address.db && place.hash) || addressOf(name, "", address.db);
  }
  const visit = ++visits;
  while (visit === visits && (await PAGES[page](address))) await pause(PAGE_POLL_MS);
}

byId("skip").onclick = (event) => {
  event.preventDefault(); // the address must keep naming the page
  byId("main").focus();
};
// A fast node answers between the two clicks of a double click, so waiting for the answer does not prevent a second write.
function ignoreSecondClick(event) {
  if (event.detail < 2 || !event.target.closest("form button:not([type=button]), button.danger, [data-writes]")) return;
  event.preventDefault();
  event.stopPropagation();
}
addEventListener("click", ignoreSecondClick, { capture: true });
for (const link of links) {
  link.onclick = () => {
    if (link.hash === location.hash) go(link.hash);
    scrollTo(0, 0);
  };
}
startAccount(() => {
  answer = showCluster();
  previous = null; // what was read as another user is read again
  showPage();
});
startCountdowns();
startKeys();
startIndexes();
startLocks();
startCommands();
addEventListener("hashchange", showPage);
let answer = showCluster();
showPage();
await answer;
for (;;) {
  await pause(CLUSTER_POLL_MS);
  if (!isRefused) await showCluster();
}
