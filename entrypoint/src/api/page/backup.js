// @ts-check
// The selected backup and its collections.

/** @type {{id: string, details?: BackupDetails, error?: string} | null} */
let selectedBackup = null;

/** @type {(id: string) => string} */
const backupRoute = (id) => `catalog/${encodeURIComponent(id)}`;
/** @type {(points: number | null) => string} */
const pointsText = (points) => (points === null ? 'an unknown number of points' : plural(points, 'point'));
/** @type {(collection: BackedUpCollection) => boolean} */
const isIntact = ({ complete, corrupt }) => complete && !corrupt;

/**
 * Selects a backup, or reads the selected one again.
 * @param {string | null} id
 */
async function selectBackup(id) {
  /** @type {typeof selectedBackup} */
  const selection = id ? { id, details: id === selectedBackup?.id ? selectedBackup.details : undefined } : null;
  selectedBackup = selection;
  render();
  if (!selection || !state.overview) return;
  try {
    selection.details = await requestJson('GET', backupRoute(selection.id));
  } catch (error) {
    selection.error = messageOf(error);
  }
  render();
}

/** @param {BackupDetails} backup */
function collectionTable(backup) {
  /** @param {BackedUpCollection} collection */
  const row = (collection) => {
    const { name, aliases, points, complete, corrupt, exists } = collection;
    const notes = [
      exists === false && tag('none', 'deleted'),
      !complete && tag('warn', 'incomplete'),
      corrupt && tag('bad', 'corrupt'),
      aliases.length > 0 && el('small', null, `alias ${aliases.join(', ')}`),
    ];
    const actions = isIntact(collection) && [
      actionButton('Download', () => downloadAction(backup.set, collection), `Download ${name}`),
      actionButton('Restore', () => restoreAction(backup.set, collection), `Restore ${name}`),
    ];
    return el(
      'tr',
      null,
      el('th', { scope: 'row' }, div('row', el('span', null, name), notes)),
      el('td', { class: 'number', 'data-label': 'Points' }, points?.toLocaleString('en') ?? 'unknown'),
      el('td', { class: 'number', 'data-label': 'Size' }, bytes(collection.bytes)),
      state.access === 'manage' && el('td', { class: 'number' }, div('buttons end', actions)),
    );
  };
  const columns = ['Collection', '#Points', '#Size', state.access === 'manage' && '#Action'];
  const search = $input('search').value.trim().toLowerCase();
  const matching = backup.collections.filter(({ name }) => name.toLowerCase().includes(search));
  const shown = matching.slice(0, collectionsShown);
  return [
    table(`Collections in backup ${backup.set}`, columns, shown.map(row)),
    shown.length < backup.collections.length &&
      soft(`${shown.length} of ${backup.collections.length} collections shown. The search above applies here too.`),
  ];
}

/** @param {NonNullable<typeof selectedBackup>} selection */
function backupView({ id, details, error }) {
  const title = el('h3', null, `Backup ${id}`);
  const retry = button('Try again', () => selectBackup(id));
  if (error) return [title, problemLine(`Cannot read the backup: ${error} `, retry)];
  if (!details) return [title, soft('Reading the backup…')];
  const { pin } = details;
  const actions = [
    actionButton('Verify', () => verifyAction(details)),
    pin ? actionButton('Unpin', () => unpinAction(id)) : actionButton('Pin', () => pinAction(id)),
    details.manual && actionButton('Set expiry', () => expiryAction(id)),
    details.manual && !pin && actionButton('Delete', () => deleteBackupAction(id)),
  ];
  return [
    div('row', title, div('buttons end', actions)),
    soft(`${backupTime(id)} · ${bytes(details.bytes)} · Qdrant ${details.qdrant}`),
    pin && para(tag('busy', 'pinned'), ` by ${pin.by}: ${pin.why}`),
    details.expires && para(tag('warn', 'expires'), ` ${details.expires}${pin ? ', unless it is still pinned' : ''}`),
    collectionTable(details),
  ];
}

function drawBackup() {
  const data = [selectedBackup, state.access, $input('search').value, collectionsShown];
  draw('backup', data, () => selectedBackup && div('part', backupView(selectedBackup)));
}
