// @ts-check
// One collection over time: when it lost points, and how to get them back.

const BACKUPS_AT_FIRST = 8;

/** @type {CollectionSelection | null} */
let selectedCollection = null;

/** @param {string | null} name */
async function selectCollection(name) {
  selectedCollection = name === null ? null : { name, deletions: { pages: [] } };
  render();
  if (!selectedCollection) return;
  $('collection').focus();
  searchDeletions(selectedCollection.name, selectedCollection.deletions);
  await readCollection(selectedCollection);
  $('collection').scrollIntoView({ block: 'start' });
}

/** @param {CollectionSelection} selection */
async function readCollection(selection) {
  try {
    selection.list = await requestJson('GET', withQuery('overview/collections', { name: selection.name }));
    selection.error = undefined;
  } catch (error) {
    selection.error = messageOf(error);
  }
  render();
}

/**
 * @param {ListedCollection} collection
 * @param {CollectionBackup} backup
 * @param {string} label
 */
function restoreButton({ name, exists }, { backup, name: nameThen }, label) {
  // The name that it had then is an alias by now, if a restore has replaced it since.
  const source = { name: exists === false ? name : nameThen, exists };
  return actionButton(label, () => restoreAction(backup, source), `${label} ${backup}`);
}

/**
 * @param {ListedCollection} collection
 * @param {number} now
 */
function collectionGraphs({ backups, points }, now) {
  const oldestFirst = backups.filter((one) => one.restorable && !one.label).reverse();
  if (oldestFirst.length < 2) return soft('Graphs appear with its second complete backup.');
  /** @type {(value: (backup: CollectionBackup) => number | null) => {x: number, y: number | null}[]} */
  const series = (value) =>
    oldestFirst.map((one) => ({ x: backupSeconds(one.backup), y: value(one) })).filter(({ y }) => y !== null);
  const counts = [...series((one) => one.points), { x: now, y: points }];
  const span = { from: counts[0].x, to: now, whyEmpty: 'Its backups do not record this.' };
  /** @param {number} count */
  const format = (count) => count.toLocaleString('en');
  return div(
    'graphs',
    graphCard({ ...span, title: 'Points', format, lines: [{ name: 'points', points: counts }] }),
    graphCard({ ...span, title: 'Size', format: bytes, lines: [{ name: 'size', points: series((one) => one.bytes) }] }),
  );
}

/**
 * @param {ListedCollection} collection
 * @param {CollectionSelection} selection
 * @param {number} now
 */
function collectionHistory(collection, selection, now) {
  const { backups } = collection;
  if (!backups.length) return soft('No backup has it yet.');
  // The last state of a deleted collection has more writes than any backup, and its deletion is no drop to explain.
  const isDeleted = collection.exists === false;
  const good = !isDeleted && backups.find((one) => one.drops_to !== null);
  /** @param {CollectionBackup} one */
  const row = (one) =>
    el(
      'tr',
      null,
      el(
        'th',
        { scope: 'row' },
        div(
          'row',
          backupTime(one.backup),
          one.label && tag('none', one.label),
          !one.restorable && tag('bad', 'incomplete or corrupt'),
          !isDeleted && one.drops_to !== null && tag('warn', `then ${plural(one.drops_to, 'point')}`),
        ),
      ),
      el('td', { class: 'number', 'data-label': 'Points' }, one.points?.toLocaleString('en') ?? 'unknown'),
      el('td', { class: 'number', 'data-label': 'Size' }, bytes(one.bytes)),
      el('td', { class: 'number' }, one.restorable && restoreButton(collection, one, 'Restore')),
    );
  const shown = backups.filter((one, index) => selection.showsAll || index < BACKUPS_AT_FIRST || one.drops_to !== null);
  const showAll = () => {
    selection.showsAll = true;
    render();
  };
  return [
    good &&
      div(
        'effect row spaced warn',
        para(
          `The last backup before a drop is from ${backupTime(good.backup)}. `,
          `It has ${pointsText(good.points)}, and ${good.drops_to?.toLocaleString('en')} were left afterwards.`,
        ),
        div('end', restoreButton(collection, good, 'Restore this backup')),
      ),
    !isDeleted && collectionGraphs(collection, now),
    table(`Backups of ${collection.name}`, ['Backup', '#Points', '#Size', '#'], shown.map(row)),
    shown.length < backups.length && button(`Show all ${backups.length} backups`, showAll),
  ];
}

/**
 * A deleted collection has one offer. The earlier states open on demand.
 * @param {ListedCollection} collection
 * @param {CollectionSelection} selection
 */
function deletedView({ name, deleted_at, backups }, selection) {
  const last = backups.find((one) => !one.label);
  const when = deleted_at
    ? `at about ${utcText(deleted_at)}`
    : last && `after its backup of ${backupTime(last.backup)}`;
  const showEarlier = () => {
    selection.showsEarlier = true;
    render();
  };
  return [
    div(
      'effect warn row spaced',
      para(when ? `It was deleted ${when}.` : 'It is not in the cluster.'),
      div('end', lastStateButton(name, 'Restore its last state')),
    ),
    !selection.showsEarlier && div('spaced', button('Show its earlier states', showEarlier, { class: 'link' })),
  ];
}

/** @param {Overview} overview */
function drawCollection({ now }) {
  const selection = selectedCollection;
  draw('collection', [selection, state.access, darkScheme.matches, isRestoringAll()], () => {
    if (!selection || isRestoringAll()) return null;
    const { name, list, error } = selection;
    const [collection] = list?.collections ?? [];
    const deleted = collection?.exists === false;
    const showsHistory = Boolean(list || error) && (!deleted || selection.showsEarlier);
    const buttons = [
      showsHistory && actionButton('Restore to a time', () => restoreToTimeAction(name), `Restore ${name} to a time`),
      button('Close', () => selectCollection(null), { 'aria-label': `Close ${name}` }),
    ];
    const facts = collection && !deleted && soft(`It has ${pointsText(collection.points)} now.`);
    return div(
      'part',
      div('row', el('h3', { class: 'large' }, name), facts, div('buttons end', buttons)),
      deleted && deletedView(collection, selection),
      [error, ...(list?.problems ?? [])].map((text) => text && problemLine(text)),
      !list && !error && soft('Reading the backups…'),
      showsHistory && !deleted && [el('h4', null, 'Deletions'), deletionsView(name, selection.deletions)],
      showsHistory && [
        el('h4', null, 'Backups'),
        list && !collection && soft('Neither the cluster nor a backup has it.'),
        collection && collectionHistory(collection, selection, unixSeconds(now)),
      ],
    );
  });
}
