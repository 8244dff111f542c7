// The table of databases and their limits in the Overview section.

import { Card, ErrorMessage, Table, formatBytes, formatCount, html, useQuery } from './dom.js'
import { parseInfo, run } from './server.js'

export const numberColumn = (name, title, format) => ({
  name,
  title,
  number: true,
  sortKey: row => Number(row[name]),
  render: row => format(Number(row[name])),
})

const COLUMNS = [
  { name: 'db', title: 'Database', sortKey: row => row.db, render: row => row.db },
  { name: 'policy', title: 'Eviction policy', render: row => row.maxmemory_policy },
  numberColumn('used_memory', 'Memory', formatBytes),
  numberColumn('maxmemory', 'Quota', bytes => (bytes ? formatBytes(bytes) : 'no limit')),
  numberColumn('rate', 'Rate', rate => (rate ? `${formatCount(rate)}/s` : 'no limit')),
  numberColumn('evicted_keys', 'Evicted keys', formatCount),
  numberColumn('rejected_commands', 'Refused commands', formatCount),
  numberColumn('delayed_commands', 'Delayed commands', formatCount),
]

// Renders nothing if `database-limits` is not set, or if the user may not run INFO.
export function Databases() {
  const [info, error] = useQuery(async () => parseInfo(await run('INFO', 'databases')), 2000)
  const rows = Object.entries(info ?? {}).map(([name, line]) => ({
    db: Number(name.replace('database_', '')),
    ...Object.fromEntries(line.split(',').map(field => field.split('='))),
  }))
  if (rows.length === 0) return null

  return html`
    <${Card} title="Databases" id="databases">
      <${ErrorMessage} error=${error} />
      <${Table} label="Databases" rows=${rows} rowKey=${row => row.db} columns=${COLUMNS} />
    <//>`
}
