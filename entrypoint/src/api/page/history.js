// @ts-check
// The lists of operators' changes and of the leader's events, newest first.

const HISTORY_AT_FIRST = 12;
/** @type {Set<string>} */
const expandedLists = new Set();

/**
 * @param {string} name
 * @param {HTMLElement[]} items
 */
function historyList(name, items) {
  if (!items.length) return soft('None yet.');
  const shown = expandedLists.has(name) ? items : items.slice(0, HISTORY_AT_FIRST);
  const expand = () => {
    expandedLists.add(name);
    render();
  };
  return [el('ul', null, shown), shown.length < items.length && button(`Show more ${name}`, expand)];
}

/** @param {Overview} overview */
function drawEvents({ events }) {
  /** @param {LogEvent} line */
  const item = ({ level, at, event, text }) =>
    el(
      'li',
      { class: `event ${{ ERROR: 'bad', WARN: 'warn' }[level] ?? ''}` },
      el('span', { class: 'soft' }, clock(at)),
      el('b', null, event),
      el('span', null, text),
    );
  draw('events', [events, expandedLists.has('events')], () => historyList('events', events.map(item).reverse()));
}

function drawChanges() {
  const { changes, changesError } = state;
  /** @param {Change} change */
  const item = ({ at, owner, credential, from, what }) =>
    el(
      'li',
      { class: 'change' },
      el('span', { class: 'soft' }, dateAndClock(at)),
      el('span', null, el('b', null, el('bdi', null, owner || 'unnamed')), ' ', el('bdi', null, what)),
      el('span', { class: 'soft' }, `${credential}, from ${from}`),
    );
  draw('changes', [changes, changesError, expandedLists.has('changes')], () => {
    if (!changes && !changesError) return null;
    const newestFirst = changes && [...changes].sort((a, b) => unixSeconds(b.at) - unixSeconds(a.at));
    return [
      el('h2', null, 'Changes'),
      div(
        'card',
        changesError && soft(`Cannot read the latest changes: ${changesError}`),
        newestFirst && historyList('changes', newestFirst.map(item)),
      ),
    ];
  });
}
