// The Keys section: finds keys by name, prefix, load or size, and shows the selected key.

import {
  Loading,
  Card,
  ToggleGroup,
  ErrorMessage,
  formatBytes,
  formatCount,
  formatMicros,
  html,
  plural,
  formatSeconds,
  useQuery,
  useEffect,
  useRef,
  useState,
} from './dom.js'
import { NewKey } from './edit.js'
import { runIn } from './routing.js'
import { Coverage, MEASURED_KEYS_MAX, MeasurementCoverage, Scan, useMeasurement } from './scan.js'
import { extensionTypes, fields, parseInfo, isBinary, run, text } from './server.js'
import { KeyTree } from './tree.js'
import { TypeLabel, Value, typeName } from './values.js'

const TYPES = ['string', 'hash', 'list', 'set', 'zset', 'stream']

// Limits of one search: the number of results, the COUNT of a filtered SCAN, and the duration.
const RESULTS_MAX = 100
const SCAN_COUNT = 1000
const SEARCH_MS = 2000

const BIG_KEYS_MAX = 50

const TRACKING_SECONDS = 10

// Returns the URL fragment of a key.
const keyFragment = (db, key) =>
  `#keys/${db}/${isBinary(key) ? `~${encodeURIComponent(key.base64)}` : `=${encodeURIComponent(key)}`}`

function parseKey(part) {
  if (!part) return null
  const [kind, ...rest] = decodeURIComponent(part)
  return kind === '~' ? { base64: rest.join('') } : rest.join('')
}

export const ttlText = millis => (millis === -1 ? 'no expiry' : millis < 0 ? 'expired' : formatSeconds(millis / 1000))

// Returns the type, TTL and memory usage of keys. Omits keys that no longer exist. `runBatch` runs
// the commands where the keys are.
async function describe(runBatch, keys) {
  if (!keys.length) return []
  const replies = await runBatch(
    keys.flatMap(key => [
      ['TYPE', key],
      ['PTTL', key],
      ['MEMORY', 'USAGE', key],
    ]),
  )
  return keys
    .map((key, i) => {
      const [type, ttl, memory] = replies.slice(3 * i, 3 * i + 3)
      // A user may be allowed to list keys but not to read them.
      return {
        key,
        type: type?.error ? undefined : type,
        ttl: ttl?.error ? null : ttl,
        memory: memory?.error ? null : memory,
      }
    })
    .filter(({ type }) => type !== 'none')
}

// Keeps the first row of each key. SCAN can return a key more than once.
function distinct(rows) {
  const known = new Set()
  return rows.filter(({ key }) => !known.has(JSON.stringify(key)) && known.add(JSON.stringify(key)))
}

// A list item for a key. The children are shown after its name.
export function KeyLink({ row, db, selected, children }) {
  const fragment = keyFragment(db, row.key)
  return html`
    <li>
      <a href=${fragment} aria-current=${fragment === selected ? 'true' : null}>
        ${row.type && html`<${TypeLabel} type=${row.type} />`}
        <span class="name">${text(row.key)}</span>
        <span class="side">${children}</span>
      </a>
    </li>`
}

