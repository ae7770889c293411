// @ts-check
// Formats numbers, times and names. All times are UTC.

const DAY = 86400;

/** @type {(count: number, noun: string) => string} */
const plural = (count, noun) => `${count.toLocaleString('en')} ${noun}${count === 1 ? '' : 's'}`;
/** @type {(time: string) => number} */
const unixSeconds = (time) => Date.parse(time) / 1000;
/** @type {(seconds: number) => string} */
const isoTime = (seconds) => new Date(seconds * 1000).toISOString();
/**
 * The one form in which the page shows a time. `--until` reads it too.
 * @type {(time: string) => string}
 */
const utcText = (time) => `${time.slice(0, 19).replace('T', ' ')} UTC`;
/**
 * Gives the times in a sentence of the cluster that form.
 * @type {(text: string) => string}
 */
const withUtcTimes = (text) => text.replace(/\b\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?Z/g, utcText);
/** @type {(a: string, b: string) => number} */
const byText = (a, b) => Number(a > b) - Number(a < b);
/** @type {(text: string) => string} */
const sentence = (text) => text && `${text[0].toUpperCase()}${text.slice(1).replace(/\.$/, '')}.`;
/** @type {(error: unknown) => string} */
const messageOf = (error) => (error instanceof Error ? error.message : String(error));

/**
 * The time in a backup ID such as 20261228T231500Z.
 * @param {string} id
 */
const backupTime = (id) => `${id.replace(/^(\d{4})(\d\d)(\d\d)T(\d\d)(\d\d)(\d\d)Z$/, '$1-$2-$3 $4:$5:$6')} UTC`;

/** @type {(id: string) => number} */
const backupSeconds = (id) => unixSeconds(backupTime(id).replace(' ', 'T').replace(' UTC', 'Z'));

/**
 * A node that has never responded is known only by its address.
 * @param {{task: string | null, uri?: string | null}} node
 */
function nodeName({ task, uri }) {
  if (!task) return uri?.replace(/^\w+:\/\/|:\d+\/?$/g, '') ?? 'unknown node';
  return task.length > 14 ? task.slice(0, 8) : task;
}

/** @param {number} seconds */
function duration(seconds) {
  if (!Number.isFinite(seconds)) return 'unknown';
  const whole = Math.max(0, Math.round(seconds));
  if (whole < 90) return `${whole} s`;
  if (whole < 5400) return `${Math.round(whole / 60)} min`;
  if (whole < 2 * DAY) return `${Math.round(whole / 3600)} h`;
  return `${Math.round(whole / DAY)} days`;
}

/** @param {number} count */
function bytes(count) {
  let [value, unit] = [count, 0];
  while (value >= 1024 && unit < 4) {
    value /= 1024;
    unit++;
  }
  return `${value >= 100 || !unit ? Math.round(value) : value.toFixed(1)} ${['B', 'KiB', 'MiB', 'GiB', 'TiB'][unit]}`;
}

/**
 * @template Item, Key
 * @param {Item[]} items
 * @param {(item: Item) => Key} keyOf
 */
function groupBy(items, keyOf) {
  /** @type {Map<Key, Item[]>} */
  const groups = new Map();
  for (const item of items) {
    const group = groups.get(keyOf(item)) ?? [];
    group.push(item);
    groups.set(keyOf(item), group);
  }
  return groups;
}
