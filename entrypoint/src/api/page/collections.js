// @ts-check
// The list of collections, with a search. Those that need attention come first.

const COLLECTIONS_AT_FIRST = 10;
const MORE_COLLECTIONS = 50;
/** Qdrant describes every collection for it. */
const COLLECTIONS_REFRESH_MS = 300000;
let collectionsShown = COLLECTIONS_AT_FIRST;

/** @type {SlowSource<CollectionList>} */
const collectionSource = slowSource('overview/collections', COLLECTIONS_REFRESH_MS);

/**
 * Whether a collection has come, gone or been restored, or a backup has ended, between the two.
 * @type {(before: Overview, after: Overview) => boolean}
 */
function outdatesCollections(before, after) {
  /** @param {Overview} overview */
  const key = (overview) => {
    const ended = overview.backups.kept?.all.filter(({ complete }) => complete !== null);
    const collections = collectionsOf(overview)?.map(({ name, restoring }) => [name, restoring]);
    return JSON.stringify([collections, ended?.length, ended?.at(-1)?.id]);
  };
  return Boolean(after.cluster) && key(before) !== key(after);
}

/**
 * Whether no data is on its way back. Until then a count is too low, and looks like a drop.
 * @param {Overview} overview
 */
function hasAllPoints(overview) {
  const recovery = overview.verdict.recovery;
  if (recovery && !recovery.acknowledge) return false;
  return Boolean(collectionsOf(overview)?.every(({ restoring }) => !restoring));
}

/** @type {(before: Overview | null, after: Overview) => void} */
function refreshCollections(before, after) {
  const hasRestoreEnded = before !== null && !hasAllPoints(before) && hasAllPoints(after);
  if (hasRestoreEnded) collectionSource.forget();
  collectionSource.refresh(hasRestoreEnded || (before !== null && outdatesCollections(before, after)));
}

/**
 * Joins the leader's view of a collection with what the list says about it.
 * @param {string} name
 * @param {Collection | undefined} live
 * @param {ListedCollection | undefined} listed
 * @param {Overview} overview
 */
function collectionEntry(name, live, listed, overview) {
  const { factor = 0, shards = [], transfers = [] } = live ?? {};
  const wanted = Math.min(factor, overview.cluster?.wanted_tasks || factor);
  const health = shards.map((shard) => shardHealth(shard, wanted, overview.nodes));
  const degraded = health.filter((shard) => shard.degraded).length;
  // A collection that disaster recovery has yet to create is not deleted.
  const deleted = !live && listed?.exists === false && collectionsOf(overview) !== null && !isRestoringAll();
  const progress = isRestoringAll() && state.restores?.everything?.collections[name];
  const restoring = Boolean(live?.restoring) || progress === 'pending';
  const last = listed?.backups[0];
  const dropped = Boolean(live) && !restoring && !isRestoringAll() && typeof last?.drops_to === 'number';
  const urgency = deleted ? -1 : degraded + transfers.length + Number(dropped) + Number(Boolean(live?.unknown));
  return { name, live, listed, health, deleted, restoring, last, dropped, urgency };
}

/**
 * @param {ReturnType<typeof collectionEntry>} entry
 * @param {HTMLElement} caption
 */
function collectionRow({ name, live, listed, health, deleted, restoring, last, dropped }, caption) {
  const notes = [
    deleted && tag('none', 'deleted'),
    dropped && tag('warn', 'points dropped'),
    live && hasLostShard(live) && tag('bad', 'shard lost'),
    restoring && tag('busy', 'being restored'),
    live?.resharding && tag('busy', 'being resharded'),
    Boolean(listed?.aliases.length) && el('small', null, `alias ${listed?.aliases.join(', ')}`),
    live?.unknown && el('small', null, `status unavailable: ${live.unknown}`),
  ];
  const open = button(name, () => selectCollection(name), { class: 'link', 'aria-label': `Backups of ${name}` });
  /** @type {(label: string, text: string | undefined | false) => HTMLElement} */
  const cell = (label, text) => el('td', { class: 'number', 'data-label': label }, text || '–');
  const cells = health.map((shard) => shardCell(shard, caption));
  return el(
    'tr',
    null,
    el('th', { scope: 'row' }, div('row', open, notes)),
    cell('Points', live && !restoring && !isRestoringAll() && listed?.points?.toLocaleString('en')),
    cell('Size', typeof live?.bytes === 'number' && bytes(live.bytes)),
    cell('Last backup', last && backupTime(last.backup)),
    el('td', null, div(health.length > 24 ? 'shards many' : 'shards', cells)),
  );
}

