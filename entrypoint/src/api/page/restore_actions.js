// @ts-check
// The dialogs that start a manual restore. The cluster words each plan, and reads the times.

/** @type {(fields: Record<string, unknown>) => Promise<RestoreAnswer>} */
const dryRunRestore = (fields) => requestJson('POST', 'restores', { ...fields, owner: dryRunOwner(), dry_run: true });

/**
 * Adds the page's form of `--newer-qdrant`, which appears once the cluster has asked for it.
 * @param {Omit<Action, 'plan'> & {plan(consent: {newer_qdrant?: true}): Promise<Plan>}} action
 * @returns {Action}
 */
function withNewerQdrantOption(action) {
  const box = el('input', { type: 'checkbox' });
  const text = 'Allow untested data from a newer Qdrant version (--newer-qdrant)';
  const option = el('label', { class: 'choice', hidden: '' }, box, text);
  return {
    ...action,
    options: [action.options, option],
    plan: () =>
      action.plan(box.checked ? { newer_qdrant: true } : {}).catch((error) => {
        if (messageOf(error).includes('--newer-qdrant')) option.hidden = false;
        throw error;
      }),
  };
}

/**
 * The controls that say where a collection is restored to.
 * @param {string} name
 * @param {boolean} deleted
 */
function restoreTargetOptions(name, deleted) {
  const inPlace = el('input', { type: 'radio', name: 'target', checked: deleted && '' });
  const alias = el('input', { type: 'checkbox' });
  const aliasField = el(
    'label',
    { class: 'choice' },
    alias,
    'Make the name an alias: clients wait less, but cannot list or delete it as a collection',
  );
  const beside = el('input', { type: 'radio', name: 'target', checked: !deleted && '' });
  const putBack = el('input', { type: 'radio', name: 'target' });
  const newName = el('input', { value: `${name}-restored`, autocapitalize: 'none', spellcheck: 'false' });
  const nameField = field('New name', newName);
  const options = el(
    'div',
    { class: 'choices', role: 'radiogroup', 'aria-label': 'Where to restore it' },
    !deleted && el('label', { class: 'choice' }, putBack, 'Only its missing points, into the live collection'),
    el('label', { class: 'choice' }, inPlace, `Under its own name${deleted ? '' : ', replacing the live collection'}`),
    el('label', { class: 'choice' }, beside, 'Under another name'),
  );
  const showFields = () => {
    nameField.hidden = !beside.checked;
    aliasField.hidden = deleted || !inPlace.checked;
  };
  options.addEventListener('input', showFields);
  showFields();
  return {
    controls: [options, nameField, aliasField],
    newName,
    /** @returns {RestoreTarget} */
    fields() {
      if (putBack.checked) return { put_back: true };
      if (inPlace.checked) return { replace: true, keep_name: !alias.checked };
      if (!newName.value.trim()) throw new Error('Enter a name for the restored collection.');
      return { as: newName.value.trim() };
    },
  };
}

/**
 * @param {string} backup
 * @param {Pick<BackedUpCollection, 'name' | 'exists'>} collection
 */
function restoreAction(backup, { name, exists }) {
  const { controls, fields } = restoreTargetOptions(name, exists === false);
  return withNewerQdrantOption({
    title: `Restore ${name}`,
    options: controls,
    plan: (consent) => planRestore({ set: backup, collection: name, ...consent, ...fields() }),
  });
}

/**
 * A time as free text. The browser's picker only fills it in, because its own field takes no pasted text.
 * @param {string} value
 */
function timeField(value) {
  const input = el('input', { value, autocapitalize: 'none', spellcheck: 'false' });
  const picker = el('input', { type: 'datetime-local', step: 1, class: 'unseen', tabindex: -1, 'aria-hidden': true });
  picker.addEventListener('input', () => {
    if (picker.value) input.value = utcText(isoTime(unixSeconds(`${picker.value}Z`)));
  });
  const pick = button('pick one in UTC', () => picker.showPicker(), { class: 'link' });
  const hint = soft(picker, 'Paste a time with its zone, type “10m ago”, or ', pick, '.');
  return { input, control: div('time', field('Time', input), hint) };
}

