// @ts-check
// Each shard is a cell with one segment per replica: active, recovering, unreachable or missing.

/**
 * The cluster's collections, or null if they are unknown.
 * @param {Overview} overview
 */
const collectionsOf = ({ cluster }) => (Array.isArray(cluster?.collections) ? cluster.collections : null);

/** @param {Collection} collection */
const hasLostShard = ({ shards }) => shards.some((shard) => shard.lost);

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
    node ? `${nodeName(node)}${node.zone ? ` in ${node.zone}` : ''} ${text}` : text,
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
