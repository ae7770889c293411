// @ts-check
// The calendar of backups: the last 24 hours, the last weeks, earlier months, and the backups of the selected period.

/** @type {Record<string, string>} */
const LEVELS = { l0: 'checksums', l1: 'archive structure', l2: 'test restore' };
/** @type {Tone[]} */
const BEST_FIRST = ['ok', 'busy', 'warn', 'bad'];

/**
 * The selected day (2026-12-28) or month (2026-11). The newest backup's day is shown until one is selected.
 * @type {string | null}
 */
let selectedPeriod = null;

/** @type {(backup: Backup) => [Tone, string]} */
function backupState({ bad, complete, missing, verified }) {
  if (bad) return ['bad', 'failed verification'];
  if (complete === null) return ['none', 'unfinished'];
  if (!complete) return missing === 0 ? ['busy', 'chosen collections only'] : ['warn', 'incomplete'];
  return verified ? ['ok', `verified: ${LEVELS[verified]}`] : ['busy', 'complete'];
}

/** @type {(backup: Backup) => Tone} */
const backupTone = (backup) => backupState(backup)[0];
/** @type {(backups: Backup[]) => Tone} */
const bestTone = (backups) =>
  BEST_FIRST.find((tone) => backups.some((backup) => backupTone(backup) === tone)) ?? 'none';
/** @type {(seconds: number, options: Intl.DateTimeFormatOptions) => string} */
const dateText = (seconds, options) =>
  new Date(seconds * 1000).toLocaleDateString('en', { ...options, timeZone: 'UTC' });

/**
 * @param {string} period
 * @param {Backup[]} backups
 * @param {string} shownPeriod
 * @param {string} classes
 * @param {Child} label
 */
function periodButton(period, backups, shownPeriod, classes, label) {
  const pinned = backups.filter((backup) => backup.pinned).length;
  const name = `${period}: ${plural(backups.length, 'backup')}${pinned ? `, ${pinned} pinned` : ''}`;
  const click = () => {
    selectedPeriod = period;
    selectBackup(null);
  };
  const pressed = String(period === shownPeriod);
  const attributes = { type: 'button', title: name, 'aria-label': name, 'aria-pressed': pressed, 'data-focus': period };
  return el('button', { ...attributes, class: `${classes} ${bestTone(backups)}`, click }, label);
}

/**
 * @param {Backup[]} backups
 * @param {number} now
 */
function lastHours(backups, now) {
  /** @param {Backup} backup */
  const mark = (backup) =>
    el('i', {
      class: backupTone(backup),
      title: backup.id,
      css: { left: `${100 - ((now - backup.at) / DAY) * 100}%` },
    });
  return [
    soft('Last 24 hours, UTC'),
    div('hours', backups.filter((backup) => backup.at > now - DAY).map(mark)),
    div(
      'scale',
      [24, 18, 12, 6, 0].map((hours) => el('span', null, isoTime(now - hours * 3600).slice(11, 16))),
    ),
  ];
}

/**
 * @param {Backup[]} backups
 * @param {number} now
 * @param {string} shownPeriod
 */
function weeksAndMonths(backups, now, shownPeriod) {
  const today = Math.floor(now / DAY);
  // Weeks start on Monday, and the Unix epoch was a Thursday.
  const first = today - 28 - ((today + 3) % 7);
  const byDay = groupBy(backups, (backup) => Math.floor(backup.at / DAY));
  const days = Array.from({ length: today - first + 1 }, (_, index) => {
    const day = first + index;
    const date = new Date(day * DAY * 1000).getUTCDate();
    const label = date === 1 || day === first ? dateText(day * DAY, { day: 'numeric', month: 'short' }) : date;
    const classes = day === today ? 'day today' : 'day';
    const ofDay = byDay.get(day);
    if (!ofDay) return div(`${classes} empty`, label);
    const count = el('b', null, ofDay.length, ofDay.some((backup) => backup.pinned) && ' ★');
    return periodButton(isoTime(day * DAY).slice(0, 10), ofDay, shownPeriod, classes, [label, count]);
  });
  const earlier = backups.filter((backup) => backup.at < first * DAY);
  const months = [...groupBy(earlier, (backup) => isoTime(backup.at).slice(0, 7))].map(([month, ofMonth]) => {
    const label = `${dateText(ofMonth[0].at, { month: 'short', year: 'numeric' })}: ${ofMonth.length}`;
    return periodButton(month, ofMonth, shownPeriod, 'pick', label);
  });
  const weekdays = ['Mon', 'Tue', 'Wed', 'Thu', 'Fri', 'Sat', 'Sun'].map((name) => el('span', null, name));
  return [div('days', weekdays, days), months.length > 0 && div('steps', months)];
}

/**
 * @param {Backup[]} backups
 * @param {string} period
 */
function periodBackups(backups, period) {
  /** @param {Backup} backup */
  const choice = (backup) => {
    const [tone, text] = backupState(backup);
    const label = backup.label ? `, ${backup.label}` : '';
    const name = `Backup ${backup.id}, ${text}${label}${backup.pinned ? ', pinned' : ''}`;
    const time = utcText(isoTime(backup.at));
    return button(`${time}${label}${backup.pinned ? ' ★' : ''}`, () => selectBackup(backup.id), {
      class: `pick ${tone}`,
      title: name,
      'aria-label': name,
      'aria-pressed': String(backup.id === selectedBackup?.id),
      'data-focus': backup.id,
    });
  };
  const choices = backups.filter((backup) => isoTime(backup.at).startsWith(period)).map(choice);
  return div('part', soft(`Backups of ${period}. Select one to see its collections.`), div('steps', choices.reverse()));
}

/**
 * @param {Overview['backups']} status
 * @param {number} now
 */
function calendar({ kept, making, says, verification }, now) {
  if (!kept) {
    return soft(
      says ||
        (state.overview?.verdict.state === 'needs_decision'
          ? 'There is no leader yet. “Choose a backup”, above, lists the backups in the store.'
          : 'No backup data: backups are disabled (ENTRYPOINT_BACKUP_INTERVAL), or the leader has not listed them yet.'),
    );
  }
  const backups = kept.all.filter((backup) => !backup.going).sort((a, b) => a.at - b.at);
  const period = selectedPeriod ?? isoTime(backups.at(-1)?.at ?? now).slice(0, 10);
  return [
    !backups.length && para('There are no backups yet.'),
    making && para(tag('busy', 'now'), ` Backup ${making} is in progress`),
    says && soft(says),
    verification && soft(`Verification: ${verification}`),
    lastHours(backups, now),
    weeksAndMonths(backups, now, period),
    legend([
      ['ok', 'verified'],
      ['busy', 'complete'],
      ['warn', 'incomplete'],
      ['bad', 'failed verification'],
    ]),
    backups.length > 0 && periodBackups(backups, period),
  ];
}

/** @param {Overview} overview */
function drawCalendar({ backups, now }) {
  const minute = Math.floor(unixSeconds(now) / 60) * 60;
  const shown = [backups.kept, backups.making, backups.says, backups.verification];
  draw('backups', [shown, minute, state.overview?.verdict.state, selectedPeriod, selectedBackup?.id], () =>
    calendar(backups, minute),
  );
  const newest = backups.kept?.all.find((backup) => backup.id === backups.kept?.newest);
  const summary = [
    newest && `the latest is ${duration(unixSeconds(now) - newest.at)} old, ${backupState(newest)[1]}`,
    backups.making && 'one is in progress',
  ];
  draw('backups-summary', summary, () => summary.filter(Boolean).join('; '));
}
