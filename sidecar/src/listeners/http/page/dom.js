// Builds and updates elements. A string is always a text node: nothing here parses markup.

/** @typedef {Node | string | false | undefined} Child */

/**
 * @param {string} tag
 * @param {string | Record<string, string>} attributes A string is the class.
 * @param {Child[]} children
 */
export function element(tag, attributes, ...children) {
  const isSvg = tag === "svg" || tag === "path";
  const made = isSvg ? document.createElementNS("http://www.w3.org/2000/svg", tag) : document.createElement(tag);
  for (const [name, value] of Object.entries(typeof attributes === "string" ? { class: attributes } : attributes)) {
    if (value) made.setAttribute(name, value);
  }
  made.append(...children.flatMap((child) => (child ? [child] : [])));
  return made;
}

/**
 * @template {HTMLElement} T
 * @param {string} id
 * @param {new () => T} kind
 */
export function find(id, kind) {
  const found = document.getElementById(id);
  if (!(found instanceof kind)) throw new Error(`index.html has no such element: ${id}`);
  return found;
}

/** @param {string} id */
export const byId = (id) => find(id, HTMLElement);

/** @type {Map<string, Node>} What each element was last filled with. */
const contents = new Map();

/**
 * Sets an element's content. Equal content is left alone, so that what is selected or unfolded stays so, and a screen reader does not repeat it.
 * @param {string} id
 * @param {Child[]} children
 */
export function fill(id, ...children) {
  const wanted = element("div", "", ...children);
  if (contents.get(id)?.isEqualNode(wanted)) return;
  contents.set(id, wanted.cloneNode(true));
  byId(id).replaceChildren(...wanted.childNodes);
}

/** @param {[string, Child][]} rows A row without a value is left out. */
export function terms(rows) {
  const filled = rows.filter(([, value]) => value);
  return element("dl", "", ...filled.flatMap(([term, value]) => [element("dt", "", term), element("dd", "", value)]));
}
