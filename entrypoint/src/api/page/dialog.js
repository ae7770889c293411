// @ts-check
// The dialog that every action goes through: it shows the dry run, asks for confirmation, and then acts.

/** How long typing must pause before the dry run is repeated. */
const TYPING_PAUSE_MS = 400;

const actionDialog = typedElement('action', HTMLDialogElement);

/**
 * The open action. `version` counts its dry runs, so that a late answer to an earlier one is discarded.
 * @typedef {{action: Action, plan: Plan | null, version: number, sending: boolean, opener: string | null}} Pending
 * @type {Pending | null}
 */
let pending = null;

/**
 * A button that starts an action, or nothing if the key cannot change anything.
 * @param {string} label
 * @param {() => Action} action
 * @param {string} [name] The accessible name, if the label alone is ambiguous.
 */
function actionButton(label, action, name) {
  return state.access === 'manage' && button(label, () => openAction(action()), { class: 'act', 'aria-label': name });
}

/** @type {(label: string, control: HTMLElement) => HTMLElement} */
const field = (label, control) => el('label', { class: 'field' }, label, control);

/** The name that dry runs are sent with. They are not recorded, and may precede the question for the name. */
const dryRunOwner = () => operatorName.get() ?? 'status page';

/** @param {Action} action */
function openAction(action) {
  pending = { action, plan: null, version: 0, sending: false, opener: focusKey() };
  setText('action-title', action.title);
  setText('confirm', 'Confirm');
  fill('options', action.options);
  fill('details', action.details);
  $input('owner').value = operatorName.get() ?? '';
  askForOwner(operatorName.get() === null);
  replan(0);
  actionDialog.showModal();
}

/** @param {boolean} ask */
function askForOwner(ask) {
  $('owner-field').hidden = !ask;
  $('owner-known').hidden = ask;
  setText('owner-name', $input('owner').value);
}

/**
 * Discards the shown plan and makes a new dry run.
 * @param {number} delay In milliseconds.
 */
function replan(delay) {
  const current = pending;
  if (!current) return;
  const version = ++current.version;
  const isLatest = () => pending === current && current.version === version;
  showPlan(null);
  fill('plan', soft('Checking what this would do…'));
  setTimeout(async () => {
    if (!isLatest()) return;
    try {
      const plan = await current.action.plan();
      if (isLatest()) showPlan(plan);
    } catch (error) {
      if (!isLatest()) return;
      fill('plan');
      showProblem(messageOf(error));
    }
  }, delay);
}

/** @param {Plan | null} plan */
function showPlan(plan) {
  if (!pending) return;
  pending.plan = plan;
  fill('problem');
  $('retry').hidden = true;
  $input('typed').value = '';
  $('typed-field').hidden = !plan?.typed;
  $('confirm').classList.toggle('bad', Boolean(plan?.typed));
  if (plan) {
    /** @type {(tone: Tone, heading: string, items: Child[]) => HTMLElement} */
    const effect = (tone, heading, items) =>
      div(
        `effect ${tone}`,
        el('h3', null, heading),
        list(items.map((item) => (typeof item === 'string' ? withUtcTimes(item) : item))),
      );
    const losses = plan.loses.length
      ? effect(plan.typed ? 'bad' : 'warn', 'What is lost', plan.loses)
      : soft('This action loses no data.');
    fill('plan', effect('none', 'What happens', plan.does), losses);
    setText('typed-name', plan.typed ?? '');
    setText('confirm', plan.verb);
  }
  updateControls();
}

/** @param {string} message */
function showProblem(message) {
  fill('problem', message.charAt(0).toUpperCase() + message.slice(1));
  $('retry').hidden = Boolean(pending?.plan);
}

function mayConfirm() {
  if (!pending?.plan || pending.sending) return false;
  return !pending.plan.typed || $input('typed').value === pending.plan.typed;
}

function updateControls() {
  typedElement('confirm', HTMLButtonElement).disabled = !mayConfirm();
  typedElement('action-inputs', HTMLFieldSetElement).disabled = Boolean(pending?.sending);
}

async function confirmAction() {
  const current = pending;
  const shown = current?.plan;
  if (!current || !shown || !mayConfirm()) return;
  const owner = $input('owner').value.trim();
  if (!owner) return showProblem('Enter your name. It is recorded with the change.');
  operatorName.set(owner);
  current.sending = true;
  updateControls();
  fill('problem', el('span', { class: 'soft' }, 'Waiting for the cluster…'));
  try {
    // The dialog may have been open for a long time.
    const latest = await current.action.plan();
    if (pending !== current) return;
    if (JSON.stringify(latest.subject) !== JSON.stringify(shown.subject)) {
      showPlan(latest);
      return showProblem('The cluster has changed since the dry run, so nothing was done. Review the new plan.');
    }
    await shown.run(owner);
    if (pending === current) {
      pending = null;
      actionDialog.close();
      $('operations').focus();
    }
    refreshAfterChange();
  } catch (error) {
    if (pending === current) showProblem(messageOf(error));
    else showResult('bad', `Not confirmed: ${current.action.title}`, messageOf(error));
  } finally {
    current.sending = false;
    updateControls();
    if (pending === current && !$('action-form').contains(document.activeElement)) $('action-close').focus();
  }
}

function setUpDialog() {
  $('action-form').addEventListener('submit', (event) => {
    event.preventDefault();
    confirmAction();
  });
  $('options').addEventListener('input', () => replan(TYPING_PAUSE_MS));
  $('typed').addEventListener('input', updateControls);
  $('retry').addEventListener('click', () => {
    replan(0);
    $('action-close').focus();
  });
  $('rename').addEventListener('click', () => {
    askForOwner(true);
    $('owner').focus();
  });
  $('action-close').addEventListener('click', () => actionDialog.close());
  actionDialog.addEventListener('close', () => {
    // The event is queued, so another action may be open by now.
    if (actionDialog.open) return;
    restoreFocus(pending?.opener ?? null);
    pending = null;
    for (const id of ['options', 'plan', 'details', 'problem', 'typed-name']) fill(id);
  });
}
