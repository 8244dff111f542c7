// What is in a key, page by page: nothing is fetched whole, however long it is.

import { Choice, Dialog, Trouble, bytes, html, plural, span, useEffect, useState } from './dom.js'
import { bytesOf, checked, fields, text } from './server.js'
import { runIn, ttlText } from './keys.js'

const PAGE = 100
const STRING_PAGE = 4096

// Longer texts are cut until somebody wants to see them.
const SHOWN_MAX = 300

function Word({ word }) {
  const [isOpen, setIsOpen] = useState(false)
  const all = text(word)
  if (all.length <= SHOWN_MAX || isOpen) return html`<span class="word">${all}</span>`
  const more = html`<button type="button" onClick=${() => setIsOpen(true)}>${bytes(bytesOf(word).length)}</button>`
  return html`<span class="word">${all.slice(0, SHOWN_MAX)}… ${more}</span>`
}

// How many elements a page has: `[size, shrink]`. `shrink(error)` makes them fewer if that may help, and says so.
function usePageSize() {
  const [size, setSize] = useState(PAGE)
  const shrink = error => {
    const helps = size > 1 && /^TOOLONG/.test(error.message)
    if (helps) setSize(Math.ceil(size / 10))
    return helps
  }
  return [size, shrink]
}

// Asks for the parts that `commands` names whenever `inputs` change: `[replies, error]`.
function useParts(place, commands, inputs, shrink) {
  const [state, setState] = useState([])
  useEffect(() => {
    let isOver = false
    if (!commands.length) return setState([])
    runIn(place, commands)
      .then(replies => !isOver && setState([replies.map(checked)]))
      .catch(error => !isOver && setState(shrink?.(error) ? [] : [null, error]))
    return () => (isOver = true)
  }, inputs)
  return state
}

const Pages = ({ from, size, total, onChange }) =>
  total > size &&
  html`<nav class="pages" aria-label="Pages">
    <button type="button" disabled=${from === 0} onClick=${() => onChange(Math.max(from - size, 0))}>Back</button>
    <span>${from.toLocaleString('en')} – ${Math.min(from + size, total).toLocaleString('en')} of ${total.toLocaleString('en')}</span>
    <button type="button" disabled=${from + size >= total} onClick=${() => onChange(from + size)}>Next</button>
    <button type="button" disabled=${from + size >= total} onClick=${() => onChange(Math.floor((total - 1) / size) * size)}>End</button>
  </nav>`

const Rows = ({ label = 'Elements', head, rows }) => html`
  <div class="scroll" tabindex="0" role="region" aria-label=${label}>
    <table class="elements">
      <thead><tr>${head.map(title => html`<th key=${title} scope="col">${title}</th>`)}</tr></thead>
      <tbody>${rows.map((row, at) => html`<tr key=${at}>${row.map((cell, column) => html`<td key=${column}>${cell}</td>`)}</tr>`)}</tbody>
    </table>
  </div>`