/**
 * @param {string} collection
 * @param {string} until
 */
const putBackAction = (collection, until) =>
  withNewerQdrantOption({
    title: `Put the deleted points back into ${collection}`,
    plan: (consent) => planRestore({ collection, until, put_back: true, ...consent }),
  });

/** @param {string} [collection] */
function restoreToTimeAction(collection) {
  const live = state.overview && collectionsOf(state.overview)?.map(({ name }) => name);
  const listed = collectionSource.current().value?.collections ?? [];
  const names = [...new Set([...(live ?? []), ...listed.map(({ name }) => name)])];
  const name = el('input', {
    value: collection ?? names[0] ?? '',
    list: 'names',
    autocapitalize: 'none',
    spellcheck: 'false',
  });
  const choices = el(
    'datalist',
    { id: 'names' },
    names.map((value) => el('option', { value })),
  );
  const time = timeField(state.overview ? utcText(state.overview.now) : '');
  const deleted = listed.some((one) => one.name === collection && one.exists === false);
  const { controls, newName, fields } = restoreTargetOptions(name.value, deleted);
  name.addEventListener('input', () => newName.setAttribute('value', `${name.value.trim()}-restored`));
  /**
   * The time as the cluster has first read it, so that "10m ago" does not move while the operator reads the plan.
   * @type {{text: string, until?: string}}
   */
  let reading = { text: '' };
  return withNewerQdrantOption({
    title: `Restore ${collection ? `${collection} ` : ''}to a point in time`,
    options: [!collection && [field('Collection, also a deleted one', name), choices], time.control, controls],
    async plan(consent) {
      const text = time.input.value.trim();
      if (!name.value.trim() || !text) throw new Error('Enter a collection and a time.');
      if (reading.text !== text) reading = { text };
      const own = reading;
      const plan = await planRestore({
        until: own.until ?? text,
        collection: name.value.trim(),
        ...consent,
        ...fields(),
      });
      own.until ??= plan.until;
      return plan;
    },
  });
}

/**
 * @param {RestoreTarget & {collection: string, set?: string, until?: string}} fields
 * @returns {Promise<Plan & {until?: string}>}
 */
async function planRestore({ replace, ...target }) {
  const { job, does, costs, until } = await dryRunRestore({ ...target, replace });
  if (!job) throw new Error('A disaster recovery is in progress. Wait until it has finished.');
  const [restored] = Object.values(job.pieces);
  const replaced = typeof restored.then === 'object' ? (restored.present ?? restored.from) : undefined;
  return {
    does,
    loses: costs,
    until,
    verb: replaced ? 'Replace' : job.put_back ? 'Put back' : 'Restore',
    typed: replaced,
    // Lost shards are restored up to the time of the request, which differs with each dry run.
    subject: job.lost_shards ?? [job.until ?? job.set, job.put_back ?? job.pieces],
    async run(owner) {
      // Without `replace`, the cluster refuses if a client has created the collection since the dry run.
      const consent = replaced ? { replace: true, expected_lost: [replaced] } : { keep_name: undefined };
      /** @type {RestoreAnswer} */
      const started = await requestJson('POST', 'restores', { ...target, until, ...consent, owner });
      if (started.job) followRestore(started.job);
    },
  };
}

/**
 * Restores a deleted collection, or the lost shards of a live one, with the least loss. It never replaces anything.
 * @param {string} collection
 * @param {string} label
 */
function lastStateButton(collection, label) {
  return actionButton(label, () =>
    withNewerQdrantOption({
      title: `Restore ${collection}`,
      plan: (consent) => planRestore({ collection, ...consent }),
    }),
  );
}
