// A JSON document as a tree. It works on the compact text that a node stores, because JavaScript would round long
// numbers and reorder names. Only the members that are shown are read, so the size of a document hardly matters.

import { printable } from "./bytes.js";
import { button, h } from "./dom.js";

const PAGE_MEMBERS = 100;
const LINE_CHARACTERS_MAX = 120;
const PAGE_CHARACTERS = 20_000; // of a long string

// `next` is the position of the first member that has not been read.
const branch = (name, text) => ({ name, text, members: [], next: 1, isOpen: false, characters: LINE_CHARACTERS_MAX });
const hasMembers = ({ text }) => "{[".includes(text[0]) && text.length > 2;
const cut = (text, length) => printable(text.length > length ? `${text.slice(0, length)}…` : text);

// Returns the state of a tree, for `treeView`.
export function treeOf(text) {
  const root = branch("$", text);
  if (hasMembers(root)) toggle(root);
  return root;
}

// Returns where the name or value at a position ends.
function endOf(text, at) {
  for (let depth = 0, isInString = false; at < text.length; at += 1) {
    const character = text[at];
    if (character === "\\") at += 1;
    else if (character === '"') isInString = !isInString;
    else if (isInString) continue;
    else if (character === "{" || character === "[") depth += 1;
    else if (depth === 0 && ",:]}".includes(character)) break;
    else if (character === "}" || character === "]") depth -= 1;
  }
  return at;
}

function readMembers(node) {
  const { text, members } = node;
  function take() {
    const start = node.next;
    node.next = endOf(text, start) + 1;
    return text.slice(start, node.next - 1);
  }
  for (let read = 0; read < PAGE_MEMBERS && node.next < text.length; read += 1) {
    const name = text[0] === "{" ? take().slice(1, -1) || '""' : String(members.length);
    members.push(branch(name, take()));
  }
}

function toggle(node) {
  node.isOpen = !node.isOpen;
  if (!node.members.length) readMembers(node);
}

export function treeView(root, redraw) {
  const changing = (change) => () => {
    change();
    redraw();
  };
  const more = (change) => button("Show more", changing(change), { class: "quiet" });
  function item(node) {
    const { text, characters, isOpen } = node;
    const name = h("b", null, cut(node.name, LINE_CHARACTERS_MAX));
    if (!hasMembers(node)) {
      const rest = text.length > characters && more(() => (node.characters += PAGE_CHARACTERS));
      return h("li", null, h("p", null, name, " ", cut(text, characters), rest));
    }
    const preview = h("span.soft", null, isOpen ? `${text[0]} ${text.at(-1)}` : cut(text, characters));
    const onclick = changing(() => toggle(node));
    const rest = node.next < text.length && more(() => readMembers(node));
    return h(
      "li",
      null,
      button([name, " ", preview], onclick, { "aria-expanded": String(isOpen) }),
      isOpen && [h("ul", null, node.members.map(item)), rest],
    );
  }
  return h("ul.tree", null, item(root));
}
