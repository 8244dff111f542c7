// Shows the consumer groups of a stream, and the consumers and pending entries of one group.

import { ErrorMessage, Table, formatSeconds, html, useLoaded, useState } from './dom.js'
import { runIn } from './routing.js'
import { fields, text, throwIfError } from './server.js'
import { EntryFields, EntryId } from './values.js'

const PAGE_SIZE = 25

// The number of groups or consumers that are listed. Sorting chooses among all of them.
const ROWS_MAX = 100

const idOf = bulk => JSON.stringify(bulk)

const formatMillis = ms => (ms < 0 ? 'never' : ms < 1000 ? `${ms} ms` : formatSeconds(ms / 1000))

const numberColumn = (name, title, format = value => value.toLocaleString('en')) => ({
  name,
  title,
  number: true,
  sortKey: row => row[name] ?? -1,
  render: row => (row[name] === null ? 'unknown' : format(row[name])),
})

// A table of groups or consumers. `selected` is the name of a row.
function NamedRows({ label, title, columns, rows, selected, onSelect }) {
  const name = row => text(row.name)
  const isSelected = row => idOf(row.name) === idOf(selected)
  return html`
    <${Table} label=${label} rows=${rows} rowKey=${row => idOf(row.name)} limit=${ROWS_MAX}
      columns=${[{ name: 'name', title, sortKey: name, render: name }, ...columns]}
      sortedBy="pending" empty=${`No ${label.toLowerCase()}.`} isSelected=${isSelected}
      onRowClick=${row => onSelect(isSelected(row) ? undefined : row.name)} />
    ${rows.length > ROWS_MAX &&
    html`<p class="hint">Showing ${ROWS_MAX} of ${rows.length.toLocaleString('en')}.</p>`}`
}

// Returns a page of pending entries, and the ID at which the next page starts.
async function loadPending(target, keyName, group, consumer, start) {
  const filter = consumer === undefined ? [] : [consumer]
  const command = ['XPENDING', keyName, group, start, '+', PAGE_SIZE + 1, ...filter]
  const pending = throwIfError((await runIn(target, [command]))[0])
  const page = pending.slice(0, PAGE_SIZE)
  const reads = page.map(([id]) => ['XRANGE', keyName, id, id])
  const entries = reads.length ? await runIn(target, reads) : []
  const toRow = ([id, owner, idle, count], at) => ({ id, owner, idle, count, reply: entries[at] })
  return { rows: page.map(toRow), next: pending[PAGE_SIZE]?.[0] }
}

// An entry stays pending after XDEL or XTRIM has removed it.
function PendingFields({ reply }) {
  if (reply.error) return html`<span class="chip bad">${reply.error}</span>`
  if (!reply.length) return html`<span class="chip warning">deleted</span>`
  return html`<${EntryFields} items=${reply[0][1]} />`
}

const PENDING_COLUMNS = [
  { name: 'id', title: 'ID', render: ({ id }) => html`<${EntryId} id=${id} />` },
  { name: 'owner', title: 'Consumer', render: ({ owner }) => text(owner) || '–' },
  { name: 'idle', title: 'Idle', number: true, render: ({ idle }) => formatMillis(idle) },
  { name: 'count', title: 'Deliveries', number: true, render: ({ count }) => count },
  { name: 'fields', title: 'Fields', wide: true, render: PendingFields },
]

function Pending({ target, keyName, group, consumer }) {
  // The start IDs of the pages visited so far.
  const [starts, setStarts] = useState(['-'])
  const load = () => loadPending(target, keyName, group.name, consumer, starts.at(-1))
  const [page, error] = useLoaded(load, [group, starts])
  if (!page) return html`<${ErrorMessage} error=${error} />`
  const hasNext = page.next !== undefined && page.next !== starts.at(-1)
  return html`
    <h3>Pending entries of ${text(consumer ?? group.name)}</h3>
    <${Table} label="Pending entries" columns=${PENDING_COLUMNS} rows=${page.rows}
      rowKey=${({ id }) => id} empty="No pending entries." />
    ${(starts.length > 1 || hasNext) &&
    html`<nav class="pages" aria-label="Pages">
      <button type="button" disabled=${starts.length === 1}
        onClick=${() => setStarts(starts.slice(0, -1))}>Older</button>
      <button type="button" disabled=${!hasNext}
        onClick=${() => setStarts([...starts, page.next])}>Newer</button>
    </nav>`}`
}

const CONSUMER_COLUMNS = [
  numberColumn('pending', 'Pending'),
  numberColumn('idle', 'Since last attempt', formatMillis),
  numberColumn('inactive', 'Since last delivery', formatMillis),
]

function Group({ target, keyName, group }) {
  const [consumer, setConsumer] = useState()
  const [consumers, error] = useLoaded(async () => {
    const [reply] = await runIn(target, [['XINFO', 'CONSUMERS', keyName, group.name]])
    return throwIfError(reply).map(fields)
  }, [group])
  if (!consumers) return html`<${ErrorMessage} error=${error} />`
  const selected = consumers.find(({ name }) => idOf(name) === idOf(consumer))?.name
  return html`
    <h3>Consumers of ${text(group.name)}</h3>
    <${NamedRows} label="Consumers" title="Consumer" columns=${CONSUMER_COLUMNS} rows=${consumers}
      selected=${selected} onSelect=${setConsumer} />
    <${Pending} key=${idOf(selected)} target=${target} keyName=${keyName} group=${group}
      consumer=${selected} />`
}

const GROUP_COLUMNS = [
  numberColumn('consumers', 'Consumers'),
  numberColumn('pending', 'Pending'),
  numberColumn('lag', 'Lag'),
  { name: 'last', title: 'Last delivered', render: group => group['last-delivered-id'] },
]

export function ConsumerGroups({ target, keyName, revision }) {
  const [name, setName] = useState()
  const [groups, error] = useLoaded(async () => {
    const [reply] = await runIn(target, [['XINFO', 'GROUPS', keyName]])
    const groups = throwIfError(reply).map(fields).sort((a, b) => b.pending - a.pending)
    setName(old => old ?? groups[0]?.name)
    return groups
  }, [revision])
  if (!groups) return html`<${ErrorMessage} error=${error} />`
  const group = groups.find(group => idOf(group.name) === idOf(name))
  return html`<div class="groups">
    <${NamedRows} label="Consumer groups" title="Group" columns=${GROUP_COLUMNS} rows=${groups}
      selected=${name} onSelect=${setName} />
    ${group &&
    html`<${Group} key=${idOf(name)} target=${target} keyName=${keyName} group=${group} />`}
  </div>`
}
