// @ts-check
// Clicks through the page against a scripted API. entrypoint/tests/integration/page_in_browser.rs runs a file of scenarios before
// the page's own script, serves the overview, and reads the result from the root element.

export const EVIL = '<img src=x>';
export const SET = '20261222T214500Z';

/** @typedef {Record<string, unknown>} Body */
/**
 * The answers by method and path. Any other route gets 404.
 * @type {Record<string, (body: Body) => unknown>}
 */
export const routes = {};
/**
 * The requests that were not reads or dry runs.
 * @type {Body[]}
 */
export const sent = [];

/**
 * Fields that replace those of the served overview.
 * @type {Body}
 */
export const overviewFields = {};

export const serverFetch = window.fetch;
window.fetch = async (url, options) => {
  const [path, query = ''] = String(url).split('?');
  if (path === 'v1/overview' && !routes['GET v1/overview']) {
    const overview = await (await serverFetch(url)).json();
    return new Response(JSON.stringify({ ...overview, ...overviewFields }));
  }
  const route = `${options?.method} ${path}`;
  const body = { ...Object.fromEntries(new URLSearchParams(query)), ...JSON.parse(String(options?.body ?? '{}')) };
  if (options?.method !== 'GET' && !body.dry_run) sent.push({ route, ...body });
  const answer = (await routes[route]?.(body)) ?? new Response('', { status: 404 });
  return answer instanceof Response ? answer : new Response(JSON.stringify(answer));
};

/** @type {(actual: unknown, expected: unknown) => void} */
export function assertEqual(actual, expected) {
  const [left, right] = [JSON.stringify(actual), JSON.stringify(expected)];
  if (left !== right) throw new Error(`expected ${right}, got ${left}`);
}

/** @type {<T>(what: string, find: () => T) => Promise<NonNullable<T>>} */
export async function until(what, find) {
  for (const deadline = Date.now() + 20000; Date.now() < deadline; ) {
    const found = find();
    if (found) return found;
    await new Promise((resolve) => setTimeout(resolve, 100));
  }
  throw new Error(`timed out waiting for: ${what}`);
}

/** The part of the page that a user can reach. */
const reachable = () =>
  [...document.querySelectorAll('dialog')].find(({ open }) => open) ?? document.getElementById('all');
/** @param {string} text */
export const shows = (text) => Boolean(reachable()?.innerText.includes(text));
/** @param {string} text */
export const see = (text) => until(text, () => shows(text));

/** @param {string} name */
export function findButton(name) {
  const buttons = [...(reachable()?.querySelectorAll('button') ?? [])].filter((button) => button.checkVisibility());
  return buttons.find((button) => (button.getAttribute('aria-label') ?? button.textContent) === name);
}

/** @param {string} name */
export async function click(name) {
  await until(`button ${name}`, () => findButton(name)?.disabled === false);
  findButton(name)?.click();
}

/** @param {string} name */
export async function expand(name) {
  const summaries = [...document.querySelectorAll('summary')];
  (await until(name, () => summaries.find((summary) => summary.innerText.startsWith(name)))).click();
}

/** @type {(selector: string, value: string) => void} */
export function type(selector, value) {
  const input = document.querySelector(selector);
  if (!(input instanceof HTMLInputElement)) throw new Error(`no input ${selector}`);
  input.value = value;
  input.dispatchEvent(new Event('input', { bubbles: true }));
}

/** @type {(token: string, then: unknown, phase: unknown) => Body} */
export const job = (token, then, phase) => ({
  token,
  by: 'operator',
  set: SET,
  pieces: { new: { from: 'notes', then } },
  state: phase,
});

/** @param {Body} fields */
export function reportRestores(fields) {
  routes['GET v1/restores'] = () => ({ everything: null, job: null, from_leader: true, operations: [], ...fields });
}

/** @type {string[]} */
const errors = [];
window.addEventListener('error', (event) => errors.push(event.message));
window.addEventListener('unhandledrejection', (event) => errors.push(String(event.reason)));
window.addEventListener('securitypolicyviolation', (event) => errors.push(event.violatedDirective));

/** @param {(() => Promise<void>)[]} scenarios */
export async function run(scenarios) {
  let result = 'passed';
  for (const scenario of scenarios) {
    try {
      await scenario();
      assertEqual([errors, document.images.length], [[], 0]);
    } catch (error) {
      result = `${scenario.name}: ${error}`;
      break;
    }
  }
  document.documentElement.setAttribute('data-result', result);
}
