// @ts-check
// Small line graphs over time, drawn by Chart.js if the image has it.

const LINE_COLOURS = ['#0f8a7e', '#3b6fd4', '#d98200', '#9a56c9', '#d2477e', '#6b9b1f', '#1aa1c9', '#8a6d4b'];
const darkScheme = matchMedia('(prefers-color-scheme: dark)');

/** @type {(index: number) => string} */
const lineColour = (index) => LINE_COLOURS[index % LINE_COLOURS.length];
/** @type {(name: string) => string} */
const themeColour = (name) => getComputedStyle(document.documentElement).getPropertyValue(`--${name}`);

/**
 * Draws each mark as a vertical line.
 * @param {Mark[]} marks
 * @returns {ChartPlugin}
 */
const markPlugin = (marks) => ({
  id: 'marks',
  beforeDatasetsDraw({ ctx, chartArea, scales }) {
    ctx.save();
    ctx.globalAlpha = 0.5;
    for (const { at, colour } of marks) {
      ctx.fillStyle = themeColour(colour);
      ctx.fillRect(scales.x.getPixelForValue(at), chartArea.top, 1, chartArea.height);
    }
    ctx.restore();
  },
});

/**
 * Steps that put the labels of a time axis on round times.
 * @param {number} span In seconds.
 */
const timeStep = (span) =>
  [60, 300, 900, 3600, 7200, 21600, DAY, 7 * DAY, 30 * DAY].find((step) => span / step <= 5) ?? 90 * DAY;

/** @param {Graph} graph */
function chartOptions({ from, to, format, marks = [] }) {
  const [color, grid] = [themeColour('soft'), { color: themeColour('bar') }];
  /** @param {number} at */
  const time = (at) => (to - from > DAY ? isoTime(at).slice(5, 10) : isoTime(at).slice(11, 16));
  /** @param {ChartItem[]} items */
  const nearMarks = ([{ parsed }]) =>
    marks
      .filter(({ at }) => Math.abs(at - parsed.x) <= Math.max(30, (to - from) / 100))
      .slice(0, 3)
      .map(({ text }) => text.slice(0, 45));
  /** @type {(items: ChartItem[]) => string} */
  const title = ([{ parsed }]) => utcText(isoTime(parsed.x));
  /** @type {(item: ChartItem) => string} */
  const label = ({ dataset, parsed }) => `${dataset.label}: ${format(parsed.y)}`;
  const ticks = { color, stepSize: timeStep(to - from), includeBounds: false, maxRotation: 0, callback: time };
  return {
    animation: false,
    maintainAspectRatio: false,
    interaction: { mode: 'nearest', axis: 'xy', intersect: false },
    scales: {
      x: { type: 'linear', min: from, max: to, grid, ticks },
      y: { beginAtZero: true, grid, ticks: { color, maxTicksLimit: 4, callback: format } },
    },
    plugins: { legend: { display: false }, tooltip: { callbacks: { title, label, footer: nearMarks } } },
  };
}

/**
 * A titled graph. It is drawn once it is part of the page.
 * @param {Graph} graph
 */
function graphCard(graph) {
  const heading = div('row', el('h3', null, graph.title), graph.note && el('small', { class: 'end' }, graph.note));
  const { Chart } = window;
  const isEmpty = graph.lines.every(({ points }) => points.every(({ y }) => y === null));
  if (isEmpty || !Chart) {
    const why = isEmpty ? graph.whyEmpty : 'The graph needs the package libjs-chart.js in the image.';
    return div('graph', heading, div('canvas blank soft', why));
  }
  const canvas = el('canvas', { role: 'img', 'aria-label': graph.title });
  const datasets = graph.lines.map(({ name, points }, index) => {
    const colour = lineColour(index);
    const pointRadius = points.length < 40 ? 2 : 0;
    return { label: name, data: points, borderColor: colour, backgroundColor: colour, borderWidth: 1.5, pointRadius };
  });
  queueMicrotask(() => {
    // Chart.js holds on to a canvas that has left the page.
    for (const chart of Object.values(Chart.instances)) if (!chart.canvas.isConnected) chart.destroy();
    const plugins = [markPlugin(graph.marks ?? [])];
    new Chart(canvas, { type: 'line', data: { datasets }, options: chartOptions(graph), plugins });
  });
  return div('graph', heading, div('canvas', canvas));
}
