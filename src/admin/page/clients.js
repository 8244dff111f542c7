// Who is connected, and what each takes.

import { Card, Dialog, Table, Trouble, bytes, count, html, plural, span, useAnswer, useState } from './dom.js'
import { run } from './server.js'

// Beyond that nobody looks through a list.
const SHOWN_MAX = 500

const FLAGS = {
  S: 'replica',
  M: 'primary',
  O: 'monitor',
  x: 'transaction',
  b: 'waits',
  P: 'subscriber',
  t: 'tracks',
  T: 'no touch',
  r: 'read only',
  e: 'not evicted',
}

const clientsOf = reply =>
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
  const [leaving, setLeaving] = useState(null)
  const [clients, error, again] = useAnswer(async () => clientsOf(await run('CLIENT', 'LIST')), 3000)
  const isWanted = client =>
    [client.addr, client.name, client.user, client.cmd, client['lib-name']].some(word => word?.includes(filter))
  const found = (clients ?? []).filter(isWanted)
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
      <${Trouble} error=${error} />
      <${Table}
        label="Clients"
        rows=${found}
        limit=${SHOWN_MAX}
        keyOf=${({ id }) => id}
        sortedBy="memory"
        onRow=${setLeaving}
        empty=${clients && !error ? 'Nobody.' : null}
        columns=${[
          {
            name: 'address',
            title: 'Address',
            of: client => client.addr,
            show: client =>
              html`${client.addr} ${client.name && html`<span class="chip">${client.name}</span>`}`,
          },
          {
            name: 'command',
            title: 'Last command',
            of: client => client.cmd,
            show: client =>
              client.cmd === 'NULL' ? '–' : html`<code>${client.cmd.replace('|', ' ').toUpperCase()}</code>`,
          },
          { name: 'idle', title: 'Idle', number: true, of: number('idle'), show: client => span(client.idle) },
          { name: 'age', title: 'Connected', number: true, of: number('age'), show: client => span(client.age) },
          {
            name: 'memory',
            title: 'Memory',
            number: true,
            of: number('tot-mem'),
            show: client => bytes(Number(client['tot-mem'])),
          },
          {
            name: 'commands',
            title: 'Commands',
            number: true,
            of: number('tot-cmds'),
            show: client => count(Number(client['tot-cmds'])),
          },
          {
            name: 'in',
            title: 'Sent',
            number: true,
            of: number('tot-net-in'),
            show: client => bytes(Number(client['tot-net-in'])),
          },
          {
            name: 'out',
            title: 'Received',
            number: true,
            of: number('tot-net-out'),
            show: client => bytes(Number(client['tot-net-out'])),
          },
          { name: 'user', title: 'User', of: client => client.user, show: client => client.user },
          {
            name: 'library',
            title: 'Library',
            of: client => client['lib-name'],
            show: client => `${client['lib-name'] ?? ''} ${client['lib-ver'] ?? ''}`,
          },
          {
            name: 'flags',
            title: 'State',
            of: client => client.flags,
            show: client =>
              [...client.flags]
                .filter(flag => FLAGS[flag])
                .map(flag => html`<span key=${flag} class="chip">${FLAGS[flag]}</span> `),
          },
        ]}
      />
      ${found.length > SHOWN_MAX && html`<p class="empty">The first ${SHOWN_MAX} of ${found.length} are shown.</p>`}
    <//>
    ${leaving &&
    html`<${Dialog}
      title=${`Close the connection of ${leaving.addr}?`}
      text="Most clients connect again at once."
      button="Close it"
      isDanger
      act=${() => run('CLIENT', 'KILL', 'ID', leaving.id)}
      onClose=${() => (setLeaving(null), again())}
    />`}`
}
