// @ts-check
// What the leader is repairing, if anything, and pausing and resuming it.

const MOST_WAITS = 12;

/** @param {Overview} overview */
function transferLines(overview) {
  /** @param {number | null} index */
  const name = (index) =>
    index !== null && overview.nodes[index] ? nodeName(overview.nodes[index]) : 'an unknown node';
  return (collectionsOf(overview) ?? []).flatMap(({ name: collection, transfers }) =>
    transfers.map(
      ({ shard, from, to, moves }) =>
        `${collection}/${shard}: ${name(from)} → ${name(to)} (${moves ? 'moving' : 'replicating'})`,
    ),
  );
}

/** @param {Overview} overview */
function repairView(overview) {
  const { cluster, plan } = overview;
  if (!cluster || !plan) return null;
  const lines = flatten([
    cluster.paused && para(tag('warn', 'paused'), ` by ${cluster.paused.owner}: ${cluster.paused.reason}`),
    plan.why && para(plan.why),
    plan.dry_run && para(tag('warn', 'dry run'), ' no changes are made'),
    transferLines(overview).map((line) => div('', line, div('flow'))),
    plan.actions?.map((action) => para(tag('busy', 'now'), ' ', action)),
    plan.withheld && para(tag('warn', 'blocked'), ' ', plan.withheld),
  ]);
  // The steps of a recovery say what is being waited for.
  const isTold = overview.verdict.recovery && !overview.verdict.recovery.acknowledge;
  /** @param {string} wait */
  const isOnACard = (wait) =>
    overview.nodes.some(({ state: liveness, says }) => liveness !== 'alive' && wait.includes(`has been ${says}`));
  const waits = isTold ? [] : (plan.waiting_on ?? []).filter((wait) => !isOnACard(wait));
  const more = waits.length > MOST_WAITS ? [soft(`and ${waits.length - MOST_WAITS} more`)] : [];
  if (!lines.length && !waits.length) return null;
  const waiting = waits.length > 0 && div('', soft('Waiting'), list([...waits.slice(0, MOST_WAITS), ...more]));
  return [el('h2', null, 'Repair'), div('card stack', lines, waiting)];
}

/** @param {Overview} overview */
function drawRepair(overview) {
  const { cluster, plan } = overview;
  const data = [plan, cluster?.paused, transferLines(overview), overview.verdict.recovery];
  draw('repair', data, () => repairView(overview));
  // Without a leader, neither would be accepted.
  const paused = cluster && Boolean(cluster.paused);
  draw('repair-actions', [paused, state.access], () =>
    div(
      'buttons',
      paused === false && actionButton('Pause repairs', pauseAction),
      paused === true && actionButton('Resume repairs', resumeAction),
    ),
  );
}

/** @returns {Action} */
function pauseAction() {
  const hours = { '1 hour': 1, '2 hours': 2, '8 hours': 8, '1 day': 24, '7 days': 168 };
  const length = el(
    'select',
    null,
    Object.entries(hours).map(([text, count]) => el('option', { value: count * 3600 }, text)),
  );
  const reason = el('input', { required: '', maxlength: 250 });
  return {
    title: 'Pause repairs and backups',
    options: field('Duration', length),
    details: field('Reason', reason),
    plan: () => ({
      does: [
        `The leader changes nothing for ${length.selectedOptions[0].text}, or until you resume it. Qdrant keeps serving.`,
      ],
      loses: [
        'Repairs, backups, restores and rolling updates stop during the pause.',
        'If all nodes stop meanwhile, they make no final backup.',
      ],
      verb: 'Pause',
      async run(owner) {
        const response = await request('POST', 'pause', { owner, reason: reason.value, seconds: Number(length.value) });
        showResult('warn', 'Repairs and backups paused', `They are ${(await response.text()).trim()}.`);
      },
    }),
  };
}

/** @returns {Action} */
function resumeAction() {
  return {
    title: 'Resume repairs and backups',
    plan() {
      const paused = state.overview?.cluster?.paused ?? null;
      return {
        does: [
          paused ? `The pause by ${paused.owner} ends: ${paused.reason}` : 'Any pause ends.',
          'Repairs, backups and restores continue.',
        ],
        loses: [],
        verb: 'Resume',
        subject: paused,
        async run(owner) {
          await request('DELETE', withQuery('pause', { owner }));
          showResult('ok', 'The pause has ended', 'Repairs, backups and restores continue.');
        },
      };
    },
  };
}
