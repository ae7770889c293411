// @ts-check
// The load of each node over the last hours.

const LOAD_REFRESH_MS = 30000;
let loadHours = 1;

/** @type {(value: number) => string} */
const shortNumber = (value) => value.toLocaleString('en', { maximumSignificantDigits: 3 });

/** @type {[Measure, string, string][]} */
const MEASURES = [
  ['requests', 'Requests', '/s'],
  ['errors', 'Errors', '/s'],
  ['latency_ms', 'Mean latency', ' ms'],
  ['cpu', 'CPU', ' %'],
  ['memory', 'Memory', ' %'],
  ['disk', 'Disk', ' %'],
];

/** @type {SlowSource<TaskLoad[]>} */
const loadSource = slowSource('overview/load', LOAD_REFRESH_MS);

/**
 * @param {TaskLoad[]} tasks
 * @param {number} now
 */
function loadView(tasks, now) {
  const from = now - loadHours * 3600;
  const names = tasks.map(({ task }) => nodeName({ task }));
  const unread = tasks.map(({ unknown }, index) => unknown && soft(`No history of node ${names[index]}: ${unknown}`));
  const recent = tasks.flatMap(({ samples }) => samples).filter(({ at }) => at >= from);
  if (!recent.length) return [soft('There are no samples yet. A node takes one every 30 seconds.'), unread];
  const countsRequests = recent.some(({ requests }) => requests !== null);
  const marks = tasks
    .flatMap(({ events }) => events)
    .map(({ at, level, text }) => ({
      at: unixSeconds(at),
      text,
      colour: { ERROR: 'bad', WARN: 'warn' }[level] ?? 'hole',
    }))
    .filter(({ at }) => at >= from);
  const graphs = MEASURES.map(([measure, title, unit]) => {
    /** @param {number} value */
    const format = (value) => `${shortNumber(value)}${unit}`;
    const lines = tasks.map(({ samples }, index) => ({
      name: names[index],
      points: samples.filter(({ at }) => at >= from).map((sample) => ({ x: sample.at, y: sample[measure] })),
    }));
    const latest = lines.flatMap(({ points }) => points.at(-1)?.y ?? []);
    const isRate = unit === '/s';
    const value = isRate ? latest.reduce((sum, one) => sum + one, 0) : Math.max(...latest);
    const note = latest.length ? `now ${format(value)} ${isRate ? 'in all' : 'at most'}` : '';
    const whyEmpty =
      measure === 'latency_ms' && countsRequests
        ? 'There were no requests in this period.'
        : 'No node has reported this yet.';
    return graphCard({ title, note, whyEmpty, from, to: now, format, lines, marks });
  });
  const key = names.map((name, index) => el('span', null, el('i', { css: { '--tone': lineColour(index) } }), name));
  return [
    div('graphs', graphs),
    div('key', key, el('span', null, 'Vertical lines are events; point at one to read it. Times are UTC.')),
    unread,
  ];
}

/** @param {Overview} overview */
function drawLoad({ links, now }) {
  const { value, problem, version } = loadSource.current();
  draw('load', [version, loadHours, darkScheme.matches], () => [
    problem && soft(`Cannot read the load: ${problem}`),
    value ? loadView(value, unixSeconds(now)) : !problem && soft('Reading the load…'),
  ]);
  /** @param {number} hours */
  const choice = (hours) => {
    const choose = () => {
      loadHours = hours;
      render();
    };
    return button(plural(hours, 'hour'), choose, { class: 'pick none', 'aria-pressed': String(hours === loadHours) });
  };
  const anchors = links
    .filter(({ url }) => url.startsWith('https:'))
    .map(({ name, url }) => el('a', { href: url, target: '_blank', rel: 'noreferrer', class: 'soft' }, name));
  draw('load-actions', [links, loadHours], () => div('buttons end', anchors, [1, 6].map(choice)));
}
