// The address of what is shown, which can be sent to a colleague: #now, #keys/SEARCH?db=1&type=list, #key/NAME?db=1,
// #indexes/NAME?query=QUERY&offset=10, #locks/NAME, #lease/ID.

import { fromUrl, inUrl } from "./bytes.js";

const ADDRESS = /^#(\w+)(?:\/(.*?))?(?:\?db=(\d+))?(?:[?&]type=([\w-]+))?(?:[?&]query=([^&]*))?(?:&offset=(\d+))?$/;
const FIRST_PAGE = location.pathname.endsWith("/docs") ? "api" : "now";

export function currentAddress() {
  const [, page = FIRST_PAGE, name = "", db = 0, type = "", query = "", offset = 0] =
    location.hash.match(ADDRESS) ?? [];
  return { page, name: fromUrl(name), db: Number(db), type, query: fromUrl(query), offset: Number(offset) };
}

export function addressOf(page, name, db, { type, query, offset } = {}) {
  const given = Object.entries({ db, type, query, offset }).filter(([, value]) => value);
  const parameters = given.map(([name, value]) => `${name}=${encodeURIComponent(value)}`).join("&");
  return `#${page}${name ? `/${inUrl(name)}` : ""}${parameters && `?${parameters}`}`;
}

// Unlike a link, this also loads the page again if the address is the current one.
export function go(address) {
  if (location.hash === address) dispatchEvent(new Event("hashchange"));
  else location.hash = address;
}
