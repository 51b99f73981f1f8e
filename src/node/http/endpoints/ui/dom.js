// Builds elements, and updates the page in place.

const byId = id => document.getElementById(id);

// Strings become text, never HTML, because names and tags come from the network. Children that are null or false are left out.
function element(tag, attributes, ...children) {
  const created = document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) {
    if (value !== null) created.setAttribute(name, value);
  }
  created.append(...children.flat(2).filter(child => child !== null && child !== false && child !== ""));
  return created;
}

// Gives `parent` these children, and reuses its present nodes, so that the focus and a selection survive. Nodes are
// matched by `data-key`, and otherwise by their position.
function update(parent, children) {
  const keyOf = node => node.dataset?.key;
  const keyed = new Map();
  const others = [];
  for (const node of parent.childNodes) {
    if (keyOf(node) === undefined) others.push(node);
    else keyed.set(keyOf(node), node);
  }

  const wanted = children.map(child => {
    const present = keyOf(child) === undefined ? others.shift() : keyed.get(keyOf(child));
    keyed.delete(keyOf(child));
    if (present?.nodeName !== child.nodeName) return child;
    if (!present.isEqualNode(child)) copyInto(present, child);
    return present;
  });

  const kept = new Set(wanted);
  for (const node of [...parent.childNodes]) {
    if (!kept.has(node)) node.remove();
  }

  let next = parent.firstChild;
  for (const node of wanted) {
    if (node === next) next = next.nextSibling;
    else parent.insertBefore(node, next);
  }
}

function copyInto(present, wanted) {
  if (present.nodeType === Node.TEXT_NODE) {
    present.data = wanted.data;
    return;
  }

  for (const name of present.getAttributeNames()) {
    if (!wanted.hasAttribute(name)) present.removeAttribute(name);
  }
  for (const { name, value } of wanted.attributes) {
    if (present.getAttribute(name) !== value) present.setAttribute(name, value);
  }
  update(present, [...wanted.childNodes]);
}

// Setting the same text again would make a screen reader repeat it.
function setText(target, text) {
  if (target.textContent !== text) target.textContent = text;
}

// Makes a change without moving the focus, or what the reader has scrolled to.
function keepingPlace(change) {
  const focused = document.activeElement;
  const landmarks = scrollY > 0 ? visibleLandmarks() : [];

  change();

  // Moving an element takes the focus from it.
  if (focused.isConnected && document.activeElement !== focused) focused.focus({ preventScroll: true });

  // The median ignores the rows that have been sorted elsewhere.
  const shifts = landmarks
    .filter(({ node }) => node.isConnected)
    .map(({ node, top }) => node.getBoundingClientRect().top - top)
    .sort((one, other) => one - other);
  const shift = shifts[Math.floor(shifts.length / 2)];
  if (shift) scrollBy(0, shift);
}

function visibleLandmarks() {
  const landmarks = [];
  for (const node of document.querySelectorAll("h2, summary, #hosts tbody tr")) {
    const { top, bottom } = node.getBoundingClientRect();
    if (bottom > 0 && top < innerHeight) landmarks.push({ node, top });
  }
  return landmarks;
}

// Returns the terms and descriptions of a `dl`, for those of the [label, value] pairs that have a value.
function definitions(pairs) {
  return pairs
    .filter(([, value]) => value)
    .flatMap(([label, value]) => [element("dt", {}, label), element("dd", {}, value)]);
}
