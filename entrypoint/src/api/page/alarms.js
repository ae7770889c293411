// @ts-check
// The alarms, and the buttons that remedy them.

/**
 * The alarms that the verdict explains, and that therefore have no card.
 * @param {Overview} overview
 */
const alarmsInVerdict = ({ alarms }) => alarms.filter(({ in_verdict }) => in_verdict);

/** @param {string} action */
const actionLine = (action) => para(el('strong', null, 'Action: '), words(action));

/** The collections with lost shards, unless a restore runs, which would refuse another. */
function awaitingShardRestore() {
  const { overview, restores } = state;
  if (!overview || (restores?.job && !isOver(restores.job))) return [];
  return (collectionsOf(overview) ?? []).filter(hasLostShard).map(({ name }) => name);
}

/** @param {Alarm} alarm */
const alarmButtons = ({ name }) => [
  name === 'shard_lost' &&
    awaitingShardRestore().map((one) => lastStateButton(one, `Restore the lost shards of ${one}`)),
  name === 'restore_waits' && actionButton('Choose a backup', chooseBackupAction),
];

/** @param {Alarm[]} alarms */
function runbookLinks(alarms) {
  const links = [...new Set(alarms.map(({ name }) => name))].map((name) => runbookLink(name, name));
  return (
    links.length > 0 &&
    el(
      'small',
      null,
      links.map((link, index) => [index ? ', ' : 'Runbook: ', link]),
    )
  );
}

/** @param {Overview} overview */
function drawAlarms(overview) {
  const inVerdict = alarmsInVerdict(overview);
  const others = overview.alarms.filter((alarm) => !inVerdict.includes(alarm));
  /** @param {Alarm[]} alike */
  const card = (alike) => {
    const [alarm] = alike;
    return div(
      `card alarm ${alarm.severity === 'critical' ? 'bad' : 'warn'}`,
      el('h3', null, alarm.title),
      alarm.meaning && para(words(alarm.meaning)),
      alike.map(({ text }) => soft(words(text))),
      alarm.action && actionLine(alarm.action),
      div('row spaced', alarmButtons(alarm), runbookLinks([alarm])),
    );
  };
  draw('alarms', [others, awaitingShardRestore(), state.access], () =>
    [...groupBy(others, ({ title }) => title).values()].map(card),
  );
}
