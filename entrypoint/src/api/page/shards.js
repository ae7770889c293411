// @ts-check
// The shard map. Each shard is a cell with one segment per replica: active, recovering, unreachable or missing.

const COLLECTIONS_AT_FIRST = 40;
let showAllCollections = false;

/**
 * The cluster's collections, or null if they are unknown.
 * @param {Overview} overview
 */
const collectionsOf = ({ cluster }) => (Array.isArray(cluster?.collections) ? cluster.collections : null);

/**
 * @param {Shard} shard
 * @param {number} wanted The number of replicas that the shard should have.
 * @param {ClusterNode[]} nodes
 */
function shardHealth(shard, wanted, nodes) {
  /** @type {{node?: ClusterNode, text: string, tone: Tone}[]} */
  const replicas = shard.copies.map(([index, replicaState]) => {
    const node = index === null ? undefined : nodes[index];
    if (node?.state !== 'alive') return { node, text: 'unreachable', tone: 'hole' };
    return { node, text: replicaState || 'active', tone: replicaState ? 'busy' : 'ok' };
  });
  replicas.sort((a, b) => byZone(a.node, b.node));
  while (replicas.length < wanted) replicas.push({ text: 'missing', tone: 'hole' });
  const degraded = replicas.filter(({ tone }) => tone === 'ok').length < wanted;
  return { shard, replicas, degraded, served: replicas.some(({ tone }) => tone !== 'hole') };
}

/**
 * @param {ReturnType<typeof shardHealth>} health
 * @param {HTMLElement} caption Shows the description of the clicked shard.
 */
function shardCell({ shard, replicas, degraded, served }, caption) {
  const step = 100 / replicas.length;
  const gap = step > 20 ? 3 : 0;
  const stops = replicas.map(({ tone }, index) => {
    const end = (index + 1) * step;
    return `var(--${served ? tone : 'bad'}) ${index * step}% ${end - gap}%, var(--card) 0 ${end}%`;
  });
  const places = replicas.map(({ node, text }) =>
    node ? `${nodeName(node)} in ${node.zone || 'an unknown zone'} ${text}` : text,
  );
  const name = `Shard ${shard.id}${shard.key ? ` (${shard.key})` : ''}`;
  const description = `${name}: ${shard.lost ? 'lost; ' : ''}${places.join(', ') || 'no replicas'}`;
  return el('button', {
    type: 'button',
    title: description,
    'aria-label': description,
    class: degraded && `short ${served ? 'warn' : 'bad'}`,
    css: { background: `linear-gradient(90deg, ${stops.join(', ') || 'var(--bad) 0 100%'})` },
    click: () => {
      caption.textContent = caption.textContent === description ? '' : description;
    },
  });
}

/**
 * A collection's row, which is built only if it is shown, and how urgently it needs attention.
 * @param {Collection} collection
 * @param {Overview} overview
 */
function collectionRow(
  { name, unknown, factor = 0, shards = [], transfers = [], resharding, restoring },
  { cluster, nodes },
) {
  if (unknown) {
    return { urgency: 1, make: () => div('collection', el('h3', null, name), soft(`status unavailable: ${unknown}`)) };
  }
  const health = shards.map((shard) => shardHealth(shard, Math.min(factor, cluster?.wanted_tasks || factor), nodes));
  const degraded = health.filter((shard) => shard.degraded).length;
  const make = () => {
    const caption = el('p', { class: 'soft said', role: 'status' });
    const facts = soft(
      `${plural(shards.length, 'shard')}, ${plural(factor, 'replica')} each`,
      resharding && ', being resharded',
      restoring && ', being restored',
      degraded > 0 && `; ${degraded} under-replicated`,
    );
    const cells = health.map((shard) => shardCell(shard, caption));
    return div('collection', div('', el('h3', null, name), facts), div('shards', cells), caption);
  };
  return { urgency: degraded + transfers.length, make };
}

/** @param {Overview} overview */
function shardMap(overview) {
  if (!overview.cluster) return div('card', soft('Shard status unavailable: no data from the leader.'));
  const { collections } = overview.cluster;
  if (!Array.isArray(collections))
    return div('card', soft(`The collections could not be read: ${collections.unknown}`));
  if (!collections.length) return div('card', soft('There are no collections.'));
  const total = collections.reduce((sum, { shards = [] }) => sum + shards.length, 0);
  const rows = collections.map((collection) => collectionRow(collection, overview));
  const cut = !showAllCollections && rows.length > COLLECTIONS_AT_FIRST;
  const shown = cut ? rows.sort((a, b) => b.urgency - a.urgency).slice(0, COLLECTIONS_AT_FIRST) : rows;
  const showAll = () => {
    showAllCollections = true;
    render();
  };
  return div(
    total > 150 ? 'card many' : 'card',
    div(
      '',
      shown.map((row) => row.make()),
    ),
    cut && button(`Show all ${rows.length} collections`, showAll),
    legend([
      ['ok', 'active'],
      ['busy', 'recovering'],
      ['hole', 'missing or unreachable'],
      ['bad', 'shard unavailable'],
    ]),
  );
}

/** @param {Overview} overview */
function drawShards(overview) {
  const { cluster } = overview;
  const nodes = overview.nodes.map((node) => [node.task, node.peer, node.zone, node.state]);
  draw('shards', [cluster?.collections, cluster?.wanted_tasks, nodes, showAllCollections], () => shardMap(overview));
}
