// The table of change feeds in the Overview section.

import { numberColumn } from './databases.js'
import { Card, ErrorMessage, Table, formatCount, formatMicros, html, useQuery } from './dom.js'
import { parseInfo, run } from './server.js'

const formatAge = millis => (millis ? formatMicros(millis * 1000) : '–')

const COLUMNS = [
  { name: 'stream', title: 'Stream', sortKey: row => row.stream, render: row => html`<code>${row.stream}</code>` },
  numberColumn('db', 'Database', String),
  { name: 'status', title: 'Delivery', render: row => row.error ?? row.status },
  numberColumn('pending', 'Undelivered', formatCount),
  numberColumn('dropped', 'Dropped', formatCount),
  numberColumn('length', 'Entries', formatCount),
  numberColumn('lag', 'Unread', formatCount),
  numberColumn('lag_ms', 'Consumer lag', formatAge),
  numberColumn('trimmed_unread', 'Trimmed unread', formatCount),
]

// Renders nothing if `change-feed` is not set, or if the user may not run INFO.
export function Feeds() {
  const [info, error] = useQuery(async () => parseInfo(await run('INFO', 'feeds')), 2000)
  const rows = Object.entries(info ?? {})
    .filter(([name]) => /^feed_\d+$/.test(name))
    .map(([name, line]) => ({
      ...Object.fromEntries(line.split(',').map(field => field.split('='))),
      error: info[`${name}_error`],
    }))
  if (rows.length === 0) return null

  return html`
    <${Card} title="Change feeds" id="feeds">
      <${ErrorMessage} error=${error} />
      <${Table} label="Change feeds" rows=${rows} rowKey=${row => `${row.db} ${row.stream}`} columns=${COLUMNS} />
    <//>`
}
