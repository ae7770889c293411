// @ts-check
// Disaster recovery: the operator's decision when it waits, and the acknowledgement at its end. No task is ready while it
// waits and the overview has no backups, so this reads only /v1/restores and the catalog.

/** Whether all nodes were lost, and the cluster does not serve yet. */
function isRestoringAll() {
  const verdict = state.overview?.verdict;
  if (verdict?.recovery) return verdict.recovery.of === 'cluster' && !verdict.recovery.acknowledge;
  return state.restores?.everything?.finished === false;
}

function recoveryNeedsDecision() {
  const { restores, overview } = state;
  if (!restores?.everything || restores.everything.finished) return false;
  if (restores.from_leader) return Boolean(restores.needs_decision);
  // A task that cannot reach the leader does not say.
  return overview?.alarms.some((alarm) => alarm.name === 'restore_fails') ?? false;
}

const decisionButtons = () => [
  actionButton('Choose a backup', chooseBackupAction),
  actionButton('Accept the loss', acceptLossAction),
];

/**
 * @param {{set: string, newer_qdrant?: boolean} | {accept_loss: true}} decision
 * @param {string} verb
 * @returns {Promise<Plan>}
 */
async function planDecision(decision, verb) {
  const { wish, deletes = [], does, costs } = await dryRunRestore(decision);
  if (!wish) throw new Error('The disaster recovery has finished, so there is nothing to decide.');
  const names = [...new Set([...wish.lost, ...deletes.map(({ name }) => name)])].sort();
  const destructive = names.length > 0 || 'accept_loss' in decision;
  const typed = names.length === 1 ? names[0] : state.overview?.service || 'accept';
  return {
    does,
    loses: costs,
    verb,
    typed: destructive ? typed : undefined,
    subject: names,
    async run(owner) {
      await request('POST', 'restores', { ...decision, owner, expected_lost: names });
      const choice = 'set' in decision ? `chose backup ${decision.set}` : 'accepted the loss';
      showResult('ok', 'Decision recorded', `${owner} ${choice}. The leader can take a minute to apply it.`);
    },
  };
}

/** @returns {Action} */
function chooseBackupAction() {
  const choice = el('select', { 'aria-label': 'Backup' });
  const listBackups = async () => {
    /** @type {Catalog} */
    const { backups } = await requestJson('GET', 'catalog');
    const failed = state.restores?.everything?.given_up ?? [];
    const usable = backups.filter(({ set, restorable }) => restorable && !failed.includes(set)).reverse();
    if (!usable.length) throw new Error('No backup can be restored. Repair the store, or accept the loss.');
    choice.replaceChildren(
      ...usable.map(({ set, labels }) => el('option', { value: set }, `${backupTime(set)}, ${labels.state}`)),
    );
  };
  return withNewerQdrantOption({
    title: 'Choose a backup',
    options: field('Backup', choice),
    async plan(consent) {
      if (!choice.length) await listBackups();
      return planDecision({ set: choice.value, ...consent }, 'Restore this backup');
    },
  });
}

/** @returns {Action} */
function acceptLossAction() {
  return { title: 'Accept the loss', plan: () => planDecision({ accept_loss: true }, 'Accept the loss') };
}

/**
 * @param {string} backup The one that the recovery has pinned.
 * @returns {Action}
 */
function acknowledgeAction(backup) {
  const route = `${backupRoute(backup)}/pin`;
  return {
    title: 'Acknowledge the loss',
    async plan() {
      const dryRun = withQuery(route, { owner: dryRunOwner(), dry_run: 'true' });
      /** @type {{would_delete: boolean}} */
      const { would_delete } = await requestJson('DELETE', dryRun);
      return {
        does: [
          'The alarm ends. No collection changes.',
          `Backup ${backup}, which the recovery has pinned, is unpinned.`,
        ],
        loses: would_delete ? [`Backup ${backup}: no other retention rule keeps it.`] : [],
        verb: 'Acknowledge',
        subject: would_delete,
        async run(owner) {
          await request('DELETE', withQuery(route, { owner }));
          showResult('ok', 'Loss acknowledged', 'The alarm ends within a few seconds.');
        },
      };
    },
  };
}
