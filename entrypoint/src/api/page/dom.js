// @ts-check
// Builds and updates elements. All elements come from `el`, so data is always inserted as text, never as markup.

/**
 * @template {HTMLElement} T
 * @param {string} id
 * @param {new () => T} type
 */
function typedElement(id, type) {
  const element = document.getElementById(id);
  if (!(element instanceof type)) throw new Error(`The page has no ${type.name} #${id}`);
  return element;
}

/** @param {string} id */
const $ = (id) => typedElement(id, HTMLElement);
/** @param {string} id */
const $input = (id) => typedElement(id, HTMLInputElement);

/**
 * @param {Child} child
 * @returns {(Node | string)[]}
 */
function flatten(child) {
  if (Array.isArray(child)) return child.flatMap(flatten);
  if (child === null || child === undefined || child === false || child === '') return [];
  return [child instanceof Node ? child : String(child)];
}

/**
 * @template {keyof HTMLElementTagNameMap} Name
 * @param {Name} name
 * @param {Attributes | null} [attributes]
 * @param {Child[]} children
 */
function el(name, attributes, ...children) {
  const element = document.createElement(name);
  const { click, css, ...plain } = attributes ?? {};
  if (click) element.addEventListener('click', click);
  // The content security policy forbids `style` attributes, but allows setting properties.
  for (const [property, value] of Object.entries(css ?? {})) element.style.setProperty(property, value);
  for (const [attribute, value] of Object.entries(plain)) {
    if (value !== undefined && value !== null && value !== false) element.setAttribute(attribute, String(value));
  }
  element.append(...flatten(children));
  return element;
}

/** @type {(classes: string, ...children: Child[]) => HTMLElement} */
const div = (classes, ...children) => el('div', { class: classes }, children);
/** @type {(...children: Child[]) => HTMLElement} */
const para = (...children) => el('p', null, children);
/** @type {(...children: Child[]) => HTMLElement} */
const soft = (...children) => el('p', { class: 'soft' }, children);
/** @type {(text: string) => HTMLElement} */
const code = (text) => el('code', null, text);
/** @type {(tone: Tone, text: string) => HTMLElement} */
const tag = (tone, text) => el('span', { class: `tag ${tone}` }, text);
/** @type {(...children: Child[]) => HTMLElement} */
const problemLine = (...children) => el('p', { class: 'problem', role: 'alert' }, children);
/** @type {(items: Child[]) => HTMLElement} */
const list = (items) =>
  el(
    'ul',
    null,
    items.map((item) => el('li', null, item)),
  );
/** @type {(entries: [Tone, string][]) => HTMLElement} */
const legend = (entries) =>
  div(
    'key',
    entries.map(([tone, text]) => el('span', null, el('i', { class: tone }), text)),
  );

/**
 * @param {string} label
 * @param {(string | false)[]} columns A `#` before a name aligns the column for numbers.
 * @param {HTMLElement[]} rows
 */
function table(label, columns, rows) {
  const head = columns.map(
    (name) => name && el('th', { class: name.startsWith('#') && 'number' }, name.replace('#', '')),
  );
  const parts = [el('thead', null, el('tr', null, head)), el('tbody', null, rows)];
  return el('table', { class: 'listing spaced', 'aria-label': label }, parts);
}

/**
 * Renders a sentence of the cluster: text between backticks as code, and times in the page's form.
 * @param {string} text
 */
const words = (text) => text.split('`').map((part, index) => (index % 2 ? code(part) : withUtcTimes(part)));

/**
 * @param {string} label
 * @param {() => void} click
 * @param {Attributes} [attributes]
 */
function button(label, click, attributes) {
  return el(
    'button',
    { type: 'button', 'data-focus': attributes?.['aria-label'] ?? label, click, ...attributes },
    label,
  );
}

/**
 * @param {string} id
 * @param {Child[]} children
 */
function fill(id, ...children) {
  $(id).replaceChildren(...flatten(children));
}

/**
 * Leaves unchanged text alone, because a screen reader repeats every write to a live region.
 * @param {string} id
 * @param {string} text
 */
function setText(id, text) {
  if ($(id).textContent !== text) $(id).textContent = text;
}

/** The `data-focus` of the focused element, which identifies it across redraws. */
const focusKey = () => document.activeElement?.getAttribute('data-focus') ?? null;

/** @param {string | null} key */
function restoreFocus(key) {
  const element = key === null ? null : document.querySelector(`[data-focus="${CSS.escape(key)}"]`);
  if (element instanceof HTMLElement) element.focus({ preventScroll: true });
}

/**
 * The data that each section was last drawn from, as JSON.
 * @type {Map<string, string>}
 */
const drawn = new Map();

/**
 * Redraws a section only if its data changed, which preserves text selection and expanded rows.
 * @param {string} id
 * @param {unknown} data Everything that `make` depends on.
 * @param {() => Child} make
 */
function draw(id, data, make) {
  const json = JSON.stringify(data ?? null);
  if (drawn.get(id) === json) return;
  const focused = $(id).contains(document.activeElement) ? focusKey() : null;
  fill(id, make());
  drawn.set(id, json);
  restoreFocus(focused);
}
