// @ts-check
// Starts the page: asks for the key, polls the cluster, and draws what is known.

const REFRESH_MS = 3000;
const BACKGROUND_REFRESH_MS = 30000;
/** The list of changes is read from the store and has a rate limit. */
const CHANGES_REFRESH_MS = 15000;
const STALE_SECONDS = 15;
/** A load balancer sends some requests to dead tasks until its health checks have failed. */
const MOST_UNANSWERED = 5;
/** One task may refuse a key that the others accept during a key rotation. */
const MOST_REFUSALS = 3;

/** @returns {State} */
const emptyState = () => ({
  overview: null,
  outage: null,
  access: 'none',
  restores: null,
  changes: null,
  changesError: '',
});
/** It is replaced when the key changes, so that late answers for the earlier key are discarded. */
let state = emptyState();
let answeredAt = 0;
let changesDueAt = 0;
let refusals = 0;
let refreshes = 0;
/** The number of the latest refresh that was answered, and how many later ones have failed. */
let [answeredRefresh, unanswered] = [0, 0];
let refreshTimer = 0;

const isStale = () => Date.now() - answeredAt > STALE_SECONDS * 1000;

function render() {
  const { overview, outage } = state;
  $('known').hidden = !overview;
  if (outage) drawVerdict(outage, []);
  else if (overview) drawVerdict(overview.verdict, alarmsInVerdict(overview));
  showFreshness();
  if (!overview) return;
  setText('name', overview.service);
  setText('past', overview.past_recovery ?? '');
  for (const section of [
    drawTiles,
    drawAlarms,
    drawRescue,
    drawZones,
    drawCollections,
    drawCollection,
    drawLoad,
    drawRepair,
    drawCanary,
    drawCalendar,
    drawEvents,
  ]) {
    section(overview);
  }
  drawDashboardLink(overview);
  drawOperations();
  drawBackup();
  drawChanges();
  draw('support', state.access, () => actionButton('Support bundle', supportBundleAction));
  const { task, controller, version } = overview.told_by;
  const reporter = `node ${nodeName({ task })}${controller ? ' (leader)' : ''}, version ${version}`;
  const generation = overview.generation === null ? '' : `Generation ${overview.generation}. `;
  setText('foot', `${generation}Reported by ${reporter}.${state.access === 'read' ? ' This key is read-only.' : ''}`);
}

/**
 * Forgets the key and everything that was read with it, and asks for another.
 * @param {string} problem
 */
function askForKey(problem) {
  clearTimeout(refreshTimer);
  setApiKey(null, false);
  state = emptyState();
  [selectedBackup, selectedCollection, $input('search').value] = [null, null, ''];
  for (const source of [collectionSource, loadSource]) source.forget();
  [answeredAt, changesDueAt, refusals, leaderTrustedUntil] = [0, 0, 0, 0];
  setOperations([]);
  actionDialog.close();
  for (const id of [...drawn.keys(), 'name', 'past', 'foot', 'announcement']) fill(id);
  drawn.clear();
  showInTab('Qdrant cluster', 'none');
  $('all').hidden = true;
  $('ask').hidden = false;
  setText('refused', problem);
  $('secret').focus();
}

/** @param {State} session */
async function pollAccess(session) {
  /** @type {{access: string, reason?: string} | null} */
  const answer = await poll('access').catch(() => null);
  // Without an answer, the last known access stands.
  if (answer) session.access = answer.access;
  render();
  return answer;
}

/** @param {State} session */
async function pollRestores(session) {
  /** @type {Restores | null} */
  const restores = await poll('restores').catch(() => null);
  // A task that has not joined the cluster cannot answer; the last known progress stands.
  if (restores && session === state) acceptRestores(restores);
  render();
}

/** @param {State} session */
async function pollChanges(session) {
  if (Date.now() < changesDueAt) return;
  changesDueAt = Date.now() + CHANGES_REFRESH_MS;
  try {
    session.changes = await poll('changes');
    session.changesError = '';
  } catch (error) {
    session.changesError = messageOf(error);
  }
  render();
}

async function refresh() {
  // The next refresh does not wait for this one, which may hang on a dead task.
  const isInDoubt = unanswered > 0 && !state.outage;
  clearTimeout(refreshTimer);
  refreshTimer = setTimeout(refresh, document.hidden && !isInDoubt ? BACKGROUND_REFRESH_MS : REFRESH_MS);
  const [session, number] = [state, ++refreshes];
  const isSuperseded = () => session !== state || number < answeredRefresh;
  const access = pollAccess(session);
  try {
    /** @type {Overview} */
    const overview = await poll('overview');
    if (isSuperseded()) return;
    [answeredRefresh, unanswered] = [number, 0];
    // Each of these is drawn when it arrives, so a slow one delays nothing else.
    pollRestores(session);
    pollChanges(session);
    refreshCollections(state.overview, overview);
    loadSource.refresh(false);
    operations.filter(({ kind, running }) => kind === 'backup' && running).forEach(pollBackup);
    [state.overview, state.outage, answeredAt, refusals] = [overview, null, Date.now(), 0];
    showPage();
    render();
  } catch (error) {
    const answer = hasStatus(error, 401) ? await access : null;
    if (isSuperseded()) return;
    if (hasStatus(error, 401)) {
      if (!apiKey()) return askForKey('');
      const refusedAtOnce = !answeredAt && answer?.access === 'none';
      if (refusedAtOnce || ++refusals >= MOST_REFUSALS)
        return askForKey(`Access denied: ${answer?.reason ?? 'invalid API key'}.`);
    } else if ((++unanswered >= MOST_UNANSWERED || !answeredAt) && isStale()) {
      // Age alone does not show an outage, because a background tab polls rarely.
      state.outage = outageVerdict(answeredAt);
      showPage();
      render();
    }
  }
}

function refreshAfterChange() {
  if (!state.overview) return;
  changesDueAt = 0;
  collectionSource.refresh(true);
  if (selectedCollection) readCollection(selectedCollection);
  if (selectedBackup) selectBackup(selectedBackup.id);
  refresh();
}

function showPage() {
  $('ask').hidden = true;
  $('all').hidden = false;
  $('forget').hidden = !apiKey();
}

function showFreshness() {
  $('known').classList.toggle('old', isStale());
  setText('fresh', !answeredAt ? '' : isStale() ? `as of ${utcText(isoTime(answeredAt / 1000))}` : 'live');
}

/** @param {Event} event */
function submitKey(event) {
  event.preventDefault();
  const key = $input('secret').value.trim();
  $input('secret').value = '';
  if (!/^[ -~]+$/.test(key)) return setText('refused', 'The key has characters that an HTTP header cannot hold.');
  setApiKey(key, $input('remember').checked);
  setText('refused', '');
  state = emptyState();
  refresh();
}

function start() {
  migrateApiKey();
  loadOperations();
  setUpDialog();
  $('ask').addEventListener('submit', submitKey);
  $('forget').addEventListener('click', () => {
    operatorName.set(null);
    askForKey('');
  });
  document.addEventListener('visibilitychange', () => {
    if (!document.hidden && !$('all').hidden) refresh();
  });
  $('search').addEventListener('input', render);
  darkScheme.addEventListener('change', render);
  setInterval(showFreshness, 1000);
  refresh();
  openRunbook(location.hash.slice(1));
}

$('runbook-close').addEventListener('click', () => typedElement('runbook', HTMLDialogElement).close());
start();
