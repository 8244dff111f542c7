// The Keys section: finds keys by name, load or size, and shows the selected key beside the list.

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
import { throwIfError, extensionTypes, fields, parseInfo, isBinary, run, runAll, text } from './server.js'
import { Value } from './values.js'

const TYPES = ['string', 'hash', 'list', 'set', 'zset', 'stream']

// Limits of one search: the number of results, the COUNT of a filtered SCAN, and the duration.
const RESULTS_MAX = 100
const SCAN_COUNT = 1000
const SEARCH_MS = 2000

// The number of keys that one big-key scan measures, and how many of the largest it keeps.
const MEASURED_KEYS_MAX = 20_000
const BIG_KEYS_MAX = 50

const TRACKING_SECONDS = 10

// Runs commands in a database without updating the idle time of the keys.
export async function runIn({ db, isCluster }, commands) {
  const setup = [['CLIENT', 'NO-TOUCH', 'ON'], isCluster ? ['READONLY'] : ['SELECT', db]]
  const replies = await runAll([...setup, ...commands])
  if (!isCluster && db !== 0) throwIfError(replies[1])
  return replies.slice(setup.length)
}

// Returns the URL fragment of a key.
const keyFragment = (db, key) =>
  `#keys/${db}/${isBinary(key) ? `~${encodeURIComponent(key.base64)}` : `=${encodeURIComponent(key)}`}`

function parseKey(part) {
  if (!part) return null
  const [kind, ...rest] = decodeURIComponent(part)
  return kind === '~' ? { base64: rest.join('') } : rest.join('')
}

export const ttlText = millis => (millis === -1 ? 'no expiry' : millis < 0 ? 'expired' : formatSeconds(millis / 1000))

