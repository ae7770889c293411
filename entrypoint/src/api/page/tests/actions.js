// @ts-check
// An operator's actions.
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

const HARMLESS = { does: [EVIL], costs: [] };
const newerQdrant = () => new Response('pass --newer-qdrant', { status: 409 });

async function allowNewerQdrant() {
  await see('Allow untested data');
  const box = document.querySelector('#options label:last-child input[type=checkbox]');
  if (!(box instanceof HTMLInputElement)) throw new Error('no checkbox');
  box.click();
}

async function aKeyThatWasStoredWithoutAskingMovesToTheTab() {
  await see('vectors');
  assertEqual([localStorage.length, sessionStorage.getItem('qdrant-cluster-key')], [0, 'secret']);
}

async function theReadOnlyKeySeesNoButtons() {
  await expand('Backups');
  await expand('Changes');
  await click(`Backup ${SET}, complete`);
  await see('1,200');
  await see(`${EVIL} paused`);
  await see('This key is read-only.');
  assertEqual(document.querySelectorAll('.act').length, 0);
  routes['GET v1/access'] = () => ({ access: 'manage' });
}

async function aDeletedCollectionIsRestoredAlthoughOneTaskCannotAct() {
  let refusals = 1;
  const noLeader = () => new Response('no leader', { status: 503, headers: { 'retry-after': '1' } });
  routes['POST v1/restores'] = (body) =>
    body.dry_run || refusals-- <= 0 ? { ...HARMLESS, job: job('a', 'name', 'running') } : noLeader();
  await click('Restore notes');
  await see('This action loses no data.');
  assertEqual(shows('newer Qdrant'), false);
  type('#owner', 'operator');
  await click('Restore');
  await see('Restore in progress');
  const expected = { route: 'POST v1/restores', set: SET, collection: 'notes', owner: 'operator' };
  assertEqual(sent.splice(0), [expected, expected]);
  reportRestores({ job: job('a', 'name', 'finished') });
  await see('Restore finished');
  const finished = { id: 'a', kind: {}, phase: 'finished', outcome: '1 of 1 collections are restored' };
  reportRestores({ job: job('next', 'name', 'running'), operations: [finished] });
  await see('Restore in progress');
  reportRestores({ operations: [{ id: 'next', kind: {}, phase: 'failed', outcome: 'no room for it' }, finished] });
  await see('no room for it');
}

async function replacingNeedsTheNameAndAnUnchangedPlan() {
  let uuid = 'first';
  const costs = ['notes is deleted, with 7 points'];
  routes['POST v1/restores'] = (body) =>
    body.newer_qdrant ? { job: job('b', { replace: { uuid } }, 'running'), does: [], costs } : newerQdrant();
  await click('Restore notes');
  await allowNewerQdrant();
  await see('notes is deleted, with 7 points');
  type('#typed', 'note');
  assertEqual(findButton('Replace')?.disabled, true);
  type('#typed', 'notes');
  uuid = 'recreated';
  await click('Replace');
  await see('The cluster has changed');
  assertEqual([sent, findButton('Replace')?.disabled], [[], true]);
  type('#typed', 'notes');
  await click('Replace');
  await see('Restore in progress');
  const consent = { newer_qdrant: true, keep_name: true, replace: true, expected_lost: ['notes'] };
  assertEqual(sent.splice(0), [
    { route: 'POST v1/restores', set: SET, collection: 'notes', ...consent, owner: 'operator' },
  ]);
  reportRestores({ job: job('b', 'name', { failed: EVIL }) });
  await see('Restore failed');
}

async function aRequestWithoutAnAnswerIsNotRepeated() {
  routes['POST v1/backups'] = () => new Response('', { status: 504 });
  await click('Back up now');
  await click('Back up');
  await see('may still take effect');
  assertEqual(sent.splice(0), [{ route: 'POST v1/backups', owner: 'operator' }]);
  await click('Close');
}

async function aVerificationThatIsCutOffIsNoSuccess() {
  routes['POST v1/verifications'] = () => new Response('{"progress":{"bytes":1,"total":2}}\n');
  await click('Verify');
  await click('Verify');
  await see('Verification did not finish');
  assertEqual(sent.splice(0), [{ route: 'POST v1/verifications', owner: 'operator', backup: SET }]);
}

async function aWaitingRecoveryIsDecided() {
  const everything = { generation: { number: 4 }, set: null, collections: {}, given_up: [], finished: false };
  reportRestores({ everything, needs_decision: 'a newer backup is unreadable' });
  routes['GET v1/catalog'] = () => ({ backups: [{ set: SET, restorable: true, labels: { state: '2/2 complete' } }] });
  routes['POST v1/restores'] = (body) =>
    body.newer_qdrant ? { wish: { lost: [EVIL] }, does: [], costs: [`The collection ${EVIL}`] } : newerQdrant();
  await click('Choose a backup');
  await see('Pass --newer-qdrant');
  await allowNewerQdrant();
  await see(`The collection ${EVIL}`);
  assertEqual(findButton('Restore this backup')?.disabled, true);
  type('#typed', EVIL);
  await click('Restore this backup');
  await see('Decision recorded');
  assertEqual(sent.splice(0), [
    { route: 'POST v1/restores', set: SET, newer_qdrant: true, owner: 'operator', expected_lost: [EVIL] },
  ]);
  reportRestores({ everything: { ...everything, set: SET, finished: true } });
  await until('no offer', () => !findButton('Accept the loss'));
}

