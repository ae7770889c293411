// @ts-check
// The deletions of a collection's points, as the write log has them.

const DELETIONS_AT_FIRST = 8;

/**
 * Reads the latest deletions, or those before the ones already found. It scans the store, so it is never polled.
 * @param {string} name
 * @param {DeletionSearch} search
 */
async function searchDeletions(name, search) {
  const until = search.pages.at(-1)?.since;
  Object.assign(search, { running: true, problem: undefined });
  render();
  try {
    search.pages.push(await requestJson('GET', withQuery('overview/deletions', { name, ...(until && { until }) })));
  } catch (error) {
    search.problem = { text: sentence(messageOf(error)), isLogOff: hasStatus(error, 409) };
  }
  search.running = false;
  render();
}

/**
 * @param {string} name
 * @param {DeletionSearch} search
 */
function deletionsView(name, search) {
  const { pages, running, problem, showsAll } = search;
  if (problem?.isLogOff) return soft(words(problem.text));
  const all = pages.flatMap(({ deletions }) => deletions);
  const shown = showsAll ? all : all.slice(0, DELETIONS_AT_FIRST);
  /** @param {Deletion} deletion */
  const item = ({ at, text, restore_to }) => {
    const label = 'Put the points back';
    const restore = actionButton(label, () => putBackAction(name, restore_to), `${label}: ${utcText(at)}`);
    return el('li', { class: 'row' }, el('b', null, utcText(at)), el('span', null, text), div('end', restore));
  };
  const showAll = () => {
    search.showsAll = true;
    render();
  };
  const proceed = () => searchDeletions(name, search);
  const oldest = pages.at(-1);
  return [
    el('ul', { class: 'deletions', 'aria-label': `Deletions in ${name}` }, shown.map(item)),
    div(
      'row',
      oldest && soft(`${all.length ? 'Searched back to' : 'No deletions found since'} ${utcText(oldest.since)}.`),
      shown.length < all.length
        ? button('Show all deletions', showAll)
        : oldest?.cut_short && !running && !problem && button('Search earlier', proceed),
    ),
    [...new Set(pages.flatMap(({ notes }) => notes))].map((note) => soft(words(note))),
    running && soft('Searching the write log…'),
    problem && problemLine(`The deletions are unknown. ${problem.text} `, button('Try again', proceed)),
  ];
}