// Returns the type, TTL and memory usage of keys. Omits keys that no longer exist.
async function describe(target, keys) {
  const replies = await runIn(
    target,
    keys.flatMap(key => [
      ['TYPE', key],
      ['PTTL', key],
      ['MEMORY', 'USAGE', key],
    ]),
  )
  return keys
    .map((key, i) => {
      const [type, ttl, memory] = replies.slice(3 * i, 3 * i + 3)
      if (/^MOVED/.test(type?.error)) throwIfError(type)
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
      ${rows.map(row => {
        const fragment = keyFragment(db, row.key)
        return html`
          <li key=${fragment}>
            <a href=${fragment} aria-current=${fragment === selected ? 'true' : null}>
              ${row.type && html`<span class=${`type ${row.type}`}>${row.type}</span>`}
              <span class="name">${text(row.key)}</span>
              <span class="side">${side(row)}</span>
            </a>
          </li>`
      })}
    </ul>`
}

function Browse({ target, selected }) {
  const [query, setQuery] = useState({ pattern: '', type: '' })
  const [state, setState] = useState({ rows: [], cursor: null })
  const latestSearchId = useRef(0)

  // Starts a new search, or continues the previous one from its cursor.
  const search = async isContinuation => {
    const searchId = ++latestSearchId.current
    const { pattern, type } = query
    const isPattern = /[*?[\\]/.test(pattern)
    let rows = isContinuation ? state.rows : []
    let cursor = isContinuation ? state.cursor : '0'
    // The error of the exact lookup, typically MOVED because the key belongs to another node.
    let lookupError = null
    setState(old => ({ ...old, isBusy: true, error: null }))
    try {
      const known = new Set(rows.map(({ key }) => text(key)))
      if (!isContinuation && pattern && !isPattern) {
        // Look up the exact name first, so that the user need not wait for the scan.
        try {
          rows = (await describe(target, [pattern])).filter(row => !type || row.type === type)
          rows.forEach(({ key }) => known.add(text(key)))
        } catch (error) {
          lookupError = error
        }
      }
      const deadline = Date.now() + SEARCH_MS
      const found = []
      do {
        const args = ['SCAN', cursor, 'COUNT', pattern || type ? SCAN_COUNT : RESULTS_MAX]
        if (pattern) args.push('MATCH', isPattern ? pattern : `*${pattern}*`)
        if (type) args.push('TYPE', type)
        const [reply] = await runIn(target, [args])
        const [next, keys] = throwIfError(reply)
        cursor = next
        for (const key of keys) {
          if (!known.has(text(key))) found.push(key)
          known.add(text(key))
        }
      } while (cursor !== '0' && found.length < RESULTS_MAX && Date.now() < deadline && searchId === latestSearchId.current)
      rows = [...rows, ...(await describe(target, found))]
      if (searchId === latestSearchId.current) setState({ rows, cursor, error: lookupError })
    } catch (error) {
      if (searchId === latestSearchId.current) setState(old => ({ ...old, isBusy: false, error }))
    }
  }
  useEffect(() => {
    const timer = setTimeout(search, query.pattern ? 250 : 0)
    return () => clearTimeout(timer)
  }, [query, target.db])

  const hasMore = !state.isBusy && state.cursor !== null && state.cursor !== '0'
  const isCounted = state.rows.length > 0 || (state.cursor !== null && !state.error)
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
        ${[...TYPES, ...extensionTypes].map(type => html`<option key=${type} value=${type}>${type}</option>`)}
      </select>
    </form>
    <${ErrorMessage} error=${state.error} hash=${keyFragment(target.db, query.pattern)} />
    <${KeyList} rows=${state.rows} db=${target.db} selected=${selected} side=${side} />
    <p class="end" role="status">
      ${state.isBusy ? 'Searching…' : isCounted && plural(state.rows.length, 'key')}
      ${hasMore && html` <button type="button" onClick=${() => search(true)}>Load more</button>`}
    </p>`
}

function BigKeys({ target, selected }) {
  const [state, setState] = useState({ rows: [], cursor: '0', scanned: 0 })
  const isUnmounted = useRef(false)
  useEffect(() => () => (isUnmounted.current = true), [])
  const scan = async () => {
    let { rows, cursor, scanned } = state.isDone ? { rows: [], cursor: '0', scanned: 0 } : state
    const limit = scanned + MEASURED_KEYS_MAX
    try {
      do {
        const [reply] = await runIn(target, [['SCAN', cursor, 'COUNT', 500]])
        const [next, keys] = throwIfError(reply)
        const sizes = await runIn(
          target,
          keys.map(key => ['MEMORY', 'USAGE', key]),
        )
        sizes.forEach(throwIfError)
        rows = [...rows, ...keys.map((key, i) => ({ key, memory: sizes[i] ?? 0 }))]
          .sort((a, b) => b.memory - a.memory)
          .slice(0, BIG_KEYS_MAX)
        cursor = next
        scanned += keys.length
        if (isUnmounted.current) return
        setState({ rows, cursor, scanned, isBusy: true })
      } while (cursor !== '0' && scanned < limit)
      const types = await runIn(
        target,
        rows.map(({ key }) => ['TYPE', key]),
      )
      rows = rows.map((row, i) => ({ ...row, type: types[i] }))
      setState({ rows, cursor, scanned, isDone: cursor === '0' })
    } catch (error) {
      setState({ rows, cursor, scanned, error })
    }
  }
  const action = state.scanned === 0 ? 'Scan keys' : state.isDone ? 'Scan again' : 'Continue'
  return html`
    <p class="hint">Measures the memory usage of ${formatCount(MEASURED_KEYS_MAX)} keys at a time and lists the largest.</p>
    <${ErrorMessage} error=${state.error} />
    <${KeyList} rows=${state.rows} db=${target.db} selected=${selected} side=${row => html`<b>${formatBytes(row.memory)}</b>`} />
    <p class="end" role="status">
      ${state.scanned > 0 && `${state.isDone ? 'All ' : ''}${plural(state.scanned, 'key')} scanned. `}
      ${!state.isBusy && html`<button type="button" onClick=${scan}>${action}</button>`}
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
  ['hot', 'Hot', HotKeys],
  ['big', 'Big', BigKeys],
]

export function Keys({ server, rest }) {
  const [list, setList] = useState('browse')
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
      <${ToggleGroup} label="Key list" options=${LISTS} value=${list} onChange=${setList} />
      ${
        (dbs.length > 1 || db > 0) &&
        html`
        <select aria-label="Database" value=${db} onChange=${event => (location.hash = `keys/${event.target.value}`)}>
          ${dbs.map(([number, keys]) => html`<option key=${number} value=${number}>database ${number}${counts && ` · ${formatCount(Number(keys))}`}</option>`)}
        </select>`
      }
    </div>
    <div class=${`browser ${key === null ? '' : 'has-value'}`}>
      <${Card}><${View} key=${`${list} ${db}`} target=${target} selected=${key === null ? '' : keyFragment(db, key)} /><//>
      ${
        key === null
          ? html`<section class="card placeholder"><p class="empty">Select a key to view its value.</p></section>`
          : html`<${Value} key=${location.hash} target=${target} keyName=${key} back=${`#keys/${db}`} />`
      }
    </div>`
}
