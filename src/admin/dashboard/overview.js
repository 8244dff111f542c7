// The Overview section: key figures, charts and per-command statistics.

import { Chart } from './charts.js'
import { Loading, Card, ErrorMessage, ToggleGroup, Table, formatBytes, formatCount, formatMicros, html, useQuery, useState } from './dom.js'
import { Events } from './cluster.js'
import { Databases } from './databases.js'
import { Feeds } from './feeds.js'
import { fetchNodes } from './routing.js'
import { Totals, useNodeStats } from './nodes.js'
import { run } from './server.js'
import { TieredStorage } from './tiered.js'

// Colours for the most frequent commands. All other commands share one area.
const HUES = ['--hue-1', '--hue-2', '--hue-3', '--hue-4', '--hue-5', '--hue-6']

// A command with a smaller share of all calls would be invisible in the chart.
const SHARE_MIN = 0.005

// A command keeps its colour for as long as it is among the most frequent.
const hues = new Map()

function assignHues(names) {
  for (const name of hues.keys()) if (!names.includes(name)) hues.delete(name)
  for (const name of names) {
    if (!hues.has(name))
      hues.set(
        name,
        HUES.find(hue => ![...hues.values()].includes(hue)),
      )
  }
  return name => hues.get(name)
}

// Averages the per-command statistics over the samples, most frequent command first.
function commandAverages(samples) {
  const all = new Map()
  for (const { commands } of samples) {
    for (const { name, calls, millis, p50, p99 } of commands) {
      const sum = all.get(name) ?? { name, calls: 0, millis: 0, p50: 0, p99: 0 }
      // Latencies are weighted by the number of calls.
      all.set(name, {
        name,
        calls: sum.calls + calls,
        millis: sum.millis + millis,
        p50: sum.p50 + p50 * calls,
        p99: sum.p99 + p99 * calls,
      })
    }
  }
  const sampleCount = Math.max(samples.length, 1)
  return [...all.values()]
    .map(({ name, calls, millis, p50, p99 }) => ({
      name,
      calls: calls / sampleCount,
      millis: millis / sampleCount,
      p50: p50 / calls,
      p99: p99 / calls,
    }))
    .sort((a, b) => b.calls - a.calls)
}

function requestSeries(samples, selected) {
  const valuesFor = name => samples.map(({ commands }) => commands.find(command => command.name === name)?.calls ?? 0)
  const all = commandAverages(samples)
  const sum = all.reduce((sum, { calls }) => sum + calls, 0)
  const names = all
    .filter(({ calls }) => calls > sum * SHARE_MIN)
    .slice(0, HUES.length)
    .map(({ name }) => name)
  const hue = assignHues(names)
  if (selected) return [{ name: selected, hue: hue(selected) ?? '--hue-other', values: valuesFor(selected) }]
  const series = names.map(name => ({ name, hue: hue(name), values: valuesFor(name) }))
  const others = samples.map(({ requests }, at) =>
    Math.max(requests - series.reduce((sum, { values }) => sum + values[at], 0), 0),
  )
  return [...series, { name: 'others', hue: '--hue-other', values: others }]
}

function latencySeries(samples, selected) {
  const valuesFor = field =>
    samples.map(sample => (selected ? sample.commands.find(({ name }) => name === selected)?.[field] : sample[field]) || null)
  const all = [
    { name: 'p50', hue: '--hue-1', values: valuesFor('p50'), isPlain: true },
    { name: 'p99', hue: '--hue-2', values: valuesFor('p99'), isPlain: true },
  ]
  return selected ? all : [...all, { name: 'p99.9', hue: '--hue-4', values: valuesFor('p999'), isPlain: true }]
}

