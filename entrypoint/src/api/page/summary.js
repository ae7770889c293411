// @ts-check
// The top of the page: the verdict, the tiles and the link to Qdrant's dashboard.

/** @type {Record<string, Tone>} */
const LEVEL_TONES = { ok: 'ok', warning: 'warn', critical: 'bad' };
const BUSY_STATES = ['forming', 'restoring', 'draining'];

/** @type {Verdict} */
const EARLIER_RELEASE = {
  state: 'unknown',
  level: 'unknown',
  title: 'The cluster’s status is unavailable',
  detail: 'The node that responds runs an earlier release.',
  action: null,
};

/**
 * @param {unknown} error
 * @param {number} lastAnswer In milliseconds, or 0.
 * @returns {Verdict}
 */
function outageVerdict(error, lastAnswer) {
  const shown = lastAnswer ? ` Below is the last known state, of ${utcText(isoTime(lastAnswer / 1000))}.` : '';
  return {
    state: 'unknown',
    level: 'critical',
    title: 'The cluster does not respond',
    detail: `${sentence(messageOf(error))}${shown}`,
    action: 'Check your connection, and that the nodes are running. This page keeps trying.',
  };
}

/**
 * @param {string} title
 * @param {Tone} tone
 */
function showInTab(title, tone) {
  document.title = title;
  const colour = themeColour(tone === 'none' ? 'soft' : tone);
  const icon = `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 16 16"><path fill="${colour}" d="M8 0l7 4v8l-7 4-7-4V4z"/></svg>`;
  $('icon').setAttribute('href', `data:image/svg+xml,${encodeURIComponent(icon)}`);
}

/**
 * @param {Verdict} verdict
 * @param {Alarm} [alarm] The alarm that it is about.
 */
function drawVerdict(verdict, alarm) {
  const { state: name, level, title, detail, action } = verdict;
  const tone = BUSY_STATES.includes(name) ? 'busy' : (LEVEL_TONES[level] ?? 'none');
  /** @param {string} text */
  const unlessInDetail = (text) =>
    !detail.toLowerCase().includes(text.toLowerCase().replace(/\.$/, '')) && para(words(text));
  draw('verdict', [verdict, alarm, awaitingShardRestore(), state.access], () => {
    showInTab(`${title} · ${state.overview?.service ?? 'Qdrant cluster'}`, tone);
    const lines = [
      el('b', null, title),
      alarm && unlessInDetail(alarm.meaning),
      para(words(detail)),
      alarm && unlessInDetail(alarm.text),
      action && actionLine(action),
      alarm && alarmRemedies(alarm),
    ];
    return el('div', { class: `verdict ${tone}`, 'data-level': level }, el('i'), div('', lines));
  });
}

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
  if (!cluster) return { name, value: 'unknown', detail: 'no data from the leader' };
  const { active, wanted } = cluster.copies;
  const tone = active < wanted ? 'warn' : undefined;
  const lastRepair = !tone && repair.last_seconds !== null ? `; last repair took ${duration(repair.last_seconds)}` : '';
  return { name, value: `${active} of ${wanted}`, detail: plural(cluster.shards.all, 'shard') + lastRepair, tone };
}

/** @type {(overview: Overview) => Tile} */
function recoverableTile({ backups: { kept, recoverable_until }, cluster, now }) {
  const name = 'Recoverable until';
  const newest = kept?.all?.find((backup) => backup.id === kept.newest);
  const until = recoverable_until ?? (newest && isoTime(newest.at));
  if (!until && kept) return { name, value: 'no backup yet', detail: '' };
  if (!until)
    return {
      name,
      value: 'unknown',
      detail: cluster ? 'backups are off, or not listed yet' : 'no data from the leader',
    };
  const age = unixSeconds(now) - unixSeconds(until);
  const value = age < DAY / 2 ? `${clock(until)} UTC` : utcText(until);
  return { name, value, detail: `${duration(age)} ago, checked every minute` };
}

/** @param {Overview} overview */
function drawTiles(overview) {
  const tiles = { recoverable: recoverableTile, 'node-count': nodesTile, 'replica-count': replicasTile };
  for (const [id, make] of Object.entries(tiles)) {
    const tile = make(overview);
    const { name, value, detail, tone } = tile;
    draw(id, tile, () => [el('small', null, name), el('b', { class: tone }, value), el('small', null, detail)]);
  }
  $('backup-actions').hidden = !hasLiveMember(overview);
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
function drawDashboardLink({ ports = { http: 6333, control: 6336 } }) {
  draw('dashboard', ports, () => {
    const url = new URL('dashboard', location.href);
    if (url.port === String(ports.control)) url.port = String(ports.http);
    else if (!location.pathname.endsWith('/status'))
      return `Qdrant dashboard: /dashboard on the node’s port ${ports.http}`;
    return el('a', { href: url.href, target: '_blank', rel: 'noreferrer' }, 'Qdrant dashboard');
  });
}
