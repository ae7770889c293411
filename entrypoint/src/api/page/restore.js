// @ts-check
// Manual restores: following one, and cancelling it.

/** How long an answer from the leader, or to the operator's own request, outranks those of tasks that may lag. */
const TRUST_MS = 15000;
/** The owner of a restore that no operator has requested. */
const LEADER = 'the leader';
let leaderTrustedUntil = 0;
let ownRestore = { token: '', trustedUntil: 0 };

/** @type {(job: RestoreJob) => boolean} */
const isOver = ({ state: phase }) => phase === 'finished' || (typeof phase === 'object' && 'failed' in phase);

/** @param {Restores} restores */
function acceptRestores(restores) {
  const now = Date.now();
  const known = [restores.job?.token, ...restores.operations.map(({ id }) => id)];
  if (now < ownRestore.trustedUntil && !known.includes(ownRestore.token)) return;
  if (restores.from_leader) leaderTrustedUntil = now + TRUST_MS;
  else if (now < leaderTrustedUntil) return;
  state.restores = restores;
  // The verdict tells the restore of lost shards that no operator has asked for.
  const isInVerdict =
    restores.job?.by === LEADER && !findOperation(`restore ${restores.job.token}`) && state.overview?.verdict.recovery;
  const current = restores.job && !isInVerdict ? restoreOperation(restores.job, restores) : null;
  if (current) {
    const shown = findOperation(current.id);
    // A restore that ended before this tab saw it is not news, and one that has ended never runs again.
    if (shown ? shown.running : current.running) showOperation(current);
    if (shown?.running && !current.running) refreshAfterChange();
  }
  if (!restores.from_leader) return;
  for (const { id, kind, running } of operations) {
    if (!running || kind !== 'restore' || id === `restore ${restores.job?.token}`) continue;
    const record = restores.operations.find((operation) => `restore ${operation.id}` === id);
    const lines = [
      record?.outcome ?? 'The cluster no longer has the record of this restore. See the changes and events.',
    ];
    if (!record) showOperation({ id, kind, tone: 'warn', title: 'Result unknown', lines });
    else if (record.phase === 'finished') showOperation({ id, kind, tone: 'ok', title: 'Restore finished', lines });
    else showOperation({ id, kind, tone: 'bad', title: 'Restore failed', lines });
  }
}

/**
 * @param {RestoreJob} job
 * @param {string | undefined} until
 */
function restoreSubject({ by, set, pieces, lost_shards, put_back }, until) {
  const names = Object.entries(pieces)
    .map(([name, { from, then }]) => (then === 'nothing' && name !== from ? `${from} into ${name}` : from))
    .join(', ');
  if (by.startsWith(`upload-${set}`)) return `${names} from an uploaded snapshot.`;
  if (lost_shards) return `the lost shards of ${names}, requested by ${by}.`;
  const source = until ? utcText(until) : `backup ${set}`;
  if (put_back) return `the missing points of ${put_back.into} from ${source}, requested by ${by}.`;
  return `${names} ${until ? `to ${utcText(until)}` : `from backup ${set}`}, requested by ${by}.`;
}

/**
 * @param {RestoreJob} job
 * @param {Partial<Restores>} progress
 * @returns {Operation}
 */
function restoreOperation(job, { activity = '', bytes: count, until = job.until, operations: records }) {
  const [id, phase] = [`restore ${job.token}`, job.state];
  // A job that has ended no longer says that it restored only the lost shards.
  const what = findOperation(id)?.what ?? restoreSubject(job, until);
  /** @type {Pick<Operation, 'id' | 'kind' | 'what'>} */
  const base = { id, kind: 'restore', what };
  if (phase === 'finished') {
    // Only its record says how many points a restore has put back, and that record names the live collection.
    const record = records?.find(
      (one) => one.id === job.token && !one.kind.restore?.some((name) => name in job.pieces),
    );
    return {
      ...base,
      tone: 'ok',
      title: 'Restore finished',
      lines: [record?.kind.restore ? sentence(record.outcome) : `Restored ${what}`],
    };
  }
  if (typeof phase === 'string') {
    return {
      ...base,
      tone: 'busy',
      title: 'Restore in progress',
      lines: [`Restoring ${what}`, activity],
      running: true,
      bytes: count,
    };
  }
  const lines = [`Restore of ${what}`, phase.failed ?? phase.undoing ?? ''];
  // The cluster metadata can still hold a job that 0.1.0 or 0.2.0 has "called off".
  if (/^(cancelled|called off) by /.test(phase.failed ?? ''))
    return { ...base, tone: 'none', title: 'Restore cancelled', lines };
  if ('failed' in phase) return { ...base, tone: 'bad', title: 'Restore failed', lines };
  return { ...base, tone: 'busy', title: 'Rolling back the restore', lines, running: true };
}

/** @param {RestoreJob} job The answer to the operator's own request. */
function followRestore(job) {
  ownRestore = { token: job.token, trustedUntil: Date.now() + TRUST_MS };
  showOperation(restoreOperation(job, {}));
}

/** @returns {Action} */
function cancelRestoreAction() {
  return {
    title: 'Cancel the restore',
    async plan() {
      /** @type {Restores} */
      const { job, until } = await requestJson('GET', 'restores');
      if (!job || isOver(job)) throw new Error('No manual restore is running.');
      /** @param {string} owner */
      const run = async (owner) => followRestore(await requestJson('DELETE', 'restores', { owner }));
      const naming = job.state === 'naming';
      const created = Object.keys(job.pieces).map((name) => [
        'The partly restored collection ',
        code(name),
        ' is deleted.',
      ]);
      const live = job.keeps_names
        ? 'If the collection that it replaces is already deleted, that comes back from the undo backup.'
        : 'The live collections stay as they are.';
      if (job.put_back) {
        const stay = `The points that are already back in ${job.put_back.into} stay.`;
        const does = [`This stops the restore of ${restoreSubject(job, until)}`, stay];
        return { does, loses: [], verb: 'Cancel restore', subject: job.token, run };
      }
      return {
        does: [
          `This stops the restore of ${restoreSubject(job, until)}`,
          naming
            ? 'It is in its last step, and stops only if that is stuck. One that it replaces may already be deleted.'
            : live,
        ],
        loses: naming || job.lost_shards ? [] : created,
        verb: 'Cancel restore',
        subject: [job.token, naming],
        run,
      };
    },
  };
}
