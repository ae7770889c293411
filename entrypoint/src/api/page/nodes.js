// @ts-check
// The nodes, grouped by zone.

/** @type {Record<string, [Tone, string]>} */
const NODE_STATES = {
  alive: ['ok', ''],
  hung: ['bad', 'Qdrant not responding'],
  unsure: ['warn', 'unreachable'],
  dead: ['bad', 'dead'],
  outside: ['busy', 'waiting to join'],
};

/**
 * Whether there is a cluster that could take an order.
 * @param {Overview} overview
 */
const hasLiveMember = ({ nodes }) => nodes.some((node) => node.state === 'alive');

/**
 * @param {string} name
 * @param {number | null | undefined} used
 * @param {number | undefined} size
 */
function usageBar(name, used, size) {
  const label = el('span', null, name);
  if (!size || used === null || used === undefined) return [label, el('span', null, 'unknown'), el('span')];
  const share = used / size;
  const percent = Math.round(share * 100);
  const bar = el('i', {
    class: share >= 0.95 ? 'bad' : share >= 0.8 ? 'warn' : 'ok',
    css: { '--part': `${percent}%` },
  });
  return [label, bar, el('span', null, `${percent} % of ${bytes(size)}`)];
}

/**
 * @param {ClusterNode} node
 * @param {number | null} replicas
 * @param {boolean} showsRevision
 */
function nodeCard(node, replicas, showsRevision) {
  const [tone, problem] = NODE_STATES[node.state] ?? ['none', node.state];
  const { disk_size, disk_free, memory_limit, memory_used } = node.room;
  const diskUsed = disk_size && disk_free !== undefined ? disk_size - disk_free : null;
  const facts = [node.qdrant && `Qdrant ${node.qdrant}`, showsRevision && node.revision];
  const alarmTags = node.own_alarms.map(({ name, critical }) =>
    runbookLink(name, name.replaceAll('_', ' '), `tag ${critical ? 'bad' : 'warn'}`),
  );
  return div(
    `card node ${tone}`,
    div(
      'row',
      el('h3', { title: node.task }, nodeName(node)),
      node.leads && tag('busy', 'leader'),
      node.state === 'alive' && (node.ready ? tag('ok', 'ready') : tag('warn', 'not ready')),
      problem && tag(tone, problem),
      node.leaving && tag('warn', 'leaving'),
      node.wants_replacement && tag('warn', 'to be replaced'),
      node.peer && replicas !== null && el('small', { class: 'end' }, plural(replicas, 'replica')),
    ),
    node.state !== 'alive' && soft(node.says),
    ['alive', 'hung'].includes(node.state) &&
      div('room', usageBar('Disk', diskUsed, disk_size), usageBar('Memory', memory_used, memory_limit)),
    alarmTags.length > 0 && el('p', { class: 'row spaced' }, alarmTags),
    div('row spaced', soft(facts.filter(Boolean).join(' · ')), nodeButtons(node)),
  );
}

/** @param {ClusterNode} node */
function nodeButtons({ task, state: liveness, wants_replacement }) {
  if (!task || state.access !== 'manage' || !['alive', 'hung'].includes(liveness)) return null;
  const name = nodeName({ task });
  /** @type {(verb: string) => Child} */
  const offer = (verb) => actionButton(verb, () => nodeAction(task, name, verb), `${verb} ${name}`);
  return div('buttons end', offer('Restart'), liveness === 'alive' && offer(wants_replacement ? 'Keep' : 'Replace'));
}

/**
 * @param {string} task
 * @param {string} name
 * @param {string} verb
 * @returns {Action}
 */
function nodeAction(task, name, verb) {
  const order = { task, action: verb.toLowerCase() };
  return {
    title: `${verb} node ${name}`,
    async plan() {
      /** @type {{does: string[], costs: string[]}} */
      const { does, costs } = await requestJson('POST', 'peers', { ...order, owner: dryRunOwner(), dry_run: true });
      /** @param {string} owner */
      const run = async (owner) => {
        await request('POST', 'peers', { ...order, owner });
        showResult('ok', `Node ${name} has accepted the order`, does[0]);
      };
      return { does, loses: costs, verb, subject: costs, run };
    },
  };
}

/** @param {Overview} overview */
function drawZones(overview) {
  const copies = collectionsOf(overview)?.flatMap(({ shards }) => shards.flatMap((shard) => shard.copies));
  const nodes = overview.nodes.map((node, index) => ({
    node,
    replicas: copies ? copies.filter(([holder]) => holder === index).length : null,
  }));
  nodes.sort((a, b) => byZone(a.node, b.node) || byText(a.node.task ?? '', b.node.task ?? ''));
  const revisions = new Set(overview.nodes.flatMap((node) => node.revision ?? []));
  const hasZones = overview.nodes.some((node) => node.zone);
  draw('zones', [nodes, state.access], () =>
    [...groupBy(nodes, ({ node }) => node.zone || 'Zone unknown')].map(([zone, members]) =>
      div(
        'zone',
        hasZones && el('h3', null, zone),
        members.map(({ node, replicas }) => nodeCard(node, replicas, revisions.size > 1)),
      ),
    ),
  );
  const limit = overview.lacks_capacity && overview.cluster?.scale_out_limit;
  draw('scale-out', limit, () => limit && el('p', { class: 'soft spaced' }, words(limit)));
}

/**
 * Orders nodes by zone. Those with an unknown zone come last.
 * @type {(a?: ClusterNode, b?: ClusterNode) => number}
 */
const byZone = (a, b) => Number(!a?.zone) - Number(!b?.zone) || byText(a?.zone ?? '', b?.zone ?? '');
