// Keys: found by name, by what they cost, or by their size; one of them is shown beside the list.

import {
  Asking,
  Card,
  Choice,
  Trouble,
  bytes,
  count,
  duration,
  html,
  plural,
  span,
  useAnswer,
  useEffect,
  useRef,
  useState,
} from './dom.js'
import { checked, fields, infoOf, isBinary, run, runAll, text } from './server.js'
import { Value } from './values.js'

const TYPES = ['string', 'hash', 'list', 'set', 'zset', 'stream']

// Keys that a search brings at a time, how many names the server looks at in one go, and how long it may take.
const FOUND_MAX = 100
const SCANNED = 1000
const SEARCH_MS = 2000

// Keys that are weighed at a time, and how many of the heaviest are kept.
const WEIGHED_MAX = 20_000
const HEAVY_MAX = 50

const HUNT_SECONDS = 10

// Runs commands in a database without leaving a trace in the keys' idle times.
export async function runIn({ db, isCluster }, commands) {
  const before = [['CLIENT', 'NO-TOUCH', 'ON'], isCluster ? ['READONLY'] : ['SELECT', db]]
  const replies = await runAll([...before, ...commands])
  if (!isCluster && db !== 0) checked(replies[1])
  return replies.slice(before.length)
}

// A key in the address of the page.
const addressOf = (db, key) =>
  `#keys/${db}/${isBinary(key) ? `~${encodeURIComponent(key.base64)}` : `=${encodeURIComponent(key)}`}`

function keyAt(part) {
  if (!part) return null
  const [kind, ...rest] = decodeURIComponent(part)
  return kind === '~' ? { base64: rest.join('') } : rest.join('')
}

export const ttlText = millis => (millis === -1 ? 'stays' : millis < 0 ? 'gone' : span(millis / 1000))

// Type, time to live and bytes of keys, without those that are gone meanwhile.
async function describe(place, keys) {
  const replies = await runIn(
    place,
    keys.flatMap(key => [
      ['TYPE', key],
      ['PTTL', key],
      ['MEMORY', 'USAGE', key],
    ]),
  )
  return keys
    .map((key, at) => {
      const [type, ttl, memory] = replies.slice(3 * at, 3 * at + 3)
      if (/^MOVED/.test(type?.error)) checked(type)
      // Some users may know of keys that they may not read.
      return {
        key,
        type: type?.error ? undefined : type,
        ttl: ttl?.error ? null : ttl,
        memory: memory?.error ? null : memory,
      }
    })
    .filter(({ type }) => type !== 'none')
}

const List = ({ rows, db, chosen, side }) => {
  const move = event => {
    const by = { ArrowDown: 'nextElementSibling', ArrowUp: 'previousElementSibling' }[event.key]
    const next = by && event.target.closest('li')?.[by]
    if (next) {
      event.preventDefault()
      next.querySelector('a').focus()
    }
  }
  return html`
    <ul class="keys" onKeyDown=${move}>
      ${rows.map(row => {
        const address = addressOf(db, row.key)
        return html`
          <li key=${address}>
            <a href=${address} aria-current=${address === chosen ? 'true' : null}>
              ${row.type && html`<span class=${`type ${row.type}`}>${row.type}</span>`}
              <span class="name">${text(row.key)}</span>
              <span class="side">${side(row)}</span>
            </a>
          </li>`
      })}
    </ul>`
}

