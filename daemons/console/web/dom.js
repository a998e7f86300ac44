// Pages are functions from the state to a tree of `h` nodes. `render` changes only what differs, so the focus, the
// selection and typed text survive each update. Strings always become text, never markup.

const SVG_TAGS = new Set(["svg", "path", "circle", "title"]);
const rendered = new WeakMap();

/** `h("a.button", { href }, "text")`. The attributes are optional. Null, false and empty children are left out. */
export function h(selector, ...rest) {
  const [tag, ...classes] = selector.split(".");
  const attributes = rest[0]?.constructor === Object && !rest[0].tag ? rest.shift() : {};
  const names = [...classes, attributes.class].filter(Boolean).join(" ");
  return { tag: tag || "div", attributes: { ...attributes, class: names || null }, children: rest };
}

function assign(element, name, value) {
  if (name.startsWith("on") || name === "model") element[name] = value;
  else if (name === "value" && element.matches("input, select")) element.value = value ?? "";
  else if (name === "checked") element.checked = Boolean(value);
  // The content security policy forbids the attribute, but not the property.
  else if (name === "style") element.style.cssText = value ?? "";
  else if (value == null || value === false) element.removeAttribute(name);
  else if (name !== "key") element.setAttribute(name, value === true ? "" : value);
}

function create({ tag }) {
  if (!tag) return new Text();
  return SVG_TAGS.has(tag) ? document.createElementNS("http://www.w3.org/2000/svg", tag) : document.createElement(tag);
}

function update(element, node) {
  const before = rendered.get(element);
  rendered.set(element, node);
  if (!node.tag) {
    if (before !== node) element.data = node;
    return;
  }
  // A custom element draws its own contents.
  if (!node.tag.includes("-")) render(element, node.children);
  for (const name in { ...before?.attributes, ...node.attributes }) {
    if (before?.attributes[name] !== node.attributes[name]) assign(element, name, node.attributes[name]);
  }
}

const identity = (node) => (node.tag ? `${node.tag} ${node.attributes.key ?? node.attributes.class ?? ""}` : "");

export function render(parent, children) {
  const nodes = [children].flat(Infinity).filter((node) => node != null && node !== false && node !== "");
  const unused = Map.groupBy(parent.childNodes, (element) => identity(rendered.get(element) ?? { tag: "?", attributes: {} }));
  const elements = nodes.map((node) => unused.get(identity(node))?.shift() ?? create(node));
  unused.forEach((rest) => rest.forEach((element) => element.remove()));
  let next = parent.firstChild;
  elements.forEach((element, index) => {
    update(element, nodes[index]);
    if (element === next) next = next.nextSibling;
    else parent.insertBefore(element, next);
  });
}