/**
 * @param {Overview} overview
 * @param {string} search
 */
function collectionsView(overview, search) {
  const { value, problem } = collectionSource.current();
  const live = new Map((collectionsOf(overview) ?? []).map((one) => [one.name, one]));
  const listed = new Map((value?.collections ?? []).map((one) => [one.name, one]));
  const names = [...new Set([...live.keys(), ...listed.keys()])];
  $('search').hidden = !search && names.length <= COLLECTIONS_AT_FIRST;
  /** @param {string} name */
  const matches = (name) =>
    [name, ...(listed.get(name)?.aliases ?? [])].some((one) => one.toLowerCase().includes(search));
  const entries = names
    .filter(matches)
    .map((name) => collectionEntry(name, live.get(name), listed.get(name), overview));
  /** @param {{name: string}} entry */
  const isExact = ({ name }) => Number(name.toLowerCase() === search);
  entries.sort((a, b) => isExact(b) - isExact(a) || b.urgency - a.urgency || byText(a.name, b.name));
  const unread = overview.cluster?.collections;
  // Without a leader, the verdict gives the cause of whatever else could not be read.
  const problems = (
    unread && !isRestoringAll()
      ? [
          !Array.isArray(unread) && `The replicas are unknown: ${unread.unknown}`,
          ...[problem, ...(value?.problems ?? [])].map((text) => text && `The list is incomplete: ${text}`),
        ]
      : [!unread && 'The replicas are not known at the moment.']
  ).map((text) => text && soft(text));
  if (!names.length && (!Array.isArray(unread) || isRestoringAll())) return problems;
  if (!entries.length) return [problems, soft(names.length ? 'No collection matches.' : 'There are no collections.')];
  const caption = el('p', { class: 'soft', role: 'status' });
  const rows = entries.slice(0, collectionsShown).map((entry) => collectionRow(entry, caption));
  const showMore = () => {
    collectionsShown += MORE_COLLECTIONS;
    render();
  };
  return [
    problems,
    table('Collections', ['Collection', '#Points', '#Size', '#Last backup', 'Shards and replicas'], rows),
    caption,
    rows.length < entries.length &&
      div('row spaced', button('Show more collections', showMore), soft(`${rows.length} of ${entries.length} shown`)),
    entries.some(({ health }) => health.some(({ replicas }) => replicas.some(({ tone }) => tone !== 'ok'))) &&
      legend([
        ['ok', 'active'],
        ['busy', 'recovering'],
        ['hole', 'missing or unreachable'],
        ['bad', 'shard unavailable'],
      ]),
  ];
}

/** @param {Overview} overview */
function drawCollections(overview) {
  const { cluster } = overview;
  const search = $input('search').value.trim().toLowerCase();
  const nodes = overview.nodes.map((node) => [node.task, node.peer, node.zone, node.state]);
  const { version, readAt } = collectionSource.current();
  const recovery = isRestoringAll() && [state.restores?.everything];
  const data = [cluster?.collections, cluster?.wanted_tasks, nodes, version, search, collectionsShown, recovery];
  draw('collections', data, () => collectionsView(overview, search));
  draw('counted', readAt, () => [
    readAt > 0 && `Counted at ${utcText(isoTime(readAt / 1000))} `,
    button('Refresh', () => collectionSource.refresh(true), { 'aria-label': 'Refresh the collections' }),
  ]);
}
