// The Cluster section: totals, nodes, slot ownership, replication, slot migrations and the event log.

import { Consistency } from './consistency.js'
import {
  Loading,
  Card,
  ToggleGroup,
  Table,
  ErrorMessage,
  formatBytes,
  formatTime,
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
import { throwIfError, dashboardUrl, fields, parseInfo, run, runAll } from './server.js'
import { Nodes, Totals, useNodeStats } from './nodes.js'
import { SLOTS, fetchNodes, parseNodes, rangeText, slotCount } from './routing.js'

// Events that are further apart than this belong to different groups.
const GROUP_GAP_MS = 30_000

// Shows events in groups, newest group first. Times are relative to the first event of the group,
// which shows how long a failover took, for example.
export function Events({ events, now, limit = Infinity }) {
  const groups = []
  for (const event of events) {
    const group = groups.at(-1)
    if (group && event.at - group.at(-1).until < GROUP_GAP_MS) group.push(event)
    else groups.push([event])
  }
  if (!groups.length) return html`<p class="empty">No events since the server started.</p>`
  const renderGroup = group => {
    const [first] = group
    const isLive = now - group.at(-1).until < GROUP_GAP_MS
    const day =
      new Date(first.at).toDateString() === new Date(now).toDateString()
        ? ''
        : `${new Date(first.at).toLocaleDateString('en-GB')} `
    return html`
      <li key=${first.id}>
        <h3><time>${day}${formatTime(first.at)}</time> ${isLive && html`<span class="chip live">now</span>`}</h3>
        <ol>
          ${group.map(
            ({ id, at, until, tone, text }) => html`
              <li key=${id} class=${tone}>
                <span class="offset">+${((at - first.at) / 1000).toFixed(1)} s</span>
                <span>${text}${until > at ? ` (over ${formatSeconds((until - at) / 1000 + 1)})` : ''}</span>
              </li>`,
          )}
        </ol>
      </li>`
  }
  return html`<ol class="events">${groups.reverse().slice(0, limit).map(renderGroup)}</ol>`
}

// Maps a node ID to its shard number, which determines the colour. The number is stable across
// failovers and slot migrations.
const shardNumbers = new Map()

// Groups primaries with their replicas. New shards are numbered in slot order.
function groupIntoShards(nodes) {
  const firstSlot = node => node.ranges[0]?.[0] ?? SLOTS
  const shards = nodes
    .filter(node => node.isPrimary && (node.ranges.length || nodes.some(other => other.primary === node.id)))
    .sort((a, b) => firstSlot(a) - firstSlot(b))
    .map(node => ({
      ...node,
      number: shardNumbers.get(node.id),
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
    for (const { id } of [shard, ...shard.replicas]) shardNumbers.set(id, shard.number)
    shard.hue = `--hue-${((shard.number - 1) % 7) + 1}`
  }
  return shards.sort((a, b) => a.number - b.number)
}

function useIsNarrow() {
  const query = matchMedia('(max-width: 640px)')
  const [isNarrow, setIsNarrow] = useState(query.matches)
  useEffect(() => {
    const onChange = () => setIsNarrow(query.matches)
    query.addEventListener('change', onChange)
    return () => query.removeEventListener('change', onChange)
  }, [])
  return isNarrow
}

// Shows all slots in one row, or in four rows on a narrow screen.
function SlotMap({ shards, migrating }) {
  const rows = useIsNarrow() ? 4 : 1
  const width = SLOTS / rows
  const pieces = [
    ...shards.flatMap(shard => shard.ranges.map(range => ({ range, shard }))),
    ...migrating.map(range => ({ range })),
  ]
  const inRow = row =>
    pieces
      .map(({ range: [first, last], shard }) => ({
        shard,
        first: Math.max(first - row * width, 0),
        last: Math.min(last - row * width, width - 1),
      }))
      .filter(({ first, last }) => first <= last)
  const position = (first, last) => ({
    left: `${(100 * first) / width}%`,
    width: `${(100 * (last - first + 1)) / width}%`,
  })
  const ticks = rows > 1 ? [0, 1] : [0, 0.25, 0.5, 0.75, 1]
  const descriptions = shards.map(({ number, address, ranges }) => `shard ${number}, ${address}, has ${slotCount(ranges)}`)
  return html`
    <div class="strip" role="img" aria-label=${`16384 slots: ${descriptions.join('; ')}`}>
      ${Array.from(
        { length: rows },
        (_, row) => html`
        <div class="slots" key=${row}>
          ${inRow(row).map(({ shard, first, last }) =>
            shard
              ? html`
                  <i key=${`${shard.id} ${first}`} class=${shard.health} style=${{ ...position(first, last), background: `var(${shard.hue})` }}
                    title=${`Shard ${shard.number}: ${shard.address}, slots ${first + row * width}–${last + row * width}`}>
                    ${(last - first) / width > 0.04 && html`<b>${shard.number}</b>`}
                    ${(last - first) / width > (rows > 1 ? 0.4 : 0.15) && html`<span>${shard.address}</span>`}
                  </i>`
              : html`<i key=${`moves ${first}`} class="migrating" style=${position(first, last)} title="These slots are being migrated"></i>`,
          )}
        </div>
        <div class="scale" key=${`scale ${row}`}>
          ${ticks.map(part => html`<span key=${part}>${(row + part) * width - (part === 1 ? 1 : 0)}</span>`)}
        </div>`,
      )}
    </div>`
}

// The metrics of CLUSTER SLOT-STATS. CPU time and traffic require `cluster-slot-stats-enabled`.
const METRICS = [
  ['key-count', 'Keys', formatCount],
  ['cpu-usec', 'CPU time', formatMicros],
  ['network-bytes-in', 'Received', formatBytes],
  ['network-bytes-out', 'Sent', formatBytes],
]

const BINS = 256

// Compares the slots of this node by key count, or by CPU time or traffic since the previous poll.
function SlotStats() {
  const [metric, setMetric] = useState('key-count')
  const before = useRef(null)
  const [stats, error] = useQuery(async () => {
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
  const available = METRICS.filter(([name]) => stats?.[0]?.[name] !== undefined)
  const [, , show] = METRICS.find(([name]) => name === metric)
  // Only the slots of this node get a bin.
  const bins = Array.from({ length: Math.min(BINS, stats?.length ?? 0) }, () => ({ value: 0 }))
  stats?.forEach((item, at) => {
    const bin = bins[Math.floor((at * bins.length) / stats.length)]
    bin.first ??= item.slot
    bin.value += item[metric] ?? 0
  })
  const max = Math.max(...bins.map(({ value }) => value), 1)
  const hottest = [...(stats ?? [])]
    .filter(item => item[metric] > 0)
    .sort((a, b) => b[metric] - a[metric])
    .slice(0, 8)
  const height = value => ({ height: `${value ? Math.max((100 * value) / max, 4) : 0}%` })
  const choice = html`<${ToggleGroup} label="Metric" options=${available} value=${metric} onChange=${setMetric} />`
  return html`
    <${Card} title="Slots of this node" side=${available.length > 1 && choice}>
      <${ErrorMessage} error=${error} />
      <div class="heat" aria-hidden="true">
        ${bins.map(({ first, value }) => html`<i key=${first} style=${height(value)} title=${`Slots starting at ${first}: ${show(value)}`}></i>`)}
      </div>
      <div class="scale"><span>${stats?.[0]?.slot}</span><span>${stats?.at(-1)?.slot}</span></div>
      <p>
        ${hottest.length ? 'Highest: ' : stats && 'All slots are at zero.'}
        ${hottest.map((item, at) => html`${at > 0 && ', '}slot ${item.slot} <b>${show(item[metric])}</b>`)}
      </p>
      ${available.length === 1 && html`<p class="hint">Set <code>cluster-slot-stats-enabled</code> to also track CPU time and traffic.</p>`}
    <//>`
}

export const Node = ({ node }) => {
  const link = !node.isMyself && dashboardUrl(node.address)
  return html`
    <span class=${`node ${node.health.replace(' ', '-')}`}>
      ${link ? html`<a href=${`${link}#cluster`} title="Open this node's dashboard (assumes the same admin port offset)">${node.address}</a>` : node.address}
      ${node.isMyself && html` <span class="chip strong">this node</span>`}
      ${node.health !== 'up' && html` <span class="chip bad">${node.health}</span>`}
    </span>`
}

function Migrations({ migrations }) {
  if (!migrations.length) return null
  return html`
    <${Card} title="Slot migrations">
      <${Table}
        label="Slot migrations"
        rows=${migrations}
        rowKey=${({ name }) => name}
        columns=${[
          { name: 'slots', title: 'Slots', render: migration => migration.slot_ranges, wide: true },
          {
            name: 'direction',
            title: 'Direction',
            render: migration => (migration.operation === 'IMPORT' ? 'to this node' : 'from this node'),
          },
          {
            name: 'state',
            title: 'State',
            render: migration =>
              html`<span class=${`chip ${isInProgress(migration) ? 'live' : ''}`}>${migration.state}</span> ${migration.message}`,
          },
          {
            name: 'left',
            title: 'Remaining',
            number: true,
            render: migration => (isInProgress(migration) ? formatBytes(migration.remaining_repl_size) : '–'),
          },
          { name: 'time', title: 'Started', number: true, render: migration => formatTime(migration.create_time * 1000) },
        ]}
      />
    <//>`
}

const isInProgress = ({ state }) => !/^(success|fail|cancel)/.test(state)

// Shows this server's primary and replicas.
function Replication() {
  const [info, error] = useQuery(async () => parseInfo(await run('INFO', 'replication')), 1000)
  if (!info) return html`<${Card} title="Replication"><${ErrorMessage} error=${error} /><//>`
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
        Replica of <b>${info.master_host}:${info.master_port}</b>
        <span class=${`chip ${info.master_link_status === 'up' ? 'strong' : 'bad'}`}>${link}</span>
      </p>`
      }
      <${Table}
        label="Replicas"
        rows=${replicas}
        rowKey=${({ ip, port }) => `${ip}:${port}`}
        empty="No replicas are connected."
        columns=${[
          { name: 'replica', title: 'Replica', render: item => `${item.ip}:${item.port}` },
          {
            name: 'state',
            title: 'State',
            render: item => html`<span class=${`chip ${item.state === 'online' ? 'strong' : ''}`}>${item.state}</span>`,
          },
          {
            name: 'behind',
            title: 'Lag',
            number: true,
            render: item => formatBytes(Math.max(end - Number(item.offset), 0)),
          },
          { name: 'ack', title: 'Last ACK', number: true, render: item => `${item.lag} s ago` },
        ]}
      />
    <//>`
}

export function Cluster({ server, error: historyError, events }) {
  const [cluster, error] = useQuery(
    async () => {
      if (!server?.isCluster) return null
      const [nodes, info, migrations] = await runAll([
        ['CLUSTER', 'NODES'],
        ['CLUSTER', 'INFO'],
        ['CLUSTER', 'GETSLOTMIGRATIONS'],
      ])
      return {
        nodes: parseNodes(throwIfError(nodes)),
        info: parseInfo(throwIfError(info)),
        migrations: migrations.error ? [] : migrations.map(fields),
      }
    },
    1000,
    [server?.isCluster],
  )
  const [stats, statsError] = useNodeStats(server?.isCluster && fetchNodes, Boolean(server))
  if (!server) return html`<${Loading} error=${historyError} />`

  const shards = cluster ? groupIntoShards(cluster.nodes) : []
  const others =
    cluster?.nodes.filter(
      node => !shards.some(shard => shard === node || shard.id === node.id || shard.id === node.primary),
    ) ?? []
  const openSlots = cluster?.nodes.flatMap(node => node.openSlots) ?? []
  const nodeAddress = id => cluster.nodes.find(node => node.id === id)?.address ?? id
  const migrating = cluster
    ? [
        ...openSlots.flatMap(({ ranges }) => ranges),
        ...cluster.migrations
          .filter(isInProgress)
          .flatMap(migration => migration.slot_ranges.split(' ').map(range => range.split('-').map(Number))),
      ]
    : []
  const isOk = cluster?.info.cluster_state === 'ok'
  return html`
    <div class="bar">
      <h1>${server.isCluster ? 'Cluster' : 'Replication'}</h1>
      ${cluster &&
      html`<p>
        <span class=${`chip ${isOk ? 'strong' : 'bad'}`}>${isOk ? 'all slots served' : 'down'}</span>
        ${` ${plural(cluster.nodes.length, 'node')} · ${plural(shards.length, 'shard')} · epoch ${cluster.info.cluster_current_epoch}`}
      </p>`}
    </div>
    <${ErrorMessage} error=${error ?? statsError} />
    ${server.isCluster && html`<${Totals} stats=${stats} />`}
    ${
      cluster &&
      html`
      <${Card}>
        <${SlotMap} shards=${shards} migrating=${migrating} />
        ${openSlots.map(
          ({ peer, isImport, ranges }) => html`
            <p key=${peer + isImport} class="hint">
              <span class="chip live">migrating</span>
              ${` ${plural(slotCount(ranges), 'slot')} ${isImport ? 'from' : 'to'} ${nodeAddress(peer)}: ${rangeText(ranges)}`}
            </p>`,
        )}
        <${Table}
          label="Shards"
          rows=${shards}
          rowKey=${({ id }) => id}
          columns=${[
            {
              name: 'number',
              title: 'Shard',
              render: shard => html`<i class="swatch" style=${{ background: `var(${shard.hue})` }}>${shard.number}</i>`,
            },
            { name: 'primary', title: 'Primary', render: shard => html`<${Node} node=${shard} />` },
            {
              name: 'replicas',
              title: 'Replicas',
              render: shard =>
                shard.replicas.length
                  ? shard.replicas.map(node => html`<${Node} key=${node.id} node=${node} />`)
                  : 'none',
            },
            { name: 'count', title: 'Slots', number: true, render: shard => slotCount(shard.ranges).toLocaleString('en') },
            { name: 'ranges', title: 'Ranges', wide: true, render: shard => rangeText(shard.ranges) },
            { name: 'epoch', title: 'Epoch', number: true, render: shard => shard.epoch },
          ]}
        />
        ${others.length > 0 && html`<p class="end">Nodes without slots: ${others.map(node => html`<${Node} key=${node.id} node=${node} />`)}</p>`}
      <//>
      <${Consistency} info=${cluster.info} nodeAddress=${nodeAddress} />
      <${Migrations} migrations=${cluster.migrations} />`
    }
    ${stats && html`<${Nodes} stats=${stats} shards=${shards} />`}
    <div class="columns">
      <${Card} title="Events seen by this node"><${Events} events=${events} now=${server.now} /><//>
      <div>
        ${server.isCluster && html`<${SlotStats} />`}
        <${Replication} />
      </div>
    </div>`
}
