// @ts-check
// What the page says and offers after a wrong deletion, a lost shard and an outage.
import {
  assertEqual,
  click,
  EVIL,
  expand,
  findButton,
  job,
  overviewFields,
  reportRestores,
  routes,
  run,
  SET,
  see,
  sent,
  serverFetch,
  shows,
  type,
  until,
} from './driver.js';

const BEFORE = '2026-12-22T21:49:59Z';
const GAP = 'Any writes of the last 85 s before your time are MISSING.';
const REQUEST = {
  route: 'POST v1/restores',
  until: BEFORE,
  collection: 'notes',
  as: 'notes-restored',
  owner: 'operator',
};

async function aDeletionIsFoundAndUndone() {
  const backup = { backup: SET, name: 'notes', points: 9, bytes: 9, restorable: true, drops_to: null };
  const notes = {
    name: 'notes',
    exists: true,
    points: 9,
    aliases: [],
    backups: [{ ...backup, label: 'before a restore' }],
  };
  routes['GET v1/overview/collections'] = () => ({ collections: [notes], problems: [] });
  routes['GET v1/overview/deletions'] = () => new Response('the store is slow', { status: 503 });
  await click('Backups of notes');
  await see('before a restore');
  await see('The deletions are unknown. The store is slow.');
  const deletions = [{ at: '2026-12-22T21:50:00Z', restore_to: BEFORE, text: 'Deleted 100 points' }];
  const since = '2026-12-22T21:55:00Z';
  routes['GET v1/overview/deletions'] = (query) =>
    query.until === since
      ? { deletions, since: '2026-12-21T22:00:00Z', cut_short: false, notes: [EVIL] }
      : { deletions: [], since, cut_short: true, notes: [] };
  await click('Try again');
  await see('No deletions found since 2026-12-22 21:55:00 UTC.');
  await click('Search earlier');
  await see('Deleted 100 points');
  const started = { ...job('a', 'nothing', 'running'), until: BEFORE, put_back: { into: 'notes' } };
  routes['POST v1/restores'] = (body) => ({ job: started, until: BEFORE, does: [`To ${body.until}`], costs: [GAP] });
  await click('Put the points back: 2026-12-22 21:50:00 UTC');
  await see('To 2026-12-22 21:49:59 UTC');
  assertEqual([shows(GAP), shows('This action loses no data')], [true, false]);
  type('#owner', 'operator');
  await click('Put back');
  await see('Restoring the missing points of notes from 2026-12-22 21:49:59 UTC');
  assertEqual(sent.splice(0), [
    { route: 'POST v1/restores', collection: 'notes', until: BEFORE, put_back: true, owner: 'operator' },
  ]);
  const outcome = 'Put 100 missing points back into notes';
  const operations = [{ id: 'a', kind: { restore: ['notes'] }, phase: 'finished', outcome }];
  reportRestores({ job: job('a', 'nothing', 'finished'), operations });
  await until('the result', () => document.getElementById('operations')?.innerText.includes(outcome));
}

async function aRelativeTimeDoesNotMoveBeforeItIsConfirmed() {
  let tenMinutesAgo = BEFORE;
  routes['POST v1/restores'] = (body) => {
    const time = body.until === '10m ago' ? tenMinutesAgo : body.until;
    return { job: { ...job('b', 'nothing', 'finished'), until: time }, until: time, does: [`To ${time}`], costs: [] };
  };
  await click('Restore notes to a time');
  type('#options [type=datetime-local]', '2026-12-22T20:00');
  await see('To 2026-12-22 20:00:00 UTC');
  type('#options .time input', '10m ago');
  await see('To 2026-12-22 21:49:59 UTC');
  tenMinutesAgo = '2026-12-22T21:50:30Z';
  await click('Restore');
  await see('Restored notes into new to 2026-12-22 21:49:59 UTC');
  assertEqual(document.querySelectorAll('.operation').length, 1);
  assertEqual(sent.splice(0), [REQUEST]);
}

async function aLostShardIsRestoredWithoutReplacingTheCollection() {
  const { cluster } = await (await serverFetch('v1/overview')).json();
  const [title, action] = ['A shard is lost', 'Restore it.'];
  const shards = [{ id: 1, lost: true, copies: [] }];
  const lost = {
    name: 'shard_lost',
    severity: 'critical',
    title,
    text: 'shard notes/1',
    meaning: 'Reads fail.',
    action,
  };
  Object.assign(overviewFields, {
    cluster: { ...cluster, collections: [{ name: 'notes', factor: 1, shards, transfers: [] }] },
    alarms: [
      { ...lost, in_verdict: true },
      { name: 'copies_missing', severity: 'warning', title: 'Replicas are missing', text: '', meaning: '', action: '' },
    ],
    verdict: { state: 'alarm', level: 'critical', title, detail: 'Shard notes/1.', action },
  });
  await see(title);
  const counts = [title, 'notes/1', 'Reads fail.', action].map(
    (text) => document.body.innerText.split(text).length - 1,
  );
  assertEqual(counts, [1, 1, 1, 1]);
  assertEqual(shows('Replicas are missing'), true);
  const started = { ...job('d', 'nothing', 'running'), lost_shards: { shards: [1] } };
  let folds = 0;
  routes['POST v1/restores'] = ({ replace }) =>
    replace ? null : { job: { ...started, set: `${folds++}` }, does: [], costs: [] };
  await click('Restore the lost shards of notes');
  await click('Restore');
  await see('Restoring the lost shards of notes');
  assertEqual(sent.splice(0), [{ route: 'POST v1/restores', collection: 'notes', owner: 'operator' }]);
  reportRestores({ job: started });
  await until('no second offer', () => !findButton('Restore the lost shards of notes'));
  reportRestores({ job: job('d', 'nothing', 'finished') });
  await see('Restored the lost shards of notes');
}

