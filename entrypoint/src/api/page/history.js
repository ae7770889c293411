// @ts-check
// The lists of operators' changes, of restores and of the leader's events, newest first.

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
      el('span', { class: 'soft' }, utcText(at)),
      el('b', null, event),
      el('span', null, text),
    );
  const notable = events.filter(({ level }) => level === 'WARN' || level === 'ERROR').length;
  draw('events-summary', notable, () => `the recent log${notable ? `, with ${plural(notable, 'warning')}` : ''}`);
  draw('events', [events, expandedLists.has('events')], () => historyList('events', events.map(item).reverse()));
}

function drawChanges() {
  const { changes, changesError } = state;
  /** @param {Change} change */
  const item = ({ at, owner, credential, from, what }) =>
    el(
      'li',
      { class: 'change' },
      el('span', { class: 'soft' }, utcText(at)),
      el('span', null, el('b', null, el('bdi', null, owner || 'unnamed')), ' ', el('bdi', null, what)),
      el('span', { class: 'soft' }, `${credential}, from ${from}`),
    );
  // An upload outlasts the request that began it, so its wait and its outcome must be found here.
  const restores = (state.restores?.operations ?? []).filter(({ kind, phase }) => kind.restore && phase !== 'running');
  /** @param {OperationRecord} record */
  const restoreItem = ({ kind, phase, outcome, requested_by, ended_at }) =>
    el(
      'li',
      { class: 'change' },
      el('span', { class: 'soft' }, ended_at && utcText(ended_at)),
      el('span', null, el('b', null, kind.restore?.join(', ')), ` ${phase}: ${outcome}`),
      el('bdi', { class: 'soft' }, requested_by),
    );
  draw('changes', [changes, changesError, restores, [...expandedLists]], () => {
    const newestFirst = changes && [...changes].sort((a, b) => unixSeconds(b.at) - unixSeconds(a.at));
    return [
      changesError && soft(`Cannot read the latest changes: ${changesError}`),
      newestFirst && historyList('changes', newestFirst.map(item)),
      restores.length > 0 &&
        div('part', el('h3', null, 'Restores'), historyList('restores', restores.map(restoreItem))),
    ];
  });
}
