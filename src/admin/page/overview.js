// What the server does: charts, and the commands that keep it busy.

import { Chart } from './charts.js'
import { Asking, Card, Choice, Table, bytes, count, duration, html, useAnswer, useState } from './dom.js'
import { Events } from './cluster.js'
import { run } from './server.js'

// Commands that have a colour of their own at a time; the others are one area.
const HUES = ['--hue-1', '--hue-2', '--hue-3', '--hue-4', '--hue-5', '--hue-6']

// What is less of all calls than this could not be seen.
const SEEN_MIN = 0.005

// A command keeps its colour as long as it is among the first.
const hues = new Map()

function hueOf(names) {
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

// What was called in all of the samples, the most first.
function totals(samples) {
  const all = new Map()
  for (const { commands } of samples) {
    for (const { name, calls, millis, p50, p99 } of commands) {
      const sum = all.get(name) ?? { name, calls: 0, millis: 0, p50: 0, p99: 0 }
      // Latencies are weighed by how often they were met.
      all.set(name, {
        name,
        calls: sum.calls + calls,
        millis: sum.millis + millis,
        p50: sum.p50 + p50 * calls,
        p99: sum.p99 + p99 * calls,
      })
    }
  }
  const per = Math.max(samples.length, 1)
  return [...all.values()]
    .map(({ name, calls, millis, p50, p99 }) => ({
      name,
      calls: calls / per,
      millis: millis / per,
      p50: p50 / calls,
      p99: p99 / calls,
    }))
    .sort((a, b) => b.calls - a.calls)
}

function requestSeries(samples, only) {
  const of = name => samples.map(({ commands }) => commands.find(command => command.name === name)?.calls ?? 0)
  const all = totals(samples)
  const sum = all.reduce((sum, { calls }) => sum + calls, 0)
  const names = all
    .filter(({ calls }) => calls > sum * SEEN_MIN)
    .slice(0, HUES.length)
    .map(({ name }) => name)
  const hue = hueOf(names)
  if (only) return [{ name: only, hue: hue(only) ?? '--hue-other', values: of(only) }]
  const series = names.map(name => ({ name, hue: hue(name), values: of(name) }))
  const others = samples.map(({ requests }, at) =>
    Math.max(requests - series.reduce((sum, { values }) => sum + values[at], 0), 0),
  )
  return [...series, { name: 'others', hue: '--hue-other', values: others }]
}

function latencySeries(samples, only) {
  const of = field =>
    samples.map(sample => (only ? sample.commands.find(({ name }) => name === only)?.[field] : sample[field]) || null)
  const all = [
    { name: 'p50', hue: '--hue-1', values: of('p50'), isPlain: true },
    { name: 'p99', hue: '--hue-2', values: of('p99'), isPlain: true },
  ]
  return only ? all : [...all, { name: 'p99.9', hue: '--hue-4', values: of('p999'), isPlain: true }]
}

export function Overview({ server, error, samples, events, seconds, theme, spans, onSpan }) {
  const [only, setOnly] = useState(null)
  const [keys] = useAnswer(() => run('DBSIZE'), 3000)
  if (!server) return html`<${Asking} error=${error} />`

  const last = samples.at(-1) ?? {}
  const lately = samples.slice(-10)
  const sum = field => lately.reduce((total, sample) => total + sample[field], 0)
  const reads = sum('hits') + sum('misses')
  const times = samples.map(({ at }) => at / 1000)
  const area = (name, field, hue) => ({ name, hue: `--hue-${hue}`, values: samples.map(sample => sample[field]) })
  const line = (...what) => ({ ...area(...what), isPlain: true })
  // A server that has just started does not hide in a corner.
  const from = Math.max(server.now - seconds * 1000, Math.min(server.started, server.now - 60e3))
  const facts = [
    ['Requests', count(last.requests), 'per second'],
    ['Latency', duration(last.p99 || NaN), 'p99'],
    ['Memory', bytes(last.memory), server.maxmemory ? `of ${bytes(server.maxmemory)}` : 'no limit'],
    ['Keys', keys === undefined ? '–' : count(Number(keys)), server.isCluster ? 'on this node' : 'in database 0'],
    ['Hit rate', reads ? `${((100 * sum('hits')) / reads).toFixed(1)} %` : '–', 'of reads'],
    ['Clients', count(last.clients), last.blocked ? `${last.blocked} waiting` : 'connected'],
  ]
  const limit = { name: 'maxmemory', hue: '--hue-4', values: samples.map(() => server.maxmemory), isPlain: true, isDashed: true }
  const of = only ? `: ${only}` : ''
  const charts = [
    { id: 'requests', title: `Requests per second${of}`, format: count, isStacked: true, series: requestSeries(samples, only) },
    { id: 'latency', title: `Latency${of}`, format: duration, isLog: true, series: latencySeries(samples, only) },
    {
      title: 'Memory',
      format: bytes,
      isBytes: true,
      series: [area('in use', 'memory', 1), line('of the process', 'rss', 5), ...(server.maxmemory ? [limit] : [])],
    },
    {
      title: 'Processors in use',
      format: value => value.toFixed(2),
      least: 0.1,
      series: [area('process', 'cpu', 1), line('busiest event loop', 'cpuMost', 2)],
    },
    {
      title: 'Network, bytes per second',
      format: bytes,
      isBytes: true,
      series: [area('out', 'bytesOut', 3), area('in', 'bytesIn', 1)],
    },
    { title: 'Clients', format: count, series: [area('connected', 'clients', 1), line('waiting', 'blocked', 2)] },
    { title: 'Reads of keys per second', format: count, series: [area('found', 'hits', 3), line('missed', 'misses', 4)] },
    {
      title: 'Expired, evicted, refused per second',
      format: count,
      series: [line('expired', 'expired', 5), line('evicted', 'evicted', 2), line('errors', 'errors', 4)],
    },
  ]

  const showAll = html`<button type="button" class="quiet" onClick=${() => setOnly(null)}>Show all in the charts</button>`
  return html`
    <div class="bar">
      <h1>Overview</h1>
      <${Choice} label="Time shown" options=${spans} value=${seconds} onChange=${onSpan} />
    </div>
    <dl class="facts">
      ${facts.map(([name, value, more]) => html`<div key=${name}><dt>${name}</dt><dd>${value}</dd><dd class="more">${more}</dd></div>`)}
    </dl>
    <div class="charts">
      ${charts.map(chart => html`<${Chart} key=${chart.id ?? chart.title} ...${chart} times=${times} from=${from} now=${server.now} theme=${theme} />`)}
    </div>
    <div class="columns">
      <${Card} title="Commands" side=${only && showAll}>
        <${Table}
          label="Commands of the last ten samples"
          rows=${totals(lately)}
          keyOf=${({ name }) => name}
          sortedBy="calls"
          onRow=${({ name }) => setOnly(name === only ? null : name)}
          isChosen=${({ name }) => name === only}
          empty="No commands lately."
          columns=${[
            {
              name: 'name',
              title: 'Command',
              of: row => row.name,
              show: row => html`<code>${row.name.toUpperCase()}</code>`,
            },
            { name: 'calls', title: 'Per second', number: true, of: row => row.calls, show: row => count(row.calls) },
            {
              name: 'millis',
              title: 'Time',
              number: true,
              of: row => row.millis,
              show: row =>
                html`<meter min="0" max="1000" value=${row.millis} title="of one processor"></meter> ${(row.millis / 10).toFixed(1)} %`,
            },
            { name: 'p50', title: 'p50', number: true, of: row => row.p50, show: row => duration(row.p50) },
            { name: 'p99', title: 'p99', number: true, of: row => row.p99, show: row => duration(row.p99) },
          ]}
        />
      <//>
      <${Card} title="What happened">
        <${Events} events=${events} now=${server.now} most=${2} />
      <//>
    </div>`
}