async function anUploadIsShownWhileItRunsAndAfterwards() {
  reportRestores({ job: { ...job('e', 'name', 'running'), by: `upload-${SET} (API key, from ::1)` } });
  await see('Restoring notes from an uploaded snapshot.');
  const unseen = { id: 'f', kind: { restore: ['tags'] }, phase: 'failed', outcome: EVIL, ended_at: BEFORE };
  const waiting = { id: 'g', kind: { restore: ['news'] }, phase: 'waiting', outcome: 'Its turn', ended_at: null };
  reportRestores({ operations: [waiting, unseen] });
  await expand('Changes');
  await see(`tags failed: ${EVIL}`);
  await see('news waiting: Its turn');
}

async function aCountFromTheMiddleOfARestoreIsNoDrop() {
  const { cluster } = await (await serverFetch('v1/overview')).json();
  /** @type {(restoring: boolean, recovery?: object) => Promise<unknown>} */
  const report = (restoring, recovery) => {
    const title = JSON.stringify([restoring, recovery]);
    Object.assign(overviewFields, {
      cluster: { ...cluster, collections: [{ name: 'notes', factor: 1, restoring, shards: [], transfers: [] }] },
      verdict: { state: 'recovering', level: 'ok', title, detail: '', action: null, recovery },
    });
    return see(title);
  };
  /** @type {(points: number, drops_to: number | null) => object} */
  const list = (points, drops_to) => {
    const backup = { backup: SET, name: 'notes', points: 1234, bytes: 9, restorable: true, drops_to };
    return { collections: [{ name: 'notes', exists: true, points, aliases: [], backups: [backup] }], problems: [] };
  };
  let isDropShown = false;
  const watcher = new MutationObserver(() => {
    isDropShown ||= shows('points dropped');
  });
  watcher.observe(document.body, { subtree: true, childList: true });
  for (const of of ['cluster', 'shards', null]) {
    const recovery = of ? { of, steps: [], acknowledge: null } : undefined;
    await report(of !== 'cluster', recovery);
    let counts = 0;
    routes['GET v1/overview/collections'] = () => ++counts && list(0, 0);
    await click('Refresh the collections');
    await until('the count of the empty collection', () => counts > 0);
    routes['GET v1/overview/collections'] = () => new Promise((resolve) => setTimeout(resolve, 4000, list(1234, null)));
    await report(false, recovery && { ...recovery, acknowledge: SET });
    await see('1,234');
  }
  watcher.disconnect();
  assertEqual(isDropShown, false);
}

async function aClusterThatDoesNotRespondIsNotHealthy() {
  const icon = () => document.querySelector('#icon')?.getAttribute('href');
  overviewFields.verdict = { state: 'healthy', level: 'ok', title: 'The cluster is healthy', detail: '', action: null };
  await see('The cluster is healthy');
  const green = icon();
  routes['GET v1/overview'] = () => new Response('', { status: 502 });
  await see('The cluster does not respond');
  // Whatever else redraws the page must not bring the last verdict back.
  await click('6 hours');
  assertEqual(
    [document.title, shows('healthy'), icon() === green],
    ['The cluster does not respond · vectors', false, false],
  );
  delete routes['GET v1/overview'];
  await see('The cluster is healthy');
  assertEqual([document.title, icon()], ['The cluster is healthy · vectors', green]);
}

async function requestsThatHangOnDeadNodesAreNoOutage() {
  const overview = await (await fetch('v1/overview')).json();
  const timeOut = () => new Promise((_, reject) => setTimeout(reject, 8000, new Error('timed out')));
  /** @type {string[]} */
  const titles = [];
  routes['GET v1/overview'] = () => (titles.push(document.title) % 5 ? timeOut() : overview);
  for (const count of [5, 10, 15]) await until(`request ${count}`, () => titles.length >= count);
  assertEqual([...new Set(titles)], ['The cluster is healthy · vectors']);
  delete routes['GET v1/overview'];
}

routes['GET v1/access'] = () => ({ access: 'manage' });
run([
  aDeletionIsFoundAndUndone,
  aRelativeTimeDoesNotMoveBeforeItIsConfirmed,
  aLostShardIsRestoredWithoutReplacingTheCollection,
  anUploadIsShownWhileItRunsAndAfterwards,
  aCountFromTheMiddleOfARestoreIsNoDrop,
  aClusterThatDoesNotRespondIsNotHealthy,
  requestsThatHangOnDeadNodesAreNoOutage,
]);
