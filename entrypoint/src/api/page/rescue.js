// @ts-check
// The nodes whose Qdrant cannot run without an operator, and the remedies.

/**
 * @param {string} title
 * @param {Record<string, unknown>} remedy
 * @param {Pick<Plan, 'loses' | 'typed'>} risk
 */
function remedyButton(title, remedy, risk) {
  /** @type {(outcomes: RescueOutcome[]) => string[]} */
  const lines = (outcomes) =>
    outcomes.map(({ task, accepted, text }) => `Node ${task} ${accepted ? '' : 'has not accepted: '}${text}.`);
  return actionButton(title, () => ({
    title,
    async plan() {
      const does = lines(await requestJson('POST', 'rescue', { remedy, dry_run: true }));
      return {
        ...risk,
        does,
        verb: 'Apply',
        subject: does,
        async run(owner) {
          /** @type {RescueOutcome[]} */
          const outcomes = await requestJson('POST', withQuery('rescue', { owner }), { remedy });
          showResult(outcomes.every(({ accepted }) => accepted) ? 'ok' : 'warn', title, lines(outcomes).join(' '));
        },
      };
    },
  }));
}

/** @param {string} name */
function setAsideButton(name) {
  const loses = ['These nodes do not serve the collection until you restore it or load it again.'];
  return remedyButton(`Set ${name} aside`, { set_aside: name }, { loses, typed: name });
}

/** @param {string} name */
function quarantineButton(name) {
  const loses = ['These nodes can never load the collection again. Its files can still be downloaded.'];
  return remedyButton(`Quarantine ${name}`, { quarantine: name }, { loses, typed: name });
}

/** @param {TaskDisk} disk */
function remediesFor({ task, failing, cause, set_aside, waits_for_claim }) {
  const { entry, collection } = failing && cause ? cause : { entry: null, collection: null };
  return [
    entry &&
      remedyButton(
        `Skip Raft entry ${entry.index}`,
        { skip_entry: { index: entry.index, term: entry.term } },
        { loses: [`The change that it requested (${entry.operation}).`], typed: String(entry.index) },
      ),
    !entry && collection && (set_aside.includes(collection) ? quarantineButton : setAsideButton)(collection),
    ...set_aside.map((name) =>
      remedyButton(`Load ${name} again`, { load: name }, { loses: ['These nodes serve nothing while they restart.'] }),
    ),
    waits_for_claim &&
      remedyButton(
        `Release node ${task}`,
        { release: task },
        { loses: ['Its future writes, if the claimed generation is running out of sight.'], typed: 'release' },
      ),
  ];
}

/** @param {TaskDisk} disk */
function diskLine({ task, qdrant, set_aside, is_current, quarantined }) {
  return [
    code(task),
    `: Qdrant ${qdrant}.`,
    set_aside.length > 0 && ` Set aside: ${set_aside.join(', ')}.`,
    is_current === false && ' Its generation is not the one in the store.',
    quarantined && [' Save its quarantined data with ', code(`entrypoint rescue download ${task}`), '.'],
  ];
}

/** @param {Overview} overview */
function drawRescue({ disks, cluster }) {
  // Beside a working leader, quarantined data is the normal result of a rebuild.
  const shown = disks.filter(
    (disk) =>
      disk.failing ||
      disk.waits_for_claim ||
      disk.set_aside.length > 0 ||
      disk.is_current === false ||
      (disk.quarantined && !cluster),
  );
  draw('rescue', [shown, state.access], () => {
    if (!shown.length) return null;
    const buttons = shown.flatMap(remediesFor).filter((remedy) => remedy instanceof HTMLElement);
    const distinct = new Map(buttons.map((remedy) => [remedy.textContent, remedy]));
    return [
      div('heading', el('h2', null, 'Rescue'), div('', [...distinct.values()])),
      div('card', list(shown.map(diskLine)), el('small', null, runbookLink('rescue', 'Runbook: Rescue'))),
    ];
  });
}