export function Overview({ server, error, samples, events, seconds, theme, timeRanges, onTimeRange }) {
  const [selected, setSelected] = useState(null)
  const [keys] = useQuery(() => run('DBSIZE'), 3000)
  const [nodeStats, nodesError] = useNodeStats(fetchNodes, Boolean(server?.isCluster))
  if (!server) return html`<${Loading} error=${error} />`

  const last = samples.at(-1) ?? {}
  const recent = samples.slice(-10)
  const sum = field => recent.reduce((total, sample) => total + sample[field], 0)
  const reads = sum('hits') + sum('misses')
  const times = samples.map(({ at }) => at / 1000)
  const area = (name, field, hue) => ({ name, hue: `--hue-${hue}`, values: samples.map(sample => sample[field]) })
  const line = (...args) => ({ ...area(...args), isPlain: true })
  // Shortly after startup, narrow the time range so that the data fills the chart.
  const from = Math.max(server.now - seconds * 1000, Math.min(server.started, server.now - 60e3))
  const stats = [
    ['Requests', formatCount(last.requests), 'per second'],
    ['Latency', formatMicros(last.p99 || NaN), 'p99'],
    ['Memory', formatBytes(last.memory), server.maxmemory ? `of ${formatBytes(server.maxmemory)}` : 'no limit'],
    ['Keys', keys === undefined ? '–' : formatCount(Number(keys)), server.isCluster ? 'on this node' : 'in database 0'],
    ['Hit rate', reads ? `${((100 * sum('hits')) / reads).toFixed(1)} %` : '–', 'of reads'],
    ['Clients', formatCount(last.clients), last.blocked ? `${last.blocked} blocked` : 'connected'],
  ]
  const limit = { name: 'maxmemory', hue: '--hue-4', values: samples.map(() => server.maxmemory), isPlain: true, isDashed: true }
  const suffix = selected ? `: ${selected}` : ''
  const charts = [
    { id: 'requests', title: `Requests per second${suffix}`, format: formatCount, isStacked: true, series: requestSeries(samples, selected) },
    { id: 'latency', title: `Latency${suffix}`, format: formatMicros, isLog: true, series: latencySeries(samples, selected) },
    {
      title: 'Memory',
      format: formatBytes,
      isBytes: true,
      series: [area('used', 'memory', 1), line('RSS', 'rss', 5), ...(server.maxmemory ? [limit] : [])],
    },
    {
      title: 'CPU cores in use',
      format: value => value.toFixed(2),
      minTop: 0.1,
      series: [area('process', 'cpu', 1), line('busiest event loop', 'cpuMost', 2)],
    },
    {
      title: 'Network, bytes per second',
      format: formatBytes,
      isBytes: true,
      series: [area('out', 'bytesOut', 3), area('in', 'bytesIn', 1)],
    },
    { title: 'Clients', format: formatCount, series: [area('connected', 'clients', 1), line('blocked', 'blocked', 2)] },
    { title: 'Key lookups per second', format: formatCount, series: [area('hits', 'hits', 3), line('misses', 'misses', 4)] },
    {
      title: 'Expirations, evictions and errors per second',
      format: formatCount,
      series: [line('expired', 'expired', 5), line('evicted', 'evicted', 2), line('errors', 'errors', 4)],
    },
  ]

  const showAll = html`<button type="button" class="quiet" onClick=${() => setSelected(null)}>Show all commands</button>`
  return html`
    <div class="bar">
      <h1>Overview</h1>
      <${ToggleGroup} label="Time range" options=${timeRanges} value=${seconds} onChange=${onTimeRange} />
    </div>
    ${server.isCluster &&
    html`<h2 class="scope"><a href="#cluster">Cluster</a></h2>
      <${ErrorMessage} error=${nodesError} />
      <${Totals} stats=${nodeStats} />
      <h2 class="scope">This node</h2>`}
    <dl class="stats">
      ${stats.map(([name, value, note]) => html`<div key=${name}><dt>${name}</dt><dd>${value}</dd><dd class="more">${note}</dd></div>`)}
    </dl>
    <${TieredStorage} />
    <${Databases} />
    <${Feeds} />
    <div class="charts">
      ${charts.map(chart => html`<${Chart} key=${chart.id ?? chart.title} ...${chart} times=${times} from=${from} now=${server.now} theme=${theme} />`)}
    </div>
    <div class="columns">
      <${Card} title="Commands" side=${selected && showAll}>
        <${Table}
          label="Commands in the last ten samples"
          rows=${commandAverages(recent)}
          rowKey=${({ name }) => name}
          sortedBy="calls"
          onRowClick=${({ name }) => setSelected(name === selected ? null : name)}
          isSelected=${({ name }) => name === selected}
          empty="No recent commands."
          columns=${[
            {
              name: 'name',
              title: 'Command',
              sortKey: row => row.name,
              render: row => html`<code>${row.name.toUpperCase()}</code>`,
            },
            { name: 'calls', title: 'Per second', number: true, sortKey: row => row.calls, render: row => formatCount(row.calls) },
            {
              name: 'millis',
              title: 'CPU time',
              number: true,
              sortKey: row => row.millis,
              render: row =>
                html`<meter min="0" max="1000" value=${row.millis} title="Share of one CPU core"></meter> ${(row.millis / 10).toFixed(1)} %`,
            },
            { name: 'p50', title: 'p50', number: true, sortKey: row => row.p50, render: row => formatMicros(row.p50) },
            { name: 'p99', title: 'p99', number: true, sortKey: row => row.p99, render: row => formatMicros(row.p99) },
          ]}
        />
      <//>
      <${Card} title="Events">
        <${Events} events=${events} now=${server.now} limit=${2} />
      <//>
    </div>`
}
