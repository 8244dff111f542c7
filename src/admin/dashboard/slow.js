// The Slow log section: slow commands, large requests and large replies.

import { Card, ToggleGroup, Table, ErrorMessage, formatBytes, formatTime, formatMicros, html, useQuery, useState } from './dom.js'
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

export function SlowLog() {
  const [kind, setKind] = useState('slow')
  const [entries, error, refresh] = useQuery(() => run('COMMANDLOG', 'GET', 200, kind), 5000, [kind])
  const format = kind === 'slow' ? formatMicros : formatBytes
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
      <${ToggleGroup} label="Log type" options=${KINDS} value=${kind} onChange=${setKind} />
    </div>
    <${Card}>
      <${ErrorMessage} error=${error} />
      <${Table}
        label="Logged commands"
        rows=${rows}
        rowKey=${({ id }) => id}
        sortedBy="time"
        empty=${entries && !error ? `No command exceeded ${THRESHOLDS[kind]}.` : null}
        columns=${[
          { name: 'time', title: 'Time', sortKey: row => row.id, number: true, render: row => formatTime(row.time * 1000) },
          {
            name: 'value',
            title: kind === 'slow' ? 'Duration' : 'Size',
            sortKey: row => row.value,
            number: true,
            render: row => html`<b>${format(row.value)}</b>`,
          },
          {
            name: 'command',
            title: 'Command',
            sortKey: row => row.args.join(' '),
            wide: true,
            render: row => html`<code><b>${row.args[0].toUpperCase()}</b> ${row.args.slice(1).join(' ')}</code>`,
          },
          {
            name: 'client',
            title: 'Client',
            sortKey: row => row.address,
            render: row => html`${row.address} ${row.name && html`<span class="chip">${row.name}</span>`}`,
          },
        ]}
      />
    <//>`
}
