// Builds and updates elements. Data goes in as text nodes and attributes, never as markup.
// The content security policy (trusted types) makes the browser refuse anything else.

const SVG_TAGS = ["svg", "path", "line"];
const SHORTENED_ROWS = 8; // as in console.css
const MORE_ROWS_MIN = 50;
const MORE_ROWS_MAX = 1000;
const isPresent = (value) => value !== null && value !== undefined && value !== false;
const flattened = (children) => children.flat(Infinity).filter(isPresent);

export const byId = (id) => document.getElementById(id);

// h("p.soft", { id: "x" }, "text"). A function among the attributes is an event handler, such as onclick.
export function h(name, attributes, ...children) {
  const [tag, ...classes] = name.split(".");
  const node = SVG_TAGS.includes(tag)
    ? document.createElementNS("http://www.w3.org/2000/svg", tag)
    : document.createElement(tag);
  if (classes.length) node.classList.add(...classes);
  for (const [key, value] of Object.entries(attributes ?? {})) {
    if (typeof value === "function") node[key] = value;
    else if (isPresent(value)) node.setAttribute(key, value === true ? "" : value);
  }
  node.append(...flattened(children));
  return node;
}

export const button = (text, onclick, attributes) => h("button", { type: "button", onclick, ...attributes }, text);
export const mono = (text) => h("span.mono", null, text);
export const soft = (text) => h("p.soft", null, text);
export const block = (title, ...children) => h("div.block", null, h("h2", null, title), children);

// Replaces the content of an element. Unchanged nodes stay, so that focus, selection and scrolling survive a refresh.
export function draw(id, ...children) {
  const next = byId(id).cloneNode(false);
  next.append(...flattened(children));
  morph(byId(id), next);
}

function morph(old, next) {
  if (old.nodeName !== next.nodeName) {
    old.replaceWith(next);
  } else if (old.nodeType === Node.TEXT_NODE) {
    if (old.data !== next.data) old.data = next.data;
  } else {
    old.onclick = next.onclick;
    // The user has opened it.
    if (old.open && old.firstChild.textContent === next.firstChild?.textContent) next.open = true;
    for (const { name } of [...old.attributes]) if (!next.hasAttribute(name)) old.removeAttribute(name);
    for (const { name, value } of next.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
    const kept = [...old.childNodes];
    const wanted = [...next.childNodes];
    wanted.forEach((child, index) => (kept[index] ? morph(kept[index], child) : old.append(child)));
    kept.slice(wanted.length).forEach((child) => child.remove());
  }
}

// A column is [heading, cell of a row, class]. On a phone a row is a block whose cells show their data-label.
// Browsers drop the semantics of a table in that layout unless the roles are spelled out.
export function table(columns, rows) {
  const heading = ([label, , kind]) => h("th", { scope: "col", role: "columnheader", class: kind }, label);
  const cells = (row) =>
    columns.map(([label, cell, kind]) => h("td", { role: "cell", class: kind, "data-label": label }, cell(row)));
  const line = (children) => h("tr", { role: "row" }, children);
  return h(
    "table",
    { role: "table" },
    h("thead", { role: "rowgroup" }, line(columns.map(heading))),
    h("tbody", { role: "rowgroup" }, rows.map(cells).map(line)),
  );
}

// How many rows a list has after "Show more". The steps grow, so that the end of a long list can be reached.
export const moreThan = (rows) => rows + Math.min(Math.max(rows, MORE_ROWS_MIN), MORE_ROWS_MAX);

// Shows the first rows of a table or list until a box is checked. The style sheet hides the others.
export function shortened(list, length) {
  const choice = h("label", null, h("input", { type: "checkbox" }), `Show all ${length}`);
  return h("div.shortened", null, list, length > SHORTENED_ROWS && choice);
}