async function anAlarmOpensItsRunbookSection() {
  const link = await until('the link', () => document.querySelector('a[href="#node_silent"]'));
  link.dispatchEvent(new Event('click', { cancelable: true }));
  await until('the section', () => document.querySelector('#runbook[open] #runbook-section p'));
  await see('Runbook: node_silent');
  await click('Close');
}

async function aBackupIsChosenBeforeAClusterForms() {
  const title = 'The restore waits';
  overviewFields.alarms = [
    { name: 'restore_waits', severity: 'critical', title, text: 'lost', meaning: '', action: '' },
  ];
  routes['POST v1/restores'] = () => ({ ...HARMLESS, wish: { lost: [] } });
  await see('Runbook: restore_waits');
  await click('Choose a backup');
  await click('Restore this backup');
  await until('the request', () => sent.length > 0);
  assertEqual(sent.splice(0), [{ route: 'POST v1/restores', set: SET, owner: 'operator', expected_lost: [] }]);
}

/** `verdicts.json` has what the command and the metric show in each of these states. */
async function everyVerdictIsShownAsItIs() {
  /** @type {{test_verdicts: Record<string, Verdict>}} */
  const { test_verdicts } = await (await serverFetch('v1/overview')).json();
  assertEqual(Object.keys(test_verdicts).length >= 20, true);
  overviewFields.alarms = [];
  for (const verdict of Object.values(test_verdicts)) {
    overviewFields.verdict = verdict;
    const { title, detail, action, level, recovery } = verdict;
    const words = { done: 'Done', current: 'Now', pending: 'Then' };
    const steps = (recovery?.steps ?? []).map((step) => words[step.state] + step.title + step.text).join('');
    const text =
      `${title}${detail}${steps}${action ? `Action: ${action}` : ''}${recovery?.acknowledge ? 'Acknowledge' : ''}`
        .replaceAll('`', '')
        .replace('2027-01-01T00:00:00Z', '2027-01-01 00:00:00 UTC');
    await until(text, () => document.querySelector(`#verdict [data-level="${level}"]`)?.textContent === text);
  }
}

async function theLastGoodBackupIsOneClickAway() {
  const backup = { backup: SET, name: 'tenant-150', points: 1200, bytes: 9728, restorable: true, drops_to: 3 };
  /** @type {(name: string) => ListedCollection} */
  const listed = (name) => ({
    name,
    exists: false,
    points: null,
    aliases: [EVIL],
    backups: [{ ...backup, label: null }],
  });
  const all = Array.from({ length: 1000 }, (_, index) => listed(`tenant-${index}`));
  routes['GET v1/overview/collections'] = ({ name }) => ({ collections: name ? [all[150]] : all, problems: [] });
  await click('Refresh the collections');
  await see('10 of 1002 shown');
  type('#search', 'Tenant-150');
  await click('Backups of tenant-150');
  await see('It was deleted after its backup of 2026-12-22 21:45:00 UTC.');
  const offers = [...document.querySelectorAll('#collection .act')].map((button) => button.textContent);
  assertEqual(offers, ['Restore its last state']);
  await click('Show its earlier states');
  await until('the button', () => findButton(`Restore ${SET}`));
  Object.assign(all[150], { exists: true });
  await click('Backups of tenant-150');
  await see('It has 1,200 points, and 3 were left afterwards.');
  await until('the button', () => findButton(`Restore this backup ${SET}`));
}

async function aNodeIsReplacedUnlessTheClusterRefuses() {
  routes['POST v1/peers'] = ({ action }) =>
    action === 'replace' ? { does: [EVIL], costs: [] } : new Response('the only replica', { status: 409 });
  await click('Restart first');
  await see('The only replica');
  await click('Close');
  await click('Replace first');
  await click('Replace');
  await see('Node first has accepted the order');
  assertEqual(sent.splice(0), [{ route: 'POST v1/peers', task: 'first', action: 'replace', owner: 'operator' }]);
}

async function aCancelledRestoreHasNotFailed() {
  reportRestores({ job: job('c', 'name', 'running') });
  await until('the card', () => findButton('Cancel restore'));
  reportRestores({ job: job('c', 'name', { failed: 'cancelled by operator' }) });
  await see('Restore cancelled');
}

localStorage.setItem('qdrant-cluster-key', 'secret');
reportRestores({});
routes['GET v1/access'] = () => ({ access: 'read' });
routes['GET v1/changes'] = () => [
  { at: '2026-12-22T21:00:00Z', owner: EVIL, credential: 'API key', from: '::1', what: 'paused' },
];
routes[`GET v1/catalog/${SET}`] = () => {
  const collection = { points: 1200, bytes: 9728, complete: true, corrupt: false, aliases: [], exists: false };
  const collections = ['notes', EVIL].map((name) => ({ name, ...collection }));
  return { set: SET, qdrant: '1.19.0', bytes: 19456, pin: { by: EVIL, why: EVIL }, collections };
};

run([
  aKeyThatWasStoredWithoutAskingMovesToTheTab,
  theReadOnlyKeySeesNoButtons,
  aDeletedCollectionIsRestoredAlthoughOneTaskCannotAct,
  replacingNeedsTheNameAndAnUnchangedPlan,
  aRequestWithoutAnAnswerIsNotRepeated,
  aVerificationThatIsCutOffIsNoSuccess,
  aWaitingRecoveryIsDecided,
  anAlarmOpensItsRunbookSection,
  aBackupIsChosenBeforeAClusterForms,
  aCancelledRestoreHasNotFailed,
  theLastGoodBackupIsOneClickAway,
  aNodeIsReplacedUnlessTheClusterRefuses,
  everyVerdictIsShownAsItIs,
]);
