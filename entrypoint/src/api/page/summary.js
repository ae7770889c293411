// @ts-check
// The top of the page: the verdict, the tiles, the alarms and the link to Qdrant's dashboard.

/** @type {Record<string, Tone>} */
const LEVEL_TONES = { ok: 'ok', warning: 'warn', critical: 'bad' };
const BUSY_STATES = ['forming', 'restoring', 'draining'];

/** @type {(title: string, detail: string) => Verdict} */
const unknownVerdict = (title, detail) => ({ state: 'unknown', level: 'unknown', title, detail, action: null });

/** @param {Verdict} verdict */
function drawVerdict(verdict) {
  const { state: name, level, title, detail, action } = verdict;
  const tone = BUSY_STATES.includes(name) ? 'busy' : (LEVEL_TONES[level] ?? 'none');
  draw('verdict', verdict, () =>
    el(
      'div',
      { class: `verdict ${tone}`, 'data-level': level },
      el('i'),
      div('', el('b', null, title), para(words(detail)), action && para(el('strong', null, 'Action: '), words(action))),
    ),
  );
}

/** @typedef {{name: string, value: string, detail: string, tone?: Tone}} Tile */

/** @type {(overview: Overview) => Tile} */
function nodesTile({ cluster, nodes }) {
  const alive = nodes.filter((node) => node.state === 'alive').length;
  const wanted = cluster?.wanted_tasks;
  return {
    name: 'Reachable nodes',
    value: wanted ? `${alive} of ${wanted}` : String(alive),
    detail: `${nodes.filter((node) => node.ready).length} ready`,
    tone: wanted && alive < wanted ? 'warn' : undefined,
  };
}

/** @type {(overview: Overview) => Tile} */
function replicasTile({ cluster }) {
  const name = 'Active replicas';
  if (!cluster) return { name, value: 'unknown', detail: 'no data from the controller' };
  const { active, wanted } = cluster.copies;
  const tone = active < wanted ? 'warn' : undefined;
  return { name, value: `${active} of ${wanted}`, detail: plural(cluster.shards.all, 'shard'), tone };
}

/** @type {(overview: Overview) => Tile} */
function backupTile({ backups: { kept, making }, now }) {
  const name = 'Latest complete backup';
  const newest = kept?.all?.find((backup) => backup.id === kept.newest);
  const running = making ? 'backup in progress' : '';
  if (!newest) return { name, value: kept ? 'none' : 'unknown', detail: running };
  const verified = newest.verified ? `verified: ${LEVELS[newest.verified]}` : 'not verified yet';
  return { name, value: `${duration(unixSeconds(now) - newest.at)} old`, detail: running || verified };
}

/** @type {(overview: Overview) => Tile} */
function canaryTile({ canary: { last, rests }, now }) {
  const name = 'Canary';
  if (!last) return { name, value: 'unknown', detail: rests || 'not run yet' };
  const detail = `on ${plural(last.nodes, 'node')}, ${duration(unixSeconds(now) - unixSeconds(last.at))} ago`;
  if (canaryProblems(last).length) return { name, value: 'failing', detail, tone: 'bad' };
  return { name, value: `${last.seconds.toFixed(2)} s`, detail };
}

/** @param {Overview} overview */
function drawTiles(overview) {
  const tiles = [nodesTile, replicasTile, backupTile, canaryTile].map((tile) => tile(overview));
  /** @param {Tile} tile */
  const card = ({ name, value, detail, tone }) =>
    div(`card ${tone ?? ''}`, el('small', null, name), el('b', null, value), el('small', null, detail));
  draw('tiles', tiles, () => tiles.map(card));
}

/** @param {Overview} overview */
function drawAlarms(overview) {
  const { alarms } = overview;
  const lost = (collectionsOf(overview) ?? [])
    .filter(({ shards }) => shards?.some((shard) => shard.lost))
    .map(({ name }) => name);
  /** @param {Alarm} alarm */
  const card = (alarm) =>
    div(
      `card alarm ${alarm.severity === 'critical' ? 'bad' : 'warn'}`,
      para(words(alarm.text)),
      soft(alarm.meaning),
      para(el('b', null, 'Action: '), words(alarm.action)),
      alarm.name === 'shard_lost' &&
        div(
          'buttons',
          lost.map((name) => lastStateButton(name, `Restore the lost shards of ${name}`)),
        ),
      alarm.name === 'restore_waits' && div('buttons', actionButton('Choose a backup', chooseBackupAction)),
      el(
        'small',
        null,
        runbookLink(alarm.name, `Runbook: ${alarm.name}`),
        alarm.tasks && ` · raised by ${alarm.tasks.map((task) => nodeName({ task, peer: null })).join(', ')}`,
      ),
    );
  draw('alarms', [alarms, lost, state.access], () => alarms.length > 0 && [el('h2', null, 'Alarms'), alarms.map(card)]);
}

/**
 * The load balancer serves this page at /status and Qdrant on the same origin. On the control port, Qdrant has another
 * port of the same host, which is unknown if the ports are published under other numbers.
 * @param {Overview} overview
 */
function drawDashboardLink({ ports = { http: 6333, control: 6336 } }) {
  draw('dashboard', ports, () => {
    const url = new URL('dashboard', location.href);
    if (url.port === String(ports.control)) url.port = String(ports.http);
    else if (!location.pathname.endsWith('/status'))
      return `Qdrant dashboard: /dashboard on the task’s port ${ports.http}`;
    return el('a', { href: url.href, target: '_blank', rel: 'noreferrer' }, 'Qdrant dashboard');
  });
}
