// The Locks page: one page of leases and the locks that they hold, or the lock that the address names.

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

// The cursors of the pages up to the one that is shown, and the address for which they were read.
let cursors = ["0"];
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

const LOCK_COLUMNS = [
  ["Lock", (lock) => shown(lock.name), "wide"],
  ["Held by lease", ({ lease }) => mono(lease.id), "fixed"],
  ["Waiting", ({ waiting }) => (waiting ? h("b", null, count(waiting)) : "0"), "number"],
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
  if (address !== shownAddress) {
    [shownAddress, cursors] = [address, ["0"]];
    byId("lock-name").value = printable(address.name);
  }
  const request = ++requests;
  try {
    const page = await get("leases", { lock: address.name, cursor: cursors.at(-1), limit: PAGE_LEASES });
    if (request === requests) draw("locks-tables", pageView(page, address));
    return true;
  } catch (error) {
    if (request === requests) draw("locks-tables", refusal(error));
    return !error.needsUser;
  }
}

function pageView({ leases, cursor }, address) {
  const isWhole = !cursor && cursors.length === 1;
  if (!leases.length && address.name) return h("p", null, "Nobody holds a lock with this name.");
  if (!leases.length && isWhole) {
    return [
      h("p", null, "There are no leases, so no lock is held."),
      soft("A lock that a Redis client takes with SET NX is an ordinary key, and is on the Keys page."),
    ];
  }
  const turn = (text, next) =>
    button(text, () => {
      cursors = next;
      showLocks(address);
    });
  return [
    h(
      "p.row.pages",
      { hidden: isWhole },
      `Page ${cursors.length} of the leases, oldest first.`,
      cursors.length > 1 && turn("Previous page", cursors.slice(0, -1)),
      cursor && turn("Next page", [...cursors, cursor]),
    ),
    locksView(leases, Boolean(address.name)),
    block(counted(leases.length, "lease"), table(LEASE_COLUMNS, leases)),
  ];
}

function locksView(leases, isSearch) {
  const locks = leases.flatMap((lease) => (lease.locks ?? []).map((lock) => ({ ...lock, lease })));
  const total = isSearch ? locks.length : leases.reduce((sum, lease) => sum + (lease.lock_count ?? 0), 0);
  const hidden = leases.filter((lease) => !lease.locks).length;
  return block(
    counted(total, "lock"),
    locks.length > 0 &&
      table(
        LOCK_COLUMNS,
        locks.toSorted((a, b) => b.waiting - a.waiting),
      ),
    total > locks.length && soft(`${count(total - locks.length)} of them are not listed. Find one by its name.`),
    hidden > 0 && soft(`Not included: the locks of ${counted(hidden, "lease")} whose keys you may not read.`),
  );
}
