// @ts-check
// Disaster recovery: its progress, and the operator's decision when it waits. No task is ready then and the overview
// has no backups, so this reads only /v1/restores and the catalog.

function recoveryNeedsDecision() {
  const { restores, overview } = state;
  if (!restores?.everything || restores.everything.finished) return false;
  if (restores.from_leader) return Boolean(restores.needs_decision);
  // A task of an earlier release, or one that cannot reach the leader, does not say.
  return overview?.alarms.some((alarm) => alarm.name === 'restore_fails') ?? false;
}

/**
 * @param {Recovery} recovery
 * @param {Restores} restores
 * @returns {Operation}
 */
function recoveryOperation(
  { generation, set, collections, finished, accepted },
  { needs_decision, activity = '', bytes: count },
) {
  const all = Object.entries(collections);
  const missing = all.filter(([, progress]) => progress === 'pending' || !progress.done).map(([name]) => name);
  const restored = set
    ? `Restored ${all.length - missing.length} of ${plural(all.length, 'collection')} from backup ${set}.`
    : '';
  /** @type {Pick<Operation, 'id' | 'kind'>} */
  const base = { id: `recovery ${generation.number}`, kind: 'recovery' };
  if (finished) {
    const lines = [
      restored || 'No backup was restored.',
      missing.length ? `Not restored: ${missing.join(', ')}.` : '',
      accepted ? `${accepted} accepted the loss.` : '',
    ];
    return { ...base, tone: missing.length || accepted ? 'warn' : 'ok', title: 'Disaster recovery finished', lines };
  }
  if (recoveryNeedsDecision()) {
    return {
      ...base,
      tone: 'bad',
      title: 'Disaster recovery needs a decision',
      lines: [needs_decision ?? '', restored],
      running: true,
    };
  }
  return {
    ...base,
    tone: 'busy',
    title: 'Disaster recovery in progress',
    lines: [restored, activity],
    running: true,
    bytes: count,
  };
}

/**
 * @param {{set: string, newer_qdrant?: boolean} | {accept_loss: true}} decision
 * @param {string} verb
 * @returns {Promise<Plan>}
 */
async function planDecision(decision, verb) {
  const { wish, deletes = [], does, loses } = await dryRunRestore(decision);
  if (!wish) throw new Error('The disaster recovery has finished, so there is nothing to decide.');
  const names = [...new Set([...wish.lost, ...deletes.map(({ name }) => name)])].sort();
  const destructive = names.length > 0 || 'accept_loss' in decision;
  const typed = names.length === 1 ? names[0] : state.overview?.service || 'accept';
  return {
    does,
    loses,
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
