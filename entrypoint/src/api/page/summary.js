// @ts-check
// The top of the page: the verdict, the tiles, the alarms and the link to Qdrant's dashboard.

/**
 * The headline status of the cluster. The most important condition wins.
 * @param {Overview} overview
 * @returns {[Tone, string, string]}
 */
function verdict({ cluster, nodes, alarms, restore, unknown, told_by }) {
  const critical = alarms.filter((alarm) => alarm.severity === 'critical');
  const elsewhere = nodes.slice(1).filter((node) => node.critical);
  const failing = nodes.filter((node) => ['hung', 'unsure', 'dead'].includes(node.state)).length;
  if (recoveryNeedsDecision() || alarms.some((alarm) => alarm.name === 'restore_waits'))
    return ['bad', 'The cluster is not serving', 'Disaster recovery waits for an operator.'];
  if (restore) return ['busy', 'Restore in progress', restore];
  if (critical.length) {
    return ['bad', critical.length > 1 ? `${critical.length} critical alarms` : 'Critical alarm', critical[0].text];
  }
  if (elsewhere.length) {
    const tasks = elsewhere.map((node) => `task ${nodeName(node)}`).join(', ');
    return ['bad', 'Critical alarm', `${tasks}: see the alarms on its card`];
  }
  if (unknown) return ['none', 'Cluster status unavailable', unknown];
  if (!cluster) {
    return ['busy', told_by.ready ? 'Waiting for the controller’s status' : 'The cluster is forming', told_by.reason];
  }
  const { incomplete, all } = cluster.shards;
  if (failing || incomplete) {
    const causes = [
      failing && `${plural(failing, 'node')} not responding`,
      incomplete && `${incomplete} of ${plural(all, 'shard')} under-replicated`,
    ];
    return ['warn', 'The cluster is repairing itself', causes.filter(Boolean).join(', ')];
  }
  if (!Array.isArray(cluster.collections))
    return ['none', 'The collections could not be read', cluster.collections.unknown];
  const detail = all ? `All replicas of ${plural(all, 'shard')} are active.` : 'There are no collections yet.';
  return ['ok', 'The cluster is healthy', detail];
}

/** @param {[Tone, string, string]} verdict */
function drawVerdict([tone, title, detail]) {
  draw('verdict', [tone, title, detail], () =>
    div(`verdict ${tone}`, el('i'), div('', el('b', null, title), words(detail))),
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
function drawAlarms({ alarms }) {
  /** @param {Alarm} alarm */
  const card = (alarm) =>
    div(
      `card alarm ${alarm.severity === 'critical' ? 'bad' : 'warn'}`,
      para(words(alarm.text)),
      soft(alarm.meaning),
      para(el('b', null, 'Action: '), words(alarm.action)),
      alarm.name === 'restore_waits' && div('buttons', actionButton('Choose a backup', chooseBackupAction)),
      el('small', null, runbookLink(alarm.name, `Runbook: ${alarm.name}`)),
    );
  draw('alarms', [alarms, state.access], () => alarms.length > 0 && [el('h2', null, 'Alarms'), alarms.map(card)]);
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