function Browse({ place, chosen }) {
  const [wish, setWish] = useState({ pattern: '', type: '' })
  const [state, setState] = useState({ rows: [], cursor: null })
  const turn = useRef(0)

  // Begins anew, or goes on where the last search has stopped.
  const search = async goesOn => {
    const mine = ++turn.current
    const { pattern, type } = wish
    const isPattern = /[*?[\\]/.test(pattern)
    let rows = goesOn ? state.rows : []
    let cursor = goesOn ? state.cursor : '0'
    // Other nodes have their own keys.
    let elsewhere = null
    setState(old => ({ ...old, isBusy: true, error: null }))
    try {
      const known = new Set(rows.map(({ key }) => text(key)))
      if (!goesOn && pattern && !isPattern) {
        // Whoever types a whole name need not wait until all others are looked at.
        try {
          rows = (await describe(place, [pattern])).filter(row => !type || row.type === type)
          rows.forEach(({ key }) => known.add(text(key)))
        } catch (error) {
          elsewhere = error
        }
      }
      const until = Date.now() + SEARCH_MS
      const found = []
      do {
        const words = ['SCAN', cursor, 'COUNT', pattern || type ? SCANNED : FOUND_MAX]
        if (pattern) words.push('MATCH', isPattern ? pattern : `*${pattern}*`)
        if (type) words.push('TYPE', type)
        const [reply] = await runIn(place, [words])
        const [next, keys] = checked(reply)
        cursor = next
        for (const key of keys) {
          if (!known.has(text(key))) found.push(key)
          known.add(text(key))
        }
      } while (cursor !== '0' && found.length < FOUND_MAX && Date.now() < until && mine === turn.current)
      rows = [...rows, ...(await describe(place, found))]
      if (mine === turn.current) setState({ rows, cursor, error: elsewhere })
    } catch (error) {
      if (mine === turn.current) setState(old => ({ ...old, isBusy: false, error }))
    }
  }
  useEffect(() => {
    const timer = setTimeout(search, wish.pattern ? 250 : 0)
    return () => clearTimeout(timer)
  }, [wish, place.db])

  const hasMore = !state.isBusy && state.cursor !== null && state.cursor !== '0'
  const isCounted = state.rows.length > 0 || (state.cursor !== null && !state.error)
  const side = ({ ttl, memory }) => html`${ttl !== null && ttl >= 0 && html`<small>${ttlText(ttl)}</small>`} ${bytes(memory ?? NaN)}`
  return html`
    <form class="search" role="search" onSubmit=${event => (event.preventDefault(), search())}>
      <input
        type="search"
        aria-label="Find keys"
        placeholder="Part of a name, or user:*"
        value=${wish.pattern}
        onInput=${event => setWish({ ...wish, pattern: event.target.value })}
      />
      <select aria-label="Type" value=${wish.type} onChange=${event => setWish({ ...wish, type: event.target.value })}>
        <option value="">all types</option>
        ${TYPES.map(type => html`<option key=${type} value=${type}>${type}</option>`)}
      </select>
    </form>
    <${Trouble} error=${state.error} hash=${addressOf(place.db, wish.pattern)} />
    <${List} rows=${state.rows} db=${place.db} chosen=${chosen} side=${side} />
    <p class="end" role="status">
      ${state.isBusy ? 'Looking …' : isCounted && plural(state.rows.length, 'key')}
      ${hasMore && html` <button type="button" onClick=${() => search(true)}>Look further</button>`}
    </p>`
}

function Big({ place, chosen }) {
  const [state, setState] = useState({ rows: [], cursor: '0', seen: 0 })
  const isGone = useRef(false)
  useEffect(() => () => (isGone.current = true), [])
  const weigh = async () => {
    let { rows, cursor, seen } = state
    const most = seen + WEIGHED_MAX
    try {
      do {
        const [reply] = await runIn(place, [['SCAN', cursor, 'COUNT', 500]])
        const [next, keys] = checked(reply)
        const sizes = await runIn(
          place,
          keys.map(key => ['MEMORY', 'USAGE', key]),
        )
        sizes.forEach(checked)
        rows = [...rows, ...keys.map((key, at) => ({ key, memory: sizes[at] ?? 0 }))]
          .sort((a, b) => b.memory - a.memory)
          .slice(0, HEAVY_MAX)
        cursor = next
        seen += keys.length
        if (isGone.current) return
        setState({ rows, cursor, seen, isBusy: true })
      } while (cursor !== '0' && seen < most)
      const types = await runIn(
        place,
        rows.map(({ key }) => ['TYPE', key]),
      )
      rows = rows.map((row, at) => ({ ...row, type: types[at] }))
      setState({ rows, cursor, seen, isDone: cursor === '0' })
    } catch (error) {
      setState({ rows, cursor, seen, error })
    }
  }
  const action = state.seen === 0 ? 'Weigh keys' : state.isDone ? 'Weigh anew' : 'Go on'
  return html`
    <p class="hint">Weighs keys one after the other, ${count(WEIGHED_MAX)} at a time, and keeps the heaviest.</p>
    <${Trouble} error=${state.error} />
    <${List} rows=${state.rows} db=${place.db} chosen=${chosen} side=${row => html`<b>${bytes(row.memory)}</b>`} />
    <p class="end" role="status">
      ${state.seen > 0 && `${state.isDone ? 'All ' : ''}${plural(state.seen, 'key')} weighed. `}
      ${!state.isBusy && html`<button type="button" onClick=${weigh}>${action}</button>`}
    </p>`
}

function Hot({ place, chosen }) {
  const [by, setBy] = useState('by-cpu-time-us')
  const [pause, setPause] = useState(10_000)
  const [report, error, again] = useAnswer(
    async () => {
      const reply = await run('HOTKEYS', 'GET')
      const report = reply && fields(reply[0])
      setPause(report?.['tracking-active'] === 1 ? 1000 : 10_000)
      return report
    },
    pause,
    [pause],
  )
  const [trouble, setTrouble] = useState(null)
  const watch = async () => {
    try {
      await run('HOTKEYS', 'START', 'METRICS', 2, 'CPU', 'NET', 'COUNT', 30, 'DURATION', HUNT_SECONDS)
      setTrouble(null)
    } catch (error) {
      setTrouble(error)
    }
    again()
  }
  const pairs = report?.[by] ?? []
  const rows = pairs.filter((_, at) => at % 2 === 0).map((key, at) => ({ key, cost: pairs[2 * at + 1] }))
  const whole =
    by === 'by-cpu-time-us' ? report?.['all-commands-all-slots-us'] : report?.['net-bytes-all-commands-all-slots']
  const isActive = report?.['tracking-active'] === 1
  return html`
    <${Choice} label="Measure" options=${[
      ['by-cpu-time-us', 'By time'],
      ['by-net-bytes', 'By traffic'],
    ]} value=${by} onChange=${setBy} />
    <${Trouble} error=${trouble ?? error} />
    <${List} rows=${rows} db=${place.db} chosen=${chosen} side=${row => html`
      <meter min="0" max=${rows[0].cost} value=${row.cost}></meter>
      <b>${whole ? `${((100 * row.cost) / whole).toFixed(1)} %` : (by === 'by-net-bytes' ? bytes : duration)(row.cost)}</b>`} />
    <p class="end" role="status">
      ${isActive && `Watching for ${span(report['collection-duration-ms'] / 1000)} …`}
      ${!isActive && html`<button type="button" onClick=${watch}>Watch for ${HUNT_SECONDS} seconds</button>`}
      ${!isActive && report && !rows.length && ' No key was used.'}
    </p>`
}

const LISTS = [
  ['browse', 'All', Browse],
  ['hot', 'Hot', Hot],
  ['big', 'Big', Big],
]

export function Keys({ server, rest }) {
  const [list, setList] = useState('browse')
  const db = Number(rest[0]) || 0
  const key = keyAt(rest[1])
  const [counts] = useAnswer(async () => infoOf(await run('INFO', 'keyspace')), 5000)
  // Every user may call HELLO, also one who is told nothing else of the server.
  const [hello, error] = useAnswer(async () => fields(await run('HELLO')), 5000)
  if (!server && !hello) return html`<${Asking} error=${error} />`
  const place = { db, isCluster: server?.isCluster ?? hello.mode === 'cluster', isLfu: server?.isLfu }
  const dbs = Object.entries(counts ?? {}).map(([name, line]) => [Number(name.slice(2)), /keys=(\d+)/.exec(line)?.[1]])
  if (!dbs.some(([number]) => number === db)) dbs.unshift([db, 0])
  const Shown = LISTS.find(([name]) => name === list)[2]
  return html`
    <div class="bar">
      <h1>Keys</h1>
      <${Choice} label="Which keys" options=${LISTS} value=${list} onChange=${setList} />
      ${
        (dbs.length > 1 || db > 0) &&
        html`
        <select aria-label="Database" value=${db} onChange=${event => (location.hash = `keys/${event.target.value}`)}>
          ${dbs.map(([number, keys]) => html`<option key=${number} value=${number}>database ${number}${counts && ` · ${count(Number(keys))}`}</option>`)}
        </select>`
      }
    </div>
    <div class=${`browser ${key === null ? '' : 'has-value'}`}>
      <${Card}><${Shown} key=${`${list} ${db}`} place=${place} chosen=${key === null ? '' : addressOf(db, key)} /><//>
      ${
        key === null
          ? html`<section class="card nothing"><p class="empty">Choose a key to see what is in it.</p></section>`
          : html`<${Value} key=${location.hash} place=${place} word=${key} back=${`#keys/${db}`} />`
      }
    </div>`
}
