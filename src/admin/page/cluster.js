// Who serves which slot, who follows whom, what is moving, and what happened.

import {
  Asking,
  Card,
  Choice,
  Table,
  Trouble,
  bytes,
  clock,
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
import { checked, dashboardOf, fields, infoOf, run, runAll } from './server.js'

const SLOTS = 16384

// Events that are further apart are not of one story.
const PAUSE_MS = 30_000

// Events by stories, the latest first. In a story time counts from its first event: how long a failover took can be read off.
export function Events({ events, now, most = Infinity }) {
  const stories = []
  for (const event of events) {
    const story = stories.at(-1)
    if (story && event.at - story.at(-1).until < PAUSE_MS) story.push(event)
    else stories.push([event])
  }
  if (!stories.length) return html`<p class="empty">Nothing but daily work since the server started.</p>`
  const told = story => {
    const [first] = story
    const isLive = now - story.at(-1).until < PAUSE_MS
    const day =
      new Date(first.at).toDateString() === new Date(now).toDateString()
        ? ''
        : `${new Date(first.at).toLocaleDateString('en-GB')} `
    return html`
      <li key=${first.id}>
        <h3><time>${day}${clock(first.at)}</time> ${isLive && html`<span class="chip live">now</span>`}</h3>
        <ol>
          ${story.map(
            ({ id, at, until, tone, text }) => html`
              <li key=${id} class=${tone}>
                <span class="offset">+${((at - first.at) / 1000).toFixed(1)} s</span>
                <span>${text}${until > at ? ` (in ${span((until - at) / 1000 + 1)})` : ''}</span>
              </li>`,
          )}
        </ol>
      </li>`
  }
  return html`<ol class="stories">${stories.reverse().slice(0, most).map(told)}</ol>`
}

// Slots that are moved key by key, as CLUSTER NODES tells of its own node: `[7000->-ID]`. Runs of slots by the other node.
function openOf(words) {
  const moves = new Map()
  for (const [, slot, way, peer] of words.map(word => /^\[(\d+)-([<>])-(\w+)\]$/.exec(word)).filter(Boolean)) {
    const move = moves.get(way + peer) ?? { peer, isImport: way === '<', ranges: [] }
    const last = move.ranges.at(-1)
    if (last?.[1] === slot - 1) last[1]++
    else move.ranges.push([Number(slot), Number(slot)])
    moves.set(way + peer, move)
  }
  return [...moves.values()]
}

// The lines of CLUSTER NODES.
function nodesOf(reply) {
  return reply
    .trim()
    .split('\n')
    .map(line => {
      const [id, place, flags, primary, , , epoch, link, ...slots] = line.split(' ')
      const [address, name] = place.split(',')
      const is = flag => flags.split(',').includes(flag)
      return {
        id,
        address: address.replace(/@.*/, ''),
        name,
        primary: primary === '-' ? null : primary,
        epoch: Number(epoch),
        isMe: is('myself'),
        isPrimary: is('master'),
        health: is('fail') ? 'failed' : is('fail?') ? 'silent' : link === 'connected' ? 'up' : 'no link',
        ranges: slots
          .filter(slot => !slot.startsWith('['))
          .map(slot => slot.split('-').map(Number))
          .map(([first, last = first]) => [first, last]),
        open: openOf(slots.filter(slot => slot.startsWith('['))),
      }
    })
}

const sizeOf = ranges => ranges.reduce((sum, [first, last]) => sum + last - first + 1, 0)

const rangeText = ranges => ranges.map(([first, last]) => (first === last ? first : `${first}–${last}`)).join(', ')

// The number, and so the colour, of each node's shard. It stays whoever leads the shard, and wherever its slots go.
const numbers = new Map()

// Primaries with their replicas; numbered in the order of their slots when they are first seen.
function shardsOf(nodes) {
  const firstSlot = node => node.ranges[0]?.[0] ?? SLOTS
  const shards = nodes
    .filter(node => node.isPrimary && (node.ranges.length || nodes.some(other => other.primary === node.id)))
    .sort((a, b) => firstSlot(a) - firstSlot(b))
    .map(node => ({
      ...node,
      number: numbers.get(node.id),
      replicas: nodes.filter(other => other.primary === node.id),
    }))
  const taken = new Set()
  for (const shard of shards) {
    if (taken.has(shard.number)) shard.number = undefined
    taken.add(shard.number)
  }
  for (const shard of shards) {
    for (let number = 1; shard.number === undefined; number++) if (!taken.has(number)) shard.number = number
    taken.add(shard.number)
    for (const { id } of [shard, ...shard.replicas]) numbers.set(id, shard.number)
    shard.hue = `--hue-${((shard.number - 1) % 7) + 1}`
  }
  return shards.sort((a, b) => a.number - b.number)
}

function useIsNarrow() {
  const query = matchMedia('(max-width: 640px)')
  const [isNarrow, setIsNarrow] = useState(query.matches)
  useEffect(() => {
    const follow = () => setIsNarrow(query.matches)
    query.addEventListener('change', follow)
    return () => query.removeEventListener('change', follow)
  }, [])
  return isNarrow
}

// All slots in a row, or in four where that would be too fine to see.
function Strip({ shards, moving }) {
  const rows = useIsNarrow() ? 4 : 1
  const width = SLOTS / rows
  const pieces = [
    ...shards.flatMap(shard => shard.ranges.map(range => ({ range, shard }))),
    ...moving.map(range => ({ range })),
  ]
  const inRow = row =>
    pieces
      .map(({ range: [first, last], shard }) => ({
        shard,
        first: Math.max(first - row * width, 0),
        last: Math.min(last - row * width, width - 1),
      }))
      .filter(({ first, last }) => first <= last)
  const place = (first, last) => ({
    left: `${(100 * first) / width}%`,
    width: `${(100 * (last - first + 1)) / width}%`,
  })
  const marks = rows > 1 ? [0, 1] : [0, 0.25, 0.5, 0.75, 1]
  const told = shards.map(({ number, address, ranges }) => `shard ${number}, ${address}, has ${sizeOf(ranges)}`)
  return html`
    <div class="strip" role="img" aria-label=${`16384 slots: ${told.join('; ')}`}>
      ${Array.from(
        { length: rows },
        (_, row) => html`
        <div class="slots" key=${row}>
          ${inRow(row).map(({ shard, first, last }) =>
            shard
              ? html`
                  <i key=${`${shard.id} ${first}`} class=${shard.health} style=${{ ...place(first, last), background: `var(${shard.hue})` }}
                    title=${`Shard ${shard.number}: ${shard.address}, slots ${first + row * width}–${last + row * width}`}>
                    ${(last - first) / width > 0.04 && html`<b>${shard.number}</b>`}
                    ${(last - first) / width > (rows > 1 ? 0.4 : 0.15) && html`<span>${shard.address}</span>`}
                  </i>`
              : html`<i key=${`moves ${first}`} class="moves" style=${place(first, last)} title="These slots are being moved"></i>`,
          )}
        </div>
        <div class="scale" key=${`scale ${row}`}>
          ${marks.map(part => html`<span key=${part}>${(row + part) * width - (part === 1 ? 1 : 0)}</span>`)}
        </div>`,
      )}
    </div>`
}

// What CLUSTER SLOT-STATS tells. Time and traffic are counted while `cluster-slot-stats-enabled` is set.
const MEASURES = [
  ['key-count', 'Keys', count],
  ['cpu-usec', 'Time', duration],
  ['network-bytes-in', 'Received', bytes],
  ['network-bytes-out', 'Sent', bytes],
]

const BINS = 256

// How the slots of this node compare: what they hold, or what they have cost in the last seconds.
function Heat() {
  const [measure, setMeasure] = useState('key-count')
  const before = useRef(null)
  const [stats, error] = useAnswer(async () => {
    const reply = await run('CLUSTER', 'SLOT-STATS', 'SLOTSRANGE', 0, SLOTS - 1)
    const now = new Map(reply.map(([slot, values]) => [slot, fields(values)]))
    const old = before.current ?? now
    before.current = now
    return [...now].map(([slot, values]) => ({
      slot,
      ...Object.fromEntries(
        Object.entries(values).map(([name, value]) => [
          name,
          name === 'key-count' ? value : Math.max(value - (old.get(slot)?.[name] ?? 0), 0),
        ]),
      ),
    }))
  }, 5000)
  const known = MEASURES.filter(([name]) => stats?.[0]?.[name] !== undefined)
  const [, , show] = MEASURES.find(([name]) => name === measure)
  // Slots of other nodes take no room.
  const bins = Array.from({ length: Math.min(BINS, stats?.length ?? 0) }, () => ({ value: 0 }))
  stats?.forEach((one, at) => {
    const bin = bins[Math.floor((at * bins.length) / stats.length)]
    bin.first ??= one.slot
    bin.value += one[measure] ?? 0
  })
  const most = Math.max(...bins.map(({ value }) => value), 1)
  const hottest = [...(stats ?? [])]
    .filter(one => one[measure] > 0)
    .sort((a, b) => b[measure] - a[measure])
    .slice(0, 8)
  const height = value => ({ height: `${value ? Math.max((100 * value) / most, 4) : 0}%` })
  const choice = html`<${Choice} label="Measure" options=${known} value=${measure} onChange=${setMeasure} />`
  return html`
    <${Card} title="Slots of this node" side=${known.length > 1 && choice}>
      <${Trouble} error=${error} />
      <div class="heat" aria-hidden="true">
        ${bins.map(({ first, value }) => html`<i key=${first} style=${height(value)} title=${`Slots from ${first} on: ${show(value)}`}></i>`)}
      </div>
      <div class="scale"><span>${stats?.[0]?.slot}</span><span>${stats?.at(-1)?.slot}</span></div>
      <p>
        ${hottest.length ? 'Most in ' : stats && 'Nothing in any slot.'}
        ${hottest.map((one, at) => html`${at > 0 && ', '}slot ${one.slot} <b>${show(one[measure])}</b>`)}
      </p>
      ${known.length === 1 && html`<p class="hint">With <code>cluster-slot-stats-enabled</code> time and traffic are counted, too.</p>`}
    <//>`
}

const Node = ({ node }) => {
  const link = !node.isMe && dashboardOf(node.address)
  return html`
    <span class=${`node ${node.health.replace(' ', '-')}`}>
      ${link ? html`<a href=${`${link}#cluster`} title="Its dashboard, if its ports are set as here">${node.address}</a>` : node.address}
      ${node.isMe && html` <span class="chip strong">this node</span>`}
      ${node.health !== 'up' && html` <span class="chip bad">${node.health}</span>`}
    </span>`
}

function Moves({ moves }) {
  if (!moves.length) return null
  return html`
    <${Card} title="Moves of slots">
      <${Table}
        label="Moves of slots"
        rows=${moves}
        keyOf=${({ name }) => name}
        columns=${[
          { name: 'slots', title: 'Slots', show: move => move.slot_ranges, wide: true },
          {
            name: 'way',
            title: 'Way',
            show: move => (move.operation === 'IMPORT' ? 'to this node' : 'from this node'),
          },
          {
            name: 'state',
            title: 'State',
            show: move =>
              html`<span class=${`chip ${isUnderWay(move) ? 'live' : ''}`}>${move.state}</span> ${move.message}`,
          },
          {
            name: 'left',
            title: 'Yet to send',
            number: true,
            show: move => (isUnderWay(move) ? bytes(move.remaining_repl_size) : '–'),
          },
          { name: 'time', title: 'Began', number: true, show: move => clock(move.create_time * 1000) },
        ]}
      />
    <//>`
}

const isUnderWay = ({ state }) => !/^(success|fail|cancel)/.test(state)

// Whom this server follows, and who follows it.
function Replication() {
  const [info, error] = useAnswer(async () => infoOf(await run('INFO', 'replication')), 1000)
  if (!info) return html`<${Card} title="Replication"><${Trouble} error=${error} /><//>`
  const replicas = Object.keys(info)
    .filter(name => /^slave\d+$/.test(name))
    .map(name => Object.fromEntries(info[name].split(',').map(pair => pair.split('='))))
  const end = Number(info.master_repl_offset)
  const isLoading = info.master_sync_in_progress === '1'
  const link = isLoading ? `loading ${info.master_sync_perc ?? ''} %` : `link ${info.master_link_status}`
  return html`
    <${Card} title="Replication">
      ${
        info.role === 'slave' &&
        html`<p>
        Copies <b>${info.master_host}:${info.master_port}</b>
        <span class=${`chip ${info.master_link_status === 'up' ? 'strong' : 'bad'}`}>${link}</span>
      </p>`
      }
      <${Table}
        label="Replicas"
        rows=${replicas}
        keyOf=${({ ip, port }) => `${ip}:${port}`}
        empty="Nobody copies this server."
        columns=${[
          { name: 'replica', title: 'Replica', show: one => `${one.ip}:${one.port}` },
          {
            name: 'state',
            title: 'State',
            show: one => html`<span class=${`chip ${one.state === 'online' ? 'strong' : ''}`}>${one.state}</span>`,
          },
          {
            name: 'behind',
            title: 'Behind by',
            number: true,
            show: one => bytes(Math.max(end - Number(one.offset), 0)),
          },
          { name: 'heard', title: 'Heard', number: true, show: one => `${one.lag} s ago` },
        ]}
      />
    <//>`
}

export function Cluster({ server, error: refusal, events }) {
  const [answer, error] = useAnswer(
    async () => {
      if (!server?.isCluster) return null
      const [nodes, info, moves] = await runAll([
        ['CLUSTER', 'NODES'],
        ['CLUSTER', 'INFO'],
        ['CLUSTER', 'GETSLOTMIGRATIONS'],
      ])
      return {
        nodes: nodesOf(checked(nodes)),
        info: infoOf(checked(info)),
        moves: moves.error ? [] : moves.map(fields),
      }
    },
    1000,
    [server?.isCluster],
  )
  if (!server) return html`<${Asking} error=${refusal} />`

  const shards = answer ? shardsOf(answer.nodes) : []
  const others =
    answer?.nodes.filter(
      node => !shards.some(shard => shard === node || shard.id === node.id || shard.id === node.primary),
    ) ?? []
  const open = answer?.nodes.flatMap(node => node.open) ?? []
  const nameOf = id => answer.nodes.find(node => node.id === id)?.address ?? id
  const moving = answer
    ? [
        ...open.flatMap(({ ranges }) => ranges),
        ...answer.moves
          .filter(isUnderWay)
          .flatMap(move => move.slot_ranges.split(' ').map(range => range.split('-').map(Number))),
      ]
    : []
  const isOk = answer?.info.cluster_state === 'ok'
  return html`
    <div class="bar">
      <h1>${server.isCluster ? 'Cluster' : 'Replication'}</h1>
      ${answer &&
      html`<p>
        <span class=${`chip ${isOk ? 'strong' : 'bad'}`}>${isOk ? 'all slots served' : 'down'}</span>
        ${` ${plural(answer.nodes.length, 'node')} · ${plural(shards.length, 'shard')} · epoch ${answer.info.cluster_current_epoch}`}
      </p>`}
    </div>
    <${Trouble} error=${error} />
    ${
      answer &&
      html`
      <${Card}>
        <${Strip} shards=${shards} moving=${moving} />
        ${open.map(
          ({ peer, isImport, ranges }) => html`
            <p key=${peer + isImport} class="hint">
              <span class="chip live">moving</span>
              ${` ${plural(sizeOf(ranges), 'slot')} ${isImport ? 'from' : 'to'} ${nameOf(peer)}: ${rangeText(ranges)}`}
            </p>`,
        )}
        <${Table}
          label="Shards"
          rows=${shards}
          keyOf=${({ id }) => id}
          columns=${[
            {
              name: 'number',
              title: 'Shard',
              show: shard => html`<i class="swatch" style=${{ background: `var(${shard.hue})` }}>${shard.number}</i>`,
            },
            { name: 'primary', title: 'Primary', show: shard => html`<${Node} node=${shard} />` },
            {
              name: 'replicas',
              title: 'Replicas',
              show: shard =>
                shard.replicas.length
                  ? shard.replicas.map(node => html`<${Node} key=${node.id} node=${node} />`)
                  : 'none',
            },
            { name: 'count', title: 'Slots', number: true, show: shard => sizeOf(shard.ranges).toLocaleString('en') },
            { name: 'ranges', title: 'Which', wide: true, show: shard => rangeText(shard.ranges) },
            { name: 'epoch', title: 'Epoch', number: true, show: shard => shard.epoch },
          ]}
        />
        ${others.length > 0 && html`<p class="end">Without slots: ${others.map(node => html`<${Node} key=${node.id} node=${node} />`)}</p>`}
      <//>
      <${Moves} moves=${answer.moves} />`
    }
    <div class="columns">
      <${Card} title="What happened, as this node saw it"><${Events} events=${events} now=${server.now} /><//>
      <div>
        ${server.isCluster && html`<${Heat} />`}
        <${Replication} />
      </div>
    </div>`
}
