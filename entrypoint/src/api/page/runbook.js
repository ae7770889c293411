// @ts-check
// Shows a section of the runbook, which the page contains as Markdown. Supports only the syntax that the runbook uses.

/**
 * The sections by their anchor.
 * @type {Map<string, {title: string, body: string}>}
 */
const RUNBOOK = new Map();
for (const section of ($('runbook-source').textContent ?? '').split(/^## /m).slice(1)) {
  const [title, ...lines] = section.split('\n');
  RUNBOOK.set(title.toLowerCase().replaceAll(' ', '-'), { title, body: lines.join('\n') });
}

/**
 * A link to a section. A task of another version may report an alarm that has none, which is shown as text.
 * @param {string} anchor
 * @param {Child} label
 * @param {string} [classes]
 */
function runbookLink(anchor, label, classes) {
  if (!RUNBOOK.has(anchor)) return el('span', { class: classes }, label);
  /** @param {Event} event */
  const click = (event) => {
    event.preventDefault();
    openRunbook(anchor);
  };
  return el('a', { href: `#${anchor}`, class: classes, 'data-focus': `${classes} ${anchor}`, click }, label);
}

/**
 * Renders code, emphasis and links. Other documents are not in the page, so a link to one names its file.
 * @param {string} text
 * @returns {Child[]}
 */
function markdownInline(text) {
  return text.split(/(`[^`]+`|\*\*.+?\*\*|\*\w[^*`]*\*|\[[^\]]+\]\([^)]+\))/).map((part, index) => {
    if (index % 2 === 0) return part;
    if (part.startsWith('`')) return code(part.slice(1, -1));
    if (part.startsWith('**')) return el('b', null, markdownInline(part.slice(2, -2)));
    if (part.startsWith('*')) return el('em', null, part.slice(1, -1));
    const [label, target] = part.slice(1, -1).split('](');
    if (target.startsWith('#')) return runbookLink(target.slice(1), markdownInline(label));
    const file = target.includes('://') ? target : `docs/${target}`.replace('docs/../', '');
    return [markdownInline(label), el('small', null, ` (${file})`)];
  });
}

/** @param {string} block */
function markdownBlock(block) {
  const lines = block.split('\n');
  if (block.startsWith('* ')) return list(block.split(/^\* /m).slice(1).map(markdownInline));
  if (/^\d+\. /.test(block)) {
    return el(
      'ol',
      null,
      block
        .split(/^\d+\. /m)
        .slice(1)
        .map((item) => el('li', null, markdownInline(item))),
    );
  }
  if (!block.startsWith('|')) return para(markdownInline(block));
  /** @type {(line: string, cell: 'th' | 'td') => HTMLElement} */
  const row = (line, cell) =>
    el(
      'tr',
      null,
      line
        .split(/(?<!\\)\|/)
        .slice(1, -1)
        .map((text) => el(cell, null, markdownInline(text.trim()))),
    );
  const body = lines.slice(2).map((line) => row(line, 'td'));
  return el('table', null, el('thead', null, row(lines[0], 'th')), el('tbody', null, body));
}

/** @param {string} text */
function markdown(text) {
  return text.split(/^ *```.*\n/m).map((part, index) => {
    if (index % 2) return el('pre', null, part);
    const blocks = part.split('\n\n').map((block) => block.trim());
    return blocks.filter(Boolean).map(markdownBlock);
  });
}

/** @param {string} anchor */
function openRunbook(anchor) {
  const section = RUNBOOK.get(anchor);
  if (!section) return;
  setText('runbook-title', `Runbook: ${section.title}`);
  fill('runbook-section', markdown(section.body));
  const dialog = typedElement('runbook', HTMLDialogElement);
  if (!dialog.open) dialog.showModal();
  $('runbook-title').focus();
}
