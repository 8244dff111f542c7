// Shows a time series as a chart. The server reduces a long range to a few hundred averages.

import { Chart } from './charts.js'
import { ErrorMessage, ToggleGroup, formatSeconds, html, useLoaded, useState } from './dom.js'
import { runIn } from './routing.js'
import { fields, text, throwIfError } from './server.js'

const POINTS_MAX = 500

// The length of each range in milliseconds. A range ends at the last sample.
const RANGES = [
  [Infinity, 'All'],
  [86_400_000, 'Last day'],
  [3_600_000, 'Last hour'],
]

const formatValue = value => String(Number(value.toPrecision(6)))

async function load(target, keyName, length) {
  const call = async (...command) => throwIfError((await runIn(target, [command]))[0])
  const info = fields(await call('TS.INFO', keyName))
  // Timestamps above 2^53 arrive as strings.
  const [first, last] = [BigInt(info.firstTimestamp), BigInt(info.lastTimestamp)]
  const from = last - first > length ? last - BigInt(length) : first
  const range = ['TS.RANGE', keyName, String(from), String(last)]
  let [samples, bucket] = [await call(...range, 'COUNT', POINTS_MAX + 1), 0n]
  if (samples.length > POINTS_MAX) {
    bucket = (last - from) / BigInt(POINTS_MAX) + 1n
    // With `countAll`, a bucket that has only NaN samples is reported, and interrupts the line.
    samples = await call(...range, 'ALIGN', 'start', 'AGGREGATION', 'avg,countAll', String(bucket))
  }
  return {
    info,
    from: Number(from),
    last: Number(last),
    title: bucket ? `Averages over ${bucket < 1000 ? `${bucket} ms` : formatSeconds(Number(bucket) / 1000)}` : 'Samples',
    times: samples.map(([time]) => Number(time) / 1000),
    values: samples.map(([, value]) => (Number.isFinite(value) ? value : null)),
  }
}

export function SeriesValue({ target, keyName, revision }) {
  const [length, setLength] = useState(Infinity)
  const [data, error] = useLoaded(() => load(target, keyName, length), [length, revision])
  if (!data) return html`<${ErrorMessage} error=${error} />`
  const { info, from, last, title, times, values } = data
  const facts = [
    ['Samples', info.totalSamples.toLocaleString('en')],
    ['Retention', info.retentionTime ? formatSeconds(info.retentionTime / 1000) : 'unlimited'],
    ...(info.sourceKey === null ? [] : [['Source', text(info.sourceKey)]]),
    ...info.rules.map.map(([key, [duration, aggregator]]) => ['Rule', `${text(aggregator)} over ${duration} ms to ${text(key)}`]),
    ...info.labels.map.map(label => label.map(text)),
  ]
  return html`
    <dl class="entry facts">${facts.map(([name, value]) => html`<dt>${name}</dt><dd>${value}</dd>`)}</dl>
    ${times.length > 0 &&
    html`<${ToggleGroup} label="Range" options=${RANGES} value=${length} onChange=${setLength} />
      <${Chart} title=${title} times=${times} from=${from} now=${Math.max(last, from + 1)} isFitted
        series=${[{ name: 'value', hue: '--hue-1', isPlain: true, values }]} format=${formatValue} />`}`
}