const KeyList = ({ rows, db, selected, side }) => {
  const onKeyDown = event => {
    const by = { ArrowDown: 'nextElementSibling', ArrowUp: 'previousElementSibling' }[event.key]
    const next = by && event.target.closest('li')?.[by]
    if (next) {
      event.preventDefault()
      next.querySelector('a').focus()
    }
  }
  return html`
    <ul class="keys" onKeyDown=${onKeyDown}>
      ${rows.map(
        row => html`
          <${KeyLink} key=${keyFragment(db, row.key)} row=${row} db=${db} selected=${selected}>
            ${side(row)}
          <//>`,
      )}
    </ul>`
}

function Browse({ target, selected, revision, firstPattern = '' }) {
  const [query, setQuery] = useState({ pattern: firstPattern, type: '' })
  const [state, setState] = useState({ rows: [] })
  const latestSearchId = useRef(0)

  // Starts a new search, or continues the previous one.
  const search = async isContinuation => {
    const searchId = ++latestSearchId.current
    const isLatest = () => searchId === latestSearchId.current
    const { pattern, type } = query
    const isPattern = /[*?[\\]/.test(pattern)
    setState(old => ({ ...old, isBusy: true }))
    const scan = isContinuation ? state.scan : await Scan.start(target)
    let rows = isContinuation ? state.rows : []
    if (!isContinuation && pattern && !isPattern) {
      // Look up the exact name first, because a scan may take long to reach it. If this fails, the
      // scan finds the key or reports its shard.
      const runBatch = commands => runIn({ ...target, key: pattern, route: {} }, commands)
      const exact = await describe(runBatch, [pattern]).catch(() => [])
      rows = exact.filter(row => row.type && (!type || row.type === type))
    }
    const count = pattern || type ? SCAN_COUNT : Math.ceil(RESULTS_MAX / (scan.shards.length || 1))
    const options = ['COUNT', count, ...(pattern ? ['MATCH', isPattern ? pattern : `*${pattern}*`] : []), ...(type ? ['TYPE', type] : [])]
    const [wanted, deadline] = [rows.length + RESULTS_MAX, Date.now() + SEARCH_MS]
    do {
      const found = await scan.next(options, describe)
      rows = distinct([...rows, ...found])
    } while (scan.hasMore && rows.length < wanted && Date.now() < deadline && isLatest())
    if (isLatest()) setState({ rows, scan })
  }
  useEffect(() => {
    const timer = setTimeout(search, query.pattern ? 250 : 0)
    return () => (clearTimeout(timer), latestSearchId.current++)
  }, [query, revision])

  const { scan, isBusy } = state
  const isCounted = scan && (state.rows.length > 0 || scan.scannedShards > 0)
  const side = ({ ttl, memory }) => html`${ttl !== null && ttl >= 0 && html`<small>${ttlText(ttl)}</small>`} ${formatBytes(memory ?? NaN)}`
  return html`
    <form class="search" role="search" onSubmit=${event => (event.preventDefault(), search())}>
      <input
        type="search"
        aria-label="Find keys"
        placeholder="Substring or pattern, e.g. user:*"
        value=${query.pattern}
        onInput=${event => setQuery({ ...query, pattern: event.target.value })}
      />
      <select aria-label="Type" value=${query.type} onChange=${event => setQuery({ ...query, type: event.target.value })}>
        <option value="">all types</option>
        ${[...TYPES, ...extensionTypes].map(
          type => html`<option key=${type} value=${type}>${typeName(type)}</option>`,
        )}
      </select>
    </form>
    ${!isBusy && html`<${Coverage} scan=${scan} />`}
    <${KeyList} rows=${state.rows} db=${target.db} selected=${selected} side=${side} />
    <p class="end" role="status">
      ${isBusy ? 'Searching…' : isCounted && `${plural(state.rows.length, 'key')}${scan.extent}`}
      ${!isBusy && scan?.hasMore && html` <button type="button" onClick=${() => search(true)}>Load more</button>`}
    </p>`
}

function keepLargest(result, rows) {
  const all = [...result.rows, ...rows.filter(({ error }) => !error)]
  result.rows = distinct(all.sort((a, b) => b.memory - a.memory)).slice(0, BIG_KEYS_MAX)
}

function BigKeys({ target, selected }) {
  const [state, run] = useMeasurement(target, () => ({ rows: [] }), keepLargest)
  const { scan, result } = state
  const action = !scan ? 'Scan keys' : scan.hasMore ? 'Continue' : 'Scan again'
  const side = row => html`<b>${formatBytes(row.memory)}</b>`
  return html`
    <p class="hint">Measures the memory usage of ${formatCount(MEASURED_KEYS_MAX)} keys at a time and lists the largest.</p>
    <${MeasurementCoverage} ...${state} />
    <${KeyList} rows=${result?.rows ?? []} db=${target.db} selected=${selected} side=${side} />
    <p class="end" role="status">
      ${state.scanned > 0 && `Scanned ${plural(state.scanned, 'key')}${scan.extent}. `}
      ${!state.isBusy && html`<button type="button" onClick=${() => run()}>${action}</button>`}
    </p>`
}

function HotKeys({ target, selected }) {
  const [by, setBy] = useState('by-cpu-time-us')
  const [intervalMs, setIntervalMs] = useState(10_000)
  const [report, error, refresh] = useQuery(
    async () => {
      const reply = await run('HOTKEYS', 'GET')
      const report = reply && fields(reply[0])
      setIntervalMs(report?.['tracking-active'] === 1 ? 1000 : 10_000)
      return report
    },
    intervalMs,
    [intervalMs],
  )
  const [startError, setStartError] = useState(null)
  const startTracking = async () => {
    try {
      await run('HOTKEYS', 'START', 'METRICS', 2, 'CPU', 'NET', 'COUNT', 30, 'DURATION', TRACKING_SECONDS)
      setStartError(null)
    } catch (error) {
      setStartError(error)
    }
    refresh()
  }
  const pairs = report?.[by] ?? []
  const rows = pairs.filter((_, i) => i % 2 === 0).map((key, i) => ({ key, cost: pairs[2 * i + 1] }))
  const total =
    by === 'by-cpu-time-us' ? report?.['all-commands-all-slots-us'] : report?.['net-bytes-all-commands-all-slots']
  const isActive = report?.['tracking-active'] === 1
  return html`
    <${ToggleGroup} label="Metric" options=${[
      ['by-cpu-time-us', 'By CPU time'],
      ['by-net-bytes', 'By traffic'],
    ]} value=${by} onChange=${setBy} />
    ${target.isCluster && html`<p class="hint">Hot keys are tracked on this node only.</p>`}
    <${ErrorMessage} error=${startError ?? error} />
    <${KeyList} rows=${rows} db=${target.db} selected=${selected} side=${row => html`
      <meter min="0" max=${rows[0].cost} value=${row.cost}></meter>
      <b>${total ? `${((100 * row.cost) / total).toFixed(1)} %` : (by === 'by-net-bytes' ? formatBytes : formatMicros)(row.cost)}</b>`} />
    <p class="end" role="status">
      ${isActive && `Tracking for ${formatSeconds(report['collection-duration-ms'] / 1000)} …`}
      ${!isActive && html`<button type="button" onClick=${startTracking}>Track for ${TRACKING_SECONDS} seconds</button>`}
      ${!isActive && report && !rows.length && ' No keys were accessed.'}
    </p>`
}

const LISTS = [
  ['browse', 'All', Browse],
  ['tree', 'Tree', KeyTree],
  ['hot', 'Hot', HotKeys],
  ['big', 'Big', BigKeys],
]

export function Keys({ server, rest }) {
  const [{ list, firstPattern }, setView] = useState({ list: 'browse' })
  const [isCreating, setIsCreating] = useState(false)
  // Counts the keys that were created or deleted here, so that the list is reloaded.
  const [revision, setRevision] = useState(0)
  const reload = () => setRevision(old => old + 1)
  const db = Number(rest[0]) || 0
  const key = parseKey(rest[1])
  const [counts] = useQuery(async () => parseInfo(await run('INFO', 'keyspace')), 5000)
  // Every user may run HELLO, even without permission for INFO.
  const [hello, error] = useQuery(async () => fields(await run('HELLO')), 5000)
  if (!server && !hello) return html`<${Loading} error=${error} />`
  const target = { db, isCluster: server?.isCluster ?? hello.mode === 'cluster', isLfu: server?.isLfu }
  const dbs = Object.entries(counts ?? {}).map(([name, line]) => [Number(name.slice(2)), /keys=(\d+)/.exec(line)?.[1]])
  if (!dbs.some(([number]) => number === db)) dbs.unshift([db, 0])
  const View = LISTS.find(([name]) => name === list)[2]
  return html`
    <div class="bar">
      <h1>Keys</h1>
      <${ToggleGroup} label="Key list" options=${LISTS} value=${list}
        onChange=${list => setView({ list })} />
      ${
        (dbs.length > 1 || db > 0) &&
        html`
        <select aria-label="Database" value=${db} onChange=${event => (location.hash = `keys/${event.target.value}`)}>
          ${dbs.map(([number, keys]) => html`<option key=${number} value=${number}>database ${number}${counts && !target.isCluster && ` · ${formatCount(Number(keys))}`}</option>`)}
        </select>`
      }
      <button type="button" onClick=${() => setIsCreating(true)}>New key</button>
    </div>
    ${isCreating &&
    html`<${NewKey} target=${target} onCreate=${key => ((location.hash = keyFragment(db, key)), reload())} onClose=${() => setIsCreating(false)} />`}
    <div class=${`browser ${key === null ? '' : 'has-value'}`}>
      <${Card}>
        <${View} key=${`${list} ${db}`} target=${target} revision=${revision}
          selected=${key === null ? '' : keyFragment(db, key)} firstPattern=${firstPattern}
          onSearch=${firstPattern => setView({ list: 'browse', firstPattern })} />
      <//>
      ${
        key === null
          ? html`<section class="card placeholder"><p class="empty">Select a key to view its value.</p></section>`
          : html`<${Value} key=${`${keyFragment(db, key)} ${revision}`} keyspace=${target} keyName=${key} onDelete=${reload} back=${`#keys/${db}`} />`
      }
    </div>`
}
