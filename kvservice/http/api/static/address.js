// The address of what is shown, which can be sent to a colleague: #now, #keys/SEARCH?db=1&type=list, #key/NAME?db=1.

import { fromUrl, inUrl } from "./bytes.js";

const ADDRESS = /^#(\w+)(?:\/(.*?))?(?:\?db=(\d+))?(?:[?&]type=([\w-]+))?$/;

export function currentAddress() {
  const [, page = "now", name = "", db = 0, type = ""] = location.hash.match(ADDRESS) ?? [];
  return { page, name: fromUrl(name), db: Number(db), type };
}

export function addressOf(page, name, db, type) {
  const query = [db && `db=${db}`, type && `type=${type}`].filter(Boolean).join("&");
  return `#${page}${name ? `/${inUrl(name)}` : ""}${query && `?${query}`}`;
}

// Unlike a link, this also loads the page again if the address is the current one.
export function go(address) {
  if (location.hash === address) dispatchEvent(new Event("hashchange"));
  else location.hash = address;
}
