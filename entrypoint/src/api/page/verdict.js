// @ts-check
// The banner: the verdict, with the steps of a recovery and the buttons that it needs.

/** @type {Record<string, Tone>} */
const LEVEL_TONES = { ok: 'ok', warning: 'warn', critical: 'bad' };
const BUSY_STATES = ['restoring', 'draining'];

/**
 * @param {number} lastAnswer In milliseconds, or 0.
 * @returns {Verdict}
 */
function outageVerdict(lastAnswer) {
  const shown = lastAnswer ? ` Below is the last known state, of ${utcText(isoTime(lastAnswer / 1000))}.` : '';
  return {
    state: 'unknown',
    level: 'critical',
    title: 'The cluster does not respond',
    detail: `No node has answered this page${lastAnswer ? ` for more than ${STALE_SECONDS} seconds` : ''}.${shown}`,
    action: 'Check your connection, and that the nodes are running. This page keeps trying.',
  };
}

/**
 * @param {string} title
 * @param {Tone} tone
 */
function showInTab(title, tone) {
  document.title = title;
  const colour = themeColour(tone === 'none' ? 'soft' : tone);
  const icon = `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 16 16"><path fill="${colour}" d="M8 0l7 4v8l-7 4-7-4V4z"/></svg>`;
  $('icon').setAttribute('href', `data:image/svg+xml,${encodeURIComponent(icon)}`);
}

const STEP_STATES = { done: 'Done', current: 'Now', pending: 'Then' };

/** @param {RecoveryStep} step */
const stepItem = ({ title, state: progress, text }) =>
  el(
    'li',
    { class: progress, 'aria-current': progress === 'current' && 'step' },
    el('small', null, STEP_STATES[progress]),
    div('', para(title), text && para(words(text))),
  );

/**
 * @param {Verdict} verdict
 * @param {Alarm[]} alarms Those that it explains.
 */
function drawVerdict(verdict, alarms) {
  const { state: name, level, title, detail, action, recovery } = verdict;
  const tone = BUSY_STATES.includes(name) ? 'busy' : (LEVEL_TONES[level] ?? 'none');
  const own = !recovery && alarms.find((alarm) => title.startsWith(alarm.title));
  /** @param {string} text */
  const unlessInDetail = (text) =>
    !detail.toLowerCase().includes(text.toLowerCase().replace(/\.$/, '')) && para(words(text));
  const needsDecision = !state.outage && recoveryNeedsDecision();
  const data = [verdict, alarms, awaitingShardRestore(), needsDecision];
  draw('verdict', [data, state.access], () => {
    showInTab(`${title} · ${state.overview?.service ?? 'Qdrant cluster'}`, tone);
    const acknowledge = recovery?.acknowledge;
    const buttons = flatten([
      acknowledge && actionButton('Acknowledge', () => acknowledgeAction(acknowledge)),
      needsDecision ? decisionButtons() : alarms.map(alarmButtons),
    ]);
    const lines = [
      el('b', null, title),
      own && unlessInDetail(own.meaning),
      para(words(detail)),
      own && unlessInDetail(own.text),
      recovery && el('ol', { class: 'recovery', 'aria-label': 'Steps of the recovery' }, recovery.steps.map(stepItem)),
      action && actionLine(action),
      (buttons.length > 0 || alarms.length > 0) && div('row spaced', buttons, runbookLinks(alarms)),
    ];
    return el('div', { class: `verdict ${tone}`, 'data-level': level }, el('i'), div('', lines));
  });
}
