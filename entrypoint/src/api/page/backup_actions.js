// @ts-check
// Making, verifying, pinning, unpinning and deleting a backup, and setting its expiry.

/** @returns {Action} */
function backUpAction() {
  return {
    title: 'Back up now',
    plan() {
      return {
        does: [
          'The cluster backs up all collections and keeps serving.',
          'A manual backup is kept until you delete it or set an expiry.',
        ],
        loses: [],
        verb: 'Back up',
        async run(owner) {
          /** @type {{token: string, at: string}} */
          const { token, at } = await requestJson('POST', 'backups', { owner });
          const route = withQuery(`backup-requests/${encodeURIComponent(token)}`, { at });
          showBackupProgress(route, { state: 'waiting', line: 'Waiting for the leader to start it.' });
        },
      };
    },
  };
}

/**
 * @param {string} route
 * @param {BackupProgress} progress
 */
function showBackupProgress(route, { state: phase, line }) {
  const running = phase === 'waiting' || phase === 'running';
  const tone = running ? 'busy' : phase === 'finished' ? 'ok' : 'bad';
  showOperation({
    id: route,
    kind: 'backup',
    tone,
    title: `Backup ${running ? 'in progress' : phase}`,
    lines: [line],
    running,
  });
}

/** @param {Operation} operation Its ID is the route that reports the progress. */
async function pollBackup({ id: route }) {
  /** @type {BackupProgress} */
  const progress = await poll(route).catch((error) => ({
    state: 'running',
    line: `Cannot read the progress; retrying. ${messageOf(error)}`,
  }));
  if (!findOperation(route)?.running) return;
  showBackupProgress(route, progress);
  if (progress.state === 'finished') refreshAfterChange();
}

/**
 * @param {BackupDetails} backup
 * @returns {Action}
 */
function verifyAction({ set, bytes: size }) {
  /** @param {string} owner */
  const run = (owner) => {
    runOperation('Verification', `Reading backup ${set}.`, async (showProgress) => {
      const route = withQuery('verifications', { owner });
      // The stream has no deadline, because it lasts as long as the verification.
      const response = await withRetries(() => send('POST', route, { backup: set }, undefined));
      for await (const line of jsonLines(response)) {
        /** @type {VerificationLine} */
        const { progress, end } = line;
        if (progress) showProgress({ done: progress.bytes, total: progress.total });
        if (end?.result === 'intact')
          return { tone: 'ok', title: 'Verification passed', lines: [`Backup ${set}: ${end.line}`] };
        if (end) return { tone: 'bad', title: 'Verification failed', lines: [`Backup ${set}: ${end.line}`] };
      }
      throw new Error(`The connection closed before the result for backup ${set} arrived. Start it again.`);
    });
  };
  const does = [
    `A node reads the backup’s files (${bytes(size)}) from the store and checks them.`,
    'Keep this page open until it finishes.',
  ];
  return { title: `Verify backup ${set}`, plan: () => ({ does, loses: [], verb: 'Verify', run }) };
}

/**
 * @param {string} id
 * @returns {Action}
 */
function pinAction(id) {
  const reason = el('input', { required: '', maxlength: 250 });
  return {
    title: `Pin backup ${id}`,
    details: field('Reason', reason),
    plan: () => ({
      does: ['The backup is kept until an operator unpins it.'],
      loses: [],
      verb: 'Pin',
      async run(owner) {
        await request('POST', `${backupRoute(id)}/pin`, { owner, reason: reason.value });
        showResult('ok', 'Backup pinned', `Backup ${id} is kept until an operator unpins it.`);
      },
    }),
  };
}

/**
 * @param {string} id
 * @returns {Action}
 */
function unpinAction(id) {
  const route = `${backupRoute(id)}/pin`;
  return {
    title: `Unpin backup ${id}`,
    async plan() {
      /** @type {{done: string, would_delete: boolean}} */
      const { done, would_delete } = await requestJson(
        'DELETE',
        withQuery(route, { owner: dryRunOwner(), dry_run: 'true' }),
      );
      return {
        does: [done],
        loses: would_delete ? [`Backup ${id}: no other retention rule keeps it.`] : [],
        verb: 'Unpin',
        typed: would_delete ? id : undefined,
        subject: would_delete,
        async run(owner) {
          await request('DELETE', withQuery(route, { owner }));
          showResult('ok', 'Backup unpinned', `Retention applies to backup ${id} again.`);
        },
      };
    },
  };
}

/**
 * @param {string} id
 * @returns {Action}
 */
function deleteBackupAction(id) {
  return {
    title: `Delete backup ${id}`,
    async plan() {
      /** @type {{would_delete: boolean}} */
      const { would_delete } = await requestJson('DELETE', withQuery(backupRoute(id), { dry_run: 'true' }));
      const later = 'A disaster recovery still needs it, so it is deleted after the next complete scheduled backup.';
      return {
        does: [would_delete ? 'Its files are removed after the next backup.' : later],
        loses: [`Backup ${id}.`],
        verb: 'Delete',
        typed: id,
        async run(owner) {
          await request('DELETE', withQuery(backupRoute(id), { owner }));
          await selectBackup(null);
          if (would_delete) showResult('ok', 'Backup deleted', `Backup ${id} can no longer be restored.`);
          else showResult('ok', 'Deletion scheduled', later);
        },
      };
    },
  };
}

/**
 * @param {string} id
 * @returns {Action}
 */
function expiryAction(id) {
  const days = el('input', { type: 'number', min: 1, max: 36500, step: 1, value: 30 });
  return {
    title: `Set the expiry of backup ${id}`,
    options: field('Days to keep it from now (empty: no expiry)', days),
    plan() {
      const count = days.value ? Number(days.value) : null;
      return {
        does: [count === null ? 'The backup is kept until you delete it.' : 'You can change the expiry until then.'],
        loses: count === null ? [] : [`Backup ${id}, in ${plural(count, 'day')}.`],
        verb: 'Set expiry',
        async run(owner) {
          const seconds = count === null ? null : count * 86400;
          /** @type {{done: string}} */
          const { done } = await requestJson('POST', `${backupRoute(id)}/expiry`, { owner, seconds });
          showResult('ok', 'Expiry set', done);
        },
      };
    },
  };
}
