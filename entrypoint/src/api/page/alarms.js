// @ts-check
// The alarms, and the buttons that remedy them.

/**
 * The alarm that the verdict is about. It is shown as part of the verdict.
 * @param {Overview} overview
 */
const headlineAlarm = ({ alarms, verdict }) => alarms.find(({ title }) => title && verdict?.title.startsWith(title));

/** @param {string} action */
const actionLine = (action) => para(el('strong', null, 'Action: '), words(action));

/** The collections with lost shards, unless a restore runs, which would refuse another. */
function awaitingShardRestore() {
  const { overview, restores } = state;
  if (!overview || (restores?.job && !isOver(restores.job))) return [];
  return (collectionsOf(overview) ?? []).filter(hasLostShard).map(({ name }) => name);
}

/** @param {Alarm} alarm */
function alarmRemedies({ name, tasks = [] }) {
  const reporters = tasks.map((task) => nodeName({ task })).join(', ');
  return div(
    'row spaced',
    name === 'shard_lost' &&
      awaitingShardRestore().map((one) => lastStateButton(one, `Restore the lost shards of ${one}`)),
    name === 'restore_waits' && actionButton('Choose a backup', chooseBackupAction),
    el('small', null, runbookLink(name, `Runbook: ${name}`), reporters && ` · raised by ${reporters}`),
  );
}

/** @param {Overview} overview */
function drawAlarms(overview) {
  const inVerdict = !state.outage && headlineAlarm(overview);
  const others = overview.alarms.filter((alarm) => alarm !== inVerdict);
  const isCritical = overview.verdict?.level === 'critical';
  /** @param {Alarm[]} alike */
  const card = (alike) => {
    const [alarm] = alike;
    return div(
      `card alarm ${alarm.severity === 'critical' ? 'bad' : 'warn'}`,
      alarm.title && el('h3', null, alarm.title),
      // A warning's meaning, such as that writes continue, assumes that nothing worse has happened.
      (!isCritical || alarm.severity === 'critical') && para(words(alarm.meaning)),
      alike.map(({ text }) => soft(words(text))),
      actionLine(alarm.action),
      alarmRemedies(alarm),
    );
  };
  draw('alarms', [others, isCritical, awaitingShardRestore(), state.access], () =>
    [...groupBy(others, ({ name, title }) => title || name).values()].map(card),
  );
}
