// Shows the value of a key one page at a time, so that a large value is never fetched in full.

import { ToggleGroup, ErrorMessage, formatBytes, html, plural, formatSeconds, useEffect, useRef, useState } from './dom.js'
import { EditDialog, KeyActions, RowActions } from './edit.js'
import { ConsumerGroups } from './groups.js'
import { JsonValue } from './json.js'
import { runIn } from './routing.js'
import { isBinary, toBytes, throwIfError, fields, text } from './server.js'
import { ttlText } from './keys.js'
import { SeriesValue } from './series.js'
import { sketchValue } from './sketch.js'

const PAGE_SIZE = 100
const STRING_PAGE_BYTES = 4096

// Longer strings are truncated until the user expands them.
const PREVIEW_LENGTH_MAX = 300

function BulkString({ value }) {
  const [isOpen, setIsOpen] = useState(false)
  const all = text(value)
  if (all.length <= PREVIEW_LENGTH_MAX || isOpen) return html`<span class="bulk">${all}</span>`
  const more = html`<button type="button" onClick=${() => setIsOpen(true)}>${formatBytes(toBytes(value).length)}</button>`
  return html`<span class="bulk">${all.slice(0, PREVIEW_LENGTH_MAX)}… ${more}</span>`
}

// Returns `[size, shrink]`, where `size` is the number of elements per page. `shrink(error)`
// reduces it if the reply was too long, and returns whether it did.
function usePageSize() {
  const [size, setSize] = useState(PAGE_SIZE)
  const shrink = error => {
    const canShrink = size > 1 && /^TOOLONG/.test(error.message)
    if (canShrink) setSize(Math.ceil(size / 10))
    return canShrink
  }
  return [size, shrink]
}

// Runs `commands` whenever `inputs` change. Returns `[replies, error]`.
function useReplies(target, commands, inputs, shrink) {
  const [state, setState] = useState([])
  useEffect(() => {
    let isCancelled = false
    if (!commands.length) return setState([])
    runIn(target, commands)
      .then(replies => !isCancelled && setState([replies.map(throwIfError)]))
      .catch(error => !isCancelled && setState(shrink?.(error) ? [] : [null, error]))
    return () => (isCancelled = true)
  }, inputs)
  return state
}

const Pagination = ({ from, size, total, onChange }) =>
  total > size &&
  html`<nav class="pages" aria-label="Pages">
    <button type="button" disabled=${from === 0} onClick=${() => onChange(Math.max(from - size, 0))}>Back</button>
    <span>${from.toLocaleString('en')} – ${Math.min(from + size, total).toLocaleString('en')} of ${total.toLocaleString('en')}</span>
    <button type="button" disabled=${from + size >= total} onClick=${() => onChange(from + size)}>Next</button>
    <button type="button" disabled=${from + size >= total} onClick=${() => onChange(Math.floor((total - 1) / size) * size)}>End</button>
  </nav>`

// If `actions` is given, it returns the buttons for the row with an index.
const Rows = ({ label = 'Elements', head, rows, actions }) => html`
  <div class="scroll" tabindex="0" role="region" aria-label=${label}>
    <table class="elements">
      <thead><tr>${head.map(title => html`<th key=${title} scope="col">${title}</th>`)}${actions && html`<td></td>`}</tr></thead>
      <tbody>
        ${rows.map(
          (row, at) => html`<tr key=${at}>
            ${row.map((cell, column) => html`<td key=${column} class=${column === row.length - 1 ? 'last' : ''}>${cell}</td>`)}
            ${actions && html`<td class="buttons">${actions(at)}</td>`}
          </tr>`,
        )}
      </tbody>
    </table>
  </div>`

// Decodes a slice of a string as UTF-8, or returns null if it is not text. Ignores partial
// characters at either end.
function decodeText(part) {
  let [first, last] = [0, part.length]
  while (first < 3 && (part[first] & 0xc0) === 0x80) first++
  for (let back = 1; back <= Math.min(3, part.length); back++) {
    const byte = part[last - back]
    if (byte >= 0xc0) {
      const length = byte >= 0xf0 ? 4 : byte >= 0xe0 ? 3 : 2
      if (length > back) last -= back
      break
    }
    if (byte < 0x80) break
  }
  try {
    const chars = new TextDecoder('utf-8', { fatal: true }).decode(part.subarray(first, last))
    return /[\x00-\x08\x0e-\x1f]/.test(chars) ? null : chars
  } catch {
    return null
  }
}

