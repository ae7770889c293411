// @ts-check
// Manual restores: starting one, following it, and cancelling it.

/** How long an answer from the leader, or to the operator's own request, outranks those of tasks that may lag. */
const TRUST_MS = 15000;
let leaderTrustedUntil = 0;
let ownRestore = { token: '', trustedUntil: 0 };

/** @type {(job: RestoreJob) => boolean} */
const isOver = ({ state: phase }) => phase === 'finished' || (typeof phase === 'object' && 'failed' in phase);

/** @type {(deleted: DeletedCollection) => Child} */
const deletionText = ({ name, points }) => [
  'The live collection ',
  code(name),
  ` is deleted, with ${pointsText(points)}.`,
];

/** @param {Restores} restores */
function acceptRestores(restores) {
  const now = Date.now();
  const known = [restores.job?.token, ...(restores.operations ?? []).map(({ id }) => id)];
  if (now < ownRestore.trustedUntil && !known.includes(ownRestore.token)) return;
  if (restores.from_leader) leaderTrustedUntil = now + TRUST_MS;
  else if (now < leaderTrustedUntil) return;
  state.restores = restores;
  const current = [
    restores.job && restoreOperation(restores.job, restores),
    restores.everything && recoveryOperation(restores.everything, restores),
  ];
  for (const operation of current) {
    if (!operation) continue;
    const shown = findOperation(operation.id);
    // A restore that ended before this tab saw it is not news, and one that has ended never runs again.
    if (shown ? shown.running : operation.running) showOperation(operation);
    if (shown?.running && !operation.running) refreshAfterChange();
  }
  if (!restores.from_leader) return;
  for (const { id, kind, running } of operations) {
    if (!running || !['restore', 'recovery'].includes(kind) || current.some((operation) => operation?.id === id))
      continue;
    const record = restores.operations?.find((operation) => `restore ${operation.id}` === id);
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
 * @param {Partial<Restores>} progress
 * @returns {Operation}
 */
function restoreOperation(
  { token, by, set, pieces, lost_shards: lost, state: phase },
  { activity = '', bytes: count },
) {
  const names = Object.entries(pieces).map(([name, { from, then }]) =>
    then === 'nothing' && name !== from ? `${from} as ${name}` : from,
  );
  const what = `${lost ? 'the lost shards of ' : ''}${names.join(', ')} from backup ${set}, requested by ${by}.`;
  /** @type {Pick<Operation, 'id' | 'kind'>} */
  const base = { id: `restore ${token}`, kind: 'restore' };
  if (phase === 'finished') return { ...base, tone: 'ok', title: 'Restore finished', lines: [`Restored ${what}`] };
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
  // The first release wrote "called off".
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

/** The page's form of `--newer-qdrant`. The field is sent only if set, because the first release rejects it. */
function newerQdrantOption() {
  const box = el('input', { type: 'checkbox' });
  const text = 'Allow untested data from a newer Qdrant version (--newer-qdrant)';
  return {
    control: el('label', { class: 'choice' }, box, text),
    fields: () => (box.checked ? { newer_qdrant: true } : {}),
  };
}

/**
 * The controls that say where a collection is restored to.
 * @param {string} name
 * @param {boolean} deleted
 */
function restoreTargetOptions(name, deleted) {
  const inPlace = el('input', { type: 'radio', name: 'target', checked: deleted && '' });
  const keepName = el('input', { type: 'checkbox' });
  const keepNameField = el(
    'label',
    { class: 'choice' },
    keepName,
    'Keep it a collection, not an alias: it is unavailable during the restore (--keep-name)',
  );
  const beside = el('input', { type: 'radio', name: 'target', checked: !deleted && '' });
  const newName = el('input', { value: `${name}-restored`, autocapitalize: 'none', spellcheck: 'false' });
  const nameField = field('New name', newName);
  const options = el(
    'div',
    { class: 'stack', role: 'radiogroup', 'aria-label': 'Where to restore it' },
    el('label', { class: 'choice' }, inPlace, `Under its own name${deleted ? '' : ', replacing the live collection'}`),
    el('label', { class: 'choice' }, beside, 'Under another name'),
  );
  const showFields = () => {
    nameField.hidden = inPlace.checked;
    keepNameField.hidden = deleted || !inPlace.checked;
  };
  options.addEventListener('input', showFields);
  showFields();
  const newer = newerQdrantOption();
  return {
    controls: [options, nameField, keepNameField, newer.control],
    newName,
    /** @returns {RestoreTarget} */
    fields() {
      if (inPlace.checked) return { ...newer.fields(), ...(keepName.checked && { keep_name: true }) };
      if (!newName.value.trim()) throw new Error('Enter a name for the restored collection.');
      return { ...newer.fields(), as: newName.value.trim() };
    },
  };
}

/**
 * @param {string} backup
 * @param {Pick<BackedUpCollection, 'name' | 'points' | 'bytes' | 'exists'>} collection
 * @returns {Action}
 */
function restoreAction(backup, collection) {
  const { controls, fields } = restoreTargetOptions(collection.name, collection.exists === false);
  const size = ` (${pointsText(collection.points)}, ${bytes(collection.bytes)})`;
  return {
    title: `Restore ${collection.name}`,
    options: controls,
    plan: () => planRestore({ set: backup, collection: collection.name, ...fields() }, size),
  };
}

/** @returns {Action} */
function restoreToTimeAction() {
  const live = state.overview?.cluster?.collections;
  const names = Array.isArray(live) ? live.map(({ name }) => name) : [];
  const name = el('input', { value: names[0] ?? '', list: 'live-names', autocapitalize: 'none', spellcheck: 'false' });
  const choices = el(
    'datalist',
    { id: 'live-names' },
    names.map((value) => el('option', { value })),
  );
  const now = (state.overview?.now ?? new Date().toISOString()).slice(0, 19);
  const time = el('input', { type: 'datetime-local', step: 1, value: now });
  const { controls, newName, fields } = restoreTargetOptions(name.value, false);
  name.addEventListener('input', () => newName.setAttribute('value', `${name.value.trim()}-restored`));
  return {
    title: 'Restore to a point in time',
    options: [field('Collection, also a deleted one', name), choices, field('Time (UTC)', time), controls],
    plan() {
      if (!name.value.trim() || !time.value) throw new Error('Enter a collection, and a date with a time.');
      return planRestore({ until: `${time.value}Z`, collection: name.value.trim(), ...fields() }, '');
    },
  };
}

/**
 * @param {RestoreTarget & {collection: string, set?: string, until?: string}} target
 * @param {string} knownSize
 * @returns {Promise<Plan>}
 */
async function planRestore(target, knownSize) {
  const newName = target.as;
  /** @type {RestoreAnswer} */
  const { job, deletes, reaches } = await requestJson('POST', 'restores', {
    ...target,
    owner: dryRunOwner(),
    replace: !newName,
    dry_run: true,
  });
  if (!job) throw new Error('A disaster recovery is in progress. Wait until it has finished.');
  const [[name, piece]] = Object.entries(job.pieces);
  const times = (reaches?.[name] ?? []).map(([, time]) => time).sort();
  const asOf = times.length ? utcText(times[0]) : backupTime(job.set);
  if (job.lost_shards) return lostShardsPlan(name, job.lost_shards, asOf);
  const replaced = typeof piece.then === 'object' ? (piece.present ?? piece.from) : undefined;
  // If the name is an alias by now, the cluster may choose another collection of the backup.
  const size = piece.from === target.collection ? knownSize : '';
  /** @type {Child[]} */
  const does = [[code(piece.from), `${size} is restored as of ${asOf} into the new collection `, code(name), '.']];
  if (times[0] !== times.at(-1)) does.push(`Some of its shards reach up to ${utcText(times.at(-1) ?? '')}.`);
  if (job.keeps_names || (piece.then === 'nothing' && !newName)) does.push('Clients get 503 for it until then.');
  else if (piece.then !== 'nothing')
    does.push([code(target.collection), ' then becomes its alias, so reads and writes need no change.']);
  const when = job.keeps_names ? 'first, once the backup is verified' : 'last, after the restored data is checked';
  const loses = replaced
    ? [
        deletionText(deletes?.find((deleted) => deleted.name === replaced) ?? { name: replaced, points: null }),
        `All writes to it since then are lost. It is deleted ${when}.`,
        job.undo ? 'If it has all its shards, it is backed up before, so you can undo this.' : 'It is not backed up.',
      ]
    : [];
  return {
    does,
    loses,
    verb: replaced ? 'Replace' : 'Restore',
    typed: replaced,
    subject: [job.until ?? job.set, job.pieces],
    async run(owner) {
      // Without `replace`, the cluster refuses if a client has created the collection since the dry run.
      const consent = replaced ? { replace: true, expected_lost: [replaced] } : { keep_name: undefined };
      /** @type {RestoreAnswer} */
      const started = await requestJson('POST', 'restores', { ...target, ...consent, owner });
      if (started.job) followRestore(started.job);
    },
  };
}

/**
 * @param {string} collection
 * @param {LostShards} lost
 * @param {string} asOf
 * @returns {Plan}
 */
function lostShardsPlan(collection, lost, asOf) {
  return {
    does: [
      [`Shard ${lost.shards.join(', ')} of `, code(collection), ` is restored as of ${asOf}.`],
      'The other shards keep their writes, and keep serving.',
    ],
    loses: ['Any later writes to the restored shards stay lost.'],
    verb: 'Restore',
    subject: lost,
    async run(owner) {
      /** @type {RestoreAnswer} */
      const started = await requestJson('POST', 'restores', { collection, owner });
      if (started.job) followRestore(started.job);
    },
  };
}

/**
 * Restores a deleted collection, or the lost shards of a live one, with the least loss.
 * @param {string} collection
 * @param {string} label
 */
function lastStateButton(collection, label) {
  return actionButton(label, () => ({ title: `Restore ${collection}`, plan: () => planRestore({ collection }, '') }));
}

/** @returns {Action} */
function cancelRestoreAction() {
  return {
    title: 'Cancel the restore',
    async plan() {
      /** @type {Restores} */
      const { job } = await requestJson('GET', 'restores');
      if (!job || isOver(job)) throw new Error('No manual restore is running.');
      const naming = job.state === 'naming';
      const created = Object.keys(job.pieces).map((name) => [
        'The partly restored collection ',
        code(name),
        ' is deleted.',
      ]);
      const live = job.keeps_names
        ? 'If the collection that it replaces is already deleted, that comes back from the undo backup.'
        : 'The live collections stay as they are.';
      return {
        does: [
          `The restore from backup ${job.set}, requested by ${job.by}, stops.`,
          naming
            ? 'It is in its last step, and stops only if that is stuck. One that it replaces may already be deleted.'
            : live,
        ],
        loses: naming || job.lost_shards ? [] : created,
        verb: 'Cancel restore',
        subject: [job.token, naming],
        async run(owner) {
          followRestore(await requestJson('DELETE', 'restores', { owner }));
        },
      };
    },
  };
}
