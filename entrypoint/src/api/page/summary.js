// @ts-check
// The tiles below the verdict, and the link to Qdrant's dashboard.

/** @typedef {{name: string, value: string, detail: string, tone?: Tone}} Tile */

/** @type {(overview: Overview) => Tile} */
function nodesTile({ cluster, nodes }) {
  const alive = nodes.filter((node) => node.state === 'alive').length;
  const waiting = nodes.filter((node) => node.state === 'outside').length;
  const wanted = cluster?.wanted_tasks ?? nodes.length - waiting;
  return {
    name: 'Reachable nodes',
    value: wanted ? `${alive} of ${wanted}` : String(alive),
    detail: `${nodes.filter((node) => node.ready).length} ready${waiting ? `, ${waiting} waiting to join` : ''}`,
    tone: wanted && alive < wanted ? 'warn' : undefined,
  };
}

/** @type {(overview: Overview) => Tile} */
function replicasTile({ cluster, repair }) {
  const name = 'Active replicas';
  if (!cluster) return { name, value: 'unknown', detail: 'only a leader counts them' };
  const { active, wanted } = cluster.copies;
  const tone = active < wanted ? 'warn' : undefined;
  const lastRepair = !tone && repair.last_seconds ? `; last repair took ${duration(repair.last_seconds)}` : '';
  return { name, value: `${active} of ${wanted}`, detail: plural(cluster.shards.all, 'shard') + lastRepair, tone };
}

/** @type {(overview: Overview) => Tile} */
function recoverableTile({ backups: { enabled, kept, recoverable_until: until }, now }) {
  const name = 'Latest restore point';
  if (until) {
    const age = duration(unixSeconds(now) - unixSeconds(until));
    return { name, value: utcText(until), detail: `${age} ago, checked every minute` };
  }
  if (!enabled) return { name, value: 'none', detail: 'backups are off' };
  if (kept) return { name, value: 'no backup yet', detail: '' };
  const restored = isRestoringAll() && state.restores?.everything?.set;
  return { name, value: 'not known yet', detail: restored ? `backup ${restored} is being restored` : '' };
}

/** @param {Overview} overview */
function drawTiles(overview) {
  const tiles = { recoverable: recoverableTile, 'node-count': nodesTile, 'replica-count': replicasTile };
  for (const [id, make] of Object.entries(tiles)) {
    const tile = make(overview);
    const { name, value, detail, tone } = tile;
    draw(id, tile, () => [el('small', null, name), el('b', { class: tone }, value), el('small', null, detail)]);
  }
  $('backup-actions').hidden = !overview.cluster || isRestoringAll();
  draw('backup-actions', state.access, () => [
    actionButton('Restore to a time', restoreToTimeAction),
    actionButton('Back up now', backUpAction),
  ]);
}

/**
 * The load balancer serves this page at /status and Qdrant on the same origin. On the control port, Qdrant has another
 * port of the same host, which is unknown if the ports are published under other numbers.
 * @param {Overview} overview
 */
function drawDashboardLink({ ports }) {
  draw('dashboard', ports, () => {
    const url = new URL('dashboard', location.href);
    if (url.port === String(ports.control)) url.port = String(ports.http);
    else if (!location.pathname.endsWith('/status'))
      return `Qdrant dashboard: /dashboard on the node’s port ${ports.http}`;
    return el('a', { href: url.href, target: '_blank', rel: 'noreferrer' }, 'Qdrant dashboard');
  });
}