function hexDump(part, offset) {
  const lines = []
  for (let at = 0; at < part.length; at += 16) {
    const line = [...part.subarray(at, at + 16)]
    const hex = line.map(byte => byte.toString(16).padStart(2, '0')).join(' ')
    const chars = line.map(byte => (byte >= 32 && byte < 127 ? String.fromCharCode(byte) : '·')).join('')
    lines.push(`${(offset + at).toString(16).padStart(8, '0')}  ${hex.padEnd(47)}  ${chars}`)
  }
  return lines.join('\n')
}

function formatJson(chars) {
  // JSON.parse would round long numbers, such as 64-bit IDs.
  if (/[:,[]\s*-?[\d.]{16}/.test(chars)) return null
  try {
    const value = JSON.parse(chars)
    return typeof value === 'object' && value !== null ? JSON.stringify(value, null, 2) : null
  } catch {
    return null
  }
}

function StringValue({ target, keyName, total, revision }) {
  const [from, setFrom] = useState(0)
  const [selected, setSelected] = useState(null)
  const [replies, error] = useReplies(target, [['GETRANGE', keyName, from, from + STRING_PAGE_BYTES - 1]], [from, revision])
  const part = toBytes(replies?.[0] ?? '')
  const isHyperLogLog = from === 0 && String.fromCharCode(...part.subarray(0, 4)) === 'HYLL'
  const [cardinality] = useReplies(target, isHyperLogLog ? [['PFCOUNT', keyName]] : [], [isHyperLogLog, revision])
  if (!replies) return html`<${ErrorMessage} error=${error} />`
  const chars = decodeText(part)
  const json = chars !== null && total <= STRING_PAGE_BYTES ? formatJson(chars) : null
  const views = [chars !== null && ['text', 'Text'], json && ['json', 'JSON'], ['hex', 'Bytes']].filter(Boolean)
  const view = views.some(([name]) => name === selected) ? selected : json ? 'json' : views[0][0]
  return html`
    ${cardinality?.length > 0 &&
    html`<p>A HyperLogLog with about <b>${cardinality[0].toLocaleString('en')}</b> distinct elements.</p>`}
    ${views.length > 1 && html`<${ToggleGroup} label="Format" options=${views} value=${view} onChange=${setSelected} />`}
    <pre class="scroll" tabindex="0">${view === 'hex' ? hexDump(part, from) : view === 'json' ? json : chars}</pre>
    <${Pagination} from=${from} size=${STRING_PAGE_BYTES} total=${total} onChange=${setFrom} />`
}

function ListValue({ target, keyName, total, revision, onEdit }) {
  const [from, setFrom] = useState(0)
  const [size, shrink] = usePageSize()
  const [replies, error] = useReplies(target, [['LRANGE', keyName, from, from + size - 1]], [from, size, revision], shrink)
  if (!replies) return html`<${ErrorMessage} error=${error} />`
  return html`
    <${Rows}
      head=${['Index', 'Element']}
      rows=${replies[0].map((element, at) => [from + at, html`<${BulkString} value=${element} />`])}
      actions=${at => html`<${RowActions} type="list" element=${{ index: from + at, value: replies[0][at] }} onEdit=${onEdit} />`}
    />
    <${Pagination} from=${from} size=${size} total=${total} onChange=${setFrom} />`
}

function SortedSetValue({ target, keyName, total, revision, onEdit }) {
  const [from, setFrom] = useState(0)
  const [order, setOrder] = useState('up')
  const [size, shrink] = usePageSize()
  const command = ['ZRANGE', keyName, from, from + size - 1, ...(order === 'down' ? ['REV'] : []), 'WITHSCORES']
  const [replies, error] = useReplies(target, [command], [from, size, order, revision], shrink)
  if (!replies) return html`<${ErrorMessage} error=${error} />`
  const changeOrder = order => (setOrder(order), setFrom(0))
  return html`
    <${ToggleGroup} label="Order" options=${[
      ['up', 'Lowest first'],
      ['down', 'Highest first'],
    ]} value=${order} onChange=${changeOrder} />
    <${Rows}
      head=${['Rank', 'Score', 'Member']}
      rows=${replies[0].map(([member, score], at) => [from + at, score, html`<${BulkString} value=${member} />`])}
      actions=${at => html`<${RowActions} type="zset" element=${{ member: replies[0][at][0], score: String(replies[0][at][1]) }} onEdit=${onEdit} />`}
    />
    <${Pagination} from=${from} size=${size} total=${total} onChange=${setFrom} />`
}

// Shows a hash or set. They are unordered, so more elements are scanned on demand. `toRows`
// converts a batch of scanned elements to table rows, each `{element, cells}`.
function ScannedValue({ target, keyName, total, revision, onEdit, type, name, head, toRows }) {
  const [pattern, setPattern] = useState('')
  const [state, setState] = useState({ rows: [], cursor: '0' })
  const [size, shrink] = usePageSize()
  const scan = async ({ rows, cursor }, isCancelled) => {
    const wanted = rows.length + size
    const deadline = Date.now() + 2000
    const match = pattern ? ['MATCH', /[*?[\\]/.test(pattern) ? pattern : `*${pattern}*`] : []
    try {
      do {
        const [reply] = await runIn(target, [[name, keyName, cursor, 'COUNT', size, ...match]])
        const [next, part] = throwIfError(reply)
        cursor = next
        rows = [...rows, ...(await toRows(part))]
      } while (cursor !== '0' && rows.length < wanted && Date.now() < deadline)
      if (!isCancelled()) setState({ rows, cursor })
    } catch (error) {
      if (!isCancelled() && !shrink(error)) setState(old => ({ ...old, error }))
    }
  }
  useEffect(() => {
    let isCancelled = false
    scan({ rows: [], cursor: '0' }, () => isCancelled)
    return () => (isCancelled = true)
  }, [pattern, size, revision])
  return html`
    ${total > size &&
    html`<input
      type="search"
      aria-label="Find elements"
      placeholder="Find"
      value=${pattern}
      onInput=${event => setPattern(event.target.value)}
    />`}
    <${ErrorMessage} error=${state.error} />
    <${Rows}
      head=${head}
      rows=${state.rows.map(({ cells }) => cells)}
      actions=${at => html`<${RowActions} type=${type} element=${state.rows[at].element} onEdit=${onEdit} />`}
    />
    ${state.cursor !== '0' &&
    html`<nav class="pages" aria-label="Pages">
      <span>${state.rows.length.toLocaleString('en')} of ${total.toLocaleString('en')}</span>
      <button type="button" onClick=${() => scan(state, () => false)}>More</button>
    </nav>`}`
}

// `starts` holds the first index of each page so far. Indexes are strings, because they have 64 bits.
function ArrayValue({ target, keyName, revision }) {
  const [starts, setStarts] = useState(['0'])
  const [size, shrink] = usePageSize()
  const command = ['ARSCAN', keyName, starts.at(-1), '18446744073709551614', 'LIMIT', size + 1]
  const [replies, error] = useReplies(target, [command], [starts, size, revision], shrink)
  if (!replies) return html`<${ErrorMessage} error=${error} />`
  const rows = replies[0].map(([index, element]) => [typeof index === 'number' ? String(index) : text(index), element])
  return html`
    <${Rows}
      head=${['Index', 'Element']}
      rows=${rows.slice(0, size).map(([index, element]) => [index, html`<${BulkString} value=${element} />`])}
    />
    ${(starts.length > 1 || rows.length > size) &&
    html`<nav class="pages" aria-label="Pages">
      <button type="button" disabled=${starts.length === 1} onClick=${() => setStarts(starts.slice(0, -1))}>Back</button>
      <button type="button" disabled=${rows.length <= size} onClick=${() => setStarts([...starts, rows[size][0]])}>Next</button>
    </nav>`}`
}

function HashValue(props) {
  const toRows = async part => {
    const names = part.filter((_, at) => at % 2 === 0)
    if (!names.length) return []
    // Each field can have its own TTL.
    const [ttls] = await runIn(props.target, [['HPTTL', props.keyName, 'FIELDS', names.length, ...names]])
    return names.map((name, at) => {
      const ttl = ttls?.[at] >= 0 && html`<span class="chip">expires in ${ttlText(ttls[at])}</span>`
      const value = part[2 * at + 1]
      return { element: { field: name, value }, cells: [html`<${BulkString} value=${name} />`, html`<${BulkString} value=${value} /> ${ttl}`] }
    })
  }
  return html`<${ScannedValue} ...${props} type="hash" name="HSCAN" head=${['Field', 'Value']} toRows=${toRows} />`
}

function SetValue(props) {
  const toRows = part => part.map(member => ({ element: { member }, cells: [html`<${BulkString} value=${member} />`] }))
  return html`<${ScannedValue} ...${props} type="set" name="SSCAN" head=${['Member']} toRows=${toRows} />`
}

export const EntryId = ({ id }) =>
  html`<time title=${new Date(Number(id.split('-')[0])).toLocaleString('en-GB')}>${id}</time>`

// `items` alternates between the fields and the values of a stream entry.
export const EntryFields = ({ items }) => html`
  <dl class="entry">
    ${items.map((item, at) =>
      at % 2
        ? html`<dd key=${at}><${BulkString} value=${item} /></dd>`
        : html`<dt key=${at}>${text(item)}</dt>`,
    )}
  </dl>`

function StreamEntries({ target, keyName, revision, onEdit }) {
  // The start IDs of the pages visited so far, from newest to oldest.
  const [starts, setStarts] = useState(['+'])
  const [size, shrink] = usePageSize()
  const command = ['XREVRANGE', keyName, starts.at(-1), '-', 'COUNT', size]
  const [replies, error] = useReplies(target, [command], [starts, size, revision], shrink)
  if (!replies) return html`<${ErrorMessage} error=${error} />`
  const [entries] = replies
  const cells = ([id, items]) => [
    html`<${EntryId} id=${id} />`,
    html`<${EntryFields} items=${items} />`,
  ]
  return html`
    <${Rows}
      head=${['ID', 'Fields']}
      rows=${entries.map(cells)}
      actions=${at => html`<${RowActions} type="stream" element=${{ id: entries[at][0] }} onEdit=${onEdit} />`}
    />
    <nav class="pages" aria-label="Pages">
      <button type="button" disabled=${starts.length === 1} onClick=${() => setStarts(starts.slice(0, -1))}>Newer</button>
      <button type="button" disabled=${entries.length < size} onClick=${() => setStarts([...starts, `(${entries.at(-1)[0]}`])}>Older</button>
    </nav>`
}

const STREAM_VIEWS = [
  ['entries', 'Entries'],
  ['groups', 'Consumer groups'],
]

function StreamValue(props) {
  const [view, setView] = useState('entries')
  return html`
    <${ToggleGroup} label="View" options=${STREAM_VIEWS} value=${view} onChange=${setView} />
    <${view === 'groups' ? ConsumerGroups : StreamEntries} ...${props} />`
}

// Returns the bound that starts a lexicographic range after `name`.
const exclusiveBound = name => (isBinary(name) ? { base64: btoa(`(${atob(name.base64)}`) } : `(${name}`)

function VectorSetValue({ target, keyName, revision }) {
  // The start bounds of the pages visited so far.
  const [starts, setStarts] = useState(['-'])
  const [size, shrink] = usePageSize()
  const commands = [
    ['VINFO', keyName],
    ['VRANGE', keyName, starts.at(-1), '+', size],
  ]
  const [replies, error] = useReplies(target, commands, [starts, size, revision], shrink)
  const names = replies?.[1] ?? []
  const [attributes, attributeError] = useReplies(target, names.map(name => ['VGETATTR', keyName, name]), [replies], shrink)
  if (!replies?.[0]) return html`<${ErrorMessage} error=${error} />`
  const info = fields(replies[0])
  const cells = (name, at) => [html`<${BulkString} value=${name} />`, attributes?.[at] && html`<${BulkString} value=${attributes[at]} />`]
  const next = () => setStarts([...starts, exclusiveBound(names.at(-1))])
  return html`
    <${Rows}
      label="Settings"
      head=${['Dimensions', 'Quantization', 'M', 'Layers']}
      rows=${[[info['vector-dim'], text(info['quant-type']), info['hnsw-m'], info['max-level'] + 1]]}
    />
    <${ErrorMessage} error=${attributeError} />
    <${Rows} head=${['Element', 'Attribute']} rows=${names.map(cells)} />
    <nav class="pages" aria-label="Pages">
      <button type="button" disabled=${starts.length === 1} onClick=${() => setStarts(starts.slice(0, -1))}>Back</button>
      <button type="button" disabled=${names.length < size} onClick=${next}>Next</button>
    </nav>`
}

// For each reply of TYPE: the name to show, the component that shows the value, the length command
// and the unit of the length.
const TYPES = {
  string: ['string', StringValue, 'STRLEN', 'byte'],
  hash: ['hash', HashValue, 'HLEN', 'field'],
  list: ['list', ListValue, 'LLEN', 'element'],
  set: ['set', SetValue, 'SCARD', 'member'],
  zset: ['sorted set', SortedSetValue, 'ZCARD', 'member'],
  stream: ['stream', StreamValue, 'XLEN', 'entry'],
  array: ['array', ArrayValue, 'ARCOUNT', 'element'],
  vectorset: ['vector set', VectorSetValue, 'VCARD', 'element'],
  'ReJSON-RL': ['JSON', JsonValue],
  'TSDB-TYPE': ['time series', SeriesValue],
  'MBbloom--': ['Bloom filter', sketchValue('BF')],
  MBbloomCF: ['cuckoo filter', sketchValue('CF')],
  'CMSk-TYPE': ['count-min sketch', sketchValue('CMS')],
  'TopK-TYPE': ['Top-K', sketchValue('TOPK')],
  'TDIS-TYPE': ['t-digest', sketchValue('TDIGEST')],
  trietype0: ['suggestions', sketchValue('FT'), 'FT.SUGLEN', 'string'],
}

export const typeName = type => TYPES[type]?.[0] ?? type

// The tooltip has the name that commands use.
export const TypeLabel = ({ type }) =>
  html`<span class=${`type ${type}`} title=${type}>${typeName(type)}</span>`

export function Value({ keyspace, keyName, back, onDelete }) {
  const target = { ...keyspace, key: keyName, route: useRef({}).current }
  // The open dialog, as `{action, element}`.
  const [edit, setEdit] = useState(null)
  const [revision, setRevision] = useState(0)
  const [state, setState] = useState({})
  useEffect(() => {
    let isCancelled = false
    const load = async () => {
      const [type, ttl, encoding, memory, usage] = await runIn(target, [
        ['TYPE', keyName],
        ['PTTL', keyName],
        ['OBJECT', 'ENCODING', keyName],
        ['MEMORY', 'USAGE', keyName],
        ['OBJECT', target.isLfu ? 'FREQ' : 'IDLETIME', keyName],
      ])
      const [, , command] = TYPES[throwIfError(type)] ?? []
      const total = command ? throwIfError((await runIn(target, [[command, keyName]]))[0]) : 0
      return { type, ttl, encoding, memory, usage, total, node: target.route.last }
    }
    load()
      .then(meta => !isCancelled && setState({ meta }))
      .catch(error => !isCancelled && setState(old => ({ ...old, error })))
    return () => (isCancelled = true)
  }, [revision])
  const { meta, error } = state
  const onError = error => setState({ meta, error })
  const [, View, , unit] = TYPES[meta?.type] ?? []
  const length = unit && plural(meta.total, unit, unit === 'entry' ? 'entries' : undefined)
  const stat = (name, value) =>
    value?.error === undefined &&
    value !== null &&
    value !== undefined &&
    html`<div><dt>${name}</dt><dd>${value}</dd></div>`
  return html`
    <section class="card value" aria-label="Value">
      <header>
        <a class="back" href=${back}>Back</a>
        <h2><code>${text(keyName)}</code></h2>
        <button type="button" onClick=${() => setRevision(revision + 1)}>Refresh</button>
      </header>
      <${ErrorMessage} error=${error} />
      ${meta?.type === 'none' && html`<p class="empty">The key does not exist.</p>`}
      ${
        meta &&
        meta.type !== 'none' &&
        html`
        <dl class="stats small">
          ${stat('Type', html`<${TypeLabel} type=${meta.type} />`)}
          ${unit && stat('Length', length)}
          ${stat('Expires', meta.ttl?.error ? meta.ttl : meta.ttl >= 0 ? `in ${ttlText(meta.ttl)}` : 'never')}
          ${stat('Memory', meta.memory?.error ? meta.memory : formatBytes(meta.memory))}
          ${stat('Encoding', meta.encoding)}
          ${target.isLfu ? stat('Frequency', meta.usage) : stat('Idle', meta.usage?.error ? meta.usage : formatSeconds(meta.usage))}
          ${target.isCluster && stat('Node', meta.node?.address ?? 'this node')}
        </dl>
        ${View && html`<${View} target=${target} keyName=${keyName} total=${meta.total}
          revision=${revision} onEdit=${setEdit} onError=${onError} />`}
        ${!View && html`<p class="empty">The dashboard cannot display values of type ${meta.type}.</p>`}
        <${KeyActions} target=${target} keyName=${keyName} meta=${meta} onEdit=${setEdit}
          onError=${onError} />`
      }
      ${edit &&
      html`<${EditDialog} ...${edit} target=${target} keyName=${keyName} meta=${meta} length=${length} onDelete=${onDelete}
        onClose=${() => (setEdit(null), setRevision(revision + 1))} />`}
    </section>`
}
