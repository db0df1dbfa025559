// The address of what is shown, which can be sent to a colleague: #now, #keys/SEARCH?db=1, #key/NAME?db=1.

import { fromUrl, inUrl } from "./bytes.js";

export function currentAddress() {
  const [, page = "now", name = "", db = 0] = location.hash.match(/^#(\w+)(?:\/(.*?))?(?:\?db=(\d+))?$/) ?? [];
  return { page, name: fromUrl(name), db: Number(db) };
}

export const addressOf = (page, name, db) => `#${page}${name ? `/${inUrl(name)}` : ""}${db ? `?db=${db}` : ""}`;

// Unlike a link, this also loads the page again if the address is the current one.
export function go(address) {
  if (location.hash === address) dispatchEvent(new Event("hashchange"));
  else location.hash = address;
}
