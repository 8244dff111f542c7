// Commands that took long, or were large.

import { Card, Choice, Table, Trouble, bytes, clock, duration, html, useAnswer, useState } from './dom.js'
import { run, text } from './server.js'

const KINDS = [
  ['slow', 'Slow'],
  ['large-request', 'Large requests'],
  ['large-reply', 'Large replies'],
]
const THRESHOLDS = {
  slow: 'commandlog-execution-slower-than',
  'large-request': 'commandlog-request-larger-than',
  'large-reply': 'commandlog-reply-larger-than',
}

export function Slow() {
  const [kind, setKind] = useState('slow')
  const [entries, error, again] = useAnswer(() => run('COMMANDLOG', 'GET', 200, kind), 5000, [kind])
  const show = kind === 'slow' ? duration : bytes
  const rows = (entries ?? []).map(([id, time, value, args, address, name]) => ({
    id,
    time,
    value,
    args: args.map(text),
    address,
    name: text(name),
  }))
  return html`
    <div class="bar">
      <h1>Slow log</h1>
      <${Choice} label="What is logged" options=${KINDS} value=${kind} onChange=${setKind} />
    </div>
    <${Card}>
      <${Trouble} error=${error} />
      <${Table}
        label="Logged commands"
        rows=${rows}
        keyOf=${({ id }) => id}
        sortedBy="time"
        empty=${entries && !error ? `Nothing was beyond ${THRESHOLDS[kind]}.` : null}
        columns=${[
          { name: 'time', title: 'Time', of: row => row.id, number: true, show: row => clock(row.time * 1000) },
          {
            name: 'value',
            title: kind === 'slow' ? 'Took' : 'Size',
            of: row => row.value,
            number: true,
            show: row => html`<b>${show(row.value)}</b>`,
          },
          {
            name: 'command',
            title: 'Command',
            of: row => row.args.join(' '),
            wide: true,
            show: row => html`<code><b>${row.args[0].toUpperCase()}</b> ${row.args.slice(1).join(' ')}</code>`,
          },
          {
            name: 'client',
            title: 'Client',
            of: row => row.address,
            show: row => html`${row.address} ${row.name && html`<span class="chip">${row.name}</span>`}`,
          },
        ]}
      />
    <//>`
}
