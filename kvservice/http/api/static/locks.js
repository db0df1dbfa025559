// The Locks page: a page of locks and a page of leases, or the lock or lease that the address names.

import { refusal } from "./account.js";
import { addressOf, currentAddress, go } from "./address.js";
import { get } from "./api.js";
import { printable } from "./bytes.js";
import { shown } from "./cells.js";
import { block, button, byId, draw, h, mono, soft, table } from "./dom.js";
import { count, counted, duration } from "./format.js";
import { keyLink } from "./keys.js";

const PAGE_LEASES = 100;
const KEYS_SHOWN = 3;

// For each list, the cursors of the pages up to the one that is shown; and the address for which they were read.
let cursors = null;
let shownAddress = null;
let requests = 0;

// A lease is renewed about three times per TTL, so less than a third is left only if its owner has stopped.
function timeLeft({ remaining_ms: left, ttl_ms: ttl }) {
  const text = duration(left / 1000);
  return [left < ttl / 3 ? h("span.late", null, text) : text, h("span.soft", null, ` of ${duration(ttl / 1000)}`)];
}

function keysOf({ keys, key_count: total }) {
  if (!keys) return h("span.soft", null, "no permission to read them");
  const link = ({ key, db }, index) => [index ? ", " : "", keyLink(key, db), db > 0 && ` (db ${db})`];
  return [keys.slice(0, KEYS_SHOWN).map(link), total > KEYS_SHOWN && ` and ${count(total - KEYS_SHOWN)} more`];
}

const leaseLink = (id) => h("a", { href: addressOf("lease", String(id), currentAddress().db) }, mono(id));

function waitersOf({ waiting, waiters = [] }) {
  if (!waiting) return "nobody";
  const links = waiters.map((id, index) => [index ? ", " : ": ", leaseLink(id)]);
  return [
    h("b", null, count(waiting)),
    links,
    links.length > 0 && waiting > links.length && ` and ${count(waiting - links.length)} more`,
  ];
}

const LOCK_COLUMNS = [
  ["Lock", (lock) => shown(lock.name)],
  ["Held by lease", ({ lease }) => leaseLink(lease.id), "fixed"],
  ["Waiting, in order", waitersOf],
  ["Time left", ({ lease }) => timeLeft(lease), "number"],
  ["Token", (lock) => mono(lock.token), "number"],
];
const LEASE_COLUMNS = [
  ["Lease", (lease) => mono(lease.id), "fixed"],
  ["Keys", keysOf, "wide"],
  ["Locks", (lease) => lease.lock_count !== undefined && count(lease.lock_count), "number"],
  ["Time left", timeLeft, "number"],
];

export function startLocks() {
  byId("lock-search").onsubmit = (event) => {
    event.preventDefault();
    // The box shows binary bytes as \xNN, which must not turn into these four characters.
    const [typed, { name, db }] = [byId("lock-name").value, currentAddress()];
    go(addressOf("locks", typed === printable(name) ? name : typed, db));
  };
}

export async function showLocks(address) {
  const { page, name } = address;
  if (location.hash !== shownAddress) {
    [shownAddress, cursors] = [location.hash, { locks: ["0"], leases: ["0"] }];
    byId("lock-name").value = page === "locks" ? printable(name) : "";
  }
  const request = ++requests;
  try {
    const view = await (name ? searchView(address) : listsView(address));
    if (request === requests) draw("locks-tables", view);
    return true;
  } catch (error) {
    if (request === requests) draw("locks-tables", refusal(error));
    return !error.needsUser;
  }
}

async function searchView({ page, name }) {
  const isLock = page === "locks";
  const { leases } = await get("leases", isLock ? { lock: name } : { id: name });
  if (!leases.length) return h("p", null, isLock ? "Nobody holds a lock with this name." : "This lease has ended.");
  return [locksView(leases, isLock), leasesView(leases)];
}

// Locks have pages of their own, because most leases may hold none.
async function listsView(address) {
  const read = (list) =>
    get("leases", { with_locks: list === "locks", cursor: cursors[list].at(-1), limit: PAGE_LEASES });
  const [holders, all] = await Promise.all([read("locks"), read("leases")]);
  const allPages = pagesView("leases", all, address);
  if (!all.leases.length && !allPages) {
    return [
      h("p", null, "There are no leases, so no lock is held."),
      soft("A lock that a Redis client takes with SET NX is an ordinary key, and is on the Keys page."),
    ];
  }
  return [locksView(holders.leases, false, pagesView("locks", holders, address)), leasesView(all.leases, allPages)];
}

// Returns null if the list has only one page.
function pagesView(list, { cursor }, address) {
  const earlier = cursors[list];
  if (!cursor && earlier.length === 1) return null;
  const turn = (text, next) =>
    button(text, () => {
      cursors[list] = next;
      showLocks(address);
    });
  return h(
    "p.row",
    null,
    `Page ${earlier.length} of the ${list}, by the age of the lease.`,
    earlier.length > 1 && turn("Previous page", earlier.slice(0, -1)),
    cursor && turn("Next page", [...earlier, cursor]),
  );
}

const titleOf = (number, noun, pages) => `${counted(number, noun)}${pages ? " on this page" : ""}`;
const leasesView = (leases, pages) =>
  block(titleOf(leases.length, "lease", pages), pages, table(LEASE_COLUMNS, leases));

function locksView(leases, isSearch, pages) {
  const locks = leases.flatMap((lease) => (lease.locks ?? []).map((lock) => ({ ...lock, lease })));
  const total = isSearch ? locks.length : leases.reduce((sum, lease) => sum + (lease.lock_count ?? 0), 0);
  const hidden = leases.filter((lease) => !lease.locks).length;
  return block(
    titleOf(total, "lock", pages),
    pages,
    locks.length > 0 &&
      table(
        LOCK_COLUMNS,
        locks.toSorted((a, b) => b.waiting - a.waiting),
      ),
    total > locks.length && soft(`${count(total - locks.length)} of them are not listed. Find one by its name.`),
    hidden > 0 && soft(`Not included: the locks of ${counted(hidden, "lease")} whose keys you may not read.`),
  );
}