// A part of a string as text, or nothing if it is none. Characters may be cut at both ends.
function decoded(part) {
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

function parsed(chars) {
  try {
    const value = JSON.parse(chars)
    return typeof value === 'object' && value !== null ? JSON.stringify(value, null, 2) : null
  } catch {
    return null
  }
}

function StringValue({ place, word, total, again }) {
  const [from, setFrom] = useState(0)
  const [chosen, setChosen] = useState(null)
  const [replies, error] = useParts(place, [['GETRANGE', word, from, from + STRING_PAGE - 1]], [from, again])
  const part = bytesOf(replies?.[0] ?? '')
  const isSketch = from === 0 && String.fromCharCode(...part.subarray(0, 4)) === 'HYLL'
  const [sketch] = useParts(place, isSketch ? [['PFCOUNT', word]] : [], [isSketch, again])
  if (!replies) return html`<${Trouble} error=${error} />`
  const chars = decoded(part)
  const json = chars !== null && total <= STRING_PAGE ? parsed(chars) : null
  const views = [chars !== null && ['text', 'Text'], json && ['json', 'JSON'], ['hex', 'Bytes']].filter(Boolean)
  const view = views.some(([name]) => name === chosen) ? chosen : json ? 'json' : views[0][0]
  return html`
    ${sketch?.length > 0 &&
    html`<p>A HyperLogLog that has counted about <b>${sketch[0].toLocaleString('en')}</b> different elements.</p>`}
    ${views.length > 1 && html`<${Choice} label="Shown as" options=${views} value=${view} onChange=${setChosen} />`}
    <pre class="scroll" tabindex="0">${view === 'hex' ? hexDump(part, from) : view === 'json' ? json : chars}</pre>
    <${Pages} from=${from} size=${STRING_PAGE} total=${total} onChange=${setFrom} />`
}

function ListValue({ place, word, total, again }) {
  const [from, setFrom] = useState(0)
  const [size, shrink] = usePageSize()
  const [replies, error] = useParts(place, [['LRANGE', word, from, from + size - 1]], [from, size, again], shrink)
  if (!replies) return html`<${Trouble} error=${error} />`
  return html`
    <${Rows} head=${['Index', 'Element']} rows=${replies[0].map((element, at) => [from + at, html`<${Word} word=${element} />`])} />
    <${Pages} from=${from} size=${size} total=${total} onChange=${setFrom} />`
}

function SortedSetValue({ place, word, total, again }) {
  const [from, setFrom] = useState(0)
  const [order, setOrder] = useState('up')
  const [size, shrink] = usePageSize()
  const command = ['ZRANGE', word, from, from + size - 1, ...(order === 'down' ? ['REV'] : []), 'WITHSCORES']
  const [replies, error] = useParts(place, [command], [from, size, order, again], shrink)
  if (!replies) return html`<${Trouble} error=${error} />`
  const turn = order => (setOrder(order), setFrom(0))
  return html`
    <${Choice} label="Order" options=${[
      ['up', 'Lowest first'],
      ['down', 'Highest first'],
    ]} value=${order} onChange=${turn} />
    <${Rows}
      head=${['Rank', 'Score', 'Member']}
      rows=${replies[0].map(([member, score], at) => [from + at, score, html`<${Word} word=${member} />`])}
    />
    <${Pages} from=${from} size=${size} total=${total} onChange=${setFrom} />`
}

// Hashes and sets have no order: what a scan brings is shown as far as somebody wants to see it. `rowsOf` makes rows of it.
function Scanned({ place, word, total, again, name, head, rowsOf }) {
  const [pattern, setPattern] = useState('')
  const [state, setState] = useState({ rows: [], cursor: '0' })
  const [size, shrink] = usePageSize()
  const go = async ({ rows, cursor }, isOver) => {
    const wanted = rows.length + size
    const until = Date.now() + 2000
    const match = pattern ? ['MATCH', /[*?[\\]/.test(pattern) ? pattern : `*${pattern}*`] : []
    try {
      do {
        const [reply] = await runIn(place, [[name, word, cursor, 'COUNT', size, ...match]])
        const [next, part] = checked(reply)
        cursor = next
        rows = [...rows, ...(await rowsOf(part))]
      } while (cursor !== '0' && rows.length < wanted && Date.now() < until)
      if (!isOver()) setState({ rows, cursor })
    } catch (error) {
      if (!isOver() && !shrink(error)) setState(old => ({ ...old, error }))
    }
  }
  useEffect(() => {
    let isOver = false
    go({ rows: [], cursor: '0' }, () => isOver)
    return () => (isOver = true)
  }, [pattern, size, again])
  return html`
    ${total > size &&
    html`<input
      type="search"
      aria-label="Find elements"
      placeholder="Find"
      value=${pattern}
      onInput=${event => setPattern(event.target.value)}
    />`}
    <${Trouble} error=${state.error} />
    <${Rows} head=${head} rows=${state.rows} />
    ${state.cursor !== '0' &&
    html`<nav class="pages" aria-label="Pages">
      <span>${state.rows.length.toLocaleString('en')} of ${total.toLocaleString('en')}</span>
      <button type="button" onClick=${() => go(state, () => false)}>More</button>
    </nav>`}`
}

function HashValue(props) {
  const rowsOf = async part => {
    const names = part.filter((_, at) => at % 2 === 0)
    if (!names.length) return []
    // Fields may expire on their own.
    const [ttls] = await runIn(props.place, [['HPTTL', props.word, 'FIELDS', names.length, ...names]])
    return names.map((name, at) => {
      const ttl = ttls?.[at] >= 0 && html`<span class="chip">expires in ${ttlText(ttls[at])}</span>`
      return [html`<${Word} word=${name} />`, html`<${Word} word=${part[2 * at + 1]} /> ${ttl}`]
    })
  }
  return html`<${Scanned} ...${props} name="HSCAN" head=${['Field', 'Value']} rowsOf=${rowsOf} />`
}

const SetValue = props =>
  html`<${Scanned} ...${props} name="SSCAN" head=${['Member']} rowsOf=${part => part.map(member => [html`<${Word} word=${member} />`])} />`

function StreamValue({ place, word, again }) {
  // The ids that pages begin with, the newest first.
  const [starts, setStarts] = useState(['+'])
  const [size, shrink] = usePageSize()
  const [replies, error] = useParts(
    place,
    [
      ['XREVRANGE', word, starts.at(-1), '-', 'COUNT', size],
      ['XINFO', 'GROUPS', word],
    ],
    [starts, size, again],
    shrink,
  )
  if (!replies) return html`<${Trouble} error=${error} />`
  const [entries, groups] = replies
  const cells = ([id, words]) => [
    html`<time title=${new Date(Number(id.split('-')[0])).toLocaleString('en-GB')}>${id}</time>`,
    html`<dl class="entry">
      ${words.map((word, at) => (at % 2 ? html`<dd key=${at}><${Word} word=${word} /></dd>` : html`<dt key=${at}>${text(word)}</dt>`))}
    </dl>`,
  ]
  return html`
    ${groups.length > 0 &&
    html`<${Rows}
      label="Groups"
      head=${['Group', 'Consumers', 'Pending', 'Last delivered', 'Behind by']}
      rows=${groups.map(fields).map(one => [text(one.name), one.consumers, one.pending, one['last-delivered-id'], one.lag ?? '?'])}
    />`}
    <${Rows} head=${['Id', 'Fields']} rows=${entries.map(cells)} />
    <nav class="pages" aria-label="Pages">
      <button type="button" disabled=${starts.length === 1} onClick=${() => setStarts(starts.slice(0, -1))}>Newer</button>
      <button type="button" disabled=${entries.length < size} onClick=${() => setStarts([...starts, `(${entries.at(-1)[0]}`])}>Older</button>
    </nav>`
}

// What can be done with a key. Whether the user may is for the server to say.
function Changes({ place, word, facts, again }) {
  const [open, setOpen] = useState(null)
  const [old, setOld] = useState('')
  const name = text(word)
  const change = async (...command) => {
    const [reply] = await runIn(place, [command])
    return checked(reply)
  }
  const edit = async () => {
    const part = decoded(bytesOf(await change('GETRANGE', word, 0, STRING_PAGE - 1)))
    setOld(part ?? '')
    setOpen(part === null ? 'binary' : 'value')
  }
  const dialogs = {
    delete: {
      title: `Delete ${name}?`,
      text: `${plural(facts.total, TYPES[facts.type][1], TYPES[facts.type][1] === 'entry' ? 'entries' : undefined)} will be gone for good.`,
      button: 'Delete',
      isDanger: true,
      act: () => change('UNLINK', word),
    },
    expiry: {
      title: `When does ${name} expire?`,
      text: 'Seconds from now. Without a number it stays.',
      field: html`<input name="value" type="number" min="1" aria-label="Seconds" value=${facts.ttl > 0 ? Math.ceil(facts.ttl / 1000) : ''} />`,
      button: 'Set',
      act: seconds => (seconds ? change('EXPIRE', word, seconds) : change('PERSIST', word)),
    },
    value: {
      title: name,
      text: 'It is written only if nobody has changed it meanwhile, and keeps its expiry.',
      field: html`<textarea name="value" aria-label="Value">${old}</textarea>`,
      button: 'Write',
      act: async value => {
        if ((await change('SET', word, value, 'IFEQ', old, 'KEEPTTL')) === null)
          throw new Error('Somebody else has changed it. Nothing was written.')
      },
    },
    binary: {
      title: name,
      text: 'These are bytes and no text: they cannot be edited here.',
      button: 'Well',
      act: () => {},
    },
  }
  return html`
    <p class="changes">
      ${facts.type === 'string' && facts.total <= STRING_PAGE && html`<button type="button" onClick=${edit}>Edit</button>`}
      <button type="button" onClick=${() => setOpen('expiry')}>Expiry</button>
      <button type="button" onClick=${() => setOpen('delete')}>Delete</button>
    </p>
    ${open && html`<${Dialog} key=${open} ...${dialogs[open]} onClose=${() => (setOpen(null), again())} />`}`
}

// How each type is counted and shown.
const TYPES = {
  string: ['STRLEN', 'byte', StringValue],
  list: ['LLEN', 'element', ListValue],
  hash: ['HLEN', 'field', HashValue],
  set: ['SCARD', 'member', SetValue],
  zset: ['ZCARD', 'member', SortedSetValue],
  stream: ['XLEN', 'entry', StreamValue],
}

export function Value({ place, word, back }) {
  const [again, setAgain] = useState(0)
  const [state, setState] = useState({})
  useEffect(() => {
    let isOver = false
    const ask = async () => {
      const [type, ttl, encoding, memory, use] = await runIn(place, [
        ['TYPE', word],
        ['PTTL', word],
        ['OBJECT', 'ENCODING', word],
        ['MEMORY', 'USAGE', word],
        ['OBJECT', place.isLfu ? 'FREQ' : 'IDLETIME', word],
      ])
      const known = TYPES[checked(type)]
      const total = known ? checked((await runIn(place, [[known[0], word]]))[0]) : 0
      return { type, ttl, encoding, memory, use, total }
    }
    ask()
      .then(facts => !isOver && setState({ facts }))
      .catch(error => !isOver && setState(old => ({ ...old, error })))
    return () => (isOver = true)
  }, [again])
  const { facts, error } = state
  const [, unit, Shown] = TYPES[facts?.type] ?? []
  const fact = (name, value) =>
    value?.error === undefined &&
    value !== null &&
    value !== undefined &&
    html`<div><dt>${name}</dt><dd>${value}</dd></div>`
  return html`
    <section class="card value" aria-label="Value">
      <header>
        <a class="back" href=${back}>Back</a>
        <h2><code>${text(word)}</code></h2>
        <button type="button" onClick=${() => setAgain(again + 1)}>Read again</button>
      </header>
      <${Trouble} error=${error} />
      ${facts?.type === 'none' && html`<p class="empty">There is no such key (any more).</p>`}
      ${
        Shown &&
        html`
        <dl class="facts small">
          ${fact('Type', html`<span class=${`type ${facts.type}`}>${facts.type}</span>`)}
          ${fact('Length', plural(facts.total, unit, unit === 'entry' ? 'entries' : `${unit}s`))}
          ${fact('Expires', facts.ttl?.error ? facts.ttl : facts.ttl >= 0 ? `in ${ttlText(facts.ttl)}` : 'never')}
          ${fact('Memory', facts.memory?.error ? facts.memory : bytes(facts.memory))}
          ${fact('Encoding', facts.encoding)}
          ${place.isLfu ? fact('Uses', facts.use) : fact('Idle', facts.use?.error ? facts.use : span(facts.use))}
        </dl>
        <${Shown} place=${place} word=${word} total=${facts.total} again=${again} />
        <${Changes} place=${place} word=${word} facts=${facts} again=${() => setAgain(again + 1)} />`
      }
      ${facts && !Shown && facts.type !== 'none' && html`<p class="empty">This page cannot read values of type ${facts.type}.</p>`}
    </section>`
}
