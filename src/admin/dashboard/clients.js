// The Clients section: connected clients and their resource usage.

import { Card, Dialog, Table, ErrorMessage, formatBytes, formatCount, html, plural, formatSeconds, useQuery, useState } from './dom.js'
import { run } from './server.js'

// Maximum number of rows to render.
const ROWS_MAX = 500

const FLAGS = {
  S: 'replica',
  M: 'primary',
  O: 'monitor',
  x: 'transaction',
  b: 'blocked',
  P: 'subscriber',
  t: 'tracking',
  T: 'no-touch',
  r: 'read-only',
  e: 'no-evict',
}

const parseClientList = reply =>
  reply
    .trim()
    .split('\n')
    .map(line =>
      Object.fromEntries(
        line.split(' ').map(pair => [pair.slice(0, pair.indexOf('=')), pair.slice(pair.indexOf('=') + 1)]),
      ),
    )

export function Clients() {
  const [filter, setFilter] = useState('')
  const [selected, setSelected] = useState(null)
  const [clients, error, refresh] = useQuery(async () => parseClientList(await run('CLIENT', 'LIST')), 3000)
  const matchesFilter = client =>
    [client.addr, client.name, client.user, client.cmd, client['lib-name']].some(value => value?.includes(filter))
  const found = (clients ?? []).filter(matchesFilter)
  const number = field => client => Number(client[field])
  return html`
    <div class="bar">
      <h1>Clients</h1>
      <input
        type="search"
        aria-label="Find clients"
        placeholder="Address, name, user, command"
        value=${filter}
        onInput=${event => setFilter(event.target.value)}
      />
      <p>${clients && plural(found.length, 'client')}</p>
    </div>
    <${Card}>
      <${ErrorMessage} error=${error} />
      <${Table}
        label="Clients"
        rows=${found}
        limit=${ROWS_MAX}
        rowKey=${({ id }) => id}
        sortedBy="memory"
        onRowClick=${setSelected}
        empty=${clients && !error ? 'No matching clients.' : null}
        columns=${[
          {
            name: 'address',
            title: 'Address',
            sortKey: client => client.addr,
            render: client =>
              html`${client.addr} ${client.name && html`<span class="chip">${client.name}</span>`}`,
          },
          {
            name: 'command',
            title: 'Last command',
            sortKey: client => client.cmd,
            render: client =>
              client.cmd === 'NULL' ? '–' : html`<code>${client.cmd.replace('|', ' ').toUpperCase()}</code>`,
          },
          { name: 'idle', title: 'Idle', number: true, sortKey: number('idle'), render: client => formatSeconds(client.idle) },
          { name: 'age', title: 'Connected', number: true, sortKey: number('age'), render: client => formatSeconds(client.age) },
          {
            name: 'memory',
            title: 'Memory',
            number: true,
            sortKey: number('tot-mem'),
            render: client => formatBytes(Number(client['tot-mem'])),
          },
          {
            name: 'commands',
            title: 'Commands',
            number: true,
            sortKey: number('tot-cmds'),
            render: client => formatCount(Number(client['tot-cmds'])),
          },
          {
            name: 'in',
            title: 'Sent',
            number: true,
            sortKey: number('tot-net-in'),
            render: client => formatBytes(Number(client['tot-net-in'])),
          },
          {
            name: 'out',
            title: 'Received',
            number: true,
            sortKey: number('tot-net-out'),
            render: client => formatBytes(Number(client['tot-net-out'])),
          },
          { name: 'user', title: 'User', sortKey: client => client.user, render: client => client.user },
          {
            name: 'library',
            title: 'Library',
            sortKey: client => client['lib-name'],
            render: client => `${client['lib-name'] ?? ''} ${client['lib-ver'] ?? ''}`,
          },
          {
            name: 'flags',
            title: 'State',
            sortKey: client => client.flags,
            render: client =>
              [...client.flags]
                .filter(flag => FLAGS[flag])
                .map(flag => html`<span key=${flag} class="chip">${FLAGS[flag]}</span> `),
          },
        ]}
      />
      ${found.length > ROWS_MAX && html`<p class="empty">Showing the first ${ROWS_MAX} of ${found.length} clients.</p>`}
    <//>
    ${selected &&
    html`<${Dialog}
      title=${`Close the connection of ${selected.addr}?`}
      text="Most clients reconnect automatically."
      button="Disconnect"
      isDanger
      onConfirm=${() => run('CLIENT', 'KILL', 'ID', selected.id)}
      onClose=${() => (setSelected(null), refresh())}
    />`}`
}
